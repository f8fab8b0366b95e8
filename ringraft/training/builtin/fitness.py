"""The built-in ``tune`` stage: scores the weights of the linear Connect Four player."""

from __future__ import annotations

import random

import pyspiel

from ringraft.games.work_types import DEFAULT_GAMES
from ringraft.training.builtin.arguments import TUNED_GAME
from ringraft.training.builtin.evaluation import finish
from ringraft.training.builtin.linear import BASELINE, LinearPlayer
from ringraft.training.ratings.statistics import Tally, wilson
from ringraft.training.seeds import derived_seed
from ringraft.worker.task import ArgumentError, Outcome, Task


def run(task: Task) -> Outcome:
    """The executor of ``cmaes``: scores one candidate by playing it against the baseline."""
    if not all(abs(value) < float("inf") for value in task.config["weights"]):
        raise ArgumentError("/config/weights: a weight is not finite")
    seed = task.config.get("seed", derived_seed(task.work_id, "cmaes", bits=53))
    game, tally = pyspiel.load_game(TUNED_GAME), Tally()
    games = task.config.get("num_games", DEFAULT_GAMES["cmaes"])
    for number in range(games):
        game_seed = derived_seed(seed, number // 2)
        own = number % 2
        players = [LinearPlayer(BASELINE, derived_seed(game_seed, seat)) for seat in range(2)]
        players[own] = LinearPlayer(task.config["weights"], derived_seed(game_seed, "own"))
        returns = finish(game, players, random.Random(game_seed), opening_moves=2).returns
        tally += Tally(returns[own] > 0, returns[own] == 0, returns[own] < 0)
    interval = wilson(tally)
    return Outcome(
        {
            "candidate": task.config.get("candidate"),
            "score": round(tally.score, 6),
            "low": round(interval.low, 4),
            "high": round(interval.high, 4),
            "wins": tally.wins,
            "draws": tally.draws,
            "losses": tally.losses,
            "seed": seed,
        }
    )
