"""Worker faults: kills, and pauses that outlast a lease."""

from __future__ import annotations

import random
import signal
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.environment import Ability
from chaos.nemesis.base import Arena, Effect, Family, Harm, Scene

SIGNAL = frozenset({Ability.SIGNAL})


@dataclass(slots=True)
class WorkerDeath:
    """Kills workers and their tasks. They restart on healing."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "worker_death"
    number: ClassVar[str] = "N23"
    family: ClassVar[Family] = Family.WORKER
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _excuses: list[str] = field(default_factory=list, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(some(rng, scene))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            was_down = arena.is_down(name)
            arena.hold_down(name)
            self._held.append(name)
            if was_down or not arena.nodes[name].kill():
                self._excuses.append(f"{name} was down")
            else:
                self._count += await arena.nodes[name].wait() == -signal.SIGKILL

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.let_go(self._held.pop())

    def effect(self) -> Effect:
        excuse = "; ".join(self._excuses) if self.targets else "there are no workers"
        return Effect(self._count, "workers killed", excuse)


@dataclass(slots=True)
class WorkerZombie:
    """Pauses workers, possibly beyond their leases, and then resumes them."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "worker_zombie"
    number: ClassVar[str] = "N23"
    family: ClassVar[Family] = Family.WORKER
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _excuses: list[str] = field(default_factory=list, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(some(rng, scene))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            self._held.append(name)
            if await arena.pause(name):
                self._count += 1
            else:
                self._excuses.append(f"{name} was down")

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.resume(self._held.pop())

    def effect(self) -> Effect:
        excuse = "; ".join(self._excuses) if self.targets else "there are no workers"
        return Effect(self._count, "workers paused", excuse)


def some(rng: random.Random, scene: Scene) -> tuple[str, ...]:
    """Draw one or more workers, if there are any."""
    workers = list(scene.workers)
    return tuple(sorted(rng.sample(workers, rng.randint(1, len(workers))))) if workers else ()
