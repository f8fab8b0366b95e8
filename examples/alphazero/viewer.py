"""Writes a few games to games.viewer.jsonl, as a board for each move."""

import json
from collections.abc import Sequence
from pathlib import Path

from board import COLUMNS, ROWS, STRIDE, Board

GAMES = 2


def mover(board: Board) -> int:
    """0 if the first player is to move, and else 1."""
    return bin(board.mine | board.theirs).count("1") % 2


def rows(board: Board) -> list[str]:
    first, second = board[::-1] if mover(board) else board

    def cell(bit: int) -> str:
        if first >> bit & 1:
            return "X"
        return "O" if second >> bit & 1 else "."

    return ["".join(cell(column * STRIDE + row) for column in range(COLUMNS)) for row in reversed(range(ROWS))]


def describe(players: Sequence[str], boards: Sequence[Board], values: Sequence[float] = ()) -> dict:
    """``values`` are those of the boards for the player to move."""
    moves = [{"board": rows(board)} for board in boards]
    for move, board, value in zip(moves, boards, values):
        move["value"] = -value if mover(board) else value
    result = ("0-1", "1-0")[mover(boards[-1])] if boards[-1].outcome() else "Draw"
    return {"players": players, "result": result, "moves": moves}


def write(directory: Path, games: list[dict]) -> None:
    (directory / "games.viewer.jsonl").write_text("".join(json.dumps(game) + "\n" for game in games))
