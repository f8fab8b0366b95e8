"""Cleans up the shared ``output/`` directory: a file that was stored as an artifact is deleted there after a day.

Such files are marked with an extended attribute, so other files that a program keeps there are never touched.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

MARK: Final = "user.ringraft.kept"
"""The extended attribute. Its value is the file's size and modification time when it was stored."""
RETENTION_S: Final = 86_400.0
"""Time for which a stored file stays, so that users can inspect it where it was written."""


def mark(path: Path) -> None:
    """Mark an output file as stored as an artifact, so that ``tidy`` may delete it. Needs extended attributes."""
    with contextlib.suppress(OSError):
        os.setxattr(path, MARK, _state(path))


def tidy(output: Path, now_s: float) -> int:
    """Remove output files that are stored as artifacts and unchanged for ``RETENTION_S``. Return their number.

    ``now_s`` is wall-clock time.
    """
    removed = 0
    for path in _files(output):
        with contextlib.suppress(OSError):  # not marked, or gone
            is_same = os.getxattr(path, MARK, follow_symlinks=False) == _state(path)
            if is_same and now_s - path.lstat().st_mtime > RETENTION_S:
                path.unlink()
                removed += 1
    return removed


def _files(top: Path) -> Iterator[Path]:
    """The files below ``top``. ``os.walk`` of Python 3.11 raises RecursionError in a very deep tree."""
    pending = [top]
    while pending:
        with contextlib.suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(Path(entry.path))
                else:
                    yield Path(entry.path)


def _state(path: Path) -> bytes:
    known = path.lstat()
    return f"{known.st_size} {known.st_mtime_ns}".encode()
