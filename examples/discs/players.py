"""The players. Each looks one move ahead, and differs only in how it judges the positions."""

from __future__ import annotations

import argparse

import network
import numpy as np
from board import Board, Judge


def load_player(name: str, board: Board, rng: np.random.Generator) -> Judge:
    """``name`` is a model's file, ``random``, or ``greedy``, which turns over as many discs as it can."""
    if name == "random":
        return lambda positions, _seat: rng.random(len(positions))
    if name == "greedy":
        return lambda positions, seat: (positions == seat).sum(axis=1) + rng.random(len(positions))
    weights = network.load(name, board)
    return lambda positions, seat: network.predict(weights, network.encode(board, positions, seat))


def make_parser(description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options that all programs share."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--shape", default="hex", help="hex or square")
    parser.add_argument("--size", type=int, default=7, help="the cells in the longest row")
    parser.add_argument("--players", type=int, default=2, choices=(2, 3, 4))
    parser.add_argument("--seed", type=int, default=0)
    return parser
