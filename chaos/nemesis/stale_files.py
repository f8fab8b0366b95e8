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

from chaos.disk.cluster_damage import Target, copies, targets
from chaos.live.environment import Ability
from chaos.nemesis.base import ClusterUnderTest, Effect, Family, Harm, TargetPool
from chaos.nemesis.damage import wipe_if_start_refused
from ringraft.consensus.storage.recovery import WalDamaged

KINDS = ("segment", "newest segment", "snapshot")
How = Literal["older", "gone"]


@dataclass(slots=True)
class StaleFile:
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
    _reasons: list[str] = field(default_factory=list, init=False)

    @classmethod
    def generate(cls, rng: random.Random, pool: TargetPool) -> Self:
        return cls(tuple(pool.damageable), rng.choice(("older", "older", "gone")))

    async def start(self, cluster: ClusterUnderTest) -> None:
        for name in self.targets:
            try:
                self._copies[name] = copies(cluster.nodes[name].directory)
            except OSError as error:
                # Another fault has made the disk unreadable.
                self._reasons.append(f"{name}: {error.strerror}")

    async def heal(self, cluster: ClusterUnderTest) -> None:
        while self._copies:
            name, older = self._copies.popitem()
            node = cluster.nodes[name]
            was_up = node.is_ready and not cluster.is_down(name)
            cluster.expect_exit(name, self.family)
            await cluster.take_down(name)
            try:
                done = revert_or_delete(node.directory, older, self.how, cluster.rng) if was_up else "the node was down"
            except (OSError, WalDamaged) as error:
                done = str(error)
            if done:
                self._reasons.append(f"{name}: {done}")
            self._count += not done
            await cluster.release(name)
            await wipe_if_start_refused(cluster, name)
            cluster.stop_expecting_exit(name, self.family)

    def effect(self) -> Effect:
        return Effect(self._count, "files reverted or deleted", "; ".join(self._reasons))


def revert_or_delete(directory: Path, older: Mapping[Path, bytes], how: How, rng: random.Random) -> str:
    """Revert or delete one file. Returns "" on success, or else the reason. Raises OSError, WalDamaged."""
    found = [target for target in targets(directory) if target.kind in KINDS and _is_detectable(target, older, how)]
    if not found:
        return f"no file whose {'stale copy' if how == 'older' else 'deletion'} could be detected"
    target = rng.choice(found)
    if how == "gone":
        target.path.unlink()
    else:
        target.path.write_bytes(older[target.path])
    return ""


def _is_detectable(target: Target, older: Mapping[Path, bytes], how: How) -> bool:
    if how == "gone":
        return target.may_delete
    held = older.get(target.path)
    # Ignore preallocated space.
    return held is not None and len(held.rstrip(b"\0")) < target.truncate_limit and held != target.path.read_bytes()
