"""The built-in ``tune`` stage: a Connect Four player with one move of lookahead and a linear evaluation function."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyspiel

from ringraft.games.work_types import DEFAULT_GAMES
from ringraft.payloads.games import FitnessConfig, FitnessResult
from ringraft.training.builtin.arguments import FEATURES, TUNED_GAME
from ringraft.training.builtin.evaluation import finish
from ringraft.training.ratings.statistics import Tally, wilson
from ringraft.training.seeds import derived_seed
from ringraft.worker.task import ArgumentError, Outcome, Task

ROWS: Final = 6
COLUMNS: Final = 7
CENTRE: Final = 3
BASELINE: Final = (4.0, 1.5, 0.3, -4.0, -1.5, -0.3, 0.5, -0.5)
"""The baseline weights that tuned weights play against."""


def _lines() -> npt.NDArray[np.intp]:
    """Return the cells of every possible four-in-a-row, as indexes into the flat board."""
    lines = []
    for row in range(ROWS):
        for column in range(COLUMNS):
            for down, right in ((0, 1), (1, 0), (1, 1), (1, -1)):
                cells = [(row + step * down, column + step * right) for step in range(4)]
                if all(0 <= r < ROWS and 0 <= c < COLUMNS for r, c in cells):
                    lines.append([r * COLUMNS + c for r, c in cells])
    return np.asarray(lines, dtype=np.intp)


LINES: Final = _lines()


def features(state: Any, player: int) -> npt.NDArray[np.float64]:
    """Return the values of ``FEATURES`` from ``player``'s side."""
    planes = np.asarray(state.observation_tensor(player), dtype=np.int8).reshape(3, ROWS * COLUMNS)
    # The planes are in player order, regardless of the observer.
    own, their = planes[player], planes[1 - player]
    ours, theirs = own[LINES].sum(axis=1), their[LINES].sum(axis=1)
    alone, their_alone = ours[theirs == 0], theirs[ours == 0]
    centre = np.arange(ROWS) * COLUMNS + CENTRE
    return np.asarray(
        [
            *(np.count_nonzero(alone == count) for count in (3, 2, 1)),
            *(np.count_nonzero(their_alone == count) for count in (3, 2, 1)),
            own[centre].sum(),
            their[centre].sum(),
        ],
        dtype=np.float64,
    )


class LinearPlayer:
    """Plays a winning move, or else the move with the best evaluation. Ties are broken at random."""

    def __init__(self, weights: Sequence[float], seed: int) -> None:
        if len(weights) != len(FEATURES):
            raise ValueError(f"{len(weights)} weights for {len(FEATURES)} features: {', '.join(FEATURES)}")
        self._weights = np.asarray(weights, dtype=np.float64)
        self._rng = random.Random(seed)

    def step(self, state: Any) -> int:
        """Choose a move in ``state``."""
        mover = state.current_player()
        values = [
            (self._value(state.child(action), mover), self._rng.random(), action) for action in state.legal_actions()
        ]
        return int(max(values)[2])

    def _value(self, after: Any, mover: int) -> float:
        if after.is_terminal():
            return float("inf") * after.returns()[mover] if after.returns()[mover] else 0.0
        return float(self._weights @ features(after, mover))


def run(task: Task) -> Outcome:
    """The executor of ``cmaes``: scores one candidate by playing it against the baseline."""
    config = FitnessConfig.of(task.config)
    if not all(abs(value) < float("inf") for value in config.weights):
        raise ArgumentError("/config/weights: a weight is not finite")
    seed = derived_seed(task.work_id, "cmaes", bits=53) if config.seed is None else config.seed
    game, tally = pyspiel.load_game(TUNED_GAME), Tally()
    games = config.num_games or DEFAULT_GAMES["cmaes"]
    for number in range(games):
        game_seed = derived_seed(seed, number // 2)
        own = number % 2
        players = [LinearPlayer(BASELINE, derived_seed(game_seed, seat)) for seat in range(2)]
        players[own] = LinearPlayer(config.weights, derived_seed(game_seed, "own"))
        returns = finish(game, players, random.Random(game_seed), opening_moves=2).returns
        tally += Tally(returns[own] > 0, returns[own] == 0, returns[own] < 0)
    interval = wilson(tally)
    return Outcome(
        {
            **FitnessResult.fields(score=round(tally.score, 6), seed=seed),
            "candidate": config.candidate,
            "low": round(interval.low, 4),
            "high": round(interval.high, 4),
            "wins": tally.wins,
            "draws": tally.draws,
            "losses": tally.losses,
        }
    )
