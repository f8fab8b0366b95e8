"""Plays toy games for points whose means are known, through the product's gate and verdict.

    python -m bench.points

In a game of four, one seat is first. A *steady* model is first once in five games and second otherwise, so it is first
less often than its opponents but earns 54 a game against their -18. A *reckless* one wins a point in nine games of ten,
and loses 20 in the tenth. *Equal* models all play like that, which is the worst case for a count of wins.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from bench.world_runs import WorldRun
from bench.worlds import World
from ringraft.games import points
from ringraft.games.loop_settings import LoopSettings
from ringraft.training.planners.judging import Gate, MinScore
from ringraft.training.ratings.statistics import Decision, Tally
from ringraft.training.ratings.verdict import State

SEATS: Final = 4
PLACES: Final = (90, 45, 0, -135)
Side = Callable[[np.random.Generator, tuple[int, int]], Any]
"""Returns a side's points in an array of rounds and games."""


def _drawn(values: tuple[int, ...], chances: tuple[float, ...] | None = None) -> Side:
    return lambda random, size: random.choice(values, size, p=chances)


RECKLESS: Final = _drawn((1, -20), (0.9, 0.1))
PAIRS: Final = {
    "steady": (_drawn(PLACES[:2], (1 / 5, 4 / 5)), _drawn(PLACES, (4 / 15, 1 / 15, 1 / 3, 1 / 3))),
    "reckless": (RECKLESS, _drawn((0,))),
    "equal": (RECKLESS, RECKLESS),
}


def play(pair: str, rounds: int, random: np.random.Generator) -> Tally:
    own, other = (side(random, (rounds, SEATS)).tolist() for side in PAIRS[pair])
    result = points.result_of(zip(own, other, strict=True))
    sums = points.PointSums.read(result[points.FIELD], rounds)
    return Tally(result["wins"], result["draws"], result["losses"], points=sums)


def passes(pair: str, random: np.random.Generator) -> tuple[bool, bool]:
    """Return whether the candidate passes a loop's default gate by its rounds alone, and with its points."""
    settings = LoopSettings.of({})
    test = MinScore(settings.threshold, points.SIDES)
    gate, tally = Gate(test, settings.judge_games), play(pair, settings.judge_games, random)
    return test.decide(tally) is Decision.BETTER, gate.decide(tally) is Decision.BETTER


class EqualRun(WorldRun):
    def _draw(self, candidate: str, opponent: str, games: int) -> Tally:
        return play("equal", games, self._random)


def reads_yes(seed: int, generations: int) -> bool:
    """Return whether a run of equal models ends with a "Yes" as either answer."""
    run = EqualRun(World(), seed, {})
    for _ in range(generations):
        run.add_generation()
    findings = run.look()
    return State.GAINING in (findings.gain_state, findings.state)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gates", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=200)
    parser.add_argument("--generations", type=int, default=21)
    options = parser.parse_args()
    for pair in PAIRS:
        outcomes = [passes(pair, np.random.default_rng(seed)) for seed in range(options.gates)]
        by_rounds, with_points = (sum(column) for column in zip(*outcomes, strict=True))
        print(f"{pair}: {with_points} of {options.gates} pass the gate, and {by_rounds} would by their rounds alone")
    yes = sum(reads_yes(seed, options.generations) for seed in range(options.runs))
    print(f'equal: {yes} of {options.runs} runs of {options.generations} generations end with a "Yes"')


if __name__ == "__main__":
    main()
