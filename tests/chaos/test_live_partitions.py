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


async def test_flapping_link_is_restored_whenever_it_heals() -> None:
    async def resolve(targets: Sequence[str]) -> Sequence[str]:
        return targets

    for turns in range(60):
        network = SlowNetwork(["n1", "n2"])
        cluster: Any = SimpleNamespace(environment=SimpleNamespace(network=network), resolve=resolve)
        fault = FlappingLink("n1", "n2", period_s=0.0)
        await fault.start(cluster)
        for _ in range(turns):
            await asyncio.sleep(0)
        await fault.heal(cluster)
        assert +network.held == Counter(), f"healed after {turns} loop iterations"
