"""A binary heap with deletion by key and non-destructive iteration in order.

A deleted entry stays in the array until it reaches the top or half of the array is stale. Each entry is pushed once and
discarded once, so all operations take amortized O(log n). The top is never stale between calls.

An entry is a tuple whose last element is its key. Entries must differ from each other, so that their order is total and
the same on every replica.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from typing import Any

from ringraft.state.containers.shards import MASK, new_shards

SLACK = 64
"""Stale entries that are tolerated beyond half of the array, because a small heap is not worth compacting."""


class LazyHeap:
    """A min-heap of entries, addressable by key."""

    __slots__ = ("_array", "_shards", "size")

    def __init__(self) -> None:
        self._array: list[tuple[Any, ...]] = []
        self._shards: list[dict[Any, tuple[Any, ...]]] = new_shards()
        """The current entry of each key."""
        self.size = 0

    def __len__(self) -> int:
        return self.size

    def put(self, ref: Any, entry: tuple[Any, ...]) -> None:
        """Insert ``ref``, or move it if it is present. ``entry[-1]`` must be ``ref``."""
        shard = self._shards[hash(ref) & MASK]
        stale = shard.get(ref)
        if stale == entry:
            return
        shard[ref] = entry
        heappush(self._array, entry)
        if stale is None:
            self.size += 1
        else:
            self._tidy(stale)

    def drop(self, ref: Any) -> None:
        """Remove ``ref`` if it is there."""
        stale = self._shards[hash(ref) & MASK].pop(ref, None)
        if stale is not None:
            self.size -= 1
            self._tidy(stale)

    def top(self) -> tuple[Any, ...] | None:
        """The smallest entry."""
        return self._array[0] if self._array else None

    def walk(self) -> Iterator[tuple[Any, ...]]:
        """Yield all entries, smallest first, in O(log n) each and without changing the heap."""
        array = self._array
        frontier = [(array[0], 0)] if array else []
        while frontier:
            entry, at = heappop(frontier)
            for child in (2 * at + 1, 2 * at + 2):
                if child < len(array):
                    heappush(frontier, (array[child], child))
            if self._shards[hash(entry[-1]) & MASK].get(entry[-1]) is entry:
                yield entry

    def containers(self) -> list[dict[Any, Any] | list[Any]]:
        """The underlying containers, so that ``Tables.dismantle`` can free them in steps."""
        return [*self._shards, self._array]

    def _tidy(self, stale: tuple[Any, ...]) -> None:
        """Restore the invariants after ``stale`` was superseded: the top is live, and so is half of the array."""
        array = self._array
        if array[0] is stale:
            heappop(array)
            while array:
                top = array[0]
                if self._shards[hash(top[-1]) & MASK].get(top[-1]) is top:
                    break
                heappop(array)
        if len(array) > 2 * self.size + SLACK:
            array[:] = [entry for shard in self._shards for entry in shard.values()]
            heapify(array)
