"""An HTTP session for the voters of a ``Cluster``, for tests that have many requests open at once."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import aiohttp

from tests.integration.cluster import Cluster
from tests.waiting import HANG_S, until


class AsyncCluster:
    def __init__(self, directory: Path, *flags: str, voters: int = 3) -> None:
        self._cluster = Cluster(directory, *flags, voters=voters)
        self.voters = self._cluster.nodes

    async def __aenter__(self) -> AsyncCluster:
        try:
            self.start()
        except BaseException:
            self._cluster.close()
            raise
        self.session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=HANG_S))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.session.close()
        self._cluster.close()

    def start(self) -> None:
        self._cluster.start()

    async def get(self, node_id: str, path: str) -> Any:
        async with self.session.get(self.voters[node_id].url + path) as answer:
            return await answer.json()

    async def post(self, node_id: str, path: str, body: Any, **headers: str) -> tuple[int, Any]:
        url = self.voters[node_id].url + path
        async with self.session.post(url, json=body, headers=headers) as answer:
            return answer.status, await answer.json()

    async def leader(self, among: list[str] | None = None) -> str:
        """Wait until the nodes agree on a leader that is running, and return its id."""
        return await asyncio.to_thread(self._cluster.leader, among)

    async def digests(self) -> set[tuple[int, str]]:
        """The set of the nodes' (index, state digest) pairs. It has one element if they agree."""
        found = set()
        for name in self.voters:
            digest = (await self.get(name, "/status"))["state_digest"]
            found.add((digest["index"], digest["sha256"]))
        return found


async def agree(cluster: AsyncCluster) -> None:
    async def same() -> bool:
        return len(await cluster.digests()) == 1

    await until(same)
