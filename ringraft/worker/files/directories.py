"""Creates and removes the directories of attempts, and hands those of a short item to the next under new names.

Creating and removing an attempt's six directories costs more than an empty command, and on some file systems each
removal waits for the disk. A directory is reused only if it is empty and its inode has not changed since it was made.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ringraft.worker.files.scratch import (
    clear_if_small,
    has_entries,
    in_thread,
    remove_if_small,
    remove_link,
    remove_tree,
)

KEPT_S: Final = 1.0
"""What has not been reused is removed after this time."""

Layout = tuple[tuple[str, int], ...]
"""The names and modes of the empty directories inside a directory."""
Mark = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class _Made:
    layout: Layout
    own: Mark
    inside: dict[str, Mark]


class DirectoryPool:
    """A worker's spare directories. Of each layout there are never more than were in use at the same time."""

    def __init__(self) -> None:
        self._spare: defaultdict[Layout, list[tuple[str, _Made]]] = defaultdict(list)
        self._links: list[Path] = []
        self._numbers = itertools.count()
        self._has_any = asyncio.Event()

    def take(self, path: str, layout: Layout) -> _Made | None:
        """Move a spare directory to ``path``, if there is one."""
        if spare := self._spare[layout]:
            with contextlib.suppress(OSError):  # The path may exist already, with the item's inputs.
                os.rename(spare[-1][0], path)
                return spare.pop()[1]
        return None

    def put(self, path: str, made: _Made) -> None:
        """Raises OSError."""
        os.rename(path, spare := f"{os.path.dirname(path)}/{next(self._numbers)}.spare")
        self._spare[made.layout].append((spare, made))
        self._has_any.set()

    def put_link(self, link: Path) -> None:
        """Remove a symbolic link later, together with the spare directories."""
        self._links.append(link)
        self._has_any.set()

    async def run(self) -> None:
        """Remove what is not reused, until cancelled."""
        while True:
            await self._has_any.wait()
            await asyncio.sleep(KEPT_S)
            await self.clear()

    async def clear(self) -> None:
        links, spare = self._links, [Path(path) for found in self._spare.values() for path, _ in found]
        self._links = []
        self._spare.clear()
        self._has_any.clear()
        if links or spare:
            await in_thread(lambda: (*map(remove_link, links), *map(remove_tree, spare)))


class Directories:
    """Creates and removes the directories of one attempt, which is short if it has ``spares``."""

    def __init__(self, spares: DirectoryPool | None = None) -> None:
        self._spares = spares
        self._made: dict[str, _Made] = {}

    def make(self, directory: Path, layout: Layout) -> None:
        """Create a private directory and those of ``layout``, as far as they are missing. Raises OSError."""
        path = str(directory)
        made = None if self._spares is None else self._spares.take(path, layout)
        if made is None:
            directory.mkdir(parents=True, mode=0o700, exist_ok=True)
            made = _Made(layout, _identity(os.lstat(path)), {})
        for name, mode in layout:
            if name not in made.inside:
                (directory / name).mkdir(mode=mode, exist_ok=True)
                made.inside[name] = _mark(os.lstat(f"{path}/{name}"))
        self._made[path] = made

    def remove_quickly(self, directory: Path, *, is_unused: bool) -> bool:
        """Like ``remove_if_small``. It may become a spare if it ``is_unused``: no process can have it open."""
        made = self._made.pop(path := str(directory), None)
        if self._spares is not None and made is not None and is_unused:
            with contextlib.suppress(OSError):
                if (cleared := _cleared(path, made)) is not None:
                    self._spares.put(path, cleared)
                    return True
        return remove_if_small(directory)

    def remove_link(self, link: Path) -> None:
        (remove_link if self._spares is None else self._spares.put_link)(link)


def _cleared(path: str, made: _Made) -> _Made | None:
    """Remove all but the untouched directories inside ``path``. None if that is not quick. Raises OSError."""
    untouched: dict[str, Mark] = {}

    def is_untouched(entry: os.DirEntry[str]) -> bool:
        mark = made.inside.get(entry.name)
        if mark is None or mark != _mark(entry.stat(follow_symlinks=False)) or has_entries(f"{path}/{entry.name}"):
            return False
        untouched[entry.name] = mark
        return True

    is_clear = _identity(os.lstat(path)) == made.own and clear_if_small(path, is_untouched)
    return _Made(made.layout, made.own, untouched) if is_clear else None


def _identity(found: os.stat_result) -> Mark:
    return found.st_dev, found.st_ino, found.st_mode, found.st_uid, found.st_gid


def _mark(found: os.stat_result) -> Mark:
    """The change time also covers access control lists and attributes."""
    return *_identity(found), found.st_ctime_ns
