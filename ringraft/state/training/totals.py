"""Sums over a dataset's items, and the spans between two such sums."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from ringraft.state.model import positional

TOTAL_MAX = 1 << 55
"""Totals stop growing here, so that they can always be encoded."""


class CountedItem(Protocol):
    """What the totals count of a ``pages.Played``."""

    @property
    def games(self) -> int: ...

    @property
    def rows(self) -> int: ...

    @property
    def files(self) -> tuple[tuple[bytes, int], ...]: ...


@positional
class Totals(NamedTuple):
    """The sums over consecutive items. ``items`` of the sums before an item is that item's position."""

    items: int = 0
    games: int = 0
    rows: int = 0
    files: int = 0
    size_bytes: int = 0

    def plus(self, item: CountedItem) -> Totals:
        return Totals(
            self.items + 1,
            min(TOTAL_MAX, self.games + item.games),
            min(TOTAL_MAX, self.rows + item.rows),
            self.files + len(item.files),
            min(TOTAL_MAX, self.size_bytes + sum(size for _, size in item.files)),
        )

    def since(self, earlier: Totals) -> Totals:
        return Totals(
            self.items - earlier.items,
            self.games - earlier.games,
            self.rows - earlier.rows,
            self.files - earlier.files,
            self.size_bytes - earlier.size_bytes,
        )

    def joined(self, other: Totals) -> Totals:
        return Totals(
            self.items + other.items,
            self.games + other.games,
            self.rows + other.rows,
            self.files + other.files,
            self.size_bytes + other.size_bytes,
        )


NO_TOTALS = Totals()


class Span(NamedTuple):
    """Consecutive items of a dataset. It is stored as a ``StoredSpan``."""

    born: int
    """``DatasetRecord.born``, which tells the dataset from a deleted one with the same key."""
    start: Totals
    """The dataset's totals before the first item."""
    end: Totals
    """The dataset's totals after the last item."""
