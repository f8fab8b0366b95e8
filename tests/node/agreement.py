"""Waits until real voters have the same state."""

from __future__ import annotations

from tests.node.processes import Cluster, eventually_some


async def agree(cluster: Cluster) -> None:
    async def same() -> bool:
        return len(await cluster.digests()) == 1

    await eventually_some(same)
