"""Writes games to games.viewer.jsonl, as a board for each move."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
from board import EMPTY, Board


def draw(board: Board, position: np.ndarray) -> list[str]:
    stones = "XO" if board.players == 2 else "1234"
    rows: dict[int, str] = {}
    for (row, column), seat in zip(board.places, position):
        rows[row] = rows.get(row, "").ljust(column) + ("." if seat == EMPTY else stones[seat])
    return list(rows.values())


def describe(board: Board, players: list[str], positions: np.ndarray) -> dict:
    return {
        "players": players,
        "result": " : ".join(map(str, board.count_discs(positions[-1]))),
        "style": "hex" if board.shape == "hex" else "cells",
        "moves": [{"board": draw(board, position)} for position in positions],
    }


def write(directory: Path, games: list[dict]) -> None:
    (directory / "games.viewer.jsonl").write_text("".join(json.dumps(game) + "\n" for game in games))
