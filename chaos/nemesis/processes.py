"""Process faults: kills, pauses, graceful stops and restarts."""

from __future__ import annotations

import asyncio
import random
import signal
from dataclasses import dataclass, field
from typing import ClassVar, Self

from chaos.live.cores import LoadAwareTimeout
from chaos.live.environment import Ability
from chaos.nemesis.base import Arena, Effect, EffectCounter, Family, Harm, Scene, short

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
    _held: list[str] = field(default_factory=list, init=False)
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("processes killed"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.target(rng), rng.choice((0.0, 0.0, 0.3)))

    async def start(self, arena: Arena) -> None:
        killed = []
        for name in await arena.resolve(self.targets):
            was_down = arena.is_down(name)
            arena.hold_down(name)
            self._held.append(name)
            if was_down or not arena.nodes[name].kill():
                self._bites.excuses.append(f"{name} was down")
                continue
            killed.append(name)
            await asyncio.sleep(arena.rng.uniform(0, self.spread_s))
        for name in killed:
            self._bites.count += await arena.nodes[name].wait() == -signal.SIGKILL

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.let_go(self._held.pop())

    def effect(self) -> Effect:
        return self._bites.effect()


@dataclass(slots=True)
class Pause:
    """Sends SIGSTOP until healed. The node's port still accepts connections."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "pause"
    number: ClassVar[str] = "N2"
    family: ClassVar[Family] = Family.PAUSE
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("processes paused"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.target(rng))

    async def start(self, arena: Arena) -> None:
        for name in await arena.resolve(self.targets):
            self._held.append(name)
            if await arena.pause(name):
                self._bites.count += 1
            else:
                self._bites.excuses.append(f"{name} was down")

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.resume(self._held.pop())

    def effect(self) -> Effect:
        return self._bites.effect()


@dataclass(slots=True)
class Flap:
    """Briefly pauses one random voter after another until healed."""

    shortest_s: float
    longest_s: float

    name: ClassVar[str] = "flap_pause"
    number: ClassVar[str] = "N2"
    family: ClassVar[Family] = Family.PAUSE
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _task: asyncio.Task[None] | None = field(default=None, init=False)
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("pauses"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(0.02, short(rng, 0.1, 1.0))

    async def start(self, arena: Arena) -> None:
        self._task = asyncio.create_task(self._flap(arena))

    async def heal(self, arena: Arena) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _flap(self, arena: Arena) -> None:
        while True:
            name = arena.rng.choice(arena.voters)
            try:
                if await arena.pause(name):
                    self._bites.count += 1
                else:
                    self._bites.excuses.append(f"{name} was down")
                await asyncio.sleep(arena.rng.uniform(self.shortest_s, self.longest_s))
            finally:
                await arena.resume(name)
            await asyncio.sleep(arena.rng.uniform(self.shortest_s, self.longest_s))

    def effect(self) -> Effect:
        return self._bites.effect()


@dataclass(slots=True)
class Stop:
    """Sends SIGTERM. The node must transfer leadership and exit with 0. It restarts on healing."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "stop"
    number: ClassVar[str] = "N21"
    family: ClassVar[Family] = Family.RESTART
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("processes stopped gracefully"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng))

    async def start(self, arena: Arena) -> None:
        for name in await arena.resolve(self.targets):
            arena.hold_down(name)
            self._held.append(name)
            await stop_in_order(arena, name, self._bites)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.let_go(self._held.pop())

    def effect(self) -> Effect:
        return self._bites.effect()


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
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("processes stopped gracefully"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(short(rng, 0.1, 1.5))

    async def start(self, arena: Arena) -> None:
        self._task = asyncio.create_task(self._roll(arena))

    async def heal(self, arena: Arena) -> None:
        """Wait for the rolling restart to finish."""
        if self._task is not None:
            await self._task
            self._task = None

    async def _roll(self, arena: Arena) -> None:
        for name in arena.voters:
            arena.hold_down(name)
            try:
                await stop_in_order(arena, name, self._bites)
            finally:
                await arena.let_go(name)
            if arena.nodes[name].is_running and not arena.is_paused(name):
                await arena.until_ready(name)
            await asyncio.sleep(self.pause_s)

    def effect(self) -> Effect:
        return self._bites.effect()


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
    _held: list[str] = field(default_factory=list, init=False)
    _bites: EffectCounter = field(default_factory=lambda: EffectCounter("processes killed"), init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(rng.choice((0, 0, 1, 3)), short(rng, 0.02, 1.0))

    async def start(self, arena: Arena) -> None:
        await self._kill(arena)

    async def heal(self, arena: Arena) -> None:
        if not self._held:
            return
        for _ in range(self.again):
            await self._let_go(arena)
            await asyncio.sleep(self.gap_s)
            await self._kill(arena)
        await self._let_go(arena)

    async def _kill(self, arena: Arena) -> None:
        killed = []
        for name in arena.voters:
            was_down = arena.is_down(name)
            arena.hold_down(name)
            self._held.append(name)
            if not was_down and arena.nodes[name].kill():
                killed.append(name)
            else:
                self._bites.excuses.append(f"{name} was down")
        for name in killed:
            self._bites.count += await arena.nodes[name].wait() == -signal.SIGKILL

    async def _let_go(self, arena: Arena) -> None:
        while self._held:
            await arena.let_go(self._held.pop())

    def effect(self) -> Effect:
        return self._bites.effect()


async def stop_in_order(arena: Arena, name: str, bites: EffectCounter) -> None:
    """Send SIGTERM and wait. A time-out or an unexpected exit code is recorded as a failure."""
    node = arena.nodes[name]
    if name in arena.stopping:
        # A second SIGTERM would make the node exit at once, with a different code.
        bites.excuses.append(f"{name} was already stopping")
        await node.wait()
        return
    arena.stopping.add(name)
    try:
        await _stop_in_order(arena, name, bites)
    finally:
        arena.stopping.discard(name)


async def _stop_in_order(arena: Arena, name: str, bites: EffectCounter) -> None:
    node = arena.nodes[name]
    if node.is_stopped or not node.signal(signal.SIGTERM):
        bites.excuses.append(f"{name} was down or paused")
        node.kill()
        await node.wait()
        return
    patience = LoadAwareTimeout(DRAIN_S, lambda: [node.pid])
    while node.is_running and not patience.is_over():  # noqa: ASYNC110  # polls the load-aware time-out
        await asyncio.sleep(0.01)
    if node.is_running:
        if node.is_stopped:
            bites.excuses.append(f"{name} was paused")
        else:
            arena.faults.append(f"{name} got SIGTERM but did not exit within {patience.told()}: {node.log_tail()}")
        node.kill()
    code = await node.wait()
    # A process without signal handlers yet dies of the SIGTERM. Another fault may also kill it meanwhile.
    if code in (0, -signal.SIGTERM):
        bites.count += 1
    elif code == -signal.SIGKILL:
        bites.excuses.append(f"{name} was killed")
    else:
        arena.faults.append(f"{name} exited with code {code} after SIGTERM: {node.log_tail()}")
