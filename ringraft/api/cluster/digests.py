"""The leader compares each voter's state with its own.

Busy voters are rarely at the same index. So the leader notes its own digest after every entry while it asks, and then
looks up the index at which each voter answered. That needs nothing new of the others, so it also works during an
upgrade, when a difference is most likely.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

import aiohttp

from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.service import Service
from ringraft.duties.copying.peers import PeerError
from ringraft.problems.digests import differing_states
from ringraft.problems.problem import Problem
from ringraft.replica.replica import WaitersFull
from ringraft.responses.parts import Digest

log = logging.getLogger(__name__)

EVERY_S: Final = 30.0
ASKING_S: Final = 5.0
"""A voter that has not caught up in this time is compared in a later round."""
RETRY_S: Final = 0.2


class DigestCheck:
    def __init__(self, service: Service) -> None:
        self._service = service
        self._replica = service.node.replica
        self._own: dict[int, str] | None = None
        """This voter's digests by index, while it asks."""
        self._agrees: dict[str, bool] = {}
        """The last comparison with each other voter. It stands while that voter does not answer."""
        self._epoch = self._replica.epoch
        self._replica.listen(lambda _: self._note_own())

    async def problems(self) -> list[Problem]:
        """Compare once more, and return the problems."""
        service = self._service
        others = [one for one in service.status().voters if one.node_id != service.node_id]
        if self._epoch != self._replica.epoch:
            self._epoch, self._agrees = self._replica.epoch, {}
        self._agrees = {one.node_id: self._agrees[one.node_id] for one in others if one.node_id in self._agrees}
        if linked := [one.node_id for one in others if one.connected]:
            for _ in self._replica.prepare():
                await asyncio.sleep(0)
            self._own = {}
            try:
                self._note_own()
                await asyncio.gather(*(self._compare(node_id, self._own) for node_id in linked))
            finally:
                self._own = None
        return list(differing_states(service.node_id, self._agrees, len(others) + 1))

    def _note_own(self) -> None:
        if self._own is not None:
            self._own[self._replica.machine.index] = self._replica.machine.digest()

    async def _compare(self, node_id: str, own: dict[int, str]) -> None:
        with suppress(PeerError, TimeoutError, aiohttp.ClientError, OSError, WaitersFull):
            async with asyncio.timeout(ASKING_S):
                while True:
                    answer: Digest = await ask_voter(self._service, node_id, "/raft/digest", {"consistency": "stale"})
                    index = answer["index"]
                    await self._replica.wait_index(index, timeout_s=ASKING_S)
                    if index in own:
                        break
                    await asyncio.sleep(RETRY_S)
            agrees = answer["sha256"] == own[index]
            if not agrees and self._agrees.get(node_id, True):
                log.error("a voter's state differs action=states_differ voter=%s index=%d", node_id, index)
            self._agrees[node_id] = agrees
