"""Nim with one pile: two players take 1 to 3 stones in turn, and whoever takes the last stone wins.

A model is a table with the value of each pile size for the player to move, from -1 (lost) to 1 (won).
A player is a function that gives this value; it moves to the pile that is worst for its opponent.
"""

from __future__ import annotations

import argparse
import json
import random
import textwrap
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

SMALLEST_PILE, LARGEST_PILE = 40, 60
TAKE_MAX = 3

AGENTS: dict[str, Callable[[int], float]] = {
    "random": lambda pile: 0,
    "greedy": lambda pile: -1 if pile == 0 else 0,
    "perfect": lambda pile: -1 if pile % (TAKE_MAX + 1) == 0 else 1,
}


def load_table(path: str) -> list[float]:
    """Load a model's table of values. An empty path gives an untrained table."""
    return list(json.loads(Path(path).read_text())) if path else [0.0] * (LARGEST_PILE + 1)


def load_player(name: str) -> Callable[[int], float]:
    return AGENTS[name] if name in AGENTS else load_table(name).__getitem__


def play(seats: Sequence[Callable[[int], float]], pile: int, rng: random.Random, explore: float = 0) -> list[int]:
    """One game, as the size of the pile at the start and after each move."""
    piles = [pile]
    while piles[-1] > 0:
        choices = list(range(max(0, piles[-1] - TAKE_MAX), piles[-1]))
        rng.shuffle(choices)
        value = seats[(len(piles) - 1) % 2]
        piles.append(choices[0] if rng.random() < explore else min(choices, key=value))
    return piles


def opening(rng: random.Random) -> int:
    return rng.randint(SMALLEST_PILE, LARGEST_PILE)


def play_match(
    candidate: Callable[[int], float], opponent: Callable[[int], float], games: int, seed: int
) -> dict[str, int]:
    """The candidate's result. The seed chooses the openings, and each is played from both sides."""
    rng = random.Random(seed)
    openings = [opening(rng) for _ in range((games + 1) // 2)]
    wins, played = 0, set()
    for number in range(games):
        seat = number % 2
        piles = play([opponent, candidate] if seat else [candidate, opponent], openings[number // 2], rng)
        wins += len(piles) % 2 == seat
        played.add((seat, *piles))
    return {"wins": wins, "draws": 0, "losses": games - wins, "distinct": len(played)}


def for_viewer(piles: list[int], value: Callable[[int], float]) -> dict[str, Any]:
    """A game as the dashboard shows it: each board as rows of characters, with its value for the first player."""
    moves = []
    for number, pile in enumerate(piles):
        stones = ("X" * pile).ljust(LARGEST_PILE, ".")
        moves.append({"board": textwrap.wrap(stones, 10), "value": value(pile) * (-1) ** number})
    return {"players": ["First", "Second"], "result": "0-1" if len(piles) % 2 else "1-0", "moves": moves}


def selfplay(args: argparse.Namespace) -> None:
    player, rng = load_player(args.model), random.Random(args.seed)
    games = [play([player, player], opening(rng), rng, args.explore) for _ in range(args.games)]
    args.out.write_text("".join(json.dumps(piles) + "\n" for piles in games))
    args.out.with_name("games.viewer.jsonl").write_text(json.dumps(for_viewer(games[0], player)) + "\n")
    print(f"played {len(games)} games")
    stats = {
        "first_player_wins": sum(len(piles) % 2 == 0 for piles in games) / len(games),
        "moves": sum(len(piles) - 1 for piles in games) / len(games),
    }
    print(json.dumps({"stats": stats}))


def train(args: argparse.Namespace) -> None:
    """Value iteration over the moves that were played. Each sweep looks one move further from the end."""
    moves: dict[int, set[int]] = {}
    for path in args.files:
        for line in path.read_text().splitlines():
            piles = json.loads(line)
            for index in range(len(piles) - 1):
                moves.setdefault(piles[index], set()).add(piles[index + 1])
    saved = args.state and args.state / "trainer.json"
    state: dict[str, Any] = {"table": load_table(args.model), "sweeps": 0}
    if saved and saved.exists():
        state = json.loads(saved.read_text())
    table = state["table"]
    table[0] = -1
    for _ in range(args.sweeps):
        table = [max((-table[left] for left in moves.get(pile, ())), default=old) for pile, old in enumerate(table)]
    args.out.write_text(json.dumps(table))
    state = {"table": table, "sweeps": state["sweeps"] + args.sweeps}
    if saved:
        saved.write_text(json.dumps(state))
    print(json.dumps({"solved_piles": sum(value != 0 for value in table), "sweeps": state["sweeps"]}))


def match(args: argparse.Namespace) -> None:
    candidate, opponent = load_player(args.candidate), load_player(args.opponent)
    if args.out:
        rng = random.Random(args.seed)
        shown = for_viewer(play([candidate, opponent], opening(rng), rng), candidate)
        Path(args.out, "games.viewer.jsonl").write_text(json.dumps(shown | {"players": ["Candidate", "Opponent"]}))
    print(json.dumps(play_match(candidate, opponent, args.games, args.seed)))


def tune(args: argparse.Namespace) -> None:
    """Score a player against the greedy agent. The player values a pile at ``weights[pile % len(weights)]``."""
    weights = json.loads(args.weights)
    result = play_match(lambda pile: weights[pile % len(weights)], AGENTS["greedy"], args.games, args.seed)
    print(json.dumps({"fitness": result["wins"] / args.games}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    parsers = {}
    for function in (selfplay, train, match, tune):
        parsers[function] = commands.add_parser(function.__name__)
        parsers[function].set_defaults(run=function)
    for function in (selfplay, match, tune):
        parsers[function].add_argument("--games", type=int, default=20)
        parsers[function].add_argument("--seed", type=int, default=0)
    for function in (selfplay, train):
        parsers[function].add_argument("--model", default="")
        parsers[function].add_argument("--out", type=Path, required=True)
    parsers[selfplay].add_argument("--explore", type=float, default=0.3, help="the share of random moves")
    parsers[train].add_argument("--state", type=Path, help="a directory to continue from, and to save to")
    parsers[train].add_argument("--sweeps", type=int, default=6)
    parsers[train].add_argument("files", type=Path, nargs="+")
    parsers[match].add_argument("--out", help="a directory for a game that the dashboard shows")
    parsers[match].add_argument("candidate")
    parsers[match].add_argument("opponent")
    parsers[tune].add_argument("weights", help="a JSON array")
    args = parser.parse_args()
    args.run(args)


if __name__ == "__main__":
    main()
