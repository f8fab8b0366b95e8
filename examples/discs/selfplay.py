"""Plays games of a model against itself, and writes all their positions to games.npz."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import viewer
from board import Board
from players import load_player, make_parser

RANDOM_SHARE = 0.1
"""The share of random moves after the first round, which is all random. They show the network other positions."""


def play(board: Board, model: str, games: int, rng: np.random.Generator) -> np.ndarray:
    """Return the positions by game and move, from the empty board on."""
    player, chance = load_player(model or "random", board, rng), load_player("random", board, rng)
    history = [board.start(games)]
    for move in range(board.length):
        is_random = (rng.random(games) < RANDOM_SHARE) | (move < board.players)
        positions = history[-1].copy()
        for judge, chosen in ((chance, is_random), (player, ~is_random)):
            if chosen.any():
                positions[chosen] = board.play(positions[chosen], move % board.players, judge)
        history.append(positions)
    return np.stack(history, axis=1)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--model", default="", help="without one, all moves are random")
    parser.add_argument("--games", type=int, default=100)
    parser.add_argument("--out", type=Path, required=True, help="a directory")
    args = parser.parse_args()
    board = Board(args.shape, args.size, args.players)
    games = play(board, args.model, args.games, np.random.default_rng(args.seed))
    np.savez_compressed(args.out / "games.npz", positions=games)
    names = [f"Player {seat + 1}" for seat in range(board.players)]
    viewer.write(args.out, [viewer.describe(board, names, games[0])])
    discs = board.count_discs(games[:, -1])
    is_winner = discs == discs.max(axis=1, keepdims=True)
    stats = {
        "first_player_score": float(np.mean(is_winner[:, 0] / is_winner.sum(axis=1))),
        "shared_first_places": float(np.mean(is_winner.sum(axis=1) > 1)),
    }
    print(json.dumps({"games": args.games, "rows": args.games * board.length, "stats": stats}))


if __name__ == "__main__":
    main()
