"""The rules of 2048, for many boards at once. A cell holds the exponent of its tile, and 0 if it is empty."""

import numpy as np

EXPONENT_MAX = 15
DIGITS = 16 ** np.arange(4)
"""They turn four cells into a number."""
_GRID = np.arange(16).reshape(4, 4)
LINES = np.array([_GRID, _GRID[:, ::-1], _GRID.T, _GRID.T[:, ::-1]])
"""For each of the four moves, the cells of its four lines, beginning at the edge that the tiles slide to."""


def _slide(line: list[int]) -> list[int]:
    """Return the line's new cells, and then the points of its merges."""
    tiles, merged, points = [cell for cell in line if cell], [], 0
    while tiles:
        tile = tiles.pop(0)
        if tiles and tiles[0] == tile < EXPONENT_MAX:
            tile = tiles.pop(0) + 1
            points += 2**tile
        merged.append(tile)
    return [*merged, *[0] * (4 - len(merged)), points]


_SLID = np.array([_slide(line) for line in (np.arange(16**4)[:, None] // DIGITS % 16).tolist()])


def moves(boards: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return, for each board and move: the board before the new tile, the points, and whether the move is legal."""
    slid = _SLID[boards[:, LINES] @ DIGITS]
    after = np.empty((len(boards), 4, 16), dtype=boards.dtype)
    for move, lines in enumerate(LINES):
        after[:, move, lines] = slid[:, move, :, :4]
    return after, slid[..., 4].sum(axis=2), (after != boards[:, None]).any(axis=2)


def add_tiles(boards: np.ndarray, luck: np.ndarray) -> None:
    """Put a 2, or rarely a 4, on an empty cell of each board. ``luck`` has two numbers from 0 to 1 for each."""
    empty_before = (boards == 0).cumsum(axis=1)
    cells = (empty_before > luck[:, :1] * empty_before[:, -1:]).argmax(axis=1)
    boards[np.arange(len(boards)), cells] = 1 + (luck[:, 1] < 0.1)
