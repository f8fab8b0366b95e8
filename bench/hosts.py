"""A cluster with each voter in its own network namespace, for network, CPU and disk faults. Needs root."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping
from itertools import permutations
from pathlib import Path
from types import TracebackType
from typing import Any

from bench.cluster import POLL_S, SETTLE_S
from chaos.live.environment import Ability, Setup
from chaos.live.netns import Netns
from chaos.live.network import CLIENT
from chaos.live.switch import LinkConditions
from chaos.nemesis.base import ClusterUnderTest, Nemesis
from chaos.nemesis.disks import SlowSync
from chaos.nemesis.partitions import Isolate
from chaos.nemesis.processes import Kill
from chaos.nemesis.resources import SlowCpu

HOST_FAULTS = ("isolate", "kill_after_cut", "slow_cpu", "slow_disk")
CPU_SHARE = 0.1
SYNC_LONGER_MS = 200
CUT_S = (1.0, 5.0)
"""The range of a cut's length. TCP's pause after a cut depends on that length."""


class Hosts:
    """Voter processes in network namespaces, with the same interface as ``Cluster``."""

    ssl = True
    """The aiohttp default; these nodes do not use TLS."""

    def __init__(
        self,
        voters: int,
        settings: Mapping[str, str] | None = None,
        *,
        link: LinkConditions | None = None,
        build: Path | None = None,
    ) -> None:
        """``link`` is the delay and loss between voters in each direction. ``build`` is another checkout to run."""
        prepare = frozenset() if link is None else frozenset({Ability.LINK})
        self._setup = Setup(voters=voters, settings=settings or {}, prepare=prepare, first_build=build)
        self._link = link
        self._environment = Netns("ringraft-bench")
        self._cluster = ClusterUnderTest(self._environment, random.Random(0))
        self._nemesis: Nemesis | None = None

    async def __aenter__(self) -> Hosts:
        try:
            await self._environment.start(self._setup)
            if self._link is not None:
                await self._environment.network.degrade(permutations(self._setup.voter_names, 2), self._link)
            await self._cluster.__aenter__()
        except BaseException:
            await self._environment.stop()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._cluster.__aexit__()
        await self._environment.stop()

    @property
    def headers(self) -> Mapping[str, str]:
        """The credentials for requests, which nodes require when they listen beyond 127.0.0.1."""
        return self._environment.headers

    @property
    def voters(self) -> list[str]:
        return self._cluster.voters

    def url(self, node_id: str) -> str:
        return self._environment.nodes[node_id].url

    def enter(self) -> None:
        """Move this thread into the clients' network namespace."""
        self._environment.network.hosts[CLIENT].enter()

    async def inject(self, node_id: str, fault: str) -> None:
        """Inject ``kill`` or one of ``HOST_FAULTS``."""
        match fault:
            case "isolate":
                self._nemesis = Isolate((node_id,))
            case "kill":
                self._nemesis = Kill((node_id,))
            case "kill_after_cut":
                cut = Isolate((self._cluster.rng.choice([voter for voter in self.voters if voter != node_id]),))
                await cut.start(self._cluster)
                await asyncio.sleep(self._cluster.rng.uniform(*CUT_S))
                await cut.heal(self._cluster)
                self._nemesis = Kill((node_id,))
            case "slow_cpu":
                self._nemesis = SlowCpu((node_id,), CPU_SHARE, share_min=CPU_SHARE)
            case _:
                self._nemesis = SlowSync((node_id,), SYNC_LONGER_MS)
        await self._nemesis.start(self._cluster)

    async def heal(self, node_id: str, fault: str) -> None:
        """Undo the fault. Raises RuntimeError if it had no effect, which would make the measurement invalid."""
        assert self._nemesis is not None
        await self._nemesis.heal(self._cluster)
        if self._nemesis.effect().is_missing:
            raise RuntimeError(f"{fault} of {node_id} had no effect")

    async def statuses(self) -> dict[str, dict[str, Any]]:
        """Return ``/raft/status`` of each voter that responds."""
        answers = await asyncio.gather(*(self._cluster.get(name, "/raft/status") for name in self.voters))
        return {name: answer for name, answer in zip(self.voters, answers, strict=True) if answer is not None}

    async def term(self) -> int:
        return max(int(status["term"]) for status in (await self.statuses()).values())

    async def wait_leader(self) -> str:
        """Wait until all voters agree on a leader, and return its id. Raises TimeoutError."""
        async with asyncio.timeout(SETTLE_S):
            while True:
                leaders = [status["leader_id"] for status in (await self.statuses()).values()]
                if len(leaders) == len(self.voters) and len(set(leaders)) == 1 and leaders[0] is not None:
                    return str(leaders[0])
                await asyncio.sleep(POLL_S)

    async def wait_caught_up(self) -> None:
        """Wait until every voter has applied the highest index that was committed at the time of the call."""
        async with asyncio.timeout(SETTLE_S):
            goal = max(status["commit_index"] for status in (await self.statuses()).values())
            while True:
                applied = [status["applied_index"] for status in (await self.statuses()).values()]
                if len(applied) == len(self.voters) and min(applied) >= goal:
                    return
                await asyncio.sleep(POLL_S)
