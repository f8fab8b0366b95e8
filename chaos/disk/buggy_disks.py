"""Disks with a planted bug, which prove that the crash and I/O error tests can fail.

The power cut test uses the mutant ``sync_that_syncs_nothing`` for the same purpose.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from ringraft.consensus.storage.disk import LocalDisk, LocalFile


class _BufferedFile(LocalFile):
    def __init__(self, number: int) -> None:
        super().__init__(number)
        self._waiting: list[tuple[bytes, int]] = []

    def pwrite(self, data: bytes, offset: int) -> None:
        self._waiting.append((data, offset))

    def sync(self) -> None:
        while len(self._waiting) > 1:
            super().pwrite(*self._waiting.pop(0))
        super().sync()

    def close(self) -> None:
        for data, offset in self._waiting:
            super().pwrite(data, offset)
        super().close()


class BufferedDisk(LocalDisk):
    """Keeps a file's newest write in memory even after an fsync. A process crash exposes the bug."""

    def open(self, path: Path, *, create: bool = False) -> LocalFile:
        return _BufferedFile(descriptor(path, create))


class _SyncErrorIgnoringFile(LocalFile):
    def sync(self) -> None:
        with contextlib.suppress(OSError):
            super().sync()


class SyncErrorIgnoringDisk(LocalDisk):
    """Ignores a failed fsync. An injected fsync error exposes the bug."""

    def open(self, path: Path, *, create: bool = False) -> LocalFile:
        return _SyncErrorIgnoringFile(descriptor(path, create))


def descriptor(path: Path, create: bool) -> int:
    """Open a file with the same flags as the real disk."""
    return os.open(path, os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_TRUNC if create else 0), 0o600)
