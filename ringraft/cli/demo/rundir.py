"""The temporary data directory of a demo or dev cluster. A later run deletes it unless it is marked to be kept."""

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
    """A new directory that is locked during the run. Earlier ones that are neither locked nor kept are deleted."""

    def __init__(self, base: Path, *, keep: bool) -> None:
        _remove_abandoned(base)
        self.path = base / f"{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}"
        self.path.mkdir()
        held = _hold(self.path)
        assert held is not None, "a new directory cannot be locked yet"
        self._held = held
        if keep:
            (self.path / KEEP).touch()

    def close(self) -> None:
        """Release the lock. The data remains until the next run."""
        self._held.close()


def _hold(path: Path) -> TextIO | None:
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
            held = _hold(path)
            if held is not None:
                shutil.rmtree(path, ignore_errors=True)
                held.close()
