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

from chaos.live.cores import LoadAwareTimeout
from chaos.live.datadir import wipe
from chaos.live.environment import Ability
from chaos.nemesis.base import Arena, Effect, Family, Harm, Scene

SIGNAL = frozenset({Ability.SIGNAL})
OLD_ENOUGH_S = 3.0
REFUSES_S = 15.0
"""The time that a damaged node has to become ready or to refuse to start."""
PATTERNS = ("log/journal-*", "log/vote", "snapshot*/snapshot-*")
How = Literal["flip", "cut"]


@dataclass(slots=True)
class Damage:
    """Flips a bit in an old log file, or truncates the file, while the node is down."""

    targets: tuple[str, ...]
    how: How

    name: ClassVar[str] = "damage"
    number: ClassVar[str] = "N16, N17"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.DISK
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    _excuses: list[str] = field(default_factory=list, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(tuple(scene.breakable), rng.choice(("flip", "flip", "cut")))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            was_up = arena.nodes[name].is_ready and not arena.is_down(name)
            arena.may_end(name, self.family)
            self._held.append(name)
            await arena.take_down(name)
            if not was_up:
                self._excuses.append(f"{name} was down")
                continue
            try:
                damaged = damage(arena.nodes[name].directory, self.how, arena.rng)
            except OSError as refused:
                self._excuses.append(f"the disk of {name} is not writable: {refused}")
                continue
            if damaged:
                self._count += 1
                arena.say(f"  {name}: {damaged}")
            else:
                self._excuses.append(f"{name} has no file old enough to be known durable")

    async def heal(self, arena: Arena) -> None:
        while self._held:
            name = self._held.pop()
            await arena.let_go(name)
            await empty_if_refused(arena, name)
            arena.must_run(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "files damaged", "; ".join(self._excuses))


@dataclass(slots=True)
class Wipe:
    """Erases a node's data directory."""

    targets: tuple[str, ...]

    name: ClassVar[str] = "wipe"
    number: ClassVar[str] = "N18"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = SIGNAL
    harm: ClassVar[Harm] = Harm.DISK
    _held: list[str] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(tuple(scene.breakable))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            self._held.append(name)
            await arena.take_down(name)
            self._count += wipe(arena.nodes[name].directory)

    async def heal(self, arena: Arena) -> None:
        while self._held:
            await arena.let_go(self._held.pop())

    def effect(self) -> Effect:
        return Effect(self._count, "data directories wiped", "" if self._count else "already empty or unreadable")


async def empty_if_refused(arena: Arena, name: str) -> None:
    """Wait until a node is ready, or wipe its directory if it refuses to start.

    This waits for other faults that keep the node down, because only this fault knows that the disk is damaged.
    """
    node = arena.nodes[name]
    patience = LoadAwareTimeout(REFUSES_S, arena.pids)
    while not node.is_ready and not patience.is_over():
        async with arena.starting:
            has_ended = not node.is_running and not arena.is_down(name)
            if has_ended and not node.was_killed:
                arena.say(f"  {name} refused to start: {node.log_tail(1)}")
                wipe(node.directory)
                return
        if has_ended:
            # Another fault killed the node before it could start or refuse.
            arena.hold_down(name)
            await arena.let_go(name)
        if arena.is_down(name):
            patience = LoadAwareTimeout(REFUSES_S, arena.pids)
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
