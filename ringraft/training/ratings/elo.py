"""Elo ratings for two-player games, as a pure function of the set of results.

Ratings maximise the Bradley-Terry likelihood. Unlike game-by-game Elo updates, that does not depend on the order of the
games, so every node computes the same values. Each board type and player count is rated separately.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from ringraft.training.ratings.statistics import ELO_SCALE, Z_95

BASE: Final = 1500.0
"""The prior rating."""
ANCHORS: Final[Mapping[str, float]] = {"random": 400.0}
"""Fixed ratings, which keep the scale comparable over time."""
PRIOR_DRAWS: Final = 1.0
"""Virtual draws of each model against a rating of ``BASE``. They keep an unbeaten model's rating finite."""
NEWTON_ITERATIONS_MAX: Final = 200
"""Maximum Newton iterations. Ten are typical."""
CG_ITERATIONS_MAX: Final = 2000
RESIDUAL_TOLERANCE: Final = 1e-20
"""Conjugate gradients stop at this relative squared residual."""
_NATURAL: Final = math.log(10) / ELO_SCALE
CONVERGED_ELO: Final = 1e-7
SHOWN_DIGITS: Final = 2
"""Ratings are rounded to this many digits, far above any floating-point differences between nodes."""


@dataclass(frozen=True, slots=True)
class Result:
    """The games between two models that one item or match reported.

    ``key`` identifies the match, so a duplicate counts once. ``first`` and ``second`` are model hashes or agent names.
    """

    key: str
    config: str
    first: str
    second: str
    wins: int
    draws: int
    losses: int

    def __post_init__(self) -> None:
        if self.first == self.second:
            raise ValueError(f"result {self.key}: {self.first} cannot play against itself for a rating")
        if min(self.wins, self.draws, self.losses) < 0 or not self.wins + self.draws + self.losses:
            raise ValueError(f"result {self.key}: a result must have at least one game and no negative counts")


@dataclass(frozen=True, slots=True)
class Rating:
    """One model's rating in one game. ``error`` is half the width of the 95 % interval, or 0 for a fixed rating."""

    config: str
    model: str
    elo: float
    error: float
    games: int
    wins: int
    draws: int
    losses: int
    is_pinned: bool


class _Pair:
    """The combined results of all games between two models."""

    __slots__ = ("games", "points")

    def __init__(self) -> None:
        self.games = 0
        self.points = 0.0
        """Points of the model whose name sorts first."""


def ratings(results: Iterable[Result], anchors: Mapping[str, float] = ANCHORS) -> list[Rating]:
    """Return every model's rating, grouped by board type and player count, strongest first."""
    by_config: dict[str, dict[str, Result]] = defaultdict(dict)
    for result in results:
        known = by_config[result.config].setdefault(result.key, result)
        if known != result:
            # Resolve conflicting results with one key independently of their order.
            by_config[result.config][result.key] = min(known, result, key=_order)
    found: list[Rating] = []
    for config in sorted(by_config):
        found += _rate(config, sorted(by_config[config].values(), key=_order), anchors)
    return found


def _order(result: Result) -> tuple[str, str, str, int, int, int]:
    return result.key, result.first, result.second, result.wins, result.draws, result.losses


def _rate(config: str, results: list[Result], anchors: Mapping[str, float]) -> list[Rating]:
    pairs: dict[tuple[str, str], _Pair] = defaultdict(_Pair)
    counts: dict[str, list[int]] = defaultdict(lambda: [0, 0, 0])
    for each in results:
        is_ordered = each.first < each.second
        pair = pairs[(each.first, each.second) if is_ordered else (each.second, each.first)]
        pair.games += each.wins + each.draws + each.losses
        pair.points += (each.wins if is_ordered else each.losses) + each.draws / 2
        for model, won, lost in ((each.first, each.wins, each.losses), (each.second, each.losses, each.wins)):
            tally = counts[model]
            tally[0], tally[1], tally[2] = tally[0] + won, tally[1] + each.draws, tally[2] + lost
    models = sorted(counts)
    elos = _strengths(models, pairs, anchors)
    errors = _errors(models, pairs, elos, anchors)
    found = [
        Rating(
            config=config,
            model=model,
            elo=round(elos[model], SHOWN_DIGITS),
            error=round(errors[model], SHOWN_DIGITS),
            games=sum(counts[model]),
            wins=counts[model][0],
            draws=counts[model][1],
            losses=counts[model][2],
            is_pinned=model in anchors,
        )
        for model in models
    ]
    return sorted(found, key=lambda rating: (-rating.elo, rating.model))


def _strengths(
    models: list[str], pairs: Mapping[tuple[str, str], _Pair], anchors: Mapping[str, float]
) -> dict[str, float]:
    """Return the maximum-likelihood Elo of each model, by Newton's method.

    All ratings move together. Coordinate-wise updates would need quadratically many rounds on a chain of generations.
    """
    place = {model: number for number, model in enumerate(models)}
    games = [
        (place[first], place[second], float(pair.games), pair.points) for (first, second), pair in sorted(pairs.items())
    ]
    is_free = [model not in anchors for model in models]
    elos = [anchors.get(model, BASE) for model in models]
    likelihood = _log_likelihood(games, is_free, elos)
    for _ in range(NEWTON_ITERATIONS_MAX):
        gradient, weights, priors = _derivatives(games, is_free, elos)
        step = _newton_step(games, weights, priors, gradient, is_free)
        longest = max(map(abs, step), default=0.0)
        # Backtracking line search, since a step can overshoot where the curve is flat.
        share = min(1.0, ELO_SCALE / longest) if longest else 0.0
        while share * longest >= CONVERGED_ELO:
            tried = [elo + share * each for elo, each in zip(elos, step, strict=True)]
            found = _log_likelihood(games, is_free, tried)
            if found > likelihood:
                break
            share /= 2
        else:
            break
        elos, likelihood = tried, found
    return dict(zip(models, elos, strict=True))


_Games = list[tuple[int, int, float, float]]
"""For each pair: the two models' indexes, the number of games, and the first model's points."""


def _log_likelihood(games: _Games, is_free: list[bool], elos: list[float]) -> float:
    """Return the log-likelihood, including the prior."""
    parts = [
        -points * _softplus(elos[second] - elos[first]) - (count - points) * _softplus(elos[first] - elos[second])
        for first, second, count, points in games
    ]
    parts += [
        -PRIOR_DRAWS / 2 * (_softplus(BASE - elo) + _softplus(elo - BASE))
        for elo, free in zip(elos, is_free, strict=True)
        if free
    ]
    return math.fsum(parts)


def _softplus(elo: float) -> float:
    """Return the negative log-probability that a player ``elo`` points weaker wins."""
    at = elo * _NATURAL
    return max(at, 0.0) + math.log1p(math.exp(-abs(at)))


def _derivatives(games: _Games, is_free: list[bool], elos: list[float]) -> tuple[list[float], list[float], list[float]]:
    """Return the log-likelihood's gradient for each model, and its curvature for each pair and each model's prior."""
    gradient, priors, weights = [0.0] * len(elos), [0.0] * len(elos), []
    for first, second, count, points in games:
        probability = _win_probability(elos[first] - elos[second])
        gradient[first] += points - count * probability
        gradient[second] -= points - count * probability
        weights.append(count * probability * (1 - probability) * _NATURAL)
    for number, free in enumerate(is_free):
        probability = _win_probability(elos[number] - BASE)
        gradient[number] = gradient[number] + PRIOR_DRAWS * (0.5 - probability) if free else 0.0
        priors[number] = PRIOR_DRAWS * probability * (1 - probability) * _NATURAL
    return gradient, weights, priors


def _win_probability(ahead: float) -> float:
    at = math.exp(-abs(ahead) * _NATURAL)
    return 1 / (1 + at) if ahead >= 0 else at / (1 + at)


def _newton_step(
    games: _Games, weights: list[float], priors: list[float], gradient: list[float], is_free: list[bool]
) -> list[float]:
    """Solve for the Newton step by preconditioned conjugate gradients. Pinned ratings do not move."""
    scale = list(priors)
    for (first, second, _, _), weight in zip(games, weights, strict=True):
        scale[first] += weight
        scale[second] += weight
    step, residual = [0.0] * len(gradient), list(gradient)
    preconditioned = [each / by for each, by in zip(residual, scale, strict=True)]
    direction, size = list(preconditioned), _dot(residual, preconditioned)
    tolerance = size * RESIDUAL_TOLERANCE
    for _ in range(CG_ITERATIONS_MAX):
        if size <= tolerance or size == 0.0:
            break
        product = [each * by for each, by in zip(direction, priors, strict=True)]
        for (first, second, _, _), weight in zip(games, weights, strict=True):
            coupling = weight * (direction[first] - direction[second])
            product[first] += coupling
            product[second] -= coupling
        product = [each if free else 0.0 for each, free in zip(product, is_free, strict=True)]
        share = size / _dot(direction, product)
        step = [at + share * each for at, each in zip(step, direction, strict=True)]
        residual = [at - share * each for at, each in zip(residual, product, strict=True)]
        preconditioned = [each / by for each, by in zip(residual, scale, strict=True)]
        before, size = size, _dot(residual, preconditioned)
        direction = [each + size / before * at for each, at in zip(preconditioned, direction, strict=True)]
    return step


def _dot(one: list[float], other: list[float]) -> float:
    return sum(a * b for a, b in zip(one, other, strict=True))


def _expectation(at: float, games: list[tuple[str, int]], elos: Mapping[str, float]) -> tuple[float, float]:
    """Return the expected points at rating ``at``, and their derivative by Elo."""
    expected, weight = 0.0, 0.0
    for other, count in [*((elos[name], float(count)) for name, count in games), (BASE, PRIOR_DRAWS)]:
        probability = _win_probability(at - other)
        expected += count * probability
        weight += count * probability * (1 - probability)
    return expected, weight * _NATURAL


def _errors(
    models: list[str],
    pairs: Mapping[tuple[str, str], _Pair],
    elos: Mapping[str, float],
    anchors: Mapping[str, float],
) -> dict[str, float]:
    """Return half of each 95 % interval, from the curvature of the likelihood in the model's own rating."""
    games: dict[str, list[tuple[str, int]]] = {model: [] for model in models}
    for (first, second), pair in sorted(pairs.items()):
        games[first].append((second, pair.games))
        games[second].append((first, pair.games))
    found = {}
    for model in models:
        _, weight = _expectation(elos[model], games[model], elos)
        information = weight * math.log(10) / ELO_SCALE
        found[model] = 0.0 if model in anchors else Z_95 / math.sqrt(information)
    return found
