"""Match statistics: score intervals, Elo differences and the sequential probability ratio test.

A draw is half a win, and games that ended in an error are not counted. With more than two players the candidate has one
seat and the opponent has all others, so an equal candidate wins one game in ``players``.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

Z_95: Final = 1.959963984540054
"""The two-sided 95 % quantile of the normal distribution."""
ELO_SCALE: Final = 400.0
"""Elo points for odds of ten to one."""
ELO_SHOWN_MAX: Final = 1200.0
"""Elo differences are clamped to this. No practical number of games can measure a larger one."""


@dataclass(frozen=True, slots=True)
class Tally:
    """One side's wins, draws and losses against another."""

    wins: int = 0
    draws: int = 0
    losses: int = 0

    def __post_init__(self) -> None:
        if min(self.wins, self.draws, self.losses) < 0:
            raise ValueError(f"game counts must not be below 0: {self.wins}, {self.draws}, {self.losses}")

    def __add__(self, other: Tally) -> Tally:
        return Tally(self.wins + other.wins, self.draws + other.draws, self.losses + other.losses)

    @property
    def games(self) -> int:
        return self.wins + self.draws + self.losses

    @property
    def score(self) -> float:
        """Points per game, from 0 to 1. It is 0.5 without games."""
        return (self.wins + self.draws / 2) / self.games if self.games else 0.5

    def reversed(self) -> Tally:
        """Return the tally from the other side."""
        return Tally(self.losses, self.draws, self.wins)


@dataclass(frozen=True, slots=True)
class Interval:
    """A value with its 95 % confidence interval."""

    value: float
    low: float
    high: float


def wilson(tally: Tally, z: float = Z_95) -> Interval:
    """Return the score with its Wilson interval. With draws the interval is conservative."""
    if not tally.games:
        return Interval(0.5, 0.0, 1.0)
    games, score = tally.games, tally.score
    spread = z * z / games
    middle = (score + spread / 2) / (1 + spread)
    half = z / (1 + spread) * math.sqrt(score * (1 - score) / games + spread / (4 * games))
    # Rounding can put a bound on the wrong side of a score of 0 or 1.
    return Interval(score, max(0.0, min(score, middle - half)), min(1.0, max(score, middle + half)))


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
    """Return the Elo difference with its confidence interval: Wilson's interval on the Elo scale."""
    found = wilson(tally)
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

    def ratio(self, tally: Tally) -> float:
        """Return the log-likelihood ratio.

        Two-player games use the normal approximation, which accounts for draws. Half a game of each result is added so
        that the variance is defined from the start. Games of more players use the exact binomial ratio.
        """
        score0, score1 = (expected_score(elo, self.players) for elo in (self.elo0, self.elo1))
        if self.players > 2:
            points = tally.games * tally.score
            return points * math.log(score1 / score0) + (tally.games - points) * math.log((1 - score1) / (1 - score0))
        counts = [count + 0.5 for count in (tally.wins, tally.draws, tally.losses)]
        games = sum(counts)
        mean = (counts[0] + counts[1] / 2) / games
        variance = sum(c * (p - mean) ** 2 for c, p in zip(counts, (1.0, 0.5, 0.0), strict=True)) / games
        return tally.games * (score1 - score0) * (2 * mean - score0 - score1) / (2 * variance)

    def decide(self, tally: Tally) -> Decision:
        """Return the decision for the games so far."""
        low, high = self.bounds
        ratio = self.ratio(tally)
        if ratio >= high:
            return Decision.BETTER
        return Decision.NOT_BETTER if ratio <= low else Decision.UNDECIDED
