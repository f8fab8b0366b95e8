"""Lists the files of a store, rereading only the directories that changed. Blocks on the disk."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ringraft.data.store import IDLE_S, Store

RACY_S: Final = 2.0
"""A directory that changed this recently is reread next time, since a later change may get the same timestamp."""
SINCE: Final = "since"
"""A marker file whose modification time is the time of the store's first scan."""


class FileInfo(NamedTuple):
    """The size and age of a stored file."""

    size_bytes: int
    used_wall_s: float
    """When the file was stored or last used."""


@dataclass(slots=True)
class Inventory:
    """A cached listing of one store."""

    store: Store
    _folders: dict[str, tuple[float, dict[str, FileInfo]]] = field(default_factory=dict)
    """By directory name: its modification time and its files."""

    def scan(self) -> dict[str, FileInfo]:
        """Scan the store and return all complete files by hash."""
        now_s, found, since_s = time.time(), {}, self._since_s()
        for name, changed_s in self.store.folders().items():
            known = self._folders.get(name)
            if known is None or known[0] != changed_s:
                present = {path: FileInfo(size, max(used_s, since_s)) for path, size, used_s in self.store.folder(name)}
                self._folders[name] = known = (changed_s if now_s - changed_s > RACY_S else 0.0, present)
            found.update(known[1])
        return found

    def had(self, sha256: str) -> bool:
        """Whether the file was present at the last scan. Thread-safe, and does not read the disk."""
        known = self._folders.get(sha256[:2])
        return known is not None and sha256 in known[1]

    def _since_s(self) -> float:
        """Return the time of the store's first scan.

        A file's age is counted from this time at the earliest. Earlier releases never expired files, so their users
        have pinned none, and an upgrade must not delete their old files at once.
        """
        path = self.store.root / SINCE
        if not path.exists():
            path.touch(0o600)
        return path.stat().st_mtime


def differences(now: Mapping[str, FileInfo], announced: Mapping[str, float]) -> tuple[dict[str, FileInfo], list[str]]:
    """The files that are new or were used since they were announced, and the announced files that are gone.

    ``announced`` has the time of last use that was announced for each file.
    """
    new = {
        name: present
        for name, present in now.items()
        if name not in announced or present.used_wall_s - announced[name] > IDLE_S
    }
    return new, [name for name in announced if name not in now]
