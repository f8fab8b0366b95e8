"""Answers "Is the best model stronger than the first?" from the games between the two.

A model that hardly scores measures nothing. So once a milestone's model has *outclassed* the first, it is the
*baseline* of the later ones, and their lead over it is added to its own gain.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from ringraft.training.ratings.elo import SHOWN_DIGITS
from ringraft.training.ratings.run_matches import Match, RunMatches, milestone_models
from ringraft.training.ratings.score import Lead
from ringraft.training.ratings.statistics import ELO_SHOWN_MAX, Interval

OUTCLASSED_ELO: Final = 300.0
"""A model hardly scores once it is surely this far behind, as after 10 wins in 120 games."""
ENOUGH_GAMES: Final = 100
"""They measure a lead to 70 Elo. A match of this size replaces an older model's, however large that was."""
ENOUGH_ONE_SIDED_GAMES: Final = 20
"""The same if one side has outclassed the other, so that the answer is not in doubt."""


@dataclass(frozen=True)
class Gain:
    """A model's lead over the first."""

    matches: Sequence[Match]
    """Oldest first. The model of each is the opponent in the next."""

    @property
    def model(self) -> str:
        return self.matches[-1].model

    @property
    def first(self) -> str:
        return self.matches[0].opponent

    @property
    def games(self) -> int:
        """Those that the model itself has played."""
        return self.matches[-1].games

    @cached_property
    def lead(self) -> Lead:
        leads = [match.lead for match in self.matches]
        if len(leads) == 1:
            return leads[0]
        points = [lead.points for lead in leads if lead.points is not None]
        elo = _sum_elo([lead.elo for lead in leads])
        return Lead(elo, _sum(points) if len(points) == len(leads) else None)

    @property
    def has_outclassed_first(self) -> bool:
        """A lead in points has no ceiling, so the first model stays the baseline there."""
        return self.lead.points is None and self.lead.elo.low >= OUTCLASSED_ELO


def _sum(parts: Sequence[Interval]) -> Interval:
    """Add independent estimates. On each side, their errors add in quadrature."""
    value = sum(part.value for part in parts)
    below = math.hypot(*(part.value - part.low for part in parts))
    above = math.hypot(*(part.high - part.value for part in parts))
    return Interval(value, value - below, value + above)


def _sum_elo(parts: Sequence[Interval]) -> Interval:
    """A perfect score sets only one bound, and so does a sum that includes it. That bound is then the value."""
    value, low, high = _sum(parts).round(SHOWN_DIGITS)
    lacks_high = any(part.is_lower_bound for part in parts)
    lacks_low = any(part.negated.is_lower_bound for part in parts)
    if lacks_high and lacks_low:
        return Interval(value, min(value, -ELO_SHOWN_MAX), max(value, ELO_SHOWN_MAX))
    if lacks_high:
        return Interval(low, low, max(low, ELO_SHOWN_MAX))
    if lacks_low:
        return Interval(high, min(high, -ELO_SHOWN_MAX), high)
    return Interval(value, low, high)


class Gains:
    """Measures the models after ``first``, up to ``best``."""

    def __init__(self, matches: RunMatches, first: str, best: str) -> None:
        self._matches = matches
        self._first_place = matches.places[first]
        self._best = best
        self._models = matches.run.models[self._first_place + 1 : matches.places[best] + 1]
        self._of_milestones: dict[str, Gain] = {}
        for model in milestone_models(matches.ratings, matches.run):
            if model in self._models and (gain := self._measure_milestone(model)) is not None:
                self._of_milestones[model] = gain

    @property
    def baseline(self) -> str | None:
        """The model of the last milestone, if it has outclassed the first."""
        last = next(reversed(self._of_milestones.values()), None)
        return last.model if last is not None and last.has_outclassed_first else None

    def newest(self) -> Gain | None:
        """Return the gain of the newest best model that has enough games, or half as many as any other."""
        gains: list[Gain] = []
        for model in reversed(self._models):
            if model in self._of_milestones:
                gains.append(self._of_milestones[model])
                break
            has_been_best = model == self._best or model in self._matches.run.bests
            if has_been_best and (gain := self._measure(model)) is not None and not self._is_capped(gain):
                gains.append(gain)
                if _has_enough_games(gain):
                    break
        most_games = max((gain.games for gain in gains), default=0)
        return next((gain for gain in gains if 2 * gain.games > most_games), None)

    def _is_capped(self, gain: Gain) -> bool:
        """Return whether this is only the bound of a perfect score, and the last milestone has proved more."""
        last = next(reversed(self._of_milestones.values()), None)
        if last is None or not last.has_outclassed_first:
            return False
        return gain.matches[-1].lead.elo.is_lower_bound and gain.lead.elo.low < last.lead.elo.low

    def _measure(self, model: str) -> Gain | None:
        """Return the model's gain by its largest match against the first model or a baseline."""
        direct, summed = [], []
        for opponent in self._matches.older_opponents(model):
            baseline = self._of_milestones.get(opponent)
            # A model from before the first can stand for it, as in the final match of an old release.
            if self._matches.places[opponent] <= self._first_place:
                direct.append(Gain([self._matches.match(model, opponent)]))
            elif baseline is not None and baseline.has_outclassed_first:
                summed.append(Gain([*baseline.matches, self._matches.match(model, opponent)]))
        largest = [max(gains, key=lambda gain: gain.games) for gains in (direct, summed) if gains]
        return max(largest, key=_preference, default=None)

    def _measure_milestone(self, model: str) -> Gain | None:
        """If the first model has not played, as when new code cannot load it, go on from the one that has."""
        gain = self._measure(model)
        played = self._matches.ratings.milestones[model]
        opponents = [opponent for opponent in self._matches.older_opponents(model) if opponent in played]
        if gain is not None or not opponents:
            return gain
        opponent = min(opponents, key=self._matches.places.__getitem__)
        earlier = self._of_milestones.get(opponent) or self._measure(opponent) or Gain([])
        return Gain([*earlier.matches, self._matches.match(model, opponent)])


def _has_enough_games(gain: Gain) -> bool:
    is_one_sided = gain.has_outclassed_first or gain.lead.elo.high <= -OUTCLASSED_ELO
    return gain.games >= (ENOUGH_ONE_SIDED_GAMES if is_one_sided else ENOUGH_GAMES)


def _preference(gain: Gain) -> tuple[bool, bool, bool, float]:
    """Games against the first model decide while it scores. Otherwise a sum does, if it proves more.

    A short rout of the first model replaces no sum, because every later gain would inherit its wide interval.
    """
    is_direct = len(gain.matches) == 1
    has_enough = _has_enough_games(gain)
    first_scores = gain.lead.elo.high < OUTCLASSED_ELO or (has_enough and not gain.has_outclassed_first)
    is_short_rout = is_direct and has_enough and gain.games < ENOUGH_GAMES
    return is_direct and first_scores, has_enough, not is_short_rout, gain.lead.elo.low
