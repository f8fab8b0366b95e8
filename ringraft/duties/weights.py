"""The weights of configs and work types, computed from what is known: pure arithmetic.

A config has four factors, each from 0 to 1 and each with its share of the whole, so that none can drown the
others: the lightest config still has an eighth of the heaviest one's turns.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

POINTS: Final[Mapping[str, int]] = {"curriculum": 300, "velocity": 200, "freshness": 300, "gpu": 200}
"""The most that each factor can give, in thousandths of the whole."""

WEIGHT_LEAST: Final = 5
WEIGHT_MOST: Final = 40

VELOCITY_ELO: Final = 33.3
"""Elo a day that give 63 % of the factor."""

FRESH_S: Final = 3_600.0
STALE_S: Final = 4 * 3_600.0
"""Data younger than the first gives nothing, older than the second everything."""

TYPE_WEIGHT_LEAST: Final = 10
TYPE_WEIGHT_MOST: Final = 100


def velocity(elo_a_day: float | None) -> float:
    """What configs get whose best rating rises; none is known before two models were rated."""
    return 0.0 if elo_a_day is None or elo_a_day <= 0 else 1 - math.exp(-elo_a_day / VELOCITY_ELO)


def staleness(age_s: float | None) -> float:
    """What configs get whose newest data is old, or who have none."""
    if age_s is None:
        return 1.0
    return min(1.0, max(0.0, (age_s - FRESH_S) / (STALE_S - FRESH_S)))


def points(factors: Mapping[str, float]) -> tuple[tuple[str, int], ...]:
    """The thousandths of each factor."""
    return tuple((name, round(most * min(1.0, max(0.0, factors[name])))) for name, most in POINTS.items())


def weight(found: tuple[tuple[str, int], ...]) -> int:
    """The weight that the points of all factors come to."""
    return WEIGHT_LEAST + round((WEIGHT_MOST - WEIGHT_LEAST) * sum(count for _, count in found) / 1000)


def mix(shares: Mapping[str, float], loads: Mapping[str, float]) -> dict[str, int]:
    """The weight of each work type, so that the types that have work get their shares of the grants.

    ``loads``: the sum of the weights of a type's classes over the usual one. A type of more classes than
    another would get more turns with the same weight.
    """
    wanted = {name: share / loads[name] for name, share in shares.items() if share > 0 and loads.get(name, 0) > 0}
    if not wanted:
        return {}
    scale = min(TYPE_WEIGHT_MOST / max(wanted.values()), TYPE_WEIGHT_LEAST / min(wanted.values()))
    return {name: max(1, round(scale * each)) for name, each in sorted(wanted.items())}
