"""The file system interface of the log, and atomic file replacement.

All writes go through ``Disk``, so that the simulator can lose, tear or fail them as a real disk may. The log relies
only on these guarantees:

- A completed ``pwrite`` survives a crash of the process, but survives a power failure only after ``sync``. An
  interrupted one may have written a prefix.
- ``replace`` is atomic. Renames, new files and removals survive a power failure after ``sync_directory``.
"""

from __future__ import annotations

import ctypes
import errno
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

TEMPORARY_SUFFIX = ".tmp"
"""Marks unfinished files. The owner of the directory deletes them at startup."""


FALLOC_FL_KEEP_SIZE = 1
"""A flag of Linux's fallocate(2): reserve space without changing the file's size."""

_fallocate = getattr(ctypes.CDLL(None, use_errno=True), "fallocate", None)
if _fallocate is not None:
    _fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)


class FileDamaged(Exception):
    """A stored file is corrupt at ``offset``."""

    def __init__(self, path: Path, offset: int, detail: str) -> None:
        super().__init__(
            f"{path}: damaged at offset {offset}: {detail}. Nothing was changed. Restore this node's data directory "
            "whole from a backup, or resync it from its peers (ringraft node empty-log); never remove single files"
        )
        self.path = path
        self.offset = offset


class DiskFailed(Exception):
    """A disk operation failed, and the state of the file is unknown.

    A failed sync may have dropped the dirty data, so it is never retried. The process must exit, and the next start
    uses whatever is on disk.
    """

    def __init__(self, path: Path, operation: str, reason: str) -> None:
        super().__init__(
            f"{path}: {operation} failed: {reason}; this node is stopping: free up space or repair the disk"
        )
        self.path = path
        self.operation = operation


class DiskFile(Protocol):
    """An open file with positioned reads and writes."""

    def size(self) -> int: ...

    def pread(self, size: int, offset: int) -> bytes:
        """Read ``size`` bytes, or fewer at the end of the file."""
        ...

    def pwrite(self, data: bytes, offset: int) -> None:
        """Write all of ``data``, or raise OSError."""
        ...

    def truncate(self, size: int) -> None: ...

    def reserve(self, size: int) -> None:
        """Reserve space for ``size`` bytes without growing the file, or raise OSError."""
        ...

    def sync(self) -> None:
        """Make the data and size durable. May be called from a thread other than the writer's."""
        ...

    def close(self) -> None: ...


class Disk(Protocol):
    """The file system operations that the log needs. Every call may raise OSError."""

    def open(self, path: Path, *, create: bool = False) -> DiskFile:
        """Open a file for reading and writing. ``create`` creates or truncates it."""
        ...

    def names(self, directory: Path) -> list[str]:
        """The sorted file names in ``directory``; empty if it does not exist."""
        ...

    def make_directory(self, directory: Path) -> None:
        """Durably create the directory and its parents, unless it exists."""
        ...

    def replace(self, source: Path, target: Path) -> None: ...

    def remove(self, path: Path) -> None: ...

    def sync_directory(self, directory: Path) -> None: ...

    def salt(self) -> int:
        """Return 32 random bits to seed a segment's checksums, so that clients cannot forge a record."""
        ...


class LocalFile:
    """A ``DiskFile`` on the local file system."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def pread(self, size: int, offset: int) -> bytes:
        parts = []
        while size > 0:
            part = os.pread(self._descriptor, size, offset)
            if not part:
                break
            parts.append(part)
            size -= len(part)
            offset += len(part)
        return b"".join(parts)

    def pwrite(self, data: bytes, offset: int) -> None:
        written = os.pwrite(self._descriptor, data, offset)
        while written < len(data):
            written += os.pwrite(self._descriptor, memoryview(data)[written:], offset + written)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def reserve(self, size: int) -> None:
        if _fallocate is None:
            return
        while _fallocate(self._descriptor, FALLOC_FL_KEEP_SIZE, 0, size) != 0:
            code = ctypes.get_errno()
            if code in (errno.EOPNOTSUPP, errno.ENOSYS):
                # This file system cannot reserve space. A record torn by a full disk is truncated at startup.
                return
            if code != errno.EINTR:
                raise OSError(code, os.strerror(code))

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class LocalDisk:
    """The local file system."""

    def open(self, path: Path, *, create: bool = False) -> LocalFile:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_TRUNC if create else 0)
        return LocalFile(os.open(path, flags, 0o600))

    def names(self, directory: Path) -> list[str]:
        try:
            return sorted(os.listdir(directory))
        except FileNotFoundError:
            return []

    def make_directory(self, directory: Path) -> None:
        if directory.is_dir():
            return
        if directory.parent != directory:
            self.make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(directory.parent)

    def replace(self, source: Path, target: Path) -> None:
        os.replace(source, target)

    def remove(self, path: Path) -> None:
        os.unlink(path)

    def sync_directory(self, directory: Path) -> None:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def salt(self) -> int:
        return secrets.randbits(32)


LOCAL_DISK = LocalDisk()


@contextmanager
def disk_failure(path: Path, operation: str) -> Iterator[None]:
    """Convert an OSError into DiskFailed with the file and the operation."""
    try:
        yield
    except OSError as error:
        raise DiskFailed(path, operation, error.strerror or str(error)) from error


def temporary(path: Path) -> Path:
    """The temporary name under which the next content of ``path`` is written."""
    return path.with_name(path.name + TEMPORARY_SUFFIX)


def read_whole(disk: Disk, path: Path) -> bytes:
    """Read a whole file. Raises DiskFailed."""
    with disk_failure(path, "read"):
        file = disk.open(path)
        try:
            return file.pread(file.size(), 0)
        finally:
            file.close()


def create_durably(disk: Disk, path: Path, content: bytes) -> DiskFile:
    """Atomically and durably replace ``path`` with ``content``. Returns the open file. Raises OSError."""
    unfinished = temporary(path)
    file = disk.open(unfinished, create=True)
    try:
        file.pwrite(content, 0)
        file.sync()
        disk.replace(unfinished, path)
        disk.sync_directory(path.parent)
    except OSError:
        file.close()
        raise
    return file
