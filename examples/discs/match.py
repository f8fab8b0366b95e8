"""Plays a candidate in one seat against an opponent in all others, and prints the candidate's results as JSON.

Each random opening is played once with the candidate in each seat, because the seats are not equally good.
"""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import viewer
from board import Board, Judge
from players import load_player, make_parser

OPENING_MOVES = 5
"""Random moves at the start of a game. Without them, two networks would play the same game every time."""


def play(board: Board, candidate: Judge, opponent: Judge, numbers: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Return the positions by game and move. The ``numbers`` of the games decide their openings and seats."""
    chance = load_player("random", board, rng)
    opening_of_game, seats = np.divmod(numbers, board.players)
    opening_of_game -= opening_of_game[0]
    openings = board.start(opening_of_game[-1] + 1)
    history = [openings[opening_of_game]]
    for move in range(OPENING_MOVES):
        openings = board.play(openings, move % board.players, chance)
        history.append(openings[opening_of_game])
    for move in range(OPENING_MOVES, board.length):
        seat = move % board.players
        positions = history[-1].copy()
        for judge, chosen in ((candidate, seats == seat), (opponent, seats != seat)):
            if chosen.any():
                positions[chosen] = board.play(positions[chosen], seat, judge)
        history.append(positions)
    return np.stack(history, axis=1)


def count_results(board: Board, games: np.ndarray, seats: np.ndarray) -> dict:
    discs = board.count_discs(games[:, -1])
    is_winner = discs == discs.max(axis=1, keepdims=True)
    is_first = is_winner[np.arange(len(seats)), seats]
    winners = is_winner.sum(axis=1)
    return {
        "wins": int(np.sum(is_first & (winners == 1))),
        "draws": int(np.sum(is_first & (winners > 1))),
        "losses": int(np.sum(~is_first)),
        "shared": {size: int(np.sum(is_first & (winners == size))) for size in range(2, board.players + 1)},
        "distinct": len({(seat, game.tobytes()) for seat, game in zip(seats, games)}),
    }


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("candidate", help="a model's file, random or greedy")
    parser.add_argument("opponent", help="the same")
    parser.add_argument("--games", type=int, default=120)
    parser.add_argument("--first-game", type=int, default=0, help="the number of the first game")
    parser.add_argument("--out", type=Path, help="a directory for a game to look at")
    args = parser.parse_args()
    if args.games < 1:
        parser.error(f"--games is {args.games}; give 1 or more")
    board, rng = Board(args.shape, args.size, args.players), np.random.default_rng(args.seed)
    numbers = args.first_game + np.arange(args.games)
    seats = numbers % board.players
    games = play(board, load_player(args.candidate, board, rng), load_player(args.opponent, board, rng), numbers, rng)
    if args.out:
        shown = rng.integers(args.games)
        names = ["candidate" if seat == seats[shown] else "opponent" for seat in range(board.players)]
        viewer.write(args.out, [viewer.describe(board, names, games[shown])])
    print(json.dumps(count_results(board, games, seats)))


if __name__ == "__main__":
    main()
