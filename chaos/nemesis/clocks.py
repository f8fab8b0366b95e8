"""Clock faults: jumps, strobing and drift."""

from __future__ import annotations

import asyncio
import random
import time
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.clocks import can_drift
from chaos.live.environment import Ability
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool, skewed_low

CLOCK = frozenset({Ability.CLOCK})
SAMPLES = 3
TOLERANCE_S = 2.5
"""The tolerance when comparing clocks. A Date header has whole seconds."""


@dataclass(slots=True)
class SkewCheck:
    """Checks that a node's responses show its faked clock."""

    count: int = 0
    reasons: list[str] = field(default_factory=list)

    async def sample(self, cluster: ClusterUnderTest, name: str) -> None:
        clock = cluster.environment.clocks[name]
        for _ in range(SAMPLES):
            # Another fault may change the clock between the response and the comparison.
            date_s = await cluster.date_s(name)
            if date_s is None:
                self.reasons.append(f"{name} did not respond")
            elif abs(clock.now_s() - time.time()) <= TOLERANCE_S:
                self.reasons.append(f"the clock skew of {name} was too small to observe")
            elif abs(date_s - clock.now_s()) <= TOLERANCE_S:
                self.count += 1
                return

    def effect(self) -> Effect:
        return Effect(self.count, "skewed clocks observed in responses", "; ".join(dict.fromkeys(self.reasons)))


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
    _affected: list[str] = field(default_factory=list, init=False)
    _skew: SkewCheck = field(default_factory=SkewCheck, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        fit = [name for name in pool.voters if not can_drift(name)]
        chosen = tuple(sorted(rng.sample(fit, rng.randint(1, len(fit)))))
        return cls(chosen, round(rng.choice((-1, 1)) * 10 ** rng.uniform(0.8, 2.5), 3))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            self._affected.append(name)
            cluster.environment.clocks[name].jump(self.seconds)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            name = self._affected.pop()
            await self._skew.sample(cluster, name)
            cluster.environment.clocks[name].jump(-self.seconds)

    def effect(self) -> Effect:
        return self._skew.effect()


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
    _skew: SkewCheck = field(default_factory=SkewCheck, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        fit = [name for name in pool.voters if not can_drift(name)]
        return cls((rng.choice(fit),), round(10 ** rng.uniform(0.8, 2.4), 3), skewed_low(rng, 0.005, 1.0))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._ahead = dict.fromkeys(self.targets, False)
        self._task = asyncio.create_task(self._strobe(cluster))

    async def _strobe(self, cluster: ClusterUnderTest) -> None:
        while True:
            for name in self.targets:
                self._toggle(cluster, name)
            await asyncio.sleep(self.every_s)

    def _toggle(self, cluster: ClusterUnderTest, name: str) -> None:
        cluster.environment.clocks[name].jump(-self.seconds if self._ahead[name] else self.seconds)
        self._ahead[name] = not self._ahead[name]

    async def heal(self, cluster: ClusterUnderTest) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        for name, is_ahead in self._ahead.items():
            if not is_ahead:
                self._toggle(cluster, name)
            await self._skew.sample(cluster, name)
            self._toggle(cluster, name)

    def effect(self) -> Effect:
        return self._skew.effect()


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
    _affected: list[str] = field(default_factory=list, init=False)
    _skew: SkewCheck = field(default_factory=SkewCheck, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        fit = [name for name in pool.voters if can_drift(name)] or ["n1"]
        return cls((rng.choice(fit),), rng.choice((0.5, 0.8, 1.25, 2.0)))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            if not cluster.environment.clocks[name].can_drift:
                self._skew.reasons.append(f"{name} supports clock jumps but not drift")
                continue
            self._affected.append(name)
            cluster.environment.clocks[name].run_at(self.rate)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            name = self._affected.pop()
            await self._skew.sample(cluster, name)
            cluster.environment.clocks[name].run_at(1.0)

    def effect(self) -> Effect:
        return self._skew.effect()
