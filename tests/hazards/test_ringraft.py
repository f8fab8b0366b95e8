"""Runs the scenario of a PySyncObj hazard on ringraft, where ``tests/consensus`` has no equivalent test."""

from __future__ import annotations

import asyncio

from tests.consensus.raft_kit import cluster, note, run


def test_former_leader_with_a_divergent_tail_and_a_large_lag_catches_up() -> None:
    async def scenario() -> None:
        async with cluster(3) as c:
            old = await c.leader()
            c.network.partition([old], [name for name in c.names if name != old])
            doomed = [asyncio.ensure_future(c.nodes[old].propose(note(f"lost {n}"), deadline_s=9)) for n in range(20)]
            await c.deposed(old)
            # Write enough to fill many messages, as in hazard H11b.
            written = [f"n{number} " + "x" * 10_000 for number in range(300)]
            for text in written:
                await c.write(text)
            c.network.heal()
            assert await c.converged(limit_s=2.0) == written
            for ending in await asyncio.gather(*doomed, return_exceptions=True):
                assert isinstance(ending, Exception), "a write that only a minority stored was acknowledged"

    run(scenario())
