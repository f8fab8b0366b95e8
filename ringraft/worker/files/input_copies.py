"""Reuses the copies of large input files, so that a model is not copied again for every self-play item.

Each program needs a copy of its own, because it may be able to write to it. The copy in an attempt's directory gets a
second hard link here. Once that program has exited, the next attempt gets the copy if its size, mode, owner and
modification time are unchanged.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

REUSED_BYTES_MIN: Final = 1 << 20
"""Smaller files are as quick to copy."""
IDLE_S: Final = 10.0
"""A copy is deleted once it was found unused twice, this far apart."""


@dataclass(slots=True)
class _Copy:
    path: Path
    sha256: str
    signature: tuple[int, ...]
    holder: int
    was_idle: bool = False


class InputCopies:
    """The reusable copies in ``directory``, which must be on the file system of the attempts' directories."""

    def __init__(self, directory: Path, is_held: Callable[[int], bool]) -> None:
        """``is_held`` tells whether the attempt with a token still needs its inputs. Threads call it."""
        self._directory = directory
        self._is_held = is_held
        self._copies: list[_Copy] = []
        self._lock = threading.Lock()

    def place(self, token: int, sha256: str, target: Path, copy_to: Callable[[Path], None]) -> None:
        """Create ``target`` from an unused copy, or else with ``copy_to``. Blocks on the disk. Raises OSError."""
        with self._lock:
            for copy in self._copies:
                with contextlib.suppress(OSError):
                    if copy.sha256 == sha256 and not self._is_held(copy.holder):
                        if _signature(copy.path) == copy.signature:
                            os.link(copy.path, target)
                            copy.holder, copy.was_idle = token, False
                            return
        copy_to(target)
        with contextlib.suppress(OSError):  # Some file systems have no hard links.
            # Modification times are coarse, so only an earlier one is sure to reveal a write.
            os.utime(target, (past_s := time.time() - 2, past_s))
            self._directory.mkdir(mode=0o700, exist_ok=True)
            os.link(target, path := self._directory / secrets.token_hex(8))
            with self._lock:
                self._copies.append(_Copy(path, sha256, _signature(path), token))

    async def run(self) -> None:
        """Delete the copies that are no longer used, until cancelled."""
        while True:
            await asyncio.sleep(IDLE_S)
            if self._copies:
                await asyncio.to_thread(self.delete_idle)

    def delete_idle(self) -> None:
        with self._lock:
            expired = [copy for copy in self._copies if copy.was_idle]
            self._copies = [copy for copy in self._copies if not copy.was_idle]
            for copy in self._copies:
                copy.was_idle = not self._is_held(copy.holder)
        for copy in expired:
            with contextlib.suppress(OSError):
                copy.path.unlink()


def _signature(path: Path) -> tuple[int, ...]:
    found = path.lstat()
    return found.st_size, found.st_mode, found.st_uid, found.st_mtime_ns
