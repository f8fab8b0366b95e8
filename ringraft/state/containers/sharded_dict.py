"""A sharded dictionary, for tables with millions of entries.

A full dictionary is copied into a larger one: 30 ms at 700,000 entries, 65 ms at 1.4 million. Several dictionaries with
the same keys would all resize in the same log entry. Shards resize independently, in half a millisecond each.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

PARTS = 64
MASK = PARTS - 1


class ShardedDict(Generic[K, V]):
    """A dictionary whose values are never None. Iteration order differs between processes."""

    __slots__ = ("_parts", "_size")

    def __init__(self) -> None:
        self._parts: list[dict[K, V]] = [{} for _ in range(PARTS)]
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __contains__(self, key: K) -> bool:
        return self.get(key) is not None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ShardedDict) and dict(self.items()) == dict(other.items())

    __hash__ = None  # type: ignore[assignment]

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._parts)

    def items(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(part.items() for part in self._parts)

    def values(self) -> Iterator[V]:
        return chain.from_iterable(part.values() for part in self._parts)

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) & MASK][key]

    def get(self, key: K) -> V | None:
        return self._parts[hash(key) & MASK].get(key)

    def swap(self, key: K, value: V) -> V | None:
        """Store ``value`` and return the previous value, or None."""
        part = self._parts[hash(key) & MASK]
        was = part.get(key)
        part[key] = value
        if was is None:
            self._size += 1
        return was

    def pop(self, key: K) -> V | None:
        """Remove ``key`` and return its value, or None."""
        was = self._parts[hash(key) & MASK].pop(key, None)
        if was is not None:
            self._size -= 1
        return was

    def containers(self) -> list[dict[K, V]]:
        """The shards, for ``Tables.dismantle``. The dictionary must not be used afterwards."""
        return self._parts
