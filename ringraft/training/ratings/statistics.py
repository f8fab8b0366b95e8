"""Match statistics: score intervals, Elo differences and the sequential probability ratio test.

Each game has one point, which the seats in first place share. The candidate has one seat and the opponent has all
others, so an equal candidate scores ``1 / players``. Intervals and the test count only distinct games as evidence.

A game without a result is *void*. A program may well crash when it is losing, so the finished games are no random
sample, and playing others in their place does not make them one. Intervals and decisions therefore hold for every
result that the void games could have had.

The games of one opening are correlated. So where a match reports its rotations, they are the samples.
"""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from ringraft.games.outcomes import ELO_SHOWN_MAX as ELO_SHOWN_MAX
from ringraft.games.points import NO_POINTS, PointSums
from ringraft.responses.ratings import Interval as ShownInterval
from ringraft.responses.training import Counts, Pairs
from ringraft.state.training.equal_results import EqualResults
from ringraft.state.training.match_counts import POINT, Rotations, Shared, sum_rotations, sum_shared

Z_95: Final = 1.959963984540054
"""The two-sided 95 % quantile of the normal distribution."""
ELO_SCALE: Final = 400.0
"""Elo points for odds of ten to one."""
UNSEEN_COUNT: Final = 1e-3
"""The count of an outcome that has not occurred, so that every mean score is possible. Fishtest uses the same."""
POISSON_LOW: Final = {1: 0.0253, 2: 0.2422 / 2, 3: 0.6187 / 3}
"""By the count of a rare event: the lower end of the 95 % interval of its rate, as a share of the observed rate."""
POISSON_GAMES_MIN: Final = 20
"""Among fewer games, three are not rare."""
NORMALIZED_SCALE: Final = 800 / math.log(10)
"""Normalized Elo for a lead of one standard deviation of a game's score."""
NORMALIZED_MAX: Final = 100
"""The largest bound in normalized Elo. A test of such bounds is over after a hundred games."""
FIT_STEPS_MAX, FIT_TOLERANCE = 50, 1e-10
BISECTIONS: Final = 48
"""Enough for 14 digits."""
LENGTH_FACTOR: Final = 4.2
"""About 99 % of sequential tests end within this multiple of the games in which the mean ratio reaches a bound."""
EXHAUSTED_WEIGHT: Final = 0.2
"""When a smaller share of a match's games is distinct, it has played 99 % of the games that it can."""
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
    rotations: Rotations = ()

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

    def as_fields(self) -> Counts:
        return {"games": self.games, "wins": self.wins, "draws": self.draws, "losses": self.losses}

    def __add__(self, other: Tally) -> Tally:
        counts = self.wins + other.wins, self.draws + other.draws, self.losses + other.losses
        repeats = self.pairs + other.pairs, self.equal_pairs + other.equal_pairs
        shared = sum_shared((self.shared, other.shared))
        rotations = sum_rotations((self.rotations, other.rotations)) if other.rotations else self.rotations
        return Tally(*counts, *repeats, shared, self.void + other.void, self.points + other.points, rotations)

    def __sub__(self, part: Tally) -> Tally:
        counts, pairs = (
            (self.wins - part.wins, self.draws - part.draws, self.losses - part.losses),
            self.pairs - part.pairs,
        )
        # Rounding must leave no equal pairs where none were compared.
        equal_pairs = min(max(round(self.equal_pairs - part.equal_pairs, 9), 0.0), pairs)
        shared = sum_shared((self.shared, [-count for count in part.shared]))
        rotations = sum_rotations((self.rotations, [(score, -count) for score, count in part.rotations]))
        return Tally(*counts, pairs, equal_pairs, shared, self.void - part.void, self.points - part.points, rotations)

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

    def is_paired(self, players: int) -> bool:
        """Return whether the rotations have all games, but for the rest of those with a void game and of a last one."""
        if not self.rotations:
            return False
        return self.games - players * sum(count for _, count in self.rotations) <= (players - 1) * (self.void + 1)

    def samples(self, players: int, void_score: float | None = None) -> tuple[list[tuple[float, int]], int]:
        """Return the mean scores of the independent samples with their counts, and the games of one sample.

        With a ``void_score`` of 0 or 1, the samples that have a void game count as lost or as won.
        """
        if not self.is_paired(players):
            tally = self if void_score is None else self.at_best if void_score else self.at_worst
            return tally.outcomes(players), 1
        counts = {points * POINT // 2: 0 for points in range(2 * players + 1)} | dict(self.rotations)
        if self.void and void_score is not None:
            broken = math.ceil((self.games + self.void) / players) - sum(counts.values())
            counts[round(void_score * players * POINT)] += broken
        return [(score / (players * POINT), count) for score, count in sorted(counts.items())], players

    def dispersion(self, players: int) -> float:
        """Return the variance of the score, as a share of what it would be for independent games without draws."""
        if self.is_paired(players):
            mean, variance = _moments(_with_extremes(self.samples(players)[0], self.weight))
            return players * variance / (mean * (1 - mean))
        if not self.draws:
            return 1.0
        # A virtual win and a virtual loss keep the variance of a match of draws above zero.
        weight = self.weight
        games = self.games * weight
        mean = (games * self.score_among(players) + 1) / (games + 2)
        square = (weight * sum(count * points**2 for points, count in self.outcomes(players)) + 1) / (games + 2)
        return (square - mean**2) / (mean * (1 - mean))

    def with_repeats(self, items: int, games: int, distinct: float) -> Tally:
        """Return the tally with as many repeats as an item of the mean size has. The arguments are sums over items."""
        if distinct >= games:
            return self
        pairs = math.comb(self.games, 2)
        return replace(self, pairs=pairs, equal_pairs=pairs * _repeat_chance(games / items, distinct / items))

    def count_once(self, equal: EqualResults, players: int) -> Tally:
        """Return the tally in which the ``equal`` items are the evidence of one, if they are repeats."""
        if not equal.are_repeats(players):
            return self
        unrepeated = max(equal.games, self.games - (equal.items - 1) * equal.games)
        return self.with_repeats(1, self.games, unrepeated) if unrepeated < self.distinct else self

    @property
    def turned(self) -> Tally:
        """The tally from the other side, in a game of two players."""
        rotations = tuple((2 * POINT - score, count) for score, count in reversed(self.rotations))
        return replace(self, wins=self.losses, losses=self.wins, points=self.points.turned, rotations=rotations)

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
        return replace(self, losses=self.losses + self.void, void=0, rotations=()) if self.void else self

    @property
    def at_best(self) -> Tally:
        """The tally if every void game was won."""
        return replace(self, wins=self.wins + self.void, void=0, rotations=()) if self.void else self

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

    @property
    def is_exhausted(self) -> bool:
        """Whether further games would only be repeats."""
        return self.weight < EXHAUSTED_WEIGHT


def _moments(outcomes: Sequence[tuple[float, float]]) -> tuple[float, float]:
    """Return the mean and the variance of (score, count) ``outcomes``."""
    total = sum(count for _, count in outcomes)
    mean = sum(score * count for score, count in outcomes) / total
    return mean, sum(count * (score - mean) ** 2 for score, count in outcomes) / total


def _with_extremes(outcomes: Sequence[tuple[float, float]], weight: float = 1.0) -> list[tuple[float, float]]:
    """Add a virtual win and a virtual loss, which keep the variance of equal outcomes above zero."""
    return [*((score, weight * count) for score, count in outcomes), (0.0, 1.0), (1.0, 1.0)]


def _expected_distinct(games: float, chance: float) -> float:
    """Return the expected number of distinct games among ``games`` drawn from ``1 / chance`` equally likely ones."""
    return 1.0 if chance >= 1 else -math.expm1(games * math.log1p(-chance)) / chance


@functools.lru_cache(maxsize=1024)
def _repeat_chance(games: float, distinct: float) -> float:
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

    @property
    def shown(self) -> ShownInterval:
        return {"value": self.value, "low": self.low, "high": self.high}

    def round(self, digits: int) -> tuple[float, float, float]:
        return round(self.value, digits), round(self.low, digits), round(self.high, digits)

    def rounded(self, digits: int) -> ShownInterval:
        value, low, high = self.round(digits)
        return {"value": value, "low": low, "high": high}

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


def pairs_view(tally: Tally, players: int) -> Pairs:
    """Return the fields that show a paired tally's rotations. Only two players have a pentanomial."""
    if not tally.is_paired(players):
        return {}
    counts = [count for _, count in tally.samples(players)[0]]
    return Pairs(pairs=sum(counts), pentanomial=counts) if players == 2 else Pairs(pairs=sum(counts))


def is_uneven(against_itself: Tally, players: int) -> bool:
    """Return whether agents that played against themselves clearly did not score evenly.

    Then the match favours the candidate or the opponent, and every other score is off too.
    """
    score = wilson(against_itself, UNEVEN_Z, players)
    return score.low > expected_score(UNEVEN_ELO, players) or score.high < expected_score(-UNEVEN_ELO, players)


def elo_of(score: float, players: int = 2, limit: float = ELO_SHOWN_MAX) -> float:
    """Return the Elo difference at which ``score`` is expected, within ±``limit``. 0 and 1 give ±``ELO_SHOWN_MAX``."""
    if score <= 0:
        return -ELO_SHOWN_MAX
    if score >= 1:
        return ELO_SHOWN_MAX
    score = between_two(score, players)
    return max(-limit, min(limit, ELO_SCALE * math.log10(score / (1 - score))))


def between_two(score: float, players: int) -> float:
    """Convert a score in games of ``players`` to the equivalent two-player score."""
    return (players - 1) * score / ((players - 1) * score + 1 - score)


def expected_score(difference: float, players: int = 2) -> float:
    """Return the expected score for an Elo ``difference`` over each opponent."""
    return 1 / (1 + (players - 1) * 10 ** (-difference / ELO_SCALE))


def elo(tally: Tally, players: int = 2, limit: float = ELO_SHOWN_MAX) -> Interval:
    """Return the Elo difference with its confidence interval: ``score_interval`` on the Elo scale.

    If a side has scored in only a few games, Wilson's interval rates it too highly. One lucky win in 100 games would
    exclude a true lead of 1,200 Elo, although that gives such a win every tenth time. So that bound is Poisson's.
    """
    score, counts = score_interval(tally, players), tally.by_points
    low, high = score.low, score.high
    if round(counts.distinct) >= POISSON_GAMES_MIN:
        own, other = (round(counts.weight * (wins + counts.draws)) for wins in (counts.wins, counts.losses))
        low = min(low, score.value * POISSON_LOW.get(own, 1.0))
        high = max(high, 1 - (1 - score.value) * POISSON_LOW.get(other, 1.0))
    return Interval(*(elo_of(bound, players, limit) for bound in (score.value, low, high)))


class Decision(StrEnum):
    """The state of a sequential test."""

    BETTER = "better"
    NOT_BETTER = "not_better"
    UNDECIDED = "undecided"


@dataclass(frozen=True, slots=True)
class Sprt:
    """A sequential probability ratio test of the Elo difference ``elo1`` against ``elo0``.

    ``alpha`` is the false positive rate, and ``beta`` is the false negative rate. Unlike a fixed interval, the test may
    be evaluated after every game. In *normalized* Elo, a lead is measured in standard deviations of a game's score, so
    the length of a test depends on its bounds alone.
    """

    elo0: float = 0.0
    elo1: float = 50.0
    alpha: float = 0.05
    beta: float = 0.05
    players: int = 2
    is_normalized: bool = False

    def __post_init__(self) -> None:
        if not self.elo0 < self.elo1:
            raise ValueError(f"elo0 {self.elo0:g} must be below elo1 {self.elo1:g}")
        if self.is_normalized and max(-self.elo0, self.elo1) > NORMALIZED_MAX:
            limit = f"within ±{NORMALIZED_MAX} normalized Elo; give larger bounds in logistic Elo"
            raise ValueError(f"elo0 {self.elo0:g} and elo1 {self.elo1:g} must be {limit}")
        for name, value in (("alpha", self.alpha), ("beta", self.beta)):
            if not 0 < value < 0.5:
                raise ValueError(f"{name} {value} must be a probability between 0 and 0.5")

    @property
    def bounds(self) -> tuple[float, float]:
        """The log-likelihood ratios at which the test ends: "not better" at the lower, and "better" at the upper."""
        return math.log(self.beta / (1 - self.alpha)), math.log((1 - self.beta) / self.alpha)

    @property
    def games_needed(self) -> int:
        """The games, in hundreds, within which so many tests end that a limit there would keep the error rates."""
        games = LENGTH_FACTOR * max(map(abs, self.bounds)) / (self._variance(Tally()) / 2)
        return 100 * math.ceil(games / 100)

    def games_left(self, tally: Tally) -> int:
        """Estimate the games until the decision, with the ratio as a Brownian motion that keeps its trend so far.

        Before the first game, the true gain is taken to lie midway between the hypotheses, where a test takes longest.
        With void games, the ratio must reach a bound both if they were lost and if they were won.
        """
        if not tally.void:
            return self._games_to_bound(tally, self.ratio(tally))
        if self.decide(tally) is not Decision.UNDECIDED:
            return 0
        worst, best = self.ratio(tally, 0.0), self.ratio(tally, 1.0)
        until_hopeless = self.games_needed - tally.games - tally.void if worst < 0 < best else 0
        return max(self._games_to_bound(tally, worst), self._games_to_bound(tally, best), until_hopeless)

    def _games_to_bound(self, tally: Tally, ratio: float) -> int:
        (low, high), variance = self.bounds, self._variance(tally)
        if not low < ratio < high:
            return 0
        drift = ratio / tally.distinct if tally.games else 0.0
        # The distances to the bound that the ratio moves away from, and to the one that it moves towards.
        behind, ahead = (ratio - low, high - ratio) if drift >= 0 else (high - ratio, ratio - low)
        pull = 2 * abs(drift) / variance
        if pull < FIT_TOLERANCE**0.5:
            return math.ceil(behind * ahead / variance)
        reaches_ahead = math.expm1(-pull * behind) / math.expm1(-pull * (behind + ahead))
        return math.ceil((reaches_ahead * (behind + ahead) - behind) / abs(drift))

    def _variance(self, tally: Tally) -> float:
        """Return the variance that one game adds to the ratio."""
        if self.is_normalized:
            gap = (self.elo1 - self.elo0) / NORMALIZED_SCALE
        else:
            score0, score1 = expected_score(self.elo0, self.players), expected_score(self.elo1, self.players)
            middle = (score0 + score1) / 2
            gap = (score1 - score0) / math.sqrt(middle * (1 - middle) * tally.dispersion(self.players))
        return max(gap**2, FIT_TOLERANCE)

    def ratio(self, tally: Tally, void_score: float | None = None) -> float:
        """Return the generalized log-likelihood ratio, as Fishtest defines it. ``void_score`` is as in ``Tally``.

        Each hypothesis fixes the lead, and takes the distribution of outcomes that fits the samples best.
        """
        samples, games = tally.samples(self.players, void_score)
        if not any(count for _, count in samples):
            return 0.0
        return tally.weight * _ratio(self, tuple((score, count or UNSEEN_COUNT) for score, count in samples), games)

    def decide(self, tally: Tally) -> Decision:
        """Return the decision for the games so far."""
        low, high = self.bounds
        ratio = self.ratio(tally, 0.0)
        if ratio >= high:
            return Decision.BETTER
        if tally.void:
            ratio = self.ratio(tally, 1.0)
        return Decision.NOT_BETTER if ratio <= low else Decision.UNDECIDED

    def is_hopeless(self, tally: Tally) -> bool:
        """Return whether a long test has so many void games that they could give either decision."""
        if not tally.void or tally.games + tally.void < self.games_needed:
            return False
        low, high = self.bounds
        return self.ratio(tally, 0.0) <= low and self.ratio(tally, 1.0) >= high


@functools.lru_cache(maxsize=1024)
def _ratio(test: Sprt, outcomes: tuple[tuple[float, float], ...], games: int) -> float:
    """Return the ratio for (score, count) outcomes of samples of so many games. One step asks for it many times."""
    bounds = test.elo0, test.elo1
    if test.is_normalized:
        leads = (bound / NORMALIZED_SCALE * math.sqrt(games) for bound in bounds)
        null, alternative = (_fit_normalized(outcomes, 1 / test.players, lead) for lead in leads)
    else:
        means = (expected_score(bound, test.players) for bound in bounds)
        null, alternative = (_fit([(score - mean, count) for score, count in outcomes]) for mean in means)
    terms = zip(outcomes, null, alternative, strict=True)
    return sum(count * math.log(second / first) for (_, count), first, second in terms)


def _fit(offsets: Sequence[tuple[float, float]]) -> list[float]:
    """Return the likeliest distribution of (offset, count) outcomes with a mean offset of 0, scaled like the counts.

    It divides each count by ``1 + x * offset``, where the Lagrange multiplier ``x`` keeps the sum of the counts.
    """
    x = _multiplier_of_three(offsets) if len(offsets) == 3 else _multiplier(offsets)
    return [count / max(1 + x * by, sys.float_info.epsilon) for by, count in offsets]


def _fit_normalized(outcomes: Sequence[tuple[float, float]], even: float, lead: float) -> list[float]:
    """Like ``_fit``, for a mean score that is ``lead`` standard deviations above ``even``.

    That condition is not linear. Each step fits its tangent at the last distribution, as in section 4.1 of Van den
    Bergh's "Comments on normalized Elo". The first is the one with only wins and losses that meets it.
    """
    mean = (2 * even + lead**2 + lead * math.sqrt(lead**2 + 4 * even * (1 - even))) / (2 + 2 * lead**2)
    deviation = math.sqrt(mean * (1 - mean))
    scores = [score for score, _ in outcomes]
    for _ in range(FIT_STEPS_MAX):
        tangents = (score - even - lead * (deviation + (score - mean) ** 2 / deviation) / 2 for score in scores)
        fitted = _fit([(by, count) for by, (_, count) in zip(tangents, outcomes, strict=True)])
        before = mean, deviation
        mean, variance = _moments(list(zip(scores, fitted, strict=True)))
        deviation = math.sqrt(variance)
        if math.dist(before, (mean, deviation)) < FIT_TOLERANCE:
            break
    return fitted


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
