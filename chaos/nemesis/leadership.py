"""A fault that forces repeated leadership changes."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.environment import Ability
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool, skewed_low

SIGNAL = frozenset({Ability.SIGNAL})


@dataclass(slots=True)
class TransferStorm:
    """Repeatedly transfers leadership to a random voter, or requests an election."""

    every_s: float

    name: ClassVar[str] = "transfer_storm"
    number: ClassVar[str] = "N22"
    family: ClassVar[Family] = Family.MEMBERSHIP
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _done: int = field(default=0, init=False)
    _requested: int = field(default=0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(skewed_low(rng, 0.1, 1.5))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._task = asyncio.create_task(self._storm(cluster))

    async def _storm(self, cluster: ClusterUnderTest) -> None:
        while True:
            name, to = cluster.rng.choice(cluster.voters), cluster.rng.choice(cluster.voters)
            self._requested += 1
            if cluster.rng.random() < 0.3:
                answer = await cluster.request(name, "POST", "/election/start", {"reason": "chaos"})
            else:
                answer = await cluster.request(name, "POST", "/election/transfer", {"to": to})
            self._done += answer is not None
            await asyncio.sleep(self.every_s)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def effect(self) -> Effect:
        # A transfer is correctly rejected without a majority, or if the target is already the leader.
        return Effect(
            self._done,
            f"of {self._requested} leadership change requests accepted",
            "requests may be rejected" if self._requested else "the fault ended before its first request",
        )
