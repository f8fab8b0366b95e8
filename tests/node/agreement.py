"""Waits until real voters have the same state."""

from __future__ import annotations

from tests.node.processes import Cluster, wait_for_result


async def agree(cluster: Cluster) -> None:
    async def same() -> bool:
        return len(await cluster.digests()) == 1

    await wait_for_result(same)
