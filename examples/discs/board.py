"""The rules of Discs, for many games at once.

The players take turns to place a disc next to any other. It turns over each straight line of other players' discs that
ends at one of the mover's own. The game ends when no whole round is left, and the most discs win.

A position is an array with an entry for each cell: the seat that owns it, counted from 0, or ``EMPTY``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np

EMPTY = -1
HEX_STEPS = ((0, 2), (0, -2), (1, 1), (1, -1), (-1, 1), (-1, -1))
"""In rows and columns. A hex cell is two columns wide, so that the rows can interlock."""
SQUARE_STEPS = ((0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (1, -1), (-1, 1), (-1, -1))


class Moves(NamedTuple):
    """The legal moves of some games, with one entry for each move."""

    game: np.ndarray
    after: np.ndarray
    """The position after the move."""


Judge = Callable[[np.ndarray, int], np.ndarray]
"""Takes positions and the seat that has just moved, and returns how good each is for that seat."""


class Board:
    def __init__(self, shape: str, size: int, players: int) -> None:
        """``size`` is the number of cells in the longest row."""
        if shape not in ("hex", "square"):
            raise SystemExit(f"shape is {shape!r}; use hex or square")
        if not 4 <= size <= 19 or (shape == "hex" and size % 2 == 0):
            raise SystemExit(f"size is {size}; use 4 to 19, and an odd number on a hex board")
        self.shape = shape
        self.players = players
        self.places = _hex_places(size) if shape == "hex" else _square_places(size)
        self.cells = len(self.places)
        self.length = self.cells - self.cells % players
        self._rays = _rays(self.places, HEX_STEPS if shape == "hex" else SQUARE_STEPS, size)

    def start(self, games: int) -> np.ndarray:
        return np.full((games, self.cells), EMPTY, np.int8)

    def moves(self, positions: np.ndarray, seat: int) -> Moves:
        # Rays that leave the board point at one more cell, which is always empty.
        padded = np.pad(positions, ((0, 0), (0, 1)), constant_values=EMPTY)
        has_neighbour = (padded[:, self._rays[0]] != EMPTY).any(axis=2)
        is_first_move = (positions == EMPTY).all(axis=1, keepdims=True)
        game, cell = np.nonzero((positions == EMPTY) & (has_neighbour | is_first_move))

        rays = self._rays[:, cell]
        after = padded[game]
        move = np.arange(len(game))
        seen = after[move[:, None], rays]
        is_line = np.logical_and.accumulate((seen != EMPTY) & (seen != seat))
        is_closed = (is_line[:-1] & (seen[1:] == seat)).any(axis=0)
        step, turning, direction = np.nonzero(is_line & is_closed)
        after[turning, rays[step, turning, direction]] = seat
        after[move, cell] = seat
        return Moves(game, after[:, :-1])

    def play(self, positions: np.ndarray, seat: int, judge: Judge) -> np.ndarray:
        """Return the positions after the move that ``judge`` rates highest in each game."""
        moves = self.moves(positions, seat)
        order = np.lexsort((judge(moves.after, seat), moves.game))
        last_of_game = np.cumsum(np.bincount(moves.game)) - 1
        return moves.after[order[last_of_game]]

    def count_discs(self, positions: np.ndarray) -> np.ndarray:
        """Return the number of discs for each position and seat."""
        return (positions[..., None] == np.arange(self.players)).sum(axis=-2)


def _square_places(size: int) -> list[tuple[int, int]]:
    return [(row, column) for row in range(size) for column in range(size)]


def _hex_places(size: int) -> list[tuple[int, int]]:
    places = []
    for row in range(size):
        indent = abs(row - size // 2)
        places += [(row, indent + 2 * cell) for cell in range(size - indent)]
    return places


def _rays(places: list[tuple[int, int]], steps: tuple[tuple[int, int], ...], size: int) -> np.ndarray:
    """Return the cell at each distance from each cell in each direction, or ``len(places)`` beyond the edge."""
    cells = {place: cell for cell, place in enumerate(places)}
    rays = np.empty((size - 1, len(places), len(steps)), np.int16)
    for (row, column), cell in cells.items():
        for direction, (down, right) in enumerate(steps):
            for distance in range(1, size):
                place = (row + distance * down, column + distance * right)
                rays[distance - 1, cell, direction] = cells.get(place, len(places))
    return rays
