"""The store of a running node: its disk work in threads of its own, one transfer of a file at a time."""

from __future__ import annotations

import asyncio
import errno
import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

from ringraft.base.filenames import FileName
from ringraft.data.store import NoRoom, Store, Stored, StoreError

T = TypeVar("T")
NEWEST_MAX: Final = 128
"""Files that a node names to the others: the newest, since those are wanted."""
THREADS: Final = 2
"""Enough for a disk; more would only make everything slow at once."""


class Busy(StoreError):
    """Somebody else brings this very file."""


class DiskFault(StoreError):
    """The disk did not do what was asked; the message says what it said."""


class Gap(StoreError):
    """The bytes do not begin where the last ones ended; ``offset`` is where they have to."""

    def __init__(self, offset: int, began: int) -> None:
        super().__init__(f"{offset} bytes are here, and these begin at {began}: go on from {offset}")
        self.offset = offset


@dataclass(frozen=True, slots=True)
class Taken:
    """How far a file is."""

    offset: int
    is_whole: bool


class Files:
    """A store whose calls do not block the loop."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="files")
        self._arriving: set[str] = set()
        self._newest: dict[str, int] = {}
        """The newest files with their bytes, the newest last; what the node tells others of."""

    async def look(self) -> None:
        """Find the newest files that an earlier life of the node has left. Raises OSError."""
        for stored in await self.on_disk(self.store.newest, NEWEST_MAX):
            self._note(stored)

    def newest(self) -> dict[str, int]:
        """The newest ``NEWEST_MAX`` files with their bytes. What others are told may be gone when they ask."""
        return dict(self._newest)

    def _note(self, stored: Stored) -> None:
        self._newest.pop(stored.sha256, None)
        self._newest[stored.sha256] = stored.size_bytes
        if len(self._newest) > NEWEST_MAX:
            del self._newest[next(iter(self._newest))]

    def close(self) -> None:
        """Begin nothing new; what runs ends by itself."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def on_disk(self, call: Callable[..., T], *arguments: object) -> T:
        """What a blocking call gives, from a thread."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, call, *arguments)

    async def _tried(self, call: Callable[..., T], *arguments: object) -> T:
        """As ``on_disk``, with the disk's own faults as StoreErrors."""
        try:
            return await self.on_disk(call, *arguments)
        except OSError as fault:
            if fault.errno in (errno.ENOSPC, errno.EDQUOT):
                raise NoRoom(f"the disk is full: {fault}") from fault
            raise DiskFault(f"the disk refuses: {fault}") from fault

    async def keep(self, source: Path, uid: int | None = None) -> Stored:
        """Take a copy of a file of this machine, with ``uid`` only of that user's. Raises StoreError."""
        stored = await self._tried(self.store.keep, source, uid)
        self._note(stored)
        return stored

    async def name(self, sha256: str) -> FileName | None:
        """The original name of a file, if it has one."""
        return await self.on_disk(self.store.name, sha256)

    async def set_name(self, sha256: str, name: FileName | None) -> None:
        """Record the original name of a file that is here. Raises StoreError."""
        await self._tried(self.store.set_name, sha256, name)

    async def has(self, sha256: str) -> bool:
        """Whether the whole file is here."""
        return await self.on_disk(self.store.has, sha256)

    async def open(self, sha256: str) -> BinaryIO:
        """The whole file for reading, never through a link. Raises NoSuchFile."""
        return await self.on_disk(self.store.open, sha256)

    async def use(self, sha256: str) -> bool:
        """Whether the whole file is here; if so, it stays for the item that needs it."""
        return await self.on_disk(self.store.use, sha256)

    async def expire(self, sha256: str) -> bool:
        """Forget a file that nothing keeps any more; False when it came or was used a moment ago."""
        is_gone = await self.on_disk(self.store.expire, sha256, time.time())
        if is_gone:
            self._newest.pop(sha256, None)
        return is_gone

    async def arrived(self, sha256: str, size_bytes: int) -> int:
        """How many bytes of it have come so far; ``size_bytes`` when it is whole. Raises StoreError."""
        return await self._tried(self._arrived, sha256, size_bytes)

    async def append(
        self, sha256: str, offset: int, size_bytes: int, chunk: bytes, name: FileName | None = None
    ) -> Taken:
        """Take the bytes from ``offset`` on of a file of ``size_bytes``. Raises StoreError."""
        if sha256 in self._arriving:
            raise Busy(f"file {sha256} is being brought by somebody else")
        self._arriving.add(sha256)
        try:
            taken = await self._tried(self._append, sha256, offset, size_bytes, chunk, name)
            if taken.is_whole:
                self._note(Stored(sha256, taken.offset))
            return taken
        finally:
            self._arriving.discard(sha256)

    async def discard(self, sha256: str) -> None:
        """Throw away what has come of a file that is not whole. Raises StoreError."""
        if sha256 in self._arriving:
            raise Busy(f"file {sha256} is being brought by somebody else")
        await self._tried(self.store.discard, sha256)

    async def listing(self, after: str, limit: int) -> list[Stored]:
        """The next ``limit`` files behind the name ``after``."""
        return await self.on_disk(lambda: list(itertools.islice(self.store.files(after), limit)))

    def _arrived(self, sha256: str, size_bytes: int) -> int:
        if self.store.has(sha256):
            return size_bytes
        partial = self.store.begin(sha256, size_bytes)
        try:
            return partial.offset
        finally:
            partial.close()

    def _append(self, sha256: str, offset: int, size_bytes: int, chunk: bytes, name: FileName | None) -> Taken:
        if self.store.use(sha256):  # Whoever brings it again needs it: it must not go as the old file that it is.
            self.store.set_name(sha256, name)
            return Taken(self.store.size(sha256), True)
        partial = self.store.begin(sha256, size_bytes)
        try:
            if offset != partial.offset:
                raise Gap(partial.offset, offset)
            partial.write(chunk)
            if partial.offset < size_bytes:
                return Taken(partial.offset, False)
            return Taken(partial.finish(name).size_bytes, True)
        finally:
            partial.close()
