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
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool

TRACE = frozenset({Ability.TRACE})
SYNCS = "fsync,fdatasync"
CALLS = ("pwrite64", "fdatasync", "fsync", "rename", "unlink", "openat")
CALLS_PER_2_S = {"pwrite64": 40, "fdatasync": 20, "openat": 8, "fsync": 6, "rename": 3, "unlink": 2}
"""The approximate number of each call that a loaded node makes in two seconds."""


@dataclass(slots=True)
class Tracing:
    """Runs strace on some nodes and collects its output."""

    outs: list[Path] = field(default_factory=list)
    reasons: list[str] = field(default_factory=list)
    _tracers: list[Popen[bytes]] = field(default_factory=list)

    async def on(self, cluster: ClusterUnderTest, names: list[str], injection: str) -> None:
        for name in names:
            node = cluster.nodes[name]
            out = node.output_dir / f"{name}.{cluster.next_number()}.trace"
            try:
                self._tracers.append(await asyncio.to_thread(tracer.attach, node.pid, injection, out))
                self.outs.append(out)
            except tracer.TraceError as error:
                # The node is down, or another fault is tracing it. A process can have only one tracer.
                self.reasons.append(str(error))

    async def off(self) -> None:
        while self._tracers:
            tracing = self._tracers.pop()
            if tracing.poll() is None:
                # strace ran to the end, but the node may never have made the call.
                self.reasons.append("the node may not have made the traced system call")
            else:
                self.reasons.append("the traced process exited during the fault")
            await asyncio.to_thread(tracer.detach, tracing)

    def count(self) -> int:
        """Return the number of calls that were failed or delayed."""
        return sum(len(tracer.injected_calls(out)) for out in self.outs if out.exists())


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
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng, leader=0.8), rng.choice((50, 100, 200, 500)))

    async def start(self, cluster: ClusterUnderTest) -> None:
        names = await cluster.resolve(self.targets)
        await self._tracing.on(cluster, names, f"{SYNCS}:delay_enter={self.longer_ms * 1000}")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._tracing.off()

    def effect(self) -> Effect:
        return Effect(self._tracing.count(), "syncs delayed", "; ".join(self._tracing.reasons))


@dataclass(slots=True)
class SyscallError:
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
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        call = rng.choice(("pwrite64", "fdatasync", "fdatasync", "fsync", "rename"))
        return cls(pool.pick_one(rng), call, rng.choice(("EIO", "ENOSPC")), 1 + rng.randrange(CALLS_PER_2_S[call]))

    async def start(self, cluster: ClusterUnderTest) -> None:
        self._names = await cluster.resolve(self.targets)
        for name in self._names:
            cluster.expect_exit(name, self.family)
        await self._tracing.on(cluster, self._names, f"{self.call}:error={self.error}:when={self.when}")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._tracing.off()
        while self._names:
            cluster.stop_expecting_exit(self._names.pop(), self.family)

    def effect(self) -> Effect:
        return Effect(self._tracing.count(), "system calls failed", f"call {self.when} may not have been reached")


@dataclass(slots=True)
class KillAtSyscall:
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
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        call = rng.choice(CALLS)
        return cls(pool.pick_one(rng), call, 1 + rng.randrange(CALLS_PER_2_S[call]))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            cluster.expect_exit(name, self.family)
            self._pids[name] = cluster.nodes[name].pid
        await self._tracing.on(cluster, list(self._pids), f"{self.call}:signal=KILL:when={self.when}")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        await self._tracing.off()
        for name, pid in self._pids.items():
            node = cluster.nodes[name]
            self._count += not cluster.is_down(name) and (node.pid != pid or not node.is_running)
            cluster.stop_expecting_exit(name, self.family)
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
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick(rng) if rng.random() < 0.6 else tuple(pool.voters))

    async def start(self, cluster: ClusterUnderTest) -> None:
        names = await cluster.resolve(self.targets)
        self._affected += names
        self._count += await cluster.cut_power(names)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.restore_power(self._affected.pop())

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
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            cluster.expect_exit(name, self.family)
            self._affected.append(name)
            self._count += cluster.fill(name)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            name = self._affected.pop()
            cluster.free(name)
            cluster.stop_expecting_exit(name, self.family)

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
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(pool.pick_one(rng))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in await cluster.resolve(self.targets):
            cluster.expect_exit(name, self.family)
            self._affected.append(name)
            self._count += cluster.fail_disk(name)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            name = self._affected.pop()
            await cluster.repair_disk(name)
            cluster.stop_expecting_exit(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "disks made read-only", "" if self._count else "the disk had no power or had failed")
