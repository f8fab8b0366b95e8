"""The answers that a user gets in the worlds of ``worlds.py`` if their models scatter around the run's level.

Only gates and milestones are played, and no ratings are fitted, so that hundreds of runs take seconds. No plateau then
hides a "Yes", which can only add false ones.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import product
from typing import Any, Final

from bench.world_runs import WorldRun
from bench.worlds import WORLDS, World
from ringraft.training.ratings.elo import Rating, Ratings
from ringraft.training.ratings.statistics import ELO_SCALE, Tally

GENERATIONS: Final = 165
"""Enough for nine milestones."""
ALL_WORLDS: Final = {**WORLDS, "no gain, no gate": World(has_gate=False), "fast, no gate": World(30, has_gate=False)}

Answers = Mapping[int, str]
"""The verdict's state after each milestone, by generation."""


class MilestoneRun(WorldRun):
    def _make_matches(self, generation: int, games: int) -> list[dict[str, Any]]:
        last_length, _ = self._last_milestone or (0, "")
        return super()._make_matches(generation, games) if generation > max(5, 1.4 * last_length) else []

    def _play(self, work_id: str, candidate: str, opponent: str, games: int, *, is_gate: bool = False) -> Tally:
        return self._draw(candidate, opponent, games) if is_gate else super()._play(work_id, candidate, opponent, games)

    def answers(self) -> Answers:
        states = {}
        for generation in range(1, GENERATIONS + 1):
            self.add_generation()
            if self._last_milestone is not None and self._last_milestone[0] == generation:
                states[generation] = self._verdict_on(self._rising_ratings())["state"]
        return states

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
    """Return the shares of runs in percent. A median of None means that most runs never read "Yes"."""
    never = GENERATIONS + 1
    yeses = [[generation for generation, state in run.items() if state == "gaining"] for run in runs]
    first_yes = statistics.median_low(min(generations, default=never) for generations in yeses)
    false_yes = statistics.fmean(any(map(world.has_no_gain, generations)) for generations in yeses)
    false_no = statistics.fmean("losing" in run.values() for run in runs)
    return {
        "false_yes": round(100 * false_yes, 1) if world.has_no_gain(GENERATIONS) else None,
        "false_no": round(100 * false_no, 1) if world.gain >= 0 else None,
        "median_first_yes": None if first_yes == never else first_yes,
    }
