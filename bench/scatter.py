"""The answers that a user gets in the worlds of ``worlds.py`` if their models scatter around the run's level.

Only gates and milestones are played, and no ratings are fitted, so that hundreds of runs take seconds. No plateau then
hides a "Yes", which can only add false ones.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import product
from typing import Any, Final, NamedTuple

from bench.world_runs import WorldRun
from bench.worlds import WORLDS, World
from ringraft.training.ratings.elo import Rating, Ratings
from ringraft.training.ratings.statistics import ELO_SCALE, Decision, Tally

GENERATIONS: Final = 165
"""Enough for nine milestones."""
ALL_WORLDS: Final = {**WORLDS, "no gain, no gate": World(has_gate=False), "fast, no gate": World(30, has_gate=False)}


class Answer(NamedTuple):
    """The verdict's state after a milestone, and the truth at that time."""

    generation: int
    state: str
    has_gained: bool


Answers = Sequence[Answer]


class MilestoneRun(WorldRun):
    def _make_matches(self, generation: int, games: int) -> list[dict[str, Any]]:
        last_length, last_model = self._last_milestone or (0, self._bests[0])
        may_be_due = generation > max(5, 1.4 * last_length) and self._bests[-1] != last_model
        return super()._make_matches(generation, games) if may_be_due else []

    def _record(self, work_id: str, candidate: str, opponent: str, tally: Tally, *, is_gate: bool) -> None:
        if not is_gate or self._judge.gate.decide(tally) is Decision.BETTER:
            super()._record(work_id, candidate, opponent, tally, is_gate=is_gate)

    def answers(self) -> Answers:
        answers = []
        for generation in range(1, GENERATIONS + 1):
            self.add_generation()
            if self._last_milestone is not None and self._last_milestone[0] == generation:
                verdict = self._verdict_on(self._rising_ratings())
                answers.append(Answer(generation, verdict["state"], self.has_gained(verdict)))
        return answers

    def _rising_ratings(self) -> Ratings:
        sums, models = self._sums, enumerate(self._models)
        rows = [Rating(self._variant, model, ELO_SCALE * at, 0, 0, 0, 0, 0, is_pinned=False) for at, model in models]
        pairings = sums.copy_pairings()
        return Ratings(rows, pairings=pairings, milestones=sums.milestones, players=sums.players, points=sums.points)


def worlds(scatters: Sequence[float]) -> Iterator[tuple[str, World]]:
    """A game for points has two sides, and its own kind of luck."""
    for (name, world), has_points, scatter in product(ALL_WORLDS.items(), (False, True), scatters):
        if not (has_points and (world.luck or world.has_blunders or world.players > 2)):
            name_of_case = f"{name}, {'points' if has_points else 'wins'}, {scatter:g}"
            yield name_of_case, replace(world, scatter=scatter, has_points=has_points)


def watch(world: World, seed: int, settings: Mapping[str, Any]) -> Answers:
    return MilestoneRun(world, seed, {"rating_share": 0, **settings}).answers()


def summarize(world: World, runs: Sequence[Answers]) -> dict[str, Any]:
    """Return the shares of runs in percent. A median of None means that most runs never read "Yes".

    ``yes_by_selection`` are the runs with a true "Yes" whose level had not risen: their gate had found a better model.
    """

    def percent(counts: Callable[[Answer], bool], among: Sequence[Answers]) -> float:
        return round(100 * statistics.fmean(any(map(counts, run)) for run in among), 1)

    never = GENERATIONS + 1
    yeses = [[answer for answer in run if answer.state == "gaining"] for run in runs]
    first_yes = statistics.median_low(run[0].generation if run else never for run in yeses)
    return {
        "false_yes": percent(lambda yes: not yes.has_gained, yeses) if world.has_no_gain(GENERATIONS) else None,
        "yes_by_selection": percent(lambda yes: yes.has_gained and world.has_no_gain(yes.generation), yeses),
        "false_no": percent(lambda answer: answer.state == "losing", runs) if world.gain >= 0 else None,
        "median_first_yes": None if first_yes == never else first_yes,
    }
