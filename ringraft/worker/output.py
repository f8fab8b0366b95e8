"""What items wrote below ``output/``: an artifact lies in the store as well, and its first copy goes after a day.

Which files these are is noted on the files themselves, so nothing else that a program keeps there is ever touched.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

MARK: Final = "user.ringraft.kept"
"""An extended attribute: size and time of change when the file was taken into the store."""
KEPT_S: Final = 86_400.0
"""Long enough to look at what an item has made where it was made."""


def mark(path: Path) -> None:
    """Note that the store has this file. Where the file system has no such notes the file stays."""
    with contextlib.suppress(OSError):
        os.setxattr(path, MARK, _state(path))


def tidy(output: Path, now_s: float) -> int:
    """Remove marked files that nobody changed for ``KEPT_S``; how many. ``now_s`` by the wall clock."""
    removed = 0
    for path in _files(output):
        with contextlib.suppress(OSError):  # not marked, or gone
            is_same = os.getxattr(path, MARK, follow_symlinks=False) == _state(path)
            if is_same and now_s - path.lstat().st_mtime > KEPT_S:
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
