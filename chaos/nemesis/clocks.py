"""Clock faults: jumps, strobing and drift."""

from __future__ import annotations

import asyncio
import random
import time
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.clocks import runs_at_rates
from chaos.live.environment import Ability
from chaos.nemesis.base import Arena, Effect, Family, Harm, Scene, short

CLOCK = frozenset({Ability.CLOCK})
LOOKS = 3
SEEN_S = 2.5
"""The tolerance when comparing clocks. A Date header has whole seconds."""


@dataclass(slots=True)
class Seen:
    """Checks that a node's responses show its faked clock."""

    count: int = 0
    excuses: list[str] = field(default_factory=list)

    async def look(self, arena: Arena, name: str) -> None:
        clock = arena.environment.clocks[name]
        for _ in range(LOOKS):
            # Another fault may change the clock between the response and the comparison.
            date_s = await arena.date_s(name)
            if date_s is None:
                self.excuses.append(f"{name} did not respond")
            elif abs(clock.now_s() - time.time()) <= SEEN_S:
                self.excuses.append(f"the clock skew of {name} was too small to observe")
            elif abs(date_s - clock.now_s()) <= SEEN_S:
                self.count += 1
                return

    def effect(self) -> Effect:
        return Effect(self.count, "skewed clocks observed in responses", "; ".join(dict.fromkeys(self.excuses)))


@dataclass(slots=True)
class ClockJump:
    """Moves a node's wall clock forwards or backwards. Healing moves it back."""

    targets: tuple[str, ...]
    seconds: float

    name: ClassVar[str] = "clock_jump"
    number: ClassVar[str] = "N10"
    family: ClassVar[Family] = Family.CLOCK
    needs: ClassVar[frozenset[Ability]] = CLOCK
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _seen: Seen = field(default_factory=Seen, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        fit = [name for name in scene.voters if not runs_at_rates(name)]
        chosen = tuple(sorted(rng.sample(fit, rng.randint(1, len(fit)))))
        return cls(chosen, round(rng.choice((-1, 1)) * 10 ** rng.uniform(0.8, 2.5), 3))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            self._held.append(name)
            arena.environment.clocks[name].jump(self.seconds)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            name = self._held.pop()
            await self._seen.look(arena, name)
            arena.environment.clocks[name].jump(-self.seconds)

    def effect(self) -> Effect:
        return self._seen.effect()


@dataclass(slots=True)
class ClockStrobe:
    """The wall clock jumps back and forth repeatedly."""

    targets: tuple[str, ...]
    seconds: float
    every_s: float

    name: ClassVar[str] = "clock_strobe"
    number: ClassVar[str] = "N10"
    family: ClassVar[Family] = Family.CLOCK
    needs: ClassVar[frozenset[Ability]] = CLOCK
    harm: ClassVar[Harm] = Harm.NONE
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _ahead: dict[str, bool] = field(default_factory=dict, init=False)
    _seen: Seen = field(default_factory=Seen, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        fit = [name for name in scene.voters if not runs_at_rates(name)]
        return cls((rng.choice(fit),), round(10 ** rng.uniform(0.8, 2.4), 3), short(rng, 0.005, 1.0))

    async def start(self, arena: Arena) -> None:
        self._ahead = dict.fromkeys(self.targets, False)
        self._task = asyncio.create_task(self._strobe(arena))

    async def _strobe(self, arena: Arena) -> None:
        while True:
            for name in self.targets:
                self._turn(arena, name)
            await asyncio.sleep(self.every_s)

    def _turn(self, arena: Arena, name: str) -> None:
        arena.environment.clocks[name].jump(-self.seconds if self._ahead[name] else self.seconds)
        self._ahead[name] = not self._ahead[name]

    async def heal(self, arena: Arena) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        for name, is_ahead in self._ahead.items():
            if not is_ahead:
                self._turn(arena, name)
            await self._seen.look(arena, name)
            self._turn(arena, name)

    def effect(self) -> Effect:
        return self._seen.effect()


@dataclass(slots=True)
class ClockRate:
    """All clocks of a node run at half to double speed. Healing restores the rate but keeps the offset."""

    targets: tuple[str, ...]
    rate: float

    name: ClassVar[str] = "clock_rate"
    number: ClassVar[str] = "N10"
    family: ClassVar[Family] = Family.CLOCK
    needs: ClassVar[frozenset[Ability]] = CLOCK
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _seen: Seen = field(default_factory=Seen, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        fit = [name for name in scene.voters if runs_at_rates(name)] or ["n1"]
        return cls((rng.choice(fit),), rng.choice((0.5, 0.8, 1.25, 2.0)))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            if not arena.environment.clocks[name].runs_at_rates:
                self._seen.excuses.append(f"{name} supports clock jumps but not drift")
                continue
            self._held.append(name)
            arena.environment.clocks[name].run_at(self.rate)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            name = self._held.pop()
            await self._seen.look(arena, name)
            arena.environment.clocks[name].run_at(1.0)

    def effect(self) -> Effect:
        return self._seen.effect()
