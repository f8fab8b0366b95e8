"""Tests that healing a partition leaves no link cut."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from types import SimpleNamespace
from typing import Any

from chaos.live.network import Direction, Network
from chaos.nemesis.partitions import FlappingLink


class SlowNetwork(Network):
    """A network without hosts, in which every change takes a few iterations of the event loop."""

    async def _change(self, verb: str, directions: Sequence[Direction]) -> None:
        for _ in range(3):
            await asyncio.sleep(0)

    async def _counted(self) -> dict[Direction, int]:
        await asyncio.sleep(0)
        return {}

    async def probe(self, directions: Iterable[Direction]) -> int:
        return 1


async def test_a_link_that_flaps_is_whole_in_the_end_whenever_that_is() -> None:
    async def resolve(targets: Sequence[str]) -> Sequence[str]:
        return targets

    for turns in range(60):
        network = SlowNetwork(["n1", "n2"])
        arena: Any = SimpleNamespace(environment=SimpleNamespace(network=network), resolve=resolve)
        fault = FlappingLink("n1", "n2", period_s=0.0)
        await fault.start(arena)
        for _ in range(turns):
            await asyncio.sleep(0)
        await fault.heal(arena)
        assert +network.held == Counter(), f"healed after {turns} loop iterations"
