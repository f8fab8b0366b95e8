"""Process faults: kills, pauses, graceful stops and restarts."""

from __future__ import annotations

import asyncio
import random
import signal
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.environment import Ability
from chaos.live.starvation import LoadAwareTimeout
from chaos.nemesis.base import ClusterUnderTest, Effect, EffectCounter, Family, Harm, TargetPool, skewed_low

SIGNAL = frozenset({Ability.SIGNAL})
DRAIN_S = 30.0
"""How long a process may take to end after SIGTERM."""


@dataclass(slots=True)
class Kill:
    """Kills nodes with SIGKILL. Healing restarts them."""

    targets: tuple[str, ...]
    spread_s: float = 0.0
    """The maximum interval between the kills of several nodes."""

    name: ClassVar[str] = "kill"
    number: ClassVar[str] = "N1"
    family: ClassVar[Family] = Family.KILL
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("processes killed"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick(rng), rng.choice((0.0, 0.0, 0.3)))

    async def start(self, cluster: ClusterUnderTest) -> None:
        killed = []
        for name in await cluster.resolve(self.targets):
            was_down = cluster.is_down(name)
            cluster.hold_down(name)
            self._affected.append(name)
            if was_down or not cluster.nodes[name].kill():
                self._counter.reasons.append(f"{name} was down")
                continue
            killed.append(name)
            await asyncio.sleep(cluster.rng.uniform(0, self.spread_s))
        for name in killed:
            self._counter.count += await cluster.nodes[name].wait() == -signal.SIGKILL

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.release(self._affected.pop())

    def effect(self) -> Effect:
        return self._counter.effect()


@dataclass(slots=True)
class Pause:
    """Sends SIGSTOP until healed. The node's port still accepts connections."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "pause"
    number: ClassVar[str] = "N2"
    family: ClassVar[Family] = Family.PAUSE
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("processes paused"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            self._affected.append(name)
            if await cluster.pause(name):
                self._counter.count += 1
            else:
                self._counter.reasons.append(f"{name} was down")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.resume(self._affected.pop())

    def effect(self) -> Effect:
        return self._counter.effect()


@dataclass(slots=True)
class FlappingPause:
    """Briefly pauses one random voter after another until healed."""

    shortest_s: float
    longest_s: float

    name: ClassVar[str] = "flap_pause"
    number: ClassVar[str] = "N2"
    family: ClassVar[Family] = Family.PAUSE
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("pauses"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(0.02, skewed_low(rng, 0.1, 1.0))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._task = asyncio.create_task(self._flap(cluster))

    async def heal(self, cluster: ClusterUnderTest) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _flap(self, cluster: ClusterUnderTest) -> None:
        while True:
            name = cluster.rng.choice(cluster.voters)
            try:
                if await cluster.pause(name):
                    self._counter.count += 1
                else:
                    self._counter.reasons.append(f"{name} was down")
                await asyncio.sleep(cluster.rng.uniform(self.shortest_s, self.longest_s))
            finally:
                await cluster.resume(name)
            await asyncio.sleep(cluster.rng.uniform(self.shortest_s, self.longest_s))

    def effect(self) -> Effect:
        return self._counter.effect()


@dataclass(slots=True)
class Stop:
    """Sends SIGTERM. The node must transfer leadership and exit with 0. It restarts on healing."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "stop"
    number: ClassVar[str] = "N21"
    family: ClassVar[Family] = Family.RESTART
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("processes stopped gracefully"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            cluster.hold_down(name)
            self._affected.append(name)
            await stop_gracefully(cluster, name, self._counter)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.release(self._affected.pop())

    def effect(self) -> Effect:
        return self._counter.effect()


@dataclass(slots=True)
class RollingRestart:
    """Gracefully restarts each voter in turn, waiting until it is ready."""

    pause_s: float
    """The pause between two restarts."""

    name: ClassVar[str] = "rolling_restart"
    number: ClassVar[str] = "N21"
    family: ClassVar[Family] = Family.RESTART
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("processes stopped gracefully"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(skewed_low(rng, 0.1, 1.5))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._task = asyncio.create_task(self._roll(cluster))

    async def heal(self, cluster: ClusterUnderTest) -> None:
        """Wait for the rolling restart to finish."""
        if self._task is not None:
            await self._task
            self._task = None

    async def _roll(self, cluster: ClusterUnderTest) -> None:
        for name in cluster.voters:
            cluster.hold_down(name)
            try:
                await stop_gracefully(cluster, name, self._counter)
            finally:
                await cluster.release(name)
            if cluster.nodes[name].is_running and not cluster.is_paused(name):
                await cluster.until_ready(name)
            await asyncio.sleep(self.pause_s)

    def effect(self) -> Effect:
        return self._counter.effect()


@dataclass(slots=True)
class RestartAll:
    """Kills all voters at once and restarts them, sometimes killing them again during start-up."""

    again: int = 0
    """How often all are killed again while they start."""
    gap_s: float = 0.3
    """The time from a restart to the next kill."""

    name: ClassVar[str] = "restart_all"
    number: ClassVar[str] = "N24"
    family: ClassVar[Family] = Family.RESTART
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _affected: list[str] = field(default_factory=list, init=False)
    _counter: EffectCounter = field(default_factory=lambda: EffectCounter("processes killed"), init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(rng.choice((0, 0, 1, 3)), skewed_low(rng, 0.02, 1.0))

    async def start(self, cluster: ClusterUnderTest) -> None:
        await self._kill(cluster)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        if not self._affected:
            return
        for _ in range(self.again):
            await self._release(cluster)
            await asyncio.sleep(self.gap_s)
            await self._kill(cluster)
        await self._release(cluster)

    async def _kill(self, cluster: ClusterUnderTest) -> None:
        killed = []
        for name in cluster.voters:
            was_down = cluster.is_down(name)
            cluster.hold_down(name)
            self._affected.append(name)
            if not was_down and cluster.nodes[name].kill():
                killed.append(name)
            else:
                self._counter.reasons.append(f"{name} was down")
        for name in killed:
            self._counter.count += await cluster.nodes[name].wait() == -signal.SIGKILL

    async def _release(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.release(self._affected.pop())

    def effect(self) -> Effect:
        return self._counter.effect()


async def stop_gracefully(cluster: ClusterUnderTest, name: str, counter: EffectCounter) -> None:
    """Send SIGTERM and wait. A time-out or an unexpected exit code is recorded as a failure."""
    node = cluster.nodes[name]
    if name in cluster.stopping:
        # A second SIGTERM would make the node exit at once, with a different code.
        counter.reasons.append(f"{name} was already stopping")
        await node.wait()
        return
    cluster.stopping.add(name)
    try:
        await _stop_gracefully(cluster, name, counter)
    finally:
        cluster.stopping.discard(name)


async def _stop_gracefully(cluster: ClusterUnderTest, name: str, counter: EffectCounter) -> None:
    node = cluster.nodes[name]
    if node.is_stopped or not node.signal(signal.SIGTERM):
        counter.reasons.append(f"{name} was down or paused")
        node.kill()
        await node.wait()
        return
    deadline = LoadAwareTimeout(DRAIN_S, lambda: [node.pid])
    while node.is_running and not deadline.is_over():  # noqa: ASYNC110  # polls the load-aware time-out
        await asyncio.sleep(0.01)
    if node.is_running:
        if node.is_stopped:
            counter.reasons.append(f"{name} was paused")
        else:
            cluster.failures.append(
                f"{name} got SIGTERM but did not exit within {deadline.describe()}: {node.log_tail()}"
            )
        node.kill()
    code = await node.wait()
    # A process without signal handlers yet dies of the SIGTERM. Another fault may also kill it meanwhile.
    if code in (0, -signal.SIGTERM):
        counter.count += 1
    elif code == -signal.SIGKILL:
        counter.reasons.append(f"{name} was killed")
    else:
        cluster.failures.append(f"{name} exited with code {code} after SIGTERM: {node.log_tail()}")
