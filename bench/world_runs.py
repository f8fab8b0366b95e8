"""An endless loop with default settings in a simulated world, and what a user who keeps looking at it is told.

The gate, the choice of matches, the fit and the verdict are the product's. The planners' steps are left out, because
they would take four times as long as all the rest.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

import numpy as np

from bench.worlds import Player, World
from ringraft.responses.ratings import Verdict
from ringraft.state.training.results import with_replaced
from ringraft.training.history.lines import Line, run_of, verdict_of
from ringraft.training.planners.loop import Loop
from ringraft.training.planners.milestones import Schedule
from ringraft.training.ratings import decline
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.fit import rate_sums
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import ELO_SHOWN_MAX, Decision, Tally
from ringraft.training.ratings.sums import ResultSums
from ringraft.training.ratings.verdict import has_outclassed_first

ANCHOR: Final = "random"
ANCHOR_SKILL: Final = 200.0
CHECKED: Final = (10, 60, 300)
"""The generations at which the intervals are compared with the truth."""
LOOKS: Final = frozenset((*CHECKED, 2, 3, 4, 6, 9, 14, 21, 32, 48, 72, 108, 162, 243))
"""From one look to the next, the run grows by about half."""
EVERY_LOOK_UNTIL: Final = 21
"""Until its first "Yes", a run that gains is looked at after each of so many generations."""
ITEM_GAMES: Final = 2000
"""Each match is one item."""


class WorldRun:
    def __init__(self, world: World, seed: int, settings: Mapping[str, Any]) -> None:
        self._world = world
        self._random = np.random.default_rng(seed)
        game = {"board_type": "toy", "num_players": world.players, "source": "executor", "endless": True}
        self._loop = Loop.of({**game, "gate": world.has_gate, "games_per_item": ITEM_GAMES, **settings}, "loop")
        self._judge = self._loop.judge
        self._variant = f"toy_{world.players}p"
        self._sums = ResultSums()
        self._players = {ANCHOR: Player(ANCHOR_SKILL)}
        self._models: list[str] = []
        self._bests: list[str] = []
        self._earlier: tuple[tuple[int, str], ...] = ()
        self._last_milestone: tuple[int, str] | None = None
        self.is_first_outclassed = False
        self.games = 0

    def add_generation(self) -> None:
        """Train a model, judge it, and play the matches that follow the decision."""
        generation = len(self._models) + 1
        model = f"{generation:064x}"
        self._models.append(model)
        games = self._loop.settings.num_games
        self.games += games
        if not self._bests:
            self._players[model] = self._world.train(None, generation, self._random)
            self._bests.append(model)
            self._play("rate", model, ANCHOR, self._loop.settings.judge_games)
            return
        best, gate = self._bests[-1], self._judge.gate
        self._players[model] = self._world.train(self._players[best], generation, self._random)
        tally = Tally(draws=gate.games) if gate.is_open else self._play("gate", model, best, gate.games, is_gate=True)
        if gate.decide(tally) is Decision.BETTER:
            self._earlier = with_replaced(self._earlier, best)
            self._bests.append(model)
        for item in self._make_matches(generation, games + tally.games):
            config = item["config"]
            self._play(item["work_id"], config["candidate"], config["opponent"], config["num_games"])

    def _make_matches(self, generation: int, games: int) -> list[dict[str, Any]]:
        best = self._bests[-1]
        schedule = Schedule.of(self._models, set(self._bests), self._bests[0], best, self._last_milestone)
        schedule = replace(schedule, is_first_outclassed=self.is_first_outclassed)
        judge = replace(self._judge, standing=replace(self._judge.standing, best=best, milestones=schedule))
        if milestone := judge.milestone_matches("", best, games, None):
            self._last_milestone = generation, best
        return judge.rating_matches("", best, self._earlier, games, generation, None) + milestone

    def _play(self, work_id: str, candidate: str, opponent: str, games: int, *, is_gate: bool = False) -> Tally:
        tally = self._draw(candidate, opponent, games)
        self.games += games
        agents, counts = (candidate, opponent), (tally.wins, tally.draws, tally.losses)
        result = GameResult(work_id, self._variant, work_id, "evaluation", self.games, agents, counts, gate=is_gate)
        self._sums.add([replace(result, point_sums=tally.points)])
        return tally

    def _draw(self, candidate: str, opponent: str, games: int) -> Tally:
        return self._world.play(self._players[candidate], self._players[opponent], games, self._random)

    def look(self) -> Verdict:
        """Return the verdict, and tell the planner which opponents are distant, as the leader does."""
        ratings = rate_sums(self._sums)
        opponents = [ANCHOR, *(model for _, model in self._earlier)]
        distant = decline.distant_opponents(ratings, self._bests[::-1], opponents)
        self._judge = replace(self._judge, standing=replace(self._judge.standing, distant=distant))
        return self._verdict_on(ratings)

    def _verdict_on(self, ratings: Ratings) -> Verdict:
        numbers = {model: number for number, model in enumerate(self._models, 1)}
        rated = {row.model: row for row in ratings.rows if row.model in numbers}
        line = Line(numbers, [], self._bests[-1], ratings, None, rated)
        line = replace(line, bests=frozenset(self._bests), is_training=True)
        self.is_first_outclassed = has_outclassed_first(ratings, run_of(line))
        return verdict_of(line)

    def true_elo(self, generation: int, older: int) -> float:
        player, opponent = (self._players[self._models[number - 1]] for number in (generation, older))
        return self._world.true_elo(player, opponent)


@dataclass(slots=True)
class Seen:
    """What a user saw of one run."""

    holds: dict[int, bool] = field(default_factory=dict)
    """By generation: whether the gain's interval had the truth. Absent if the first model does not play."""
    holds_recent: dict[int, bool] = field(default_factory=dict)
    games: dict[int, int] = field(default_factory=dict)
    first_yes: int | None = None
    has_false_yes: bool = False


def watch(world: World, seed: int, generations: int, settings: Mapping[str, Any]) -> Seen:
    run, seen = WorldRun(world, seed, settings), Seen()
    for generation in range(1, generations + 1):
        run.add_generation()
        awaits_yes = world.gain > 0 and seen.first_yes is None and generation <= EVERY_LOOK_UNTIL
        if generation not in LOOKS and not awaits_yes:
            continue
        verdict = run.look()
        if verdict["state"] == "gaining":
            seen.first_yes = seen.first_yes or generation
            seen.has_false_yes |= world.has_no_gain(generation)
        if generation not in CHECKED:
            continue
        seen.games[generation] = run.games
        played = verdict["generation"]
        for holds, shown, older in (
            (seen.holds, None if run.is_first_outclassed else verdict["gain"], verdict["first_generation"]),
            (seen.holds_recent, verdict["recent_gain"], verdict["since_generation"]),
        ):
            if shown and played and older and older != played:
                high = math.inf if shown["high"] == ELO_SHOWN_MAX else shown["high"]
                holds[generation] = shown["low"] <= run.true_elo(played, older) <= high
    return seen


def summarize(world: World, runs: Sequence[Seen]) -> dict[str, Any]:
    """Return the shares of runs in percent. A median of None means that most runs never read "Yes"."""

    def held(by_run: Sequence[Mapping[int, bool]]) -> list[int | None]:
        columns = ([holds[generation] for holds in by_run if generation in holds] for generation in CHECKED)
        return [round(100 * statistics.fmean(column)) if column else None for column in columns]

    never = max(LOOKS) + 1
    first_yes = statistics.median_low(run.first_yes or never for run in runs)
    false_yes = round(100 * statistics.fmean(run.has_false_yes for run in runs), 1)
    games = ([run.games[generation] for run in runs if generation in run.games] for generation in CHECKED)
    return {
        "held": held([run.holds for run in runs]),
        "recent_held": held([run.holds_recent for run in runs]),
        "false_yes": false_yes if world.has_no_gain(max(LOOKS)) else None,
        "median_first_yes": None if first_yes == never else first_yes,
        "games": [round(statistics.fmean(column)) for column in games if column],
    }
