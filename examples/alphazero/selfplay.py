"""Plays games of a model against itself and writes one line of JSON for each game."""

import argparse
import json
import random
import time
from itertools import accumulate
from pathlib import Path

import viewer
from board import COLUMNS, Board
from search import load_evaluator, search

SAMPLED_MOVES = 10
"""The first moves are drawn in proportion to their visits, so that games differ."""


def play(model: str, count: int, simulations: int, seed: int, out: str) -> dict:
    rng = random.Random(seed)
    evaluate = load_evaluator(model, rng)
    begun = time.perf_counter()
    games = [{"moves": [], "visits": [], "values": []} for _ in range(count)]
    playing = dict.fromkeys(range(count), Board())
    while playing:
        roots = search(list(playing.values()), evaluate, simulations, noise=rng)
        for number, root in zip(list(playing), roots):
            game, visits = games[number], root.visit_counts()
            move = rng.choices(range(COLUMNS), visits)[0] if len(game["moves"]) < SAMPLED_MOVES else root.best_move()
            game["moves"].append(move)
            game["visits"].append(visits)
            game["values"].append(round(-root.value(), 3))
            playing[number] = playing[number].play(move)
            outcome = playing[number].outcome()
            if outcome is not None:
                game["outcome"] = outcome * (-1) ** len(game["moves"])  # For the first player.
                del playing[number]
                print(f"game {count - len(playing)} of {count}: {len(game['moves'])} moves")
    print(f"played {count} games in {time.perf_counter() - begun:.2f} s")
    with open(out, "w") as file:
        file.writelines(json.dumps(game) + "\n" for game in games)
    viewer.write(Path(out).parent, [for_viewer(game) for game in games[: viewer.GAMES]])
    stats = {
        "first_player_wins": sum(game["outcome"] > 0 for game in games) / count,
        "moves": sum(len(game["moves"]) for game in games) / count,
    }
    return {"games": count, "stats": stats}


def for_viewer(game: dict) -> dict:
    boards = list(accumulate(game["moves"], Board.play, initial=Board()))
    return viewer.describe(["Black", "White"], boards, game["values"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="", help="without one, the search uses random rollouts")
    parser.add_argument("--games", type=int, default=20)
    parser.add_argument("--simulations", type=int, default=48)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--out", required=True)
    args = parser.parse_args()
    print(json.dumps(play(args.model, args.games, args.simulations, args.seed, args.out)))


if __name__ == "__main__":
    main()
