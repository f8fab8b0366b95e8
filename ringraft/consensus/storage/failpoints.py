"""Failpoints: named points before and after each disk operation of the log, at which tests inject crashes and errors.

All of the log's I/O goes through ``Disk``, so the points are in a wrapper and cost nothing unless one is armed.
``RINGRAFT_FAILPOINT=name:count:action`` arms one in a real process. The simulator uses the same names.
"""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ringraft.consensus.storage.disk import TEMPORARY_SUFFIX, Disk, DiskFile

LOG_STEPS = (
    "segment.create", "segment.fill", "segment.fill_sync", "segment.rename", "segment.reserve", "segment.append",
    "segment.sync", "segment.cut", "segment.remove",
    "vote.create", "vote.write", "vote.sync", "vote.rename",
    "mark.create", "mark.write",
    "snapshot.create", "snapshot.write", "snapshot.sync", "snapshot.rename", "snapshot.remove",
    "log.sync_directory", "snapshots.sync_directory",
)  # fmt: skip
"""The disk operations of the WAL and of snapshots. A segment is filled under a temporary name, then appended to."""
STEPS = (
    LOG_STEPS
    + tuple(
        f"{kind}.{operation}"
        for kind in ("seat", "grant", "committed", "highwater", "floor")
        for operation in ("create", "write", "sync", "rename")
    )
    + ("floor.remove",)
)
"""``LOG_STEPS``, plus the disk operations on a voter's small state files.

Those files hold the voter status (``seat``), the lease grant, the commit index of the last membership change, the
high-water mark and the vote floor.
"""

POINTS = tuple(f"{step}.{moment}" for step in STEPS for moment in ("before", "after"))
ACTIONS = ("kill", "eio", "enospc")

_KINDS = (
    ("journal-", "segment"), ("vote", "vote"), ("mark", "mark"), ("snapshot-", "snapshot"), ("seat", "seat"),
    ("grant", "grant"), ("committed", "committed"), ("highwater", "highwater"), ("floor", "floor"),
)  # fmt: skip
_FILLED = {"write": "fill", "sync": "fill_sync"}
_APPENDED = {"write": "append", "truncate": "cut"}


def step_of(operation: str, path: Path) -> str | None:
    """Return the name that failpoints use for a file operation, or None if the operation has no failpoint.

    ``operation`` is create, write, reserve, sync, truncate, rename, remove or sync_directory. For a rename, ``path`` is
    the new name.
    """
    name = path.name
    if operation == "sync_directory":
        return {"log": "log.sync_directory", "snapshot": "snapshots.sync_directory"}.get(name)
    kind = next((kind for start, kind in _KINDS if name.startswith(start)), None)
    if kind is None:
        return None
    if kind == "segment":
        other = _FILLED if name.endswith(TEMPORARY_SUFFIX) else _APPENDED
        operation = other.get(operation, operation)
    step = f"{kind}.{operation}"
    return step if step in STEPS else None


@dataclass(slots=True)
class Failpoint:
    """An action that fires when ``point`` is reached for the ``count``-th time."""

    point: str
    count: int
    action: str

    @classmethod
    def parse(cls, text: str) -> Failpoint:
        """Parse ``name:count:action``. Raises ValueError with the reason."""
        parts = text.split(":")
        if len(parts) != 3:
            raise ValueError(f"a failpoint must have the form name:count:action, not {text!r}")
        point, count, action = parts
        if point not in POINTS:
            raise ValueError(f"there is no failpoint {point!r}; choose one of {', '.join(POINTS)}")
        if not count.isdecimal() or int(count) < 1:
            raise ValueError(f"a failpoint's count must be a whole number of at least 1, not {count!r}")
        if action not in ACTIONS:
            raise ValueError(f"a failpoint's action must be one of {', '.join(ACTIONS)}, not {action!r}")
        return cls(point, int(count), action)

    def reach(self, point: str, path: Path) -> None:
        """Count a visit, and kill the process or raise OSError if the failpoint fires."""
        if point != self.point:
            return
        self.count -= 1
        if self.count:
            return
        if self.action == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        code = errno.EIO if self.action == "eio" else errno.ENOSPC
        raise OSError(code, os.strerror(code), str(path))


class FailpointDisk:
    """A ``Disk`` wrapper that triggers one failpoint."""

    def __init__(self, disk: Disk, failpoint: Failpoint) -> None:
        self._disk = disk
        self._failpoint = failpoint
        self._renamed: dict[Path, Path] = {}

    def present(self, path: Path) -> Path:
        """Return the current name of a file that was opened as ``path``."""
        return self._renamed.get(path, path)

    def around(self, operation: str, path: Path, act: Callable[[], None]) -> None:
        """Run the disk operation ``act`` between its ``before`` and ``after`` failpoints."""
        step = step_of(operation, path)
        if step is None:
            act()
            return
        self._failpoint.reach(f"{step}.before", path)
        act()
        self._failpoint.reach(f"{step}.after", path)

    def open(self, path: Path, *, create: bool = False) -> DiskFile:
        if not create:
            return FailpointFile(self, path, self._disk.open(path))
        self._renamed.pop(path, None)
        opened: list[DiskFile] = []
        self.around("create", path, lambda: opened.append(self._disk.open(path, create=True)))
        return FailpointFile(self, path, opened[0])

    def names(self, directory: Path) -> list[str]:
        return self._disk.names(directory)

    def make_directory(self, directory: Path) -> None:
        self._disk.make_directory(directory)

    def replace(self, source: Path, target: Path) -> None:
        self.around("rename", target, lambda: self._disk.replace(source, target))
        self._renamed[source] = target

    def remove(self, path: Path) -> None:
        self.around("remove", path, lambda: self._disk.remove(path))

    def sync_directory(self, directory: Path) -> None:
        self.around("sync_directory", directory, lambda: self._disk.sync_directory(directory))

    def salt(self) -> int:
        return self._disk.salt()


class FailpointFile:
    """An open file whose disk operations pass through the failpoints of its ``FailpointDisk``."""

    def __init__(self, disk: FailpointDisk, path: Path, file: DiskFile) -> None:
        self._disk = disk
        self._path = path
        self._file = file

    def size(self) -> int:
        return self._file.size()

    def pread(self, size: int, offset: int) -> bytes:
        return self._file.pread(size, offset)

    def pwrite(self, data: bytes, offset: int) -> None:
        self._disk.around("write", self._disk.present(self._path), lambda: self._file.pwrite(data, offset))

    def truncate(self, size: int) -> None:
        self._disk.around("truncate", self._disk.present(self._path), lambda: self._file.truncate(size))

    def reserve(self, size: int) -> None:
        self._disk.around("reserve", self._disk.present(self._path), lambda: self._file.reserve(size))

    def sync(self) -> None:
        self._disk.around("sync", self._disk.present(self._path), self._file.sync)

    def close(self) -> None:
        self._file.close()
