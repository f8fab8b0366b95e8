"""A dictionary in parts, for what grows to millions.

A dictionary that is full is copied into one of twice the size: 30 ms at 700,000 references, 65 ms at
1.4 million. Several that hold the same references are full in the same entry. Here each part is copied
by itself, half a millisecond at a time, and not all of them at the same number of references.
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
    """References by hash into parts. Their order is no order: it differs from process to process."""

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
        """What is kept under it, None when nothing is."""
        return self._parts[hash(key) & MASK].get(key)

    def swap(self, key: K, value: V) -> V | None:
        """Keep ``value`` under it; returns what was there, None when nothing was."""
        part = self._parts[hash(key) & MASK]
        was = part.get(key)
        part[key] = value
        if was is None:
            self._size += 1
        return was

    def pop(self, key: K) -> V | None:
        """Take it out; returns what was there, None when nothing was."""
        was = self._parts[hash(key) & MASK].pop(key, None)
        if was is not None:
            self._size -= 1
        return was

    def holders(self) -> list[dict[K, V]]:
        """The parts, for whoever takes it apart: it is of no use afterwards."""
        return self._parts
