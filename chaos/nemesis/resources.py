"""Control group faults: CPU limits, memory limits and freezing."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.environment import Ability
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool

LOWER_LIMIT_EVERY_S = 0.05
HALVE_SHARE_EVERY_S = 0.3
CPU_SHARE_MIN = 0.01
"""The kernel's smallest quota, which is 1 ms in each period."""


@dataclass(slots=True)
class SlowCpu:
    """Limits a node to a share of one CPU. If it needs less, the share is halved until it is throttled."""

    targets: tuple[str, ...]
    share: float
    share_min: float = CPU_SHARE_MIN

    name: ClassVar[str] = "slow_cpu"
    number: ClassVar[str] = "N11"
    family: ClassVar[Family] = Family.CPU
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.CPU})
    harm: ClassVar[Harm] = Harm.NONE
    _affected: dict[str, int] = field(default_factory=dict, init=False)
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _count: int = field(default=0, init=False)
    _was_up: bool = field(default=False, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng, leader=0.8), rng.choice((0.05, 0.1, 0.2)))

    async def start(self, cluster: ClusterUnderTest) -> None:
        groups = cluster.environment.groups
        for name in await cluster.resolve(self.targets):
            self._affected[name] = groups.throttled(name)
            self._was_up |= cluster.nodes[name].is_running and not cluster.is_paused(name)
            groups.limit_cpu(name, self.share)
        self._task = asyncio.create_task(self._lower_until_throttled(cluster))

    async def _lower_until_throttled(self, cluster: ClusterUnderTest) -> None:
        groups, share = cluster.environment.groups, self.share
        while True:
            await asyncio.sleep(HALVE_SHARE_EVERY_S)
            share = max(self.share_min, share / 2)
            for name, before in self._affected.items():
                if groups.throttled(name) == before:
                    groups.limit_cpu(name, share)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        groups = cluster.environment.groups
        for name, before in self._affected.items():
            groups.unlimit_cpu(name)
            self._count += groups.throttled(name) - before
        self._affected.clear()

    def effect(self) -> Effect:
        return Effect(self._count, "periods throttled", "" if self._was_up else "the node was down or paused")


@dataclass(slots=True)
class Freeze:
    """Freezes all processes of a node with the cgroup freezer, without a signal."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "freeze"
    number: ClassVar[str] = "N2"
    family: ClassVar[Family] = Family.PAUSE
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.FREEZE})
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _was_up: bool = field(default=False, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            self._affected.append(name)
            self._was_up |= cluster.nodes[name].is_running and not cluster.is_down(name)
            self._count += await cluster.freeze(name)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            cluster.thaw(self._affected.pop())

    def effect(self) -> Effect:
        return Effect(self._count, "groups frozen", "" if self._was_up else "the nodes were down")


@dataclass(slots=True)
class OutOfMemory:
    """Limits a node to its current memory, so that the next allocation kills it."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "out_of_memory"
    number: ClassVar[str] = "N1"
    family: ClassVar[Family] = Family.MEMORY
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.MEMORY})
    harm: ClassVar[Harm] = Harm.NONE
    _affected: dict[str, int] = field(default_factory=dict, init=False)
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _count: int = field(default=0, init=False)
    _was_up: bool = field(default=False, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        groups = cluster.environment.groups
        for name in await cluster.resolve(self.targets):
            cluster.expect_exit(name, self.family)
            self._affected[name] = groups.out_of_memory(name)
            self._was_up |= cluster.nodes[name].is_running and not cluster.is_paused(name)
            groups.limit_memory(name, 0)
        self._task = asyncio.create_task(self._keep_lowering_limit(cluster))

    async def _keep_lowering_limit(self, cluster: ClusterUnderTest) -> None:
        """Keep lowering the limit as the node frees memory."""
        while True:
            await asyncio.sleep(LOWER_LIMIT_EVERY_S)
            for name in self._affected:
                cluster.environment.groups.limit_memory(name, 0)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        groups = cluster.environment.groups
        for name, before in self._affected.items():
            groups.unlimit_memory(name)
            self._count += groups.out_of_memory(name) - before
        await cluster.restart_exited()
        for name in self._affected:
            cluster.stop_expecting_exit(name, self.family)
        self._affected.clear()

    def effect(self) -> Effect:
        return Effect(self._count, "memory limit hits", "" if self._was_up else "the node was down or paused")
