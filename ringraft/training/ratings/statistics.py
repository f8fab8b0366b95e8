"""Match statistics: score intervals, Elo differences and the sequential probability ratio test.

Each game has one point, which the seats in first place share. The candidate has one seat and the opponent has all
others, so an equal candidate scores ``1 / players``. Intervals and the test count only distinct games as evidence.

A game without a result is *void*. A program may well crash when it is losing, so the finished games are no random
sample, and playing others in their place does not make them one. Intervals and decisions therefore hold for every
result that the void games could have had.
"""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from ringraft.base.outcomes import ELO_SHOWN_MAX as ELO_SHOWN_MAX
from ringraft.games.points import NO_POINTS, PointSums
from ringraft.state.training.match_counts import Shared, sum_shared

Z_95: Final = 1.959963984540054
"""The two-sided 95 % quantile of the normal distribution."""
ELO_SCALE: Final = 400.0
"""Elo points for odds of ten to one."""
UNSEEN_COUNT: Final = 1e-3
"""The count of an outcome that has not occurred, so that every mean score is possible. Fishtest uses the same."""
BISECTIONS: Final = 48
"""Enough for 14 digits."""
LENGTH_FACTOR: Final = 4.2
"""About 99 % of sequential tests end within this multiple of the games in which the mean ratio reaches a bound."""
UNEVEN_Z, UNEVEN_ELO = 3.0, 10.0
"""A score against oneself is uneven if it is this many standard errors beyond this Elo. Many looks are allowed for."""


@dataclass(frozen=True, slots=True)
class Tally:
    """One side's wins, draws and losses against another."""

    wins: int = 0
    draws: int = 0
    losses: int = 0
    pairs: int = 0
    """The pairs of games that were compared: those within each item that reported its distinct games."""
    equal_pairs: float = 0.0
    """An estimate of how many of these pairs were the same game twice."""
    shared: Shared = ()
    """All players share the other draws."""
    void: int = 0
    """The games without a result, for whatever reason. They are not among ``games``."""
    points: PointSums = NO_POINTS
    """In a game for points, where each of the ``games`` is a round."""

    @classmethod
    def of(
        cls, wins: int, draws: int, losses: int, distinct: int | None = None, shared: Shared = (), void: int = 0
    ) -> Tally:
        """Return the tally of one item, of whose games ``distinct`` were different."""
        if distinct is None:
            return cls(wins, draws, losses, shared=shared, void=void)
        games = wins + draws + losses
        pairs = math.comb(games, 2)
        return cls(wins, draws, losses, pairs, pairs * _repeat_chance(games, distinct), shared, void)

    def __post_init__(self) -> None:
        if min(self.wins, self.draws, self.losses) < 0:
            raise ValueError(f"game counts must not be below 0: {self.wins}, {self.draws}, {self.losses}")

    def as_fields(self) -> dict[str, int]:
        return {"games": self.games, "wins": self.wins, "draws": self.draws, "losses": self.losses}

    def __add__(self, other: Tally) -> Tally:
        counts = self.wins + other.wins, self.draws + other.draws, self.losses + other.losses
        repeats = self.pairs + other.pairs, self.equal_pairs + other.equal_pairs
        shared = sum_shared((self.shared, other.shared))
        return Tally(*counts, *repeats, shared, self.void + other.void, self.points + other.points)

    def __sub__(self, part: Tally) -> Tally:
        counts, pairs = (
            (self.wins - part.wins, self.draws - part.draws, self.losses - part.losses),
            self.pairs - part.pairs,
        )
        # Rounding must leave no equal pairs where none were compared.
        equal_pairs = min(max(round(self.equal_pairs - part.equal_pairs, 9), 0.0), pairs)
        shared = sum_shared((self.shared, [-count for count in part.shared]))
        return Tally(*counts, pairs, equal_pairs, shared, self.void - part.void, self.points - part.points)

    @property
    def games(self) -> int:
        return self.wins + self.draws + self.losses

    @property
    def score(self) -> float:
        """Points per game, from 0 to 1. It is 0.5 without games."""
        return self.score_among(2)

    def score_among(self, players: int) -> float:
        """Return the points per game in games of ``players``."""
        if not self.games:
            return 1 / players
        return sum(points * count for points, count in self.outcomes(players)) / self.games

    def outcomes(self, players: int) -> list[tuple[float, int]]:
        """Return the points of each outcome, with its count. Wins, draws among all and losses are always listed."""
        shared = [(1 / seats, count) for seats, count in zip(range(2, players), self.shared, strict=False) if count]
        among_all = self.draws - sum(count for _, count in shared)
        return [(1.0, self.wins), *shared, (1 / players, among_all), (0.0, self.losses)]

    def dispersion(self, players: int) -> float:
        """Return the variance of the score, as a share of what it would be without draws."""
        if not self.draws:
            return 1.0
        # A virtual win and a virtual loss keep the variance of a match of draws above zero.
        weight = self.weight
        games = self.games * weight
        mean = (games * self.score_among(players) + 1) / (games + 2)
        square = (weight * sum(count * points**2 for points, count in self.outcomes(players)) + 1) / (games + 2)
        return (square - mean**2) / (mean * (1 - mean))

    @property
    def turned(self) -> Tally:
        """The tally from the other side, in a game of two players."""
        return replace(self, wins=self.losses, losses=self.wins, points=self.points.turned)

    @property
    def has_points(self) -> bool:
        """Whether the points of all its rounds are known. Imported results have none."""
        return 0 < self.games == self.points.rounds

    @property
    def without_points(self) -> Tally:
        return replace(self, points=NO_POINTS)

    @property
    def by_points(self) -> Tally:
        """The wins and losses that are as much evidence as the lead in points. Elo and gates count these.

        Their lead is the same multiple of a round's root mean square. So rounds of equal size count as they are.
        """
        if not self.has_points or not self.points.lead.squares > 0:
            return self
        decisive, lead = self.wins + self.losses, self.points.lead
        wins = min(max(round((decisive + lead.total * math.sqrt(decisive / lead.squares)) / 2), 0), decisive)
        return replace(self, wins=wins, losses=decisive - wins, points=NO_POINTS)

    @property
    def at_worst(self) -> Tally:
        """The tally if every void game was lost."""
        return replace(self, losses=self.losses + self.void, void=0) if self.void else self

    @property
    def at_best(self) -> Tally:
        """The tally if every void game was won."""
        return replace(self, wins=self.wins + self.void, void=0) if self.void else self

    @property
    def distinct(self) -> float:
        """An estimate of the number of distinct games. For one item it is the number that the item reported.

        Items do not see each other's games. Two games of different items are taken to be equal as often as two games of
        one item, so fifty items with two distinct games each have two in all.
        """
        if not self.equal_pairs:
            return float(self.games)
        return _expected_distinct(self.games, self.equal_pairs / self.pairs)

    @property
    def weight(self) -> float:
        """The evidence of one game: 1 if no game is a repeat."""
        return self.distinct / self.games if self.games else 1.0


def _expected_distinct(games: int, chance: float) -> float:
    """Return the expected number of distinct games among ``games`` drawn from ``1 / chance`` equally likely ones."""
    return 1.0 if chance >= 1 else -math.expm1(games * math.log1p(-chance)) / chance


@functools.lru_cache(maxsize=1024)
def _repeat_chance(games: int, distinct: int) -> float:
    """Return the probability of two games being equal at which ``distinct`` of ``games`` are expected to differ."""
    if distinct >= games:
        return 0.0
    low, high = 0.0, 1.0
    for _ in range(BISECTIONS):
        chance = (low + high) / 2
        low, high = (chance, high) if _expected_distinct(games, chance) > distinct else (low, chance)
    return high


@dataclass(frozen=True, slots=True)
class Interval:
    """A value with its 95 % confidence interval."""

    value: float
    low: float
    high: float

    def rounded(self, digits: int) -> dict[str, float]:
        return {"value": round(self.value, digits), "low": round(self.low, digits), "high": round(self.high, digits)}

    @property
    def negated(self) -> Interval:
        return Interval(-self.value, -self.high, -self.low)

    @property
    def is_lower_bound(self) -> bool:
        """Whether it is the Elo of a perfect score."""
        return self.high == ELO_SHOWN_MAX


def wilson(tally: Tally, z: float = Z_95, players: int = 2) -> Interval:
    """Return the score with its Wilson interval. With draws the interval is conservative."""
    if not tally.games:
        return Interval(1 / players, 0.0, 1.0)
    games, score = tally.distinct, tally.score_among(players)
    if tally.void:
        return Interval(score, wilson(tally.at_worst, z, players).low, wilson(tally.at_best, z, players).high)
    spread = z * z / games
    middle = (score + spread / 2) / (1 + spread)
    half = z / (1 + spread) * math.sqrt(score * (1 - score) / games + spread / (4 * games))
    # Rounding can put a bound on the wrong side of a score of 0 or 1.
    return Interval(score, max(0.0, min(score, middle - half)), min(1.0, max(score, middle + half)))


def score_interval(tally: Tally, players: int = 2, z: float = Z_95) -> Interval:
    """Return the score with its Wilson interval, which draws narrow. In a game for points it follows the points."""
    tally = tally.by_points
    dispersion = max(each.dispersion(players) for each in (tally.at_worst, tally.at_best))
    return wilson(tally, z * math.sqrt(dispersion), players)


def is_uneven(against_itself: Tally, players: int) -> bool:
    """Return whether agents that played against themselves clearly did not score evenly.

    Then the match favours the candidate or the opponent, and every other score is off too.
    """
    score = wilson(against_itself, UNEVEN_Z, players)
    return score.low > expected_score(UNEVEN_ELO, players) or score.high < expected_score(-UNEVEN_ELO, players)


def elo_of(score: float, players: int = 2) -> float:
    """Return the Elo difference at which ``score`` is expected, clamped to ±``ELO_SHOWN_MAX``."""
    if score <= 0:
        return -ELO_SHOWN_MAX
    if score >= 1:
        return ELO_SHOWN_MAX
    score = between_two(score, players)
    return max(-ELO_SHOWN_MAX, min(ELO_SHOWN_MAX, ELO_SCALE * math.log10(score / (1 - score))))


def between_two(score: float, players: int) -> float:
    """Convert a score in games of ``players`` to the equivalent two-player score."""
    return (players - 1) * score / ((players - 1) * score + 1 - score)


def expected_score(difference: float, players: int = 2) -> float:
    """Return the expected score for an Elo ``difference`` over each opponent."""
    return 1 / (1 + (players - 1) * 10 ** (-difference / ELO_SCALE))


def elo(tally: Tally, players: int = 2) -> Interval:
    """Return the Elo difference with its confidence interval: ``score_interval`` on the Elo scale."""
    found = score_interval(tally, players)
    return Interval(*(elo_of(score, players) for score in (found.value, found.low, found.high)))


class Decision(StrEnum):
    """The state of a sequential test."""

    BETTER = "better"
    NOT_BETTER = "not_better"
    UNDECIDED = "undecided"


@dataclass(frozen=True, slots=True)
class Sprt:
    """A sequential probability ratio test of the Elo difference ``elo1`` against ``elo0``.

    ``alpha`` is the false positive rate, and ``beta`` is the false negative rate. Unlike a fixed interval, the test may
    be evaluated after every game.
    """

    elo0: float = 0.0
    elo1: float = 50.0
    alpha: float = 0.05
    beta: float = 0.05
    players: int = 2

    def __post_init__(self) -> None:
        if not self.elo0 < self.elo1:
            raise ValueError(f"elo0 {self.elo0} must be below elo1 {self.elo1}")
        for name, value in (("alpha", self.alpha), ("beta", self.beta)):
            if not 0 < value < 0.5:
                raise ValueError(f"{name} {value} must be a probability between 0 and 0.5")

    @property
    def bounds(self) -> tuple[float, float]:
        """The log-likelihood ratios at which the test ends: "not better" at the lower, and "better" at the upper."""
        return math.log(self.beta / (1 - self.alpha)), math.log((1 - self.beta) / self.alpha)

    @property
    def games_needed(self) -> int:
        """A limit of games, in hundreds, that cuts off so few tests that the error rates hold. Draws shorten a test."""
        score0, score1 = self._scores
        win, loss = math.log(score1 / score0), math.log((1 - score1) / (1 - score0))
        drift = min(abs(score * win + (1 - score) * loss) for score in (score0, score1))
        games = LENGTH_FACTOR * max(map(abs, self.bounds)) / max(drift, 1e-12)
        return 100 * math.ceil(games / 100)

    @property
    def _scores(self) -> tuple[float, float]:
        return expected_score(self.elo0, self.players), expected_score(self.elo1, self.players)

    def ratio(self, tally: Tally) -> float:
        """Return the generalized log-likelihood ratio: Fishtest's for wins, draws and losses, in logistic Elo.

        Each hypothesis fixes the mean score, and takes the draw rate that fits the games best.
        """
        if not tally.games:
            return 0.0
        outcomes = [(points, count or UNSEEN_COUNT) for points, count in tally.outcomes(self.players)]
        score0, score1 = self._scores
        return tally.weight * (_log_likelihood(outcomes, score1) - _log_likelihood(outcomes, score0))

    def decide(self, tally: Tally) -> Decision:
        """Return the decision for the games so far."""
        low, high = self.bounds
        ratio = self.ratio(tally.at_worst)
        if ratio >= high:
            return Decision.BETTER
        if tally.void:
            ratio = self.ratio(tally.at_best)
        return Decision.NOT_BETTER if ratio <= low else Decision.UNDECIDED


def _log_likelihood(outcomes: Sequence[tuple[float, float]], mean: float) -> float:
    """Return the highest log-likelihood of (points, count) ``outcomes`` among the distributions with this ``mean``.

    It is relative to that of the observed frequencies. The best distribution divides each frequency by
    ``1 + x * (points - mean)``, where the Lagrange multiplier ``x`` makes the probabilities add up to 1.
    """
    offsets = [(points - mean, count) for points, count in outcomes]
    x = _multiplier_of_three(offsets) if len(offsets) == 3 else _multiplier(offsets)
    return -sum(count * math.log(max(1 + x * by, sys.float_info.epsilon)) for by, count in offsets)


def _multiplier(offsets: Sequence[tuple[float, float]]) -> float:
    """Find the multiplier by bisection, between the two values at which a probability becomes infinite."""
    low, high = -1 / max(by for by, _ in offsets), -1 / min(by for by, _ in offsets)
    for _ in range(BISECTIONS):
        x = (low + high) / 2
        if sum(count * by / (1 + x * by) for by, count in offsets) > 0:
            low = x
        else:
            high = x
    return x


def _multiplier_of_three(offsets: Sequence[tuple[float, float]]) -> float:
    """With three outcomes the condition is quadratic in x. Each form of its root avoids a cancellation."""
    (a, wins), (b, draws), (c, losses) = offsets
    square = (wins + draws + losses) * a * b * c
    linear = wins * a * (b + c) + draws * b * (a + c) + losses * c * (a + b)
    constant = wins * a + draws * b + losses * c
    root = math.sqrt(max(0.0, linear * linear - 4 * square * constant))
    return 2 * constant / (root - linear) if linear < 0 else -(linear + root) / (2 * square)
