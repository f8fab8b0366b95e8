"""Pure functions that compute the scheduling weights of variants and work types.

A variant's weight is the sum of four factors. Each factor is between 0 and 1 and has a fixed share, so none can
dominate. The lowest weight is an eighth of the highest. A weight set by an operator overrides the computed one.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

POINTS: Final[Mapping[str, int]] = {"curriculum": 300, "velocity": 200, "freshness": 300, "gpu": 200}
"""Each factor's share of the total, in thousandths."""

WEIGHT_LEAST: Final = 5
WEIGHT_MOST: Final = 40

VELOCITY_ELO: Final = 33.3
"""The Elo gain per day that gives 63 % of the velocity factor."""

FRESH_S: Final = 3_600.0
STALE_S: Final = 4 * 3_600.0
"""The freshness factor rises from 0 at ``FRESH_S`` to 1 at ``STALE_S``."""

TYPE_WEIGHT_LEAST: Final = 10
TYPE_WEIGHT_MOST: Final = 100


def velocity(elo_a_day: float | None) -> float:
    """Return the weight factor (0 to 1) for how fast a variant's best Elo rises. It is 0 until two models are rated."""
    return 0.0 if elo_a_day is None or elo_a_day <= 0 else 1 - math.exp(-elo_a_day / VELOCITY_ELO)


def staleness(age_s: float | None) -> float:
    """Return the weight factor (0 to 1) that grows with the age of a variant's newest data. It is 1 without data."""
    if age_s is None:
        return 1.0
    return min(1.0, max(0.0, (age_s - FRESH_S) / (STALE_S - FRESH_S)))


def points(factors: Mapping[str, float]) -> tuple[tuple[str, int], ...]:
    """Return each factor's contribution to a variant's scheduling weight, in thousandths."""
    return tuple((name, round(most * min(1.0, max(0.0, factors[name])))) for name, most in POINTS.items())


def weight(found: tuple[tuple[str, int], ...]) -> int:
    """Convert the factors' contributions (from ``points``) to a variant's scheduling weight."""
    return WEIGHT_LEAST + round((WEIGHT_MOST - WEIGHT_LEAST) * sum(count for _, count in found) / 1000)


def mix(shares: Mapping[str, float], loads: Mapping[str, float]) -> dict[str, int]:
    """Return a weight per work type, such that each type with pending work gets its share of the grants.

    ``loads`` is the sum of a type's class weights divided by the default weight. Grants rotate between classes, so
    without this correction a type with more classes would get more grants.
    """
    wanted = {name: share / loads[name] for name, share in shares.items() if share > 0 and loads.get(name, 0) > 0}
    if not wanted:
        return {}
    scale = min(TYPE_WEIGHT_MOST / max(wanted.values()), TYPE_WEIGHT_LEAST / min(wanted.values()))
    return {name: max(1, round(scale * each)) for name, each in sorted(wanted.items())}
