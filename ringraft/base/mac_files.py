"""What differs in the files of a Mac, and matters when they travel to or from Linux.

macOS leaves files of its own in users' directories. Its file systems also take names as equal that differ only in case,
or in whether an accent is a character of its own.
"""

from __future__ import annotations

import os
import sys
import unicodedata
from pathlib import Path
from typing import Final

APPLE_DOUBLE: Final = b"\x00\x05\x16\x07"
"""The first bytes of ``._NAME``, which holds the attributes of ``NAME`` on a disk or in an archive that cannot."""


def is_metadata(path: Path) -> bool:
    """Return whether macOS wrote this file for its own use. That holds on any system, because such files get copied."""
    if path.name == ".DS_Store":
        return True
    if not path.name.startswith("._") or not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(APPLE_DOUBLE)) == APPLE_DOUBLE


def name_on_linux(directory: Path, name: str) -> str:
    """Return the name under which programs on Linux should find the file ``name`` of ``directory``.

    A Mac may list "é" as two characters, while code and git write it as one. On Linux that would be another file.
    """
    composed = unicodedata.normalize("NFC", name)
    if sys.platform == "darwin" and composed != name and os.path.lexists(directory / composed):
        return composed
    return name


def user_files(directory: Path) -> list[str]:
    """Return the sorted names in ``directory`` as Linux should get them, without the files of macOS. Raises OSError."""
    names = {name_on_linux(directory, name) for name in os.listdir(directory)}
    return sorted(name for name in names if not is_metadata(directory / name))


def path_key(path: Path) -> str:
    """Return a text that is equal for two paths if this system may take them as one file."""
    if sys.platform == "darwin":
        return unicodedata.normalize("NFC", str(path)).casefold()
    return str(path)
