"""Temporary directories that a later run removes if their process was killed."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

PREFIX: Final = ".ringraft-scratch-"
LOCK_FILE: Final = "lock"
"""The process that uses a directory holds a lock on this file in it. The kernel ends the lock with the process."""


@contextmanager
def scratch_directory(parent: Path | None = None) -> Iterator[Path]:
    """Yield an empty, private directory in ``parent``, or among the system's temporary files. Raises OSError."""
    parent = Path(tempfile.gettempdir()) if parent is None else parent
    for left in parent.glob(f"{PREFIX}*"):
        _remove_if_unused(left)
    root, lock = _create_locked(parent)
    try:
        (root / "files").mkdir()
        yield root / "files"
    finally:
        shutil.rmtree(root / "files", ignore_errors=True)
        os.close(lock)  # NFS cannot remove a directory that has an open file.
        shutil.rmtree(root, ignore_errors=True)


def _open_lock(root: Path) -> int:
    return os.open(root / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)


def _create_locked(parent: Path) -> tuple[Path, int]:
    """Another process may remove a new directory before it is locked. Then this makes the next one."""
    while True:
        root = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
        try:
            lock = _open_lock(root)
        except FileNotFoundError:
            continue
        with suppress(OSError):  # On a file system without locks, no other process can take one either.
            fcntl.flock(lock, fcntl.LOCK_EX)
        if os.fstat(lock).st_nlink:
            return root, lock
        os.close(lock)


def _remove_if_unused(root: Path) -> None:
    with suppress(OSError):
        if root.is_symlink() or root.stat().st_uid != os.geteuid():
            return
        lock = _open_lock(root)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(root, ignore_errors=True)
        finally:
            os.close(lock)
