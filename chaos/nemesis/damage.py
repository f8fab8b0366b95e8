"""Faults that corrupt or erase durable data, on a minority of the voters only.

A node that detects the damage refuses to start. Its directory is then wiped, as an operator would do. Recently written
files are skipped, because damage there looks like a torn, unacknowledged write.
"""

from __future__ import annotations

import asyncio
import random
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Literal, Self

from chaos.live.datadir import wipe
from chaos.live.environment import Ability
from chaos.live.starvation import LoadAwareTimeout
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool

SIGNAL = frozenset({Ability.SIGNAL})
OLD_ENOUGH_S = 3.0
START_TIMEOUT_S = 15.0
"""The time that a damaged node has to become ready or to refuse to start."""
PATTERNS = ("log/journal-*", "log/vote", "snapshot*/snapshot-*")
How = Literal["flip", "cut"]


@dataclass(slots=True)
class Corruption:
    """Flips a bit in an old log file, or truncates the file, while the node is down."""

    targets: tuple[str, ...]
    how: How

    name: ClassVar[str] = "damage"
    number: ClassVar[str] = "N16, N17"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.DISK
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _reasons: list[str] = field(default_factory=list, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(tuple(pool.damageable), rng.choice(("flip", "flip", "cut")))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            was_up = cluster.nodes[name].is_ready and not cluster.is_down(name)
            cluster.expect_exit(name, self.family)
            self._affected.append(name)
            await cluster.take_down(name)
            if not was_up:
                self._reasons.append(f"{name} was down")
                continue
            try:
                damaged = damage(cluster.nodes[name].directory, self.how, cluster.rng)
            except OSError as error:
                self._reasons.append(f"the disk of {name} is not writable: {error}")
                continue
            if damaged:
                self._count += 1
                cluster.log(f"  {name}: {damaged}")
            else:
                self._reasons.append(f"{name} has no file old enough to be known durable")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            name = self._affected.pop()
            await cluster.release(name)
            await wipe_if_start_refused(cluster, name)
            cluster.stop_expecting_exit(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "files damaged", "; ".join(self._reasons))


@dataclass(slots=True)
class Wipe:
    """Erases a node's data directory."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "wipe"
    number: ClassVar[str] = "N18"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.DISK
    _affected: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(tuple(pool.damageable))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            self._affected.append(name)
            await cluster.take_down(name)
            self._count += wipe(cluster.nodes[name].directory)

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._affected:
            await cluster.release(self._affected.pop())

    def effect(self) -> Effect:
        return Effect(self._count, "data directories wiped", "" if self._count else "already empty or unreadable")


async def wipe_if_start_refused(cluster: ClusterUnderTest, name: str) -> None:
    """Wait until a node is ready, or wipe its directory if it refuses to start.

    This waits for other faults that keep the node down, because only this fault knows that the disk is damaged.
    """
    node = cluster.nodes[name]
    deadline = LoadAwareTimeout(START_TIMEOUT_S, cluster.pids)
    while not node.is_ready and not deadline.is_over():
        async with cluster.starting:
            has_ended = not node.is_running and not cluster.is_down(name)
            if has_ended and not node.was_killed:
                cluster.log(f"  {name} refused to start: {node.log_tail(1)}")
                wipe(node.directory)
                return
        if has_ended:
            # Another fault killed the node before it could start or refuse.
            cluster.hold_down(name)
            await cluster.release(name)
        if cluster.is_down(name):
            deadline = LoadAwareTimeout(START_TIMEOUT_S, cluster.pids)
        await asyncio.sleep(0.02)


def damage(directory: Path, how: How, rng: random.Random) -> str:
    """Corrupt one old file in ``directory``. Returns a description, or "" if no file qualifies."""
    old_s = time.time() - OLD_ENOUGH_S
    found = [path for pattern in PATTERNS for path in sorted(directory.glob(pattern)) if path.stat().st_mtime < old_s]
    if not found:
        return ""
    path = rng.choice(found)
    data = bytearray(path.read_bytes())
    # Skip preallocated space, where damage has no effect.
    used = len(data.rstrip(b"\0"))
    if used == 0:
        return ""
    place = rng.randrange(used)
    if how == "flip":
        data[place] ^= 1 << rng.randrange(8)
    else:
        del data[place:]
    path.write_bytes(data)
    return f"{path.name} {how} at {place} of {used}"
