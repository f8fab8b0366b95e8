"""Answers "Is the best model stronger than the first?" from the games between the two.

A model does better against its near ancestors than its strength says, so a sum of leads overstates the gain. The first
model therefore stays the *baseline* as long as it wins or draws some games of each milestone. Only an opponent that
loses them all measures nothing. A later model then replaces it, and leads over that one are added to its own gain.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from ringraft.training.ratings.elo import SHOWN_DIGITS
from ringraft.training.ratings.run_matches import Match, RunMatches, milestone_models
from ringraft.training.ratings.score import Lead
from ringraft.training.ratings.statistics import ELO_SHOWN_MAX, Interval

ONE_SIDED_ELO: Final = 300.0
"""A match is one-sided if a side is surely this far ahead, as after 22 wins in 22 games."""
ENOUGH_GAMES: Final = 100
"""They measure a lead to 70 Elo. A match of this size replaces an older model's, however large that was."""
ENOUGH_ONE_SIDED_GAMES: Final = 20
"""The same if the gain is one-sided, so that the answer is not in doubt."""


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
        elo = _sum_elo([match.elo_to_add for match in self.matches])
        return Lead(elo, _sum(points) if len(points) == len(leads) else None)

    @property
    def is_sum(self) -> bool:
        return len(self.matches) > 1

    @property
    def has_perfect_score(self) -> bool:
        """Whether the model's own match sets only a lower bound. A lead in points has no ceiling."""
        lead = self.matches[-1].lead
        return lead.points is None and lead.elo.is_lower_bound and lead.elo.value == lead.elo.low

    @property
    def has_outclassed_opponent(self) -> bool:
        """Whether that perfect score is more than the luck of a few games."""
        return self.has_perfect_score and self.matches[-1].lead.elo.low >= ONE_SIDED_ELO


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
        self._of_baselines: dict[str, Gain] = {}
        """Those of the milestones' models that have been the baseline."""
        self.baseline: str | None = None
        """The model against which later ones are measured, if that is no longer the first."""
        for model in milestone_models(matches.ratings, matches.run):
            if model in self._models:
                self._add_milestone(model)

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
        """Return whether this is only the bound of a perfect score, and the last milestone has measured more."""
        last = next(reversed(self._of_milestones.values()), None)
        return last is not None and gain.has_perfect_score and gain.lead.elo.low < last.lead.elo.value

    def _add_milestone(self, model: str) -> None:
        """Measure a milestone's model. The baseline becomes the oldest of its opponents that has scored."""
        gains = self._list_gains(model, self._of_baselines)
        if not gains:
            if (gain := self._measure_without_baseline(model)) is not None:
                self._of_milestones[model] = gain
            return
        if gains[-1].has_outclassed_opponent:
            gains = self._list_gains(model, self._of_milestones)
        self._of_milestones[model] = max(gains, key=_lower_bound)
        baseline = model if gains[-1].has_outclassed_opponent else gains[-1].matches[-1].opponent
        self.baseline = baseline if baseline in self._of_milestones else None
        if self.baseline is not None:
            self._of_baselines[baseline] = self._of_milestones[baseline]

    def _measure(self, model: str) -> Gain | None:
        return max(self._list_gains(model, self._of_baselines), key=_lower_bound, default=None)

    def _list_gains(self, model: str, baselines: Mapping[str, Gain]) -> list[Gain]:
        """Return the model's gains by its matches against the first model and these baselines, the most direct first.

        The list ends with the first opponent that has scored, so no sum replaces what direct games have measured.
        """
        gains = []
        for opponent in self._matches.older_opponents(model):
            # A model from before the first can stand for it, as in the final match of an old release.
            if self._matches.places[opponent] <= self._first_place:
                gains.append(Gain([self._matches.match(model, opponent)]))
            elif opponent in baselines:
                gains.append(Gain([*baselines[opponent].matches, self._matches.match(model, opponent)]))
        gains.sort(key=lambda gain: (len(gain.matches), -gain.games))
        last = next((place for place, gain in enumerate(gains) if not gain.has_perfect_score), len(gains))
        return gains[: last + 1]

    def _measure_without_baseline(self, model: str) -> Gain | None:
        """Go on from the oldest model that has played in the milestone, as when new code cannot load the baseline."""
        played = self._matches.ratings.milestones[model]
        opponents = [opponent for opponent in self._matches.older_opponents(model) if opponent in played]
        if not opponents:
            return None
        opponent = min(opponents, key=self._matches.places.__getitem__)
        earlier = self._of_milestones.get(opponent) or self._measure(opponent) or Gain([])
        return Gain([*earlier.matches, self._matches.match(model, opponent)])


def _has_enough_games(gain: Gain) -> bool:
    lead = gain.lead
    is_one_sided = (lead.points is None and lead.elo.low >= ONE_SIDED_ELO) or lead.elo.high <= -ONE_SIDED_ELO
    return gain.games >= (ENOUGH_ONE_SIDED_GAMES if is_one_sided else ENOUGH_GAMES)


def _lower_bound(gain: Gain) -> float:
    return gain.lead.elo.low
