"""Finds the file of games that a training may have failed on, so that its error can name it by its SHA-256.

A trainer knows a file only by its name. Many files may share that, and ``{files_dir}`` numbers those. An error such as
"Compressed file ended before the end-of-stream marker" names none.
"""

from __future__ import annotations

import gzip
import os
import re
import time
import zipfile
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from ringraft.data.store import CHUNK_BYTES, NoSuchFile, open_plain
from ringraft.worker.files.window import LINKS_DIRECTORY, link_names, stable_name
from ringraft.worker.task import WINDOW_FILE

WORD: Final = re.compile(r"[^\s/'\"`()\[\]<>=:,;]+")
WINDOW_PATH: Final = re.compile(r"/\d+-([0-9a-f]{64})-\d+/(?:\d+/)?([^/\s'\":,;)]{1,255})")
"""The end of the path of a window's file, with its SHA-256 and its name."""
OF_COMPRESSION: Final = re.compile(r"zip|zlib|compress|unexpected (end|eof)|EOFError", re.IGNORECASE)
CHECK_S: Final = 20.0
"""Compressed files are read for at most this long after a failure, newest first."""


class Suspect(NamedTuple):
    name: str
    sha256: str


def suspect_in(output: str, run: Path, windows: Path) -> Suspect | None:
    """The file that a training with this last ``output`` may have failed on. Blocks on the disk.

    ``windows`` holds the files. The program may have changed their list in ``run``, so no other file is read.
    """
    if (named := _last_path_in(output)) is not None:
        return named
    try:
        with open_plain(run / WINDOW_FILE) as file:
            listed = [Path(os.fsdecode(line)) for line in file.read().splitlines()]
    except NoSuchFile:
        return None
    paths = [path for path in listed if path.is_relative_to(windows) and ".." not in path.parts]
    names = _names_seen(paths, run / LINKS_DIRECTORY)
    known = set(names)
    name = next((word for each in reversed(WORD.findall(output)) if (word := each.rstrip(".")) in known), None)
    files = [one for one in zip(names, paths, strict=True) if name in (None, one[0])]
    if name is None or len(files) > 1:
        files = _damaged(files) if name is not None or OF_COMPRESSION.search(output) else []
    found = _last_path_in(str(files[0][1])) if files else None
    return None if found is None else Suspect(files[0][0], found.sha256)


def _names_seen(paths: Sequence[Path], links: Path) -> list[str]:
    """Return the names under which the trainer got the files. ``links`` is its ``{files_dir}``, if it had one."""
    if not paths or not links.is_dir():
        return [path.name for path in paths]
    return list(link_names(paths, are_stable=os.path.lexists(links / stable_name(paths[-1]))))


def _last_path_in(text: str) -> Suspect | None:
    named = [Suspect(name, sha256) for sha256, name in WINDOW_PATH.findall(text)]
    return named[-1] if named else None


def _damaged(files: Sequence[tuple[str, Path]]) -> list[tuple[str, Path]]:
    """The newest file that cannot be decompressed, if there is time to find it."""
    until_s = time.monotonic() + CHECK_S
    for file in reversed(files):
        if time.monotonic() > until_s:
            break
        try:
            _read(file[1], until_s)
        except (EOFError, gzip.BadGzipFile, zipfile.BadZipFile, zlib.error):
            return [file]
        except (NoSuchFile, OSError, RuntimeError, ValueError):
            continue  # Such as an encrypted archive, which may be sound.
    return []


def _read(path: Path, until_s: float) -> None:
    with open_plain(path) as file:
        if path.suffix == ".gz":
            with gzip.open(file) as content:
                while content.read(CHUNK_BYTES) and time.monotonic() < until_s:
                    pass
        elif path.suffix in (".npz", ".zip"):
            zipfile.ZipFile(file).close()  # An archive that is cut short has lost its directory.
