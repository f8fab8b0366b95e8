"""The leader's list of the files in one folder of the store. It is a cache: a new leader lists the store again.

A listed file takes 16 bytes of memory: its fingerprint and its packed entry, in two sorted arrays for each of 256
shards. Its name is needed only to delete it, and takes 32 bytes on the disk. Files that were stored since the shard was
listed are in a dictionary, and the shard is listed again before that grows large. Threads sort and search the arrays.
"""

from __future__ import annotations

import asyncio
import math
import mmap
import re
import secrets
import time
from array import array
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ringraft.data.fingerprints import fingerprint, position
from ringraft.data.objects.bucket import Bucket, StoreFault
from ringraft.data.objects.layout import CHECKPOINT, FILE_KEY, USED

if TYPE_CHECKING:
    from numpy.typing import NDArray

SHARDS: Final = 256
LISTS_AT_ONCE: Final = 8
SHARD: Final = re.compile(r"[0-9a-f]{2}\Z")
RECENT_MAX: Final = 512
"""A shard is listed again when this many files were stored since its listing. Each takes about 160 bytes."""
RECENT_BYTES: Final = 160
FOUND_AT_ONCE: Final = 256
"""The files in one step of a search, which take the event loop a few milliseconds."""
NAME_BYTES: Final = 32
_IS_CHECKPOINT, _HAS_NOTE, _IS_WHOLE = 1, 2, 4
_TIME_SHIFT, _SIZE_SHIFT = 3, 35
_TIME_MAX: Final = (1 << _SIZE_SHIFT - _TIME_SHIFT) - 1
_ROW_LIMIT: Final = 1 << 64
"""The entry of a file of 512 MiB or more does not fit a row, and stays in the dictionary."""
_NO_ROWS: Final = memoryview(array("Q"))
_KINDS: Final = {None: _IS_WHOLE, USED: _HAS_NOTE, CHECKPOINT: _IS_CHECKPOINT}

Lifetimes = Callable[["NDArray[Any]"], "NDArray[Any]"]
"""For each fingerprint, the seconds for which its file stays at least. It is called in a thread."""


class Entry(NamedTuple):
    """A stored file."""

    size_bytes: int
    used_wall_s: int
    """When it was last uploaded."""
    has_note: bool = False
    is_checkpoint: bool = False

    def packed(self) -> int:
        """Never 0, which stands for a file that is gone."""
        flags = _IS_WHOLE | _HAS_NOTE * self.has_note | _IS_CHECKPOINT * self.is_checkpoint
        return self.size_bytes << _SIZE_SHIFT | min(max(0, self.used_wall_s), _TIME_MAX) << _TIME_SHIFT | flags

    @classmethod
    def unpacked(cls, packed: int) -> Entry:
        used_wall_s = packed >> _TIME_SHIFT & _TIME_MAX
        return cls(packed >> _SIZE_SHIFT, used_wall_s, bool(packed & _HAS_NOTE), bool(packed & _IS_CHECKPOINT))


class _Listing:
    """The objects of one shard, in columns. A file may have several objects."""

    def __init__(self) -> None:
        self.names = bytearray()
        self.keys, self.sizes, self.times, self.kinds = array("Q"), array("Q"), array("I"), array("B")

    def add(self, name: bytes, suffix: str | None, size_bytes: int, stored_wall_s: float) -> None:
        self.names += name
        self.keys.append(fingerprint(name))
        self.sizes.append(0 if suffix in (USED, CHECKPOINT) else size_bytes)
        self.times.append(min(max(0, int(stored_wall_s)), _TIME_MAX))
        self.kinds.append(_KINDS.get(suffix, 0))

    def shard(self, path: Path) -> _Shard:
        """Join the objects of each file, and write the names to ``path``. Call it in a thread. Raises OSError."""
        import numpy as np

        order = np.argsort(np.asarray(self.keys))
        keys, starts = np.unique(np.asarray(self.keys)[order], return_index=True)
        sizes = np.add.reduceat(np.asarray(self.sizes)[order], starts)
        kinds = np.bitwise_or.reduceat(np.asarray(self.kinds)[order], starts)
        rest = np.maximum.reduceat(np.asarray(self.times)[order], starts).astype(np.uint64) << _TIME_SHIFT | kinds
        names = np.frombuffer(self.names, np.uint8).reshape(-1, NAME_BYTES)[order[starts]]
        is_whole, fits = kinds & _IS_WHOLE != 0, sizes < _ROW_LIMIT >> _SIZE_SHIFT
        shard = _Shard(names=path, count=int(is_whole.sum()), size_bytes=int(sizes[is_whole].sum()))
        for row in np.flatnonzero(is_whole & ~fits):
            shard.recent[names[row].tobytes()] = int(sizes[row]) << _SIZE_SHIFT | int(rest[row])
        fits &= is_whole
        shard.keys, shard.rows = _mapped(keys[fits]), _mapped((sizes << _SIZE_SHIFT | rest)[fits])
        for folder in (path.parent.parent, path.parent):
            folder.mkdir(exist_ok=True, mode=0o700)
        path.write_bytes(names[fits].tobytes())
        return shard


def _mapped(column: NDArray[Any]) -> memoryview:
    """A copy outside the heap, where it would keep the temporary arrays of a listing from being returned."""
    memory = mmap.mmap(-1, max(8, column.nbytes), mmap.MAP_PRIVATE)
    memory.write(column.tobytes())
    return memoryview(memory)[: column.nbytes].cast("Q") if len(column) else _NO_ROWS


@dataclass(slots=True)
class _Shard:
    """The files whose names begin with the same byte."""

    keys: memoryview = field(default_factory=lambda: _NO_ROWS)
    rows: memoryview = field(default_factory=lambda: _NO_ROWS)
    names: Path | None = None
    """The file that has the name of each row."""
    recent: dict[bytes, int] = field(default_factory=dict)
    added: int = 0
    doubtful: dict[bytes, int] = field(default_factory=dict)
    """The files whose deletion failed. They count as gone, and a search finds them again."""
    count: int = 0
    size_bytes: int = 0

    def get(self, name: bytes) -> int:
        if (packed := self.recent.get(name)) is not None:
            return packed
        return 0 if (row := position(self.keys, fingerprint(name))) is None else self.rows[row]

    def set(self, name: bytes, packed: int) -> None:
        row = position(self.keys, fingerprint(name))
        before = self.recent.pop(name, 0) or (0 if row is None else self.rows[row])
        self.count += bool(packed) - bool(before)
        self.size_bytes += (packed >> _SIZE_SHIFT) - (before >> _SIZE_SHIFT)
        self.doubtful.pop(name, None)
        if row is not None:
            self.rows[row] = packed if packed < _ROW_LIMIT else 0
        if packed and (row is None or packed >= _ROW_LIMIT):
            self.recent[name] = packed
            self.added += not before

    def old_names(self, now_s: float, lifetimes: Lifetimes) -> bytes:
        """The names of the rows that are old enough, or of checkpoints. Call it in a thread. Raises OSError."""
        import numpy as np

        rows = np.array(self.rows, np.uint64)
        is_old = now_s - (rows >> _TIME_SHIFT & _TIME_MAX) > lifetimes(np.asarray(self.keys))
        found = np.flatnonzero((rows != 0) & is_old | (rows & _IS_CHECKPOINT != 0))
        if self.names is None or not len(found):
            return b""
        if len(names := self.names.read_bytes()) != len(rows) * NAME_BYTES:
            raise OSError(f"{self.names} is damaged")
        return np.frombuffer(names, np.uint8).reshape(-1, NAME_BYTES)[found].tobytes()


class Index:
    """The files of one folder. No step on the event loop grows with their number."""

    def __init__(self, folder: str, directory: Path) -> None:
        """The names are kept in ``directory``. Whoever drops the index deletes it."""
        self.folder = folder
        self.is_listed = False
        self._directory = directory
        self._shards = [_Shard() for _ in range(SHARDS)]
        self._stale = set(range(SHARDS))
        self._changed: dict[int, set[bytes]] = {}
        """For each shard that is being listed, the files that were added or dropped meanwhile."""

    def __len__(self) -> int:
        return sum(shard.count for shard in self._shards)

    @property
    def size_bytes(self) -> int:
        return sum(shard.size_bytes for shard in self._shards)

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that the index takes."""
        return sum(16 * len(one.rows) + RECENT_BYTES * (len(one.recent) + len(one.doubtful)) for one in self._shards)

    def get(self, sha256: str) -> Entry | None:
        name = bytes.fromhex(sha256)
        return Entry.unpacked(packed) if (packed := self._shards[name[0]].get(name)) else None

    def set(self, sha256: str, entry: Entry | None) -> None:
        """Record a file, or with None that it is gone."""
        name = bytes.fromhex(sha256)
        shard = self._shards[name[0]]
        shard.set(name, 0 if entry is None else entry.packed())
        if name[0] in self._changed:
            self._changed[name[0]].add(name)
        elif shard.added >= RECENT_MAX:
            self._stale.add(name[0])

    # Deletion.

    def doubt(self, sha256: str, entry: Entry) -> None:
        """Record that a file's deletion has failed, so that it may or may not be gone."""
        name = bytes.fromhex(sha256)
        self._shards[name[0]].doubtful[name] = entry.packed()

    def deletable(self, sha256: str) -> Entry | None:
        """Like ``get``, but also of a file whose deletion has failed."""
        name = bytes.fromhex(sha256)
        shard = self._shards[name[0]]
        return Entry.unpacked(packed) if (packed := shard.get(name) or shard.doubtful.get(name)) else None

    async def search(self, number: int, now_s: float, lifetimes: Lifetimes) -> AsyncIterator[list[tuple[str, Entry]]]:
        """Yield files of one shard, among them all checkpoints' files and all that are older than their lifetime."""
        shard, listed = self._shards[number], b""
        try:
            if shard.rows:
                listed = await asyncio.to_thread(shard.old_names, now_s, lifetimes)
        except OSError:
            if shard is self._shards[number]:
                self._stale.add(number)
        names = b"".join((listed, *shard.recent, *shard.doubtful))
        for first in range(0, len(names), FOUND_AT_ONCE * NAME_BYTES):
            some: Sequence[str] = names[first : first + FOUND_AT_ONCE * NAME_BYTES].hex(" ", NAME_BYTES).split()
            yield [(sha256, entry) for sha256 in some if (entry := self.deletable(sha256)) is not None]
            await asyncio.sleep(0)

    # Listing.

    @property
    def is_stale(self) -> bool:
        return bool(self._stale)

    def outdate(self) -> None:
        """Have ``list`` go through all shards again."""
        self._stale.update(range(SHARDS))

    async def list(self, bucket: Bucket, for_s: float = math.inf) -> None:
        """Replace the stale shards by what the store has now, and begin no more after ``for_s``. Raises StoreFault."""
        until_s, turn = time.monotonic() + for_s, asyncio.Lock()
        listed = {int(name, 16) for name in await bucket.folders(f"{self.folder}/files") if SHARD.match(name)}
        filled = {number for number, shard in enumerate(self._shards) if shard.count or shard.rows}
        self._stale &= listed | filled
        left = iter(sorted(self._stale))

        async def list_some() -> None:
            for number in left:
                self._changed[number] = set()
                try:
                    await self._list_shard(bucket, number, turn)
                finally:
                    del self._changed[number]
                if time.monotonic() >= until_s:
                    return

        for outcome in await asyncio.gather(*(list_some() for _ in range(LISTS_AT_ONCE)), return_exceptions=True):
            if outcome is not None:
                raise outcome
        self.is_listed = self.is_listed or next(left, None) is None

    async def _list_shard(self, bucket: Bucket, number: int, turn: asyncio.Lock) -> None:
        """``turn`` lets one shard at a time work, so that neither their steps nor their temporary arrays add up."""
        listing, shard = _Listing(), _Shard()
        async for page in bucket.pages(f"{self.folder}/files/{number:02x}"):
            async with turn:
                for one in page:
                    if (key := FILE_KEY.search(one.key)) is not None and (name := bytes.fromhex(key[1]))[0] == number:
                        listing.add(name, key[2], one.size_bytes, one.stored_wall_s)
                await asyncio.sleep(0)
        try:
            if listing.keys:
                async with turn:
                    shard = await asyncio.to_thread(
                        listing.shard, self._directory / f"{number:02x}-{secrets.token_hex(8)}"
                    )
        except OSError as error:
            raise StoreFault(
                f"the list of its files cannot be written to {self._directory}: {error.strerror}"
            ) from None
        before, self._shards[number] = self._shards[number], shard
        for name in self._changed[number]:
            shard.set(name, before.get(name))
        self._stale.discard(number)
        if before.names is not None:
            await asyncio.to_thread(before.names.unlink, missing_ok=True)
