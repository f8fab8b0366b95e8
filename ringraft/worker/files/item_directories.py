"""``runs/_<work id>.item``: the parent of the checkpoint directory, whose path is the same in every attempt.

Trainers write resolved paths into their checkpoints; Lightning remembers its best model by one. So the directory is
neither inside the attempt's directory nor a link, and two attempts of an item on one worker use it in turn.
"""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path
from typing import Final

from ringraft.worker.files.directories import Directories
from ringraft.worker.files.scratch import in_thread, remove_tree
from ringraft.worker.task import CHECKPOINT_DIRECTORY

SUFFIX: Final = ".item"


def checkpoint_path(runs: Path, work_id: str) -> Path:
    return _parent_path(runs, work_id) / CHECKPOINT_DIRECTORY


def _parent_path(runs: Path, work_id: str) -> Path:
    return runs / f"_{work_id}{SUFFIX}"


class ItemDirectories:
    """Lends each item's directory to one attempt at a time."""

    def __init__(self, runs: Path) -> None:
        self._runs = runs
        self._holders: dict[str, int] = {}
        """The token of the attempt that uses each item's directory."""
        self._released = asyncio.Event()

    async def take(self, work_id: str, token: int, directories: Directories) -> Path:
        """Wait until an earlier attempt has ended, and return the empty checkpoint directory. Raises OSError."""
        while work_id in self._holders:
            self._released.clear()
            await self._released.wait()
        self._holders[work_id] = token
        parent = _parent_path(self._runs, work_id)
        path = parent / CHECKPOINT_DIRECTORY
        if os.path.lexists(parent) and not await in_thread(remove_tree, parent) and os.path.lexists(path):  # noqa: ASYNC240
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        directories.make(parent, ((CHECKPOINT_DIRECTORY, 0o777),))
        return path

    async def remove(self, work_id: str, token: int, directories: Directories, *, is_unused: bool) -> None:
        """Remove the directory if this attempt has it."""
        parent = _parent_path(self._runs, work_id)
        if self._holders.get(work_id) == token and not directories.remove_quickly(parent, is_unused=is_unused):
            await in_thread(remove_tree, parent)

    def release(self, work_id: str, token: int) -> None:
        if self._holders.get(work_id) == token:
            del self._holders[work_id]
            self._released.set()
