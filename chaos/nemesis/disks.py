"""Disk faults: slow, failing, full and read-only disks, power cuts, and crashes at system calls."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import Popen
from typing import ClassVar, Self

from chaos.live import tracer
from chaos.live.environment import Ability
from chaos.nemesis.base import Arena, Effect, Family, Harm, Scene

TRACE = frozenset({Ability.TRACE})
SYNCS = "fsync,fdatasync"
CALLS = ("pwrite64", "fdatasync", "fsync", "rename", "unlink", "openat")
COMES_TO = {"pwrite64": 40, "fdatasync": 20, "openat": 8, "fsync": 6, "rename": 3, "unlink": 2}
"""The approximate number of each call that a loaded node makes in two seconds."""


@dataclass(slots=True)
class Tracing:
    """Runs strace on some nodes and collects its output."""

    outs: list[Path] = field(default_factory=list)
    excuses: list[str] = field(default_factory=list)
    _tracers: list[Popen[bytes]] = field(default_factory=list)

    async def on(self, arena: Arena, names: list[str], injection: str) -> None:
        for name in names:
            node = arena.nodes[name]
            out = node.aside / f"{name}.{arena.next_number()}.trace"
            try:
                self._tracers.append(await asyncio.to_thread(tracer.attach, node.pid, injection, out))
                self.outs.append(out)
            except tracer.CannotTrace as fault:
                # The node is down, or another fault is tracing it. A process can have only one tracer.
                self.excuses.append(str(fault))

    async def off(self) -> None:
        while self._tracers:
            tracing = self._tracers.pop()
            if tracing.poll() is None:
                # strace ran to the end, but the node may never have made the call.
                self.excuses.append("the node may not have made the traced system call")
            else:
                self.excuses.append("the traced process exited during the fault")
            await asyncio.to_thread(tracer.detach, tracing)

    def count(self) -> int:
        """Return the number of calls that were failed or delayed."""
        return sum(len(tracer.tampered(out)) for out in self.outs if out.exists())


@dataclass(slots=True)
class SlowSync:
    """Delays every fsync."""

    targets: tuple[str, ...]
    longer_ms: int

    name: ClassVar[str] = "slow_disk"
    number: ClassVar[str] = "N12"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = TRACE
    harm: ClassVar[Harm] = Harm.NONE
    _tracing: Tracing = field(default_factory=Tracing, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng, leader=0.8), rng.choice((50, 100, 200, 500)))

    async def start(self, arena: Arena) -> None:
        names = await arena.resolve(self.targets)
        await self._tracing.on(arena, names, f"{SYNCS}:delay_enter={self.longer_ms * 1000}")

    async def heal(self, arena: Arena) -> None:
        await self._tracing.off()

    def effect(self) -> Effect:
        return Effect(self._tracing.count(), "syncs delayed", "; ".join(self._tracing.excuses))


@dataclass(slots=True)
class FailingCall:
    """Fails one system call. The disk then works again, but the node must treat the failed write as lost."""

    targets: tuple[str, ...]
    call: str
    error: str
    when: int

    name: ClassVar[str] = "failing_call"
    number: ClassVar[str] = "N13"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = TRACE
    harm: ClassVar[Harm] = Harm.NONE
    _tracing: Tracing = field(default_factory=Tracing, init=False)
    _names: list[str] = field(default_factory=list, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        call = rng.choice(("pwrite64", "fdatasync", "fdatasync", "fsync", "rename"))
        return cls(scene.one(rng), call, rng.choice(("EIO", "ENOSPC")), 1 + rng.randrange(COMES_TO[call]))

    async def start(self, arena: Arena) -> None:
        self._names = await arena.resolve(self.targets)
        for name in self._names:
            arena.may_end(name, self.family)
        await self._tracing.on(arena, self._names, f"{self.call}:error={self.error}:when={self.when}")

    async def heal(self, arena: Arena) -> None:
        await self._tracing.off()
        while self._names:
            arena.must_run(self._names.pop(), self.family)

    def effect(self) -> Effect:
        return Effect(self._tracing.count(), "system calls failed", f"call {self.when} may not have been reached")


@dataclass(slots=True)
class DeathInCall:
    """Kills the process at the k-th system call of a kind, before the call executes."""

    targets: tuple[str, ...]
    call: str
    when: int

    name: ClassVar[str] = "death_in_call"
    number: ClassVar[str] = "N15, N19"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = TRACE
    harm: ClassVar[Harm] = Harm.NONE
    _tracing: Tracing = field(default_factory=Tracing, init=False)
    _pids: dict[str, int] = field(default_factory=dict, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        call = rng.choice(CALLS)
        return cls(scene.one(rng), call, 1 + rng.randrange(COMES_TO[call]))

    async def start(self, arena: Arena) -> None:
        for name in await arena.resolve(self.targets):
            arena.may_end(name, self.family)
            self._pids[name] = arena.nodes[name].pid
        await self._tracing.on(arena, list(self._pids), f"{self.call}:signal=KILL:when={self.when}")

    async def heal(self, arena: Arena) -> None:
        await self._tracing.off()
        for name, pid in self._pids.items():
            node = arena.nodes[name]
            self._count += not arena.is_down(name) and (node.pid != pid or not node.is_running)
            arena.must_run(name, self.family)
        self._pids.clear()

    def effect(self) -> Effect:
        return Effect(self._count, "processes killed at a system call", f"call {self.when} may not have been reached")


@dataclass(slots=True)
class PowerCut:
    """Cuts the power of nodes and their disks at once, which loses unsynced data."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "power_cut"
    number: ClassVar[str] = "N15"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.VOLUME})
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.target(rng) if rng.random() < 0.6 else tuple(scene.voters))

    async def start(self, arena: Arena) -> None:
        names = await arena.resolve(self.targets)
        self._held += names
        self._count += await arena.cut_power(names)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.restore_power(self._held.pop())

    def effect(self) -> Effect:
        return Effect(self._count, "disks without power", "" if self._count else "the power was already cut")


@dataclass(slots=True)
class FullDisk:
    """Fills a node's disk. The node must exit or reject writes until space is freed."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "full_disk"
    number: ClassVar[str] = "N14"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.VOLUME})
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng))

    async def start(self, arena: Arena) -> None:
        for name in await arena.resolve(self.targets):
            arena.may_end(name, self.family)
            self._held.append(name)
            self._count += arena.fill(name)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            name = self._held.pop()
            arena.free(name)
            arena.must_run(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "disks filled", "" if self._count else "the disk had no power or was read-only")


@dataclass(slots=True)
class ReadOnlyDisk:
    """Makes a node's disk read-only, including its open files.

    Healing restarts the node, because its unwritten state in memory does not match the remounted disk.
    """

    targets: tuple[str, ...]

    name: ClassVar[str] = "read_only_disk"
    number: ClassVar[str] = "N13, N14"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.VOLUME})
    harm: ClassVar[Harm] = Harm.NONE
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(scene.one(rng))

    async def start(self, arena: Arena) -> None:
        for name in await arena.resolve(self.targets):
            arena.may_end(name, self.family)
            self._held.append(name)
            self._count += arena.fail_disk(name)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            name = self._held.pop()
            await arena.mend_disk(name)
            arena.must_run(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "disks made read-only", "" if self._count else "the disk had no power or had failed")
