"""The temporary data directory of a demo. A later run deletes it unless it is marked to be kept."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import TextIO

from ringraft.cli.support.exits import CommandFailed, ExitCode

LOCK = "lock"
KEEP = "keep"


def private_directory(name: str) -> Path:
    """Create ``$TMPDIR/NAME-UID``. Raises CommandFailed if another user owns it or can write to it."""
    path = Path(tempfile.gettempdir()) / f"{name}-{os.getuid()}"
    path.mkdir(mode=0o700, exist_ok=True)
    status = path.lstat()
    if path.is_symlink() or status.st_uid != os.getuid() or status.st_mode & 0o022:
        raise CommandFailed(ExitCode.ERROR, f"{path} is not private to this user; delete it or set TMPDIR")
    return path


class RunDirectory:
    """A new data directory, locked for the duration of the run.

    Creating one deletes the directories of earlier runs, unless they are still locked or were made with ``keep``.
    """

    def __init__(self, base: Path, *, keep: bool) -> None:
        _remove_abandoned(base)
        self.path = base / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
        self.path.mkdir()
        lock_file = _try_lock(self.path)
        assert lock_file is not None, "no other process can hold the lock of a new directory"
        self._lock_file = lock_file
        if keep:
            (self.path / KEEP).touch()

    def close(self) -> None:
        """Release the lock. The data remains until the next run."""
        self._lock_file.close()


def _try_lock(path: Path) -> TextIO | None:
    file = (path / LOCK).open("w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        return None
    return file


def _remove_abandoned(base: Path) -> None:
    for path in base.iterdir():
        if (path / KEEP).exists() or not (path / LOCK).is_file():
            continue
        with suppress(FileNotFoundError):
            lock_file = _try_lock(path)
            if lock_file is not None:
                shutil.rmtree(path, ignore_errors=True)
                lock_file.close()
