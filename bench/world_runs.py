"""An endless loop with default settings in a simulated world, and what a user who keeps looking at it is told.

The gate, the choice of matches and the verdict are the product's. The planners' steps and the fit of the ratings are
left out, because they would take most of the time, and neither answer uses a rating.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

import numpy as np

from bench.worlds import Player, World
from ringraft.state.training.results import with_replaced
from ringraft.training.plan_item import PlannedItem
from ringraft.training.planners.loop import Loop
from ringraft.training.planners.milestones import Schedule
from ringraft.training.ratings import trend
from ringraft.training.ratings.elo import Rating, Ratings
from ringraft.training.ratings.gain import Gain
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.run_matches import Run
from ringraft.training.ratings.statistics import Decision, Tally
from ringraft.training.ratings.sums import ResultSums
from ringraft.training.ratings.verdict import Findings, State, examine

ANCHOR: Final = "random"
ANCHOR_SKILL: Final = 200.0
FIRST_LOOK: Final = 20
LOOKS: Final = 15
"""The looks at one run. They are evenly spaced, and each seed starts them at another generation."""
GAINING_ELO: Final = 100.0
STOPPED_ELO: Final = 10.0
"""A run is gaining if its level rose by the former over its last third, and has stopped below the latter."""
LEAGUE_MEMBERS: Final = 4
LONG_ROUNDS: Final = 60
"""With several deals a round, a generation's self-play costs as much as this many rounds."""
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
        self._baseline: str | None = None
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
        size = games + tally.games if self._world.deals == 1 else LONG_ROUNDS
        for item in self._make_matches(generation, size):
            config = item["config"]
            self._play(item["work_id"], config["candidate"], config["opponent"], config["num_games"])
        if self._last_milestone is not None and self._last_milestone[0] == generation:
            self._baseline = self.look().baseline

    def _make_matches(self, generation: int, games: int) -> list[PlannedItem]:
        best = self._bests[-1]
        schedule = Schedule.of(self._models, set(self._bests), self._bests[0], self._last_milestone)
        schedule = replace(schedule, baseline=self._baseline or schedule.first)
        league = self._bests[-LEAGUE_MEMBERS:] if self._world.has_league else []
        standing = replace(self._judge.standing, best=best, milestones=schedule, league=league)
        judge = replace(self._judge, standing=standing)
        if milestone := judge.milestone_matches("", best, games, None):
            self._last_milestone = generation, best
        return judge.rating_matches("", self._models[-1], best, self._earlier, games, generation, None) + milestone

    def _play(self, work_id: str, candidate: str, opponent: str, games: int, *, is_gate: bool = False) -> Tally:
        tally = self._draw(candidate, opponent, games)
        self.games += games
        agents, counts = (candidate, opponent), (tally.wins, tally.draws, tally.losses)
        result = GameResult(work_id, self._variant, work_id, "evaluation", self.games, agents, counts, gate=is_gate)
        self._sums.add([replace(result, point_sums=tally.points)])
        return tally

    def _draw(self, candidate: str, opponent: str, games: int) -> Tally:
        return self._world.play(self._players[candidate], self._players[opponent], games, self._random)

    def look(self) -> Findings:
        sums = self._sums
        rows = [Rating(self._variant, model, 0, 0, 0, 0, 0, 0, is_pinned=False) for model in self._models]
        ratings = Ratings(rows, pairings=sums.copy_pairings(), milestones=sums.milestones, players=sums.players)
        return examine(ratings, Run(self._models, self._bests[-1], set(self._bests), is_training=True))

    def _level(self, model: str) -> Player:
        return self._players[model].without_scatter

    def recent_gain(self) -> float:
        """Return the skill by which the level has truly risen over the last third of the run."""
        older = self._models[trend.opponent_place(len(self._models) - 1)]
        return self._level(self._models[-1]).skill - self._level(older).skill

    def is_wrong(self, findings: Findings) -> bool:
        """Return whether the levels of the generations that the trend names are on the other side of its limit."""
        if findings.trend is None:
            return False
        pairs = ((self._level(match.model), self._level(match.opponent)) for match in findings.trend.matches)
        margin = statistics.fmean(self._world.true_margin(*pair) for pair in pairs)
        flat = findings.trend.flat_margin
        holds = {State.GAINING: margin > flat, State.PLATEAU: margin < flat, State.LOSING: margin < -flat}
        return not holds.get(findings.state, True)

    def holds(self, gain: Gain) -> bool:
        """Return whether the interval has what an endless match against the first model would show."""
        measure = self._world.true_margin if self._world.has_points else self._world.true_elo
        truth = measure(self._players[gain.model], self._players[gain.first])
        lead = gain.lead.interval
        has_no_high = lead.is_lower_bound or lead.value == lead.low
        return lead.low <= truth and (has_no_high or truth <= lead.high)

    def promotions_since(self, model: str) -> int:
        return self._bests[::-1].index(model)


@dataclass(slots=True)
class Seen:
    """What a user saw of one run. Each list has an entry for each look at which it applies."""

    yes: list[bool] = field(default_factory=list)
    wrong: list[bool] = field(default_factory=list)
    late: list[bool] = field(default_factory=list)
    held: list[bool] = field(default_factory=list)
    summed: list[bool] = field(default_factory=list)
    behind: list[int] = field(default_factory=list)
    games: int = 0


def watch(world: World, seed: int, settings: Mapping[str, Any]) -> Seen:
    run, seen = WorldRun(world, seed, settings), Seen()
    every = math.ceil((world.generations - FIRST_LOOK) / LOOKS)
    for generation in range(1, world.generations + 1):
        run.add_generation()
        if generation < FIRST_LOOK or (generation + seed) % every:
            continue
        findings = run.look()
        is_yes = findings.trend is not None and findings.state is State.GAINING
        if round(run.recent_gain()) >= GAINING_ELO:
            seen.yes.append(is_yes)
        seen.wrong.append(run.is_wrong(findings))
        seen.late.append(is_yes and run.recent_gain() < STOPPED_ELO)
        if findings.gain is not None:
            seen.held.append(run.holds(findings.gain))
            seen.summed.append(findings.gain.is_sum)
            seen.behind.append(run.promotions_since(findings.gain.model))
    seen.games = run.games
    return seen


def summarize(runs: Sequence[Seen]) -> dict[str, Any]:
    """Return the figures that ``bench.verdicts`` explains."""

    def mean(by_run: Iterable[Sequence[int]], factor: int = 100) -> float | None:
        looks = [look for of_run in by_run for look in of_run]
        return round(factor * statistics.fmean(looks), 1) if looks else None

    return {
        "yes": mean(run.yes for run in runs),
        "wrong": mean(run.wrong for run in runs),
        "late": mean(run.late for run in runs),
        "held": mean(run.held for run in runs),
        "summed": mean(run.summed for run in runs),
        "behind": mean((run.behind for run in runs), factor=1),
        "games": round(statistics.fmean(run.games for run in runs)),
    }
