"""Plays two players against each other and prints the first one's wins, draws, losses and distinct games as JSON."""

import argparse
import json
import random
from collections.abc import Callable
from pathlib import Path

import viewer
from board import Board
from search import load_evaluator, search

OPENING_MOVES = 6
"""Random moves at the start of a game.

Without them, two networks would play the same game every time. Each opening is played from both sides.
"""


def load_player(name: str, simulations: int, rng: random.Random) -> Callable[[list[Board]], list[int]]:
    """Return a function that chooses a move in each of a list of positions."""
    if name == "random":
        return lambda boards: [rng.choice(board.moves()) for board in boards]
    evaluate = load_evaluator("" if name == "rollouts" else name, rng)
    return lambda boards: [root.best_move() for root in search(boards, evaluate, simulations)]


def opening(rng: random.Random) -> Board:
    """Return a random position in which the player to move cannot win at once."""
    while True:
        board = Board()
        for _ in range(OPENING_MOVES):
            board = board.play(rng.choice(board.moves()))
        if all(board.play(move).outcome() is None for move in board.moves()):
            return board


def play(
    names: list[str], games: int, simulations: int, seed: int, out: str = "", opponent_simulations: int = 0
) -> dict[str, int]:
    rng = random.Random(seed)
    candidate, opponent = names
    players = [
        load_player(candidate, simulations, rng),
        load_player(opponent, opponent_simulations or simulations, rng),
    ]
    openings = [opening(rng) for _ in range((games + 1) // 2)]
    # The games in which it is each player's turn. A player moves in all of them in one batch.
    waiting = [[(board,) for board in boards] for boards in (openings, openings[: games // 2])]
    wins, mover, played = [0, 0], 0, set()
    while any(waiting):
        running, waiting[mover] = waiting[mover], []
        for game, move in zip(running, players[mover]([game[-1] for game in running])):
            after = game[-1].play(move)
            if after.outcome() is None:
                waiting[1 - mover].append((*game, after))
            else:
                wins[mover] += after.outcome() == -1
                played.add((mover, *game, after))
        mover = 1 - mover
    if out:
        shown = rng.sample(sorted(played), min(len(played), viewer.GAMES))
        viewer.write(Path(out), [for_viewer(*game) for game in shown])
    return {"wins": wins[0], "draws": games - sum(wins), "losses": wins[1], "distinct": len(played)}


def for_viewer(last_mover: int, *boards: Board) -> dict:
    is_candidate_first = last_mover == viewer.mover(boards[-2])
    black, white = ("candidate", "opponent") if is_candidate_first else ("opponent", "candidate")
    return viewer.describe([f"{black} (Black)", f"{white} (White)"], boards)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("players", nargs=2, metavar="PLAYER", help="a model's file, 'random' or 'rollouts'")
    parser.add_argument("--games", type=int, default=20)
    parser.add_argument("--simulations", type=int, default=16)
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()
    print(json.dumps(play(args.players, args.games, args.simulations, args.seed)))


if __name__ == "__main__":
    main()
