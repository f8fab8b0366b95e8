"""Intervals from the scatter between a few independent runs: Student's for a mean, and Welch's for a difference.

Welch's test does not assume that two settings scatter equally. ``bench.groups`` checks both against known truth.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Sequence
from statistics import fmean, variance
from typing import Final

from ringraft.training.ratings.statistics import BISECTIONS, Interval

FALSE_VERDICTS: Final = 0.05
"""The chance that any of a comparison's differences lies outside its interval."""
RUNS_MIN: Final = 2
"""One run has no scatter."""
SERIES_PRECISION: Final = 1e-12


def mean_of(values: Sequence[float], error_min: float = 0.0) -> Interval:
    """Return the mean of at least ``RUNS_MIN`` values with its 95 % interval, which is at least ± ``error_min``."""
    error = student_quantile(len(values) - 1, FALSE_VERDICTS) * math.sqrt(variance(values) / len(values))
    return _around(fmean(values), max(error, error_min))


def difference_of(first: Sequence[float], second: Sequence[float], groups: int = 2, error_min: float = 0.0) -> Interval:
    """Return the mean of ``first`` minus that of ``second``, with Welch's interval, which is at least ± ``error_min``.

    The two may have been picked from ``groups`` by their results. So all pairs share the chance of a false verdict
    (Bonferroni's correction).
    """
    variances = [(variance(values) / len(values), len(values) - 1) for values in (first, second)]
    total = sum(of_mean for of_mean, _ in variances)
    error = 0.0
    if total:
        freedom = 1 / sum((of_mean / total) ** 2 / degrees for of_mean, degrees in variances)
        error = student_quantile(freedom, FALSE_VERDICTS / math.comb(groups, 2)) * math.sqrt(total)
    return _around(fmean(first) - fmean(second), max(error, error_min))


def _around(value: float, error: float) -> Interval:
    return Interval(value, value - error, value + error)


@functools.lru_cache(maxsize=1024)
def student_quantile(freedom: float, chance: float) -> float:
    """Return the t that Student's distribution exceeds in either direction with this chance, which is below 0.3.

    The degrees of freedom need not be whole.
    """
    low, high = 0.0, math.pi / 4  # The bisection is over the angle whose tangent is 1 / t.
    for _ in range(BISECTIONS):
        angle = (low + high) / 2
        if _both_tails(freedom, 1 / math.tan(angle)) < chance:
            low = angle
        else:
            high = angle
    return 1 / math.tan(high)


def _both_tails(freedom: float, t: float) -> float:
    """Return P(|T| > t). That is the incomplete beta function I_x(a, b), summed as its hypergeometric series."""
    x, a, b = freedom / (freedom + t * t), freedom / 2, 0.5
    log_beta = math.lgamma(a) + math.lgamma(b) - math.lgamma(a + b)
    term, total, index = 1.0, 1.0, 0
    while term > SERIES_PRECISION * total:
        term *= x * (a + b + index) / (a + 1 + index)
        total += term
        index += 1
    return math.exp(a * math.log(x) + b * math.log1p(-x) - log_beta) * total / a
