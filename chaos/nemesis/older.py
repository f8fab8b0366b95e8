"""A fault that replaces a log file with a stale copy, or deletes it, while its node is down.

Only detectable changes are made: a WAL segment that ends before the offset in the mark file, or a missing file that
other files prove existed. A stale vote that agrees with the WAL, or the loss of an unsynced write, cannot be detected.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Literal, Self

from chaos.disk.clusterdamage import Target, copies, targets
from chaos.live.environment import Ability
from chaos.nemesis.base import Arena, Effect, Family, Harm, Scene
from chaos.nemesis.damage import empty_if_refused
from ringraft.consensus.storage.recovery import WalDamaged

KINDS = ("segment", "newest segment", "snapshot")
How = Literal["older", "gone"]


@dataclass(slots=True)
class OlderFile:
    """On healing, reverts a WAL segment or a snapshot to its content at the fault's start, or deletes it.

    The node must restart with all its data, or refuse to start, in which case its directory is wiped.
    """

    targets: tuple[str, ...]
    how: How

    name: ClassVar[str] = "older_file"
    number: ClassVar[str] = "N18"
    family: ClassVar[Family] = Family.DISK
    needs: ClassVar[frozenset[Ability]] = frozenset({Ability.SIGNAL})
    harm: ClassVar[Harm] = Harm.DISK
    _copies: dict[str, Mapping[Path, bytes]] = field(default_factory=dict, init=False)
    _count: int = field(default=0, init=False)
    _excuses: list[str] = field(default_factory=list, init=False)

    @classmethod
    def drawn(cls, rng: random.Random, scene: Scene) -> Self:
        return cls(tuple(scene.breakable), rng.choice(("older", "older", "gone")))

    async def start(self, arena: Arena) -> None:
        for name in self.targets:
            try:
                self._copies[name] = copies(arena.nodes[name].directory)
            except OSError as fault:
                # Another fault has made the disk unreadable.
                self._excuses.append(f"{name}: {fault.strerror}")

    async def heal(self, arena: Arena) -> None:
        while self._copies:
            name, older = self._copies.popitem()
            node = arena.nodes[name]
            was_up = node.is_ready and not arena.is_down(name)
            arena.may_end(name, self.family)
            await arena.take_down(name)
            try:
                done = replaced(node.directory, older, self.how, arena.rng) if was_up else "the node was down"
            except (OSError, WalDamaged) as fault:
                done = str(fault)
            if done:
                self._excuses.append(f"{name}: {done}")
            self._count += not done
            await arena.let_go(name)
            await empty_if_refused(arena, name)
            arena.must_run(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "files reverted or deleted", "; ".join(self._excuses))


def replaced(directory: Path, older: Mapping[Path, bytes], how: How, rng: random.Random) -> str:
    """Revert or delete one file. Returns "" on success, or else the reason. Raises OSError, WalDamaged."""
    found = [target for target in targets(directory) if target.kind in KINDS and _tells(target, older, how)]
    if not found:
        return f"no file whose {'stale copy' if how == 'older' else 'deletion'} could be detected"
    target = rng.choice(found)
    if how == "gone":
        target.path.unlink()
    else:
        target.path.write_bytes(older[target.path])
    return ""


def _tells(target: Target, older: Mapping[Path, bytes], how: How) -> bool:
    if how == "gone":
        return target.may_go
    held = older.get(target.path)
    # Ignore preallocated space.
    return held is not None and len(held.rstrip(b"\0")) < target.cuts_below and held != target.path.read_bytes()
