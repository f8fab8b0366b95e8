"""Finds out which of millions of files are games, and which of those are beyond ``data.games_bytes_max``.

Each file of games becomes a row of a *digest*: its fingerprint, the time of its play and its size. The digest of the
pages in the state is made for each collection, and that of each volume once, on the disk. A thread sorts them into
tables of fingerprints, which take 8 bytes of memory for a file.
"""

from __future__ import annotations

import asyncio
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ringraft.data.fingerprints import among, fingerprint, position, release_freed_memory
from ringraft.state.records import GamesPageRecord, VolumeRecord
from ringraft.state.training.pages import rows_of
from ringraft.state.training.volumes import totals_of

if TYPE_CHECKING:
    from numpy.typing import NDArray

FILES_AT_ONCE: Final = 1000
"""Files that are examined between two yields to the event loop, which takes about two milliseconds."""
KEY, TIME, SIZE = range(3)
NEVER_MS: Final = 1 << 62


async def digest_of(pages: Iterable[GamesPageRecord]) -> array[int]:
    """The rows of the pages' files, one after another."""
    rows, yielded = array("Q"), 0
    for page in pages:
        for wall_ms, _, _, files, *_ in rows_of(page):
            for time_ms, (sha256, size_bytes) in enumerate(files, max(0, wall_ms)):
                rows.extend((fingerprint(sha256), time_ms, size_bytes))
        if len(rows) - yielded >= 3 * FILES_AT_ONCE:
            yielded = len(rows)
            await asyncio.sleep(0)
    return rows


def write_digest(path: Path, rows: array[int]) -> None:
    """Call it in a thread. Raises OSError."""
    path.parent.mkdir(exist_ok=True, mode=0o700)
    path.write_bytes(_newest_of_each(rows).tobytes())


def _newest_of_each(digest: array[int]) -> NDArray[Any]:
    """One row for each file, sorted by fingerprint. It uses the memory of ``digest``."""
    import numpy as np

    rows = np.asarray(digest).reshape(-1, 3)
    order = np.lexsort((rows[:, TIME], rows[:, KEY]))
    order = np.delete(order, np.flatnonzero(np.diff(rows[order, KEY]) == 0))
    for column in rows.T:
        column[: len(order)] = column[order]
    return rows[: len(order)]


def _read(path: Path) -> NDArray[Any]:
    import numpy as np

    return np.frombuffer(path.read_bytes(), np.uint64).reshape(-1, 3)


def _table(parts: Iterable[NDArray[Any]], count_max: int) -> Sequence[int]:
    """The sorted fingerprints of all parts, which never take twice their memory."""
    import numpy as np

    table, count = np.empty(count_max, np.uint64), 0
    for part in parts:
        table[count : count + len(part)] = part
        count += len(part)
    table[:count].sort()
    return table[:count].data


@dataclass(frozen=True, slots=True)
class Games:
    """The files of games, as sorted tables of fingerprints."""

    within: tuple[Sequence[int], ...] = ()
    beyond: Sequence[int] = ()
    """Those beyond the limit of bytes, unless they are ``within`` too."""
    cutoff_wall_ms: int = 0
    """Games that were played earlier are beyond the limit."""
    is_all: bool = True
    """False while a volume has no digest, so that any other file may be a game."""

    def is_within(self, sha256: str) -> bool | None:
        """None for a file that is no game."""
        if not self.within:
            return None
        key = fingerprint(bytes.fromhex(sha256))
        if any(position(table, key) is not None for table in self.within):
            return True
        return None if position(self.beyond, key) is None else False

    @property
    def memory_bytes(self) -> int:
        return 8 * sum(map(len, (*self.within, self.beyond)))


class GameAges:
    """Makes ``Games``. It keeps the large table, of the volumes within the limit, for as long as those are the same."""

    def __init__(self) -> None:
        self.digests: dict[bytes, Path] = {}
        """By the SHA-256 of a volume: its digest. The sealer fills it."""
        self._sealed: tuple[frozenset[bytes], Sequence[int]] = frozenset(), ()
        self._lock = asyncio.Lock()

    def clear(self) -> None:
        self._sealed = frozenset(), ()

    async def games(
        self, pages: Iterable[GamesPageRecord], volumes: Sequence[VolumeRecord], limit: int | None, kept: Iterable[str]
    ) -> Games:
        """``kept`` are the referenced files, which do not count towards the ``limit`` of bytes."""
        async with self._lock:
            listed = await asyncio.to_thread(_newest_of_each, await digest_of(pages))
            await asyncio.to_thread(release_freed_memory)
            keys, left = array("Q"), iter(kept if limit else ())
            while some := list(islice(left, FILES_AT_ONCE)):
                keys.extend(map(fingerprint, map(bytes.fromhex, some)))
                await asyncio.sleep(0)
            try:
                return await asyncio.to_thread(self._games, listed, volumes, dict(self.digests), limit, keys)
            except OSError:  # Someone has deleted a digest. The sealer makes them all again.
                self.digests.clear()
                return await asyncio.to_thread(self._games, listed, volumes, {}, limit, keys)
            finally:
                del listed
                await asyncio.to_thread(release_freed_memory)

    def _games(
        self, listed: NDArray[Any], volumes: Sequence[VolumeRecord], digests: Mapping[bytes, Path],
        limit: int | None, kept: Sequence[int],
    ) -> Games:  # fmt: skip
        cutoff_ms = 0 if limit is None else _cutoff_ms(listed, volumes, digests, limit, kept) if limit else NEVER_MS
        digested = [one for one in volumes if one.sha256 in digests]
        whole = [one for one in digested if one.oldest_wall_ms >= cutoff_ms]
        if (names := frozenset(one.sha256 for one in whole)) != self._sealed[0]:
            self.clear()
            parts = (_read(digests[one.sha256])[:, KEY] for one in whole)
            self._sealed = names, _table(parts, sum(totals_of(one).files for one in whole))
        others = [one for one in digested if one.sha256 not in names]

        def table(some: Sequence[VolumeRecord], is_within: bool) -> Sequence[int]:
            all_rows = (_read(digests[one.sha256]) if one else listed for one in (None, *some))
            parts = (rows[(rows[:, TIME] >= cutoff_ms) == is_within, KEY] for rows in all_rows)
            return _table(parts, len(listed) + sum(totals_of(one).files for one in some))

        partly = table([one for one in others if one.newest_wall_ms >= cutoff_ms], True)
        return Games((partly, self._sealed[1]), table(others, False), cutoff_ms, len(digested) == len(volumes))


def _cutoff_ms(
    listed: NDArray[Any], volumes: Sequence[VolumeRecord], digests: Mapping[bytes, Path], limit: int,
    kept: Sequence[int],
) -> int:  # fmt: skip
    """The earliest time since which the unreferenced games fit the limit. A volume without a digest counts 0."""
    import numpy as np

    kept_keys, listed_keys = np.sort(np.asarray(kept, np.uint64)), np.ascontiguousarray(listed[:, KEY])
    is_counted = ~among(kept_keys, listed_keys)

    def rows(volume: VolumeRecord) -> NDArray[Any]:
        found = _read(digests[volume.sha256])
        return found.compress(~(among(kept_keys, found[:, KEY]) | among(listed_keys, found[:, KEY])), axis=0)

    def size(found: NDArray[Any], since_ms: int, where: Any = True) -> int:
        return int(found[:, SIZE].sum(where=(found[:, TIME] >= since_ms) & where))

    known = sorted((one for one in volumes if one.sha256 in digests), key=lambda one: -one.newest_wall_ms)
    whole_size = cache(lambda place: size(rows(known[place]), 0))

    def fits(since_ms: int) -> bool:
        used = size(listed, since_ms, is_counted)
        for place, one in enumerate(known):
            if used > limit or one.newest_wall_ms < since_ms:
                break
            used += whole_size(place) if one.oldest_wall_ms >= since_ms else size(rows(one), since_ms)
        return used <= limit

    return 0 if fits(0) else bisect_left(range(NEVER_MS), True, key=fits)
