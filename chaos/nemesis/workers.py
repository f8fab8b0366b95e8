"""Worker faults: kills, and pauses that outlast a lease."""

from __future__ import annotations

import random
import signal
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.environment import Ability
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool

SIGNAL = frozenset({Ability.SIGNAL})


@dataclass(slots=True)
class WorkerKill:
    """Kills workers and their tasks. They restart on healing."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "worker_death"
    number: ClassVar[str] = "N23"
    family: ClassVar[Family] = Family.WORKER
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _reasons: list[str] = field(default_factory=list, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(some(rng, pool))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            was_down = cluster.is_down(name)
            cluster.hold_down(name)
            self._affected.append(name)
            if was_down or not cluster.nodes[name].kill():
                self._reasons.append(f"{name} was down")
            else:
                self._count += await cluster.nodes[name].wait() == -signal.SIGKILL

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.release(self._affected.pop())

    def effect(self) -> Effect:
        reason = "; ".join(self._reasons) if self.targets else "there are no workers"
        return Effect(self._count, "workers killed", reason)


@dataclass(slots=True)
class WorkerZombie:
    """Pauses workers, possibly beyond their leases, and then resumes them."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "worker_zombie"
    number: ClassVar[str] = "N23"
    family: ClassVar[Family] = Family.WORKER
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _reasons: list[str] = field(default_factory=list, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(some(rng, pool))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            self._affected.append(name)
            if await cluster.pause(name):
                self._count += 1
            else:
                self._reasons.append(f"{name} was down")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.resume(self._affected.pop())

    def effect(self) -> Effect:
        reason = "; ".join(self._reasons) if self.targets else "there are no workers"
        return Effect(self._count, "workers paused", reason)


def some(rng: random.Random, pool: TargetPool) -> tuple[str, ...]:
    """Draw one or more workers, if there are any."""
    workers = list(pool.workers)
    return tuple(sorted(rng.sample(workers, rng.randint(1, len(workers))))) if workers else ()
