"""Lists the files of a store, and tracks which of them have been announced to the leader.

Every step handles one of the store's 256 directories, and only directories that changed are read or compared again. An
entry is one integer, so that Python's garbage collector has nothing to visit.
"""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ringraft.base.clock import wall_s
from ringraft.data.files import Files
from ringraft.data.store import IDLE_S, Stored

RACY_S: Final = 2.0
"""A directory that changed this recently is reread next time, since a later change may get the same timestamp."""
SINCE: Final = "since"
"""A marker file whose modification time is the time of the store's first scan."""
_SIZE_BITS: Final = 48

Folder = Mapping[str, int]
"""The packed ``FileInfo`` of each file in one directory. It is replaced, and never changed."""


class FileInfo(NamedTuple):
    """The size and age of a stored file."""

    size_bytes: int
    used_wall_s: float
    """When the file was stored or last used."""

    @classmethod
    def unpacked(cls, packed: int) -> FileInfo:
        return cls(packed & (1 << _SIZE_BITS) - 1, (packed >> _SIZE_BITS) / 1000)


class Inventory:
    """A cached listing of one store."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._changed_s: dict[str, float] = {}
        self.folders: dict[str, Folder] = {}

    async def scan(self) -> None:
        """Bring ``folders`` up to date. Raises OSError."""
        since_s, now_s = await self._files.on_disk(self._since_s), wall_s()
        found = await self._files.on_disk(self._files.store.folders)
        for name, changed_s in found.items():
            if self._changed_s.get(name) != changed_s:
                self.folders[name] = await self._files.on_disk(self._read, name, since_s)
                self._changed_s[name] = changed_s if now_s - changed_s > RACY_S else -1.0
        for name in self.folders.keys() - found.keys():
            self.folders[name], self._changed_s[name] = {}, -1.0

    def _read(self, name: str, since_s: float) -> Folder:
        present = self._files.store.folder(name)
        return {sha256: int(max(used_s, since_s) * 1000) << _SIZE_BITS | size for sha256, size, used_s in present}

    def had(self, sha256: str) -> bool:
        """Whether the file was present at the last scan. Does not read the disk."""
        return sha256 in self.folders.get(sha256[:2], ())

    def newest(self, count: int) -> list[Stored]:
        """The most recently stored files at the last scan, oldest first. Call it in a thread."""
        entries = (entry for folder in list(self.folders.values()) for entry in folder.items())
        found = heapq.nlargest(count, entries, key=lambda entry: entry[1])
        return [Stored(sha256, FileInfo.unpacked(packed).size_bytes) for sha256, packed in reversed(found)]

    def _since_s(self) -> float:
        """Return the time of the store's first scan.

        A file's age is counted from this time at the earliest. Earlier releases never expired files, so their users
        have pinned none, and an upgrade must not delete their old files at once.
        """
        path = self._files.store.root / SINCE
        if not path.exists():
            path.touch(0o600)
        return path.stat().st_mtime


@dataclass(slots=True)
class Changes:
    """One announcement's worth of differences."""

    new: dict[str, FileInfo] = field(default_factory=dict)
    """The files that are new, or that were used in a later hour than the one announced."""
    gone: list[str] = field(default_factory=list)
    is_all: bool = True
    announced: dict[str, Folder] = field(default_factory=dict)
    """The directories that the leader knows differently once it has these changes."""


def changes(present: Mapping[str, Folder], announced: Mapping[str, Folder], hidden: Set[str], limit: int) -> Changes:
    """The first ``limit`` new files and the first ``limit`` that are gone. New files in ``hidden`` are left for later.

    A directory that the leader knows in full is the same object in both mappings, and costs one comparison.
    """
    delta = Changes()
    for name, now in present.items():
        if (before := announced.get(name, {})) is now:
            continue
        new = [sha256 for sha256, packed in now.items() if _is_news(packed, before.get(sha256))]
        shown, gone = [one for one in new if one in before or one not in hidden], list(before.keys() - now.keys())
        some, some_gone = shown[: limit - len(delta.new)], gone[: limit - len(delta.gone)]
        delta.new |= {sha256: FileInfo.unpacked(now[sha256]) for sha256 in some}
        delta.gone += some_gone
        if len(some) == len(new) and len(some_gone) == len(gone):
            delta.announced[name] = now
            continue
        delta.announced[name] = following = {**before, **{sha256: now[sha256] for sha256 in some}}
        for sha256 in some_gone:
            del following[sha256]
        if len(some) < len(shown) or len(some_gone) < len(gone):
            delta.is_all = False
            break
    return delta


def _is_news(packed: int, announced: int | None) -> bool:
    if announced is None or packed == announced:
        return announced is None
    return FileInfo.unpacked(packed).used_wall_s // IDLE_S > FileInfo.unpacked(announced).used_wall_s // IDLE_S
