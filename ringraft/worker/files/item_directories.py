"""``runs/_<work id>.item``: the parent of the checkpoint directory, whose path is the same in every attempt.

Trainers write resolved paths into their checkpoints; Lightning remembers its best model by one. So the directory is
neither inside the attempt's directory nor a link, and two attempts of an item on one worker use it in turn.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

from ringraft.worker.files.scratch import in_thread, remove_if_small, remove_tree
from ringraft.worker.task import CHECKPOINT_DIRECTORY

SUFFIX: Final = ".item"


def checkpoint_path(runs: Path, work_id: str) -> Path:
    return runs / f"_{work_id}{SUFFIX}" / CHECKPOINT_DIRECTORY


class ItemDirectories:
    """Lends each item's directory to one attempt at a time."""

    def __init__(self, runs: Path) -> None:
        self._runs = runs
        self._holders: dict[str, int] = {}
        """The token of the attempt that uses each item's directory."""
        self._released = asyncio.Event()

    async def take(self, work_id: str, token: int) -> Path:
        """Wait until an earlier attempt has ended, and return the empty checkpoint directory. Raises OSError."""
        while work_id in self._holders:
            self._released.clear()
            await self._released.wait()
        self._holders[work_id] = token
        parent = self._path(work_id)
        try:
            parent.mkdir(mode=0o700)
        except FileExistsError:
            await in_thread(remove_tree, parent)
            parent.mkdir(mode=0o700, exist_ok=True)
        (parent / CHECKPOINT_DIRECTORY).mkdir()
        return parent / CHECKPOINT_DIRECTORY

    async def remove(self, work_id: str, token: int) -> None:
        """Remove the directory if this attempt has it."""
        if self._holders.get(work_id) == token and not remove_if_small(self._path(work_id)):
            await in_thread(remove_tree, self._path(work_id))

    def release(self, work_id: str, token: int) -> None:
        if self._holders.get(work_id) == token:
            del self._holders[work_id]
            self._released.set()

    def _path(self, work_id: str) -> Path:
        return checkpoint_path(self._runs, work_id).parent
