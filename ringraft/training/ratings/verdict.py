"""Answers "Is my model getting stronger?" from the ratings. Only differences that rating games measured count."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from statistics import NormalDist
from typing import Final

from ringraft.training.ratings import decline, yardsticks
from ringraft.training.ratings.elo import Ratings
from ringraft.training.ratings.statistics import Z_95, Interval

FALSE_ALARMS: Final = 0.025
"""The share of runs without a gain that are ever called gaining, if someone looks after every generation.

It is half of the promised 5 %, because a dashboard also looks while a generation's games are still coming in.
"""


class State(StrEnum):
    TOO_EARLY = "too_early"
    """There are no two models to compare."""
    UNCONFIRMED = "unconfirmed"
    """No rating games compare the best model with an older one, or the matches are uneven."""
    UNCLEAR = "unclear"
    GAINING = "gaining"
    PLATEAU = "plateau"
    LOSING = "losing"


@dataclass(frozen=True, slots=True)
class Verdict:
    """``gain`` is the Elo of ``model`` over ``first``, and ``recent`` is its Elo over ``since``."""

    state: State
    model: str | None = None
    first: str | None = None
    gain: Interval | None = None
    since: str | None = None
    recent: Interval | None = None
    newer: int = 0
    """The number of rated models that are newer than the best one."""
    peak: str | None = None
    """An older model that ``model`` seems to have fallen far below."""
    is_contradicted: bool = False
    """The games against old models and fixed agents do not show the gain."""
    uneven_score: float | None = None
    """As in ``Ratings``."""


def verdict(ratings: Ratings, models: Sequence[str], best: str | None) -> Verdict:
    """Judge a line of ``models``, which are agents, oldest first and with the rejected ones.

    Without a ``best`` one the newest is judged: the highest rating would be partly luck.
    """
    rated = [model for model in dict.fromkeys(models) if ratings.of(model) is not None or model == best]
    if not any(map(ratings.of, rated)):
        return Verdict(State.TOO_EARLY)
    at = rated.index(best) if best in rated else len(rated) - 1
    window = decline.recent_generations(len(rated))
    is_flat = decline.is_flat([row.elo for row in map(ratings.of, rated) if row is not None])
    newer = len(rated) - 1 - at
    if ratings.uneven_score is not None:
        return Verdict(State.UNCONFIRMED, rated[at], newer=newer, uneven_score=ratings.uneven_score)
    if at == 0:
        return Verdict(State.PLATEAU if is_flat else State.TOO_EARLY, rated[0], newer=newer)
    # A new best model has no rating games yet. Until it has, one of its recent predecessors stands in.
    for model in reversed(rated[max(1, at - window) : at + 1]):
        older = [one for one in rated[: rated.index(model)] if ratings.are_linked(model, one)]
        if older:
            break
    else:
        return Verdict(State.UNCONFIRMED, rated[at], newer=newer)
    place = {one: number for number, one in enumerate(rated)}
    end = place[model] if model != rated[at] else len(rated) - 1
    since = next((one for one in reversed([*older, model]) if place[one] <= end - window), older[0])
    first = older[0]
    gain, earlier, recent = (
        _Stretch.of(ratings, new, old, last - place[old])
        for new, old, last in ((model, first, end), (since, first, place[since]), (model, since, end))
    )
    found = Verdict(_state(gain, earlier, recent, is_flat=is_flat), model, first, gain.elo, since, recent.elo, newer)
    if found.state is not State.GAINING:
        return found
    if ratings.elo_of(model) < decline.peak_elo([*map(ratings.elo_of, older)]) - decline.WOBBLE_ELO:
        return replace(found, state=State.UNCLEAR, peak=max(older, key=ratings.elo_of))
    if yardsticks.contradict_gain(ratings, [*older, model]):
        return replace(found, state=State.UNCLEAR, is_contradicted=True)
    return found


@dataclass(frozen=True, slots=True)
class _Stretch:
    """The gain over some generations."""

    elo: Interval
    generations: int

    @classmethod
    def of(cls, ratings: Ratings, new: str, old: str, generations: int) -> _Stretch:
        elo = ratings.difference(new, old)
        assert elo is not None, f"no rating games link {new} and {old}"
        return cls(elo, generations)

    @property
    def variance(self) -> float:
        return ((self.elo.high - self.elo.value) / Z_95) ** 2


def _state(gain: _Stretch, earlier: _Stretch, recent: _Stretch, *, is_flat: bool) -> State:
    """``gain`` consists of ``earlier`` and ``recent``."""
    # Every generation is another chance of a false alarm, also one whose model is rejected, because the best model
    # then gets more games. The k-th may use 1 / (k (k + 1)) of the false alarms, which sums to 1.
    looks = gain.generations
    margin = -NormalDist().inv_cdf(FALSE_ALARMS / (looks * (looks + 1))) * math.sqrt(gain.variance)
    if gain.elo.value < -margin:
        return State.LOSING
    if is_flat:
        return State.PLATEAU
    if gain.elo.value <= margin:
        return State.UNCLEAR
    # Compare the recent gain with what the earlier pace would have given.
    ratio = recent.generations / max(earlier.generations, 1)
    expected = ratio * earlier.elo.value
    if recent.elo.low > 0 or recent.elo.value > expected / 2:
        return State.GAINING
    return State.UNCLEAR
