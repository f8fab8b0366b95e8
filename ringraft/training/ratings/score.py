"""Judges direct games. Matches, comparisons, gates' tables, the verdict and the safeguards all ask ``Score``.

A game for points is judged by the lead in points, and any other by the share of wins.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import NormalDist
from typing import Final, NamedTuple

from ringraft.games.outcomes import lead_text
from ringraft.games.points import Sums
from ringraft.training.ratings.elo import SHOWN_DIGITS
from ringraft.training.ratings.scatter import student_quantile
from ringraft.training.ratings.statistics import ELO_SHOWN_MAX, Interval, Tally, elo, score_interval

ONE_LOOK: Final = 0.025
"""The chance that a 95 % interval lies above the truth."""


class Lead(NamedTuple):
    """One side's lead, with 95 % intervals."""

    elo: Interval
    points: Interval | None = None
    """Per game, in a game for points."""

    @property
    def interval(self) -> Interval:
        """The one that decides."""
        return self.points or self.elo

    @property
    def negated(self) -> Lead:
        return Lead(self.elo.negated, self.points and self.points.negated)

    def text(self, sign: str = "+") -> str:
        return lead_text(self.interval.shown, is_points=self.points is not None, sign=sign)


@dataclass(frozen=True, slots=True)
class Score:
    """An agent's games against one opponent, with one of ``players`` seats against all others."""

    tally: Tally
    players: int = 2

    @property
    def lead(self) -> Lead:
        return Lead(self.elo, self.margin() if self.tally.has_points else None)

    @property
    def elo(self) -> Interval:
        """A perfect score sets only one bound, which is also its value. The other is ``ELO_SHOWN_MAX``."""
        value, low, high = elo(self.tally, self.players).round(SHOWN_DIGITS)
        if value == ELO_SHOWN_MAX:
            return Interval(low, low, value)
        if value == -ELO_SHOWN_MAX:
            return Interval(high, value, high)
        return Interval(value, low, high)

    @property
    def elo_to_add(self) -> Interval:
        """Like ``elo``, but a bound may lie beyond ``ELO_SHOWN_MAX``. So only a perfect score leaves a sum open."""
        shown = self.elo
        if shown.value in (shown.low, shown.high):
            return shown
        return Interval(*elo(self.tally, self.players, limit=math.inf).round(SHOWN_DIGITS))

    def side(self, chance: float = ONE_LOOK) -> int:
        """Return 1 for a clear win, -1 for a clear loss, or else 0. An equal agent gets each with this chance."""
        margin = self.margin(chance)
        return (margin.low > 0) - (margin.high < 0)

    def margin(self, chance: float = ONE_LOOK) -> Interval:
        """Return what the agent earns per game beyond an even result. The truth is past each bound with this chance.

        Student's interval for points fails if the rounds that go one way are rare and large, because a sample then has
        too few of them. So it is widened to the interval of the share of rounds won, on the scale of the points.
        """
        tally, z = self.tally, -NormalDist().inv_cdf(chance)
        if not tally.has_points or not tally.points.lead.squares > 0:
            share, even = score_interval(tally, self.players, z), 1 / self.players
            return Interval(share.value - even, share.low - even, share.high - even)
        rounds, lead = tally.without_points, tally.points.lead
        share, scale = score_interval(rounds, self.players, z), self.luck / Score(rounds).luck
        error = student_quantile(max(1.0, tally.distinct - 1), 2 * chance) * math.sqrt(lead.variance / tally.distinct)
        below, above = (max(error, scale * part) for part in (share.value - share.low, share.high - share.value))
        return Interval(self.mean, self.mean - below, self.mean + above)

    @property
    def mean(self) -> float:
        """The value of ``margin``."""
        return self._margins.total / self.tally.games

    @property
    def luck(self) -> float:
        """The standard deviation of one game's margin. A virtual win and loss keep it above 0 in a one-sided match."""
        margins = self._margins
        square = margins.squares / margins.count if self.tally.has_points else 1 / self.players**2
        return math.sqrt((margins + Sums(2, 0.0, 2 * square)).variance)

    @property
    def root_mean_square(self) -> float:
        """That of the games' margins. A match of nothing but draws is taken to have one lost game."""
        margins = self._margins
        return math.sqrt((margins.squares or 1 / self.players**2) / margins.count)

    @property
    def _margins(self) -> Sums:
        if self.tally.has_points:
            return self.tally.points.lead
        margins = [(points - 1 / self.players, count) for points, count in self.tally.outcomes(self.players)]
        total, squares = (sum(count * margin**power for margin, count in margins) for power in (1, 2))
        return Sums(self.tally.games, total, squares)


def pooled(scores: Sequence[Score]) -> Score:
    return Score(sum((score.tally for score in scores), Tally()), scores[0].players)
