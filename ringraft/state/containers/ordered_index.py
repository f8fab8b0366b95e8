"""A sorted map from integers to references, with insertion and removal at any position."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain, islice
from typing import Generic, TypeVar

R = TypeVar("R")

BLOCK_MAX = 512
"""Entries per block. An insertion or removal moves at most this many."""


class OrderedIndex(Generic[R]):
    """References sorted by unique 64-bit integers.

    Entries are stored in blocks, so no operation moves the whole list. The integers are stored in arrays, so an entry
    takes 16 bytes instead of the 150 that a tuple in a dictionary (or in ``sortedcontainers``) takes.
    """

    __slots__ = ("_blocks", "_firsts", "_refs", "size")

    def __init__(self) -> None:
        self._blocks: list[array[int]] = []
        """The keys, block by block. No block is empty."""
        self._refs: list[list[R]] = []
        """The references, parallel to ``_blocks``."""
        self._firsts: list[int] = []
        """The first number of each block."""
        self.size = 0

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[tuple[int, R]]:
        """Yield (number, reference) in ascending order."""
        for numbers, refs in zip(self._blocks, self._refs, strict=True):
            yield from zip(numbers, refs, strict=True)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, OrderedIndex) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def put(self, number: int, ref: R) -> None:
        """Insert ``ref`` under a number that is not in use."""
        self.size += 1
        blocks = self._blocks
        # Appending is the common case.
        if not blocks or number > blocks[-1][-1]:
            if blocks and len(blocks[-1]) < BLOCK_MAX:
                blocks[-1].append(number)
                self._refs[-1].append(ref)
            else:
                self._add_block(len(blocks), array("q", (number,)), [ref])
            return
        at = max(0, bisect_right(self._firsts, number) - 1)
        numbers, refs = self._blocks[at], self._refs[at]
        place = bisect_left(numbers, number)
        numbers.insert(place, number)
        refs.insert(place, ref)
        if not place:
            self._firsts[at] = number
        if len(numbers) > BLOCK_MAX:
            half = BLOCK_MAX // 2
            self._add_block(at + 1, numbers[half:], refs[half:])
            del numbers[half:], refs[half:]

    def _add_block(self, at: int, numbers: array[int], refs: list[R]) -> None:
        self._blocks.insert(at, numbers)
        self._refs.insert(at, refs)
        self._firsts.insert(at, numbers[0])

    def remove(self, number: int) -> None:
        """Remove the entry with this number, which must exist."""
        # Removing the first is the common case.
        at = place = 0
        if number != self._firsts[0]:
            at = bisect_right(self._firsts, number) - 1
            place = bisect_left(self._blocks[at], number)
            assert self._blocks[at][place] == number
        numbers, refs = self._blocks[at], self._refs[at]
        self.size -= 1
        if len(numbers) == 1:
            del self._blocks[at], self._refs[at], self._firsts[at]
            return
        del numbers[place], refs[place]
        if not place:
            self._firsts[at] = numbers[0]

    def top(self) -> tuple[int, R] | None:
        """The entry with the smallest number."""
        return (self._blocks[0][0], self._refs[0][0]) if self.size else None

    def last(self) -> int | None:
        """The largest number."""
        return self._blocks[-1][-1] if self.size else None

    def up_to(self, number: int) -> R | None:
        """The reference with the largest number that is at most ``number``."""
        at = bisect_right(self._firsts, number) - 1
        return None if at < 0 else self._refs[at][bisect_right(self._blocks[at], number) - 1]

    def after(self, number: int) -> Iterator[R]:
        """The references with numbers greater than ``number``, in ascending order."""
        if not self.size:
            return iter(())
        at = max(0, bisect_right(self._firsts, number) - 1)
        first = islice(self._refs[at], bisect_right(self._blocks[at], number), None)
        return chain(first, chain.from_iterable(islice(self._refs, at + 1, None)))

    def items_after(self, number: int) -> Iterator[tuple[int, R]]:
        """Like ``after``, but yields (number, reference)."""
        for at in range(max(0, bisect_right(self._firsts, number) - 1), len(self._blocks)):
            first = bisect_right(self._blocks[at], number)
            yield from zip(self._blocks[at][first:], self._refs[at][first:], strict=True)

    def containers(self) -> list[list[R]]:
        """Empty the index and return its containers, so that ``Tables.dismantle`` can free them in steps."""
        refs, self._refs = self._refs, []
        self._blocks, self._firsts, self.size = [], [], 0
        return refs
