"""Connect Four on 7 columns of 6 cells, as bitboards.

Bit ``column * 7 + row`` is a cell. The seventh bit of each column stays empty, so no line wraps around.
"""

from __future__ import annotations

from typing import NamedTuple

COLUMNS, ROWS = 7, 6
STRIDE = ROWS + 1
BOTTOM = [1 << (column * STRIDE) for column in range(COLUMNS)]
TOP = [bit << (ROWS - 1) for bit in BOTTOM]
FULL = sum(BOTTOM) * ((1 << ROWS) - 1)


class Board(NamedTuple):
    """A position, seen by the player to move."""

    mine: int = 0
    theirs: int = 0

    def moves(self) -> list[int]:
        """The columns that are not full."""
        taken = self.mine | self.theirs
        return [column for column in range(COLUMNS) if not taken & TOP[column]]

    def play(self, column: int) -> Board:
        taken = self.mine | self.theirs
        return Board(self.theirs, self.mine | ((taken + BOTTOM[column]) & ~taken))

    def outcome(self) -> int | None:
        """-1 if the player to move has lost, 0 for a draw, None while the game goes on."""
        for step in (1, STRIDE - 1, STRIDE, STRIDE + 1):
            pairs = self.theirs & (self.theirs >> step)
            if pairs & (pairs >> 2 * step):
                return -1
        return 0 if self.mine | self.theirs == FULL else None
