"""Finds the workers whose results differ from those of the other workers in the same matches.

As in Fishtest, a worker's games are compared with those of the rest, the worst worker is taken out, and the others are
compared again. Fishtest tests one long match once. Here matches are short and the test is repeated for a month, so the
evidence is a log-likelihood ratio, which adds up over matches. A worker's evidence is the largest sum over any stretch
of its matches (a CUSUM test). That finds a gross fault in one match and a mild one in many, and tells when it began.

If workers are alike, the chance that a sum from a given start ever reaches ``h`` is about ``exp(-h)`` at most (Ville's
inequality), however often it is looked at. ``ALARM`` follows from that.

Games of one item may be correlated, for example by a shared opening. So the evidence is divided by the dispersion: how
much more the items of honest workers vary than independent games would.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ringraft.training.ratings.elimination import Floats, Indexes
from ringraft.training.ratings.likelihood import sum_by

SCORE_SHIFTS: Final = (-4.0, -1.2, -0.3, 0.3, 1.2, 4.0)
"""The faults that are looked for, as changes of the first agent's log-odds: about 700, 200 and 50 Elo."""
DRAW_SHIFTS: Final = (-2.0, 2.0)
"""Those of the log-odds of a draw. Small ones are left out, because a faster machine may draw more often."""
STARTS: Final = 3000 * 5 * 50
"""The stretches that can begin in a month: 3,000 gates with four rating matches each, and 50 workers in every match."""
FALSE_ALARMS: Final = 0.01
ALARM: Final = math.log(STARTS * (len(SCORE_SHIFTS) + len(DRAW_SHIFTS)) / FALSE_ALARMS)
"""The evidence from which a worker is an outlier: 20.2."""
ITEM_MAX: Final = 0.55 * ALARM
"""The most evidence from one item. One bad item may be an accident of the program, which any worker can have."""
PRIOR_ITEMS, PRIOR_GAMES = 0.5, 20
"""The dispersion starts from half an item in which this many games were all the same."""
RIVALS, CONFIRMED = 3, ALARM / 4
"""Without any one of this many others, the most suspect in its matches, an outlier must keep this much evidence."""
SUSPECTS_MAX: Final = 8
"""The most workers that one search examines. The next search goes on."""


class Items(NamedTuple):
    """A row for each result. The numbers that name things need not be consecutive."""

    match: NDArray[np.int64]
    """Equal for items whose outcomes have the same distribution."""
    variant: NDArray[np.int64]
    worker: NDArray[np.int64]
    at_wall_ms: NDArray[np.int64]
    counts: Floats
    """The first agent's wins, draws and losses."""
    distinct_share: Floats
    players: Floats

    def rows(self, index: NDArray[np.bool_] | slice) -> Items:
        return Items._make(column[index] for column in self)


class Evidence(NamedTuple):
    """A worker's most suspect stretch of matches."""

    worker: int
    ratio: float
    since_wall_ms: int
    until_wall_ms: int
    """The time of its first result in the last of these matches."""
    is_of_draws: bool
    shift: float
    games: int
    """Those that other workers' games can be compared with."""
    own: float
    """The first agent's score in them, or the share of draws."""
    others: float


class Finding(NamedTuple):
    evidence: Evidence
    rival: int | None
    """None for an outlier. Otherwise it differs only from this worker, and either may be the faulty one."""


def search(items: Items) -> list[Finding]:
    """Return the outliers, the worst first, and then the pairs of workers that disagree."""
    outliers: list[Finding] = []
    pairs: list[Finding] = []
    weighed = weigh(items)
    for _ in range(SUSPECTS_MAX):
        suspects = (one for one in weighed.values() if all(one.worker != pair.evidence.worker for pair in pairs))
        worst = max(suspects, key=lambda one: one.ratio, default=None)
        if worst is None or worst.ratio < ALARM:
            break
        if (rival := _only_rival(items, weighed, worst)) is not None:
            pairs.append(Finding(worst, rival))
            continue
        outliers.append(Finding(worst, None))
        items = items.rows(items.worker != worst.worker)
        weighed, pairs = weigh(items), []
    by_pair = {frozenset((one.evidence.worker, one.rival)): one for one in reversed(pairs)}
    return [*outliers, *by_pair.values()]


def _only_rival(items: Items, weighed: Mapping[int, Evidence], suspect: Evidence) -> int | None:
    """Return a worker without which little is left of the evidence. An honest worker differs from a faulty one too."""
    during = range(suspect.since_wall_ms, suspect.until_wall_ms + 1)
    is_own = (items.worker == suspect.worker) & (items.at_wall_ms >= during.start) & (items.at_wall_ms < during.stop)
    met = set(items.worker[np.isin(items.match, items.match[is_own])].tolist()) - {suspect.worker}
    whole = _Cells(items)
    dispersion = _statistics(whole)[0].dispersion
    for rival in sorted(met, key=lambda one: (-weighed[one].ratio, one))[:RIVALS]:
        cells = _Cells(items.rows(items.worker != rival))
        # Of three workers two are left, whose items may show no dispersion.
        assumed = dispersion[whole.worker_names[whole.worker] != rival]
        ratios = _statistics(cells, assumed)[suspect.is_of_draws].ratios(suspect.shift)
        is_own = (cells.worker_names[cells.worker] == suspect.worker) & (cells.first_wall_ms >= during.start)
        if ratios[is_own & (cells.first_wall_ms < during.stop)].sum() < CONFIRMED:
            return int(rival)
    return None


def _statistics(cells: _Cells, assumed: Floats | None = None) -> tuple[_Statistic, _Statistic]:
    """Return the first agent's score, and the draws. By default, an item is ``assumed`` to repeat one game."""
    if assumed is None:
        assumed = cells.games / cells.count
    ones, zeros = np.ones(len(cells.items.match)), np.zeros(len(cells.items.match))
    score = _Statistic(cells, np.column_stack((ones, 1 / cells.items.players, zeros)), assumed)
    return score, _Statistic(cells, np.column_stack((zeros, ones, zeros)), score.dispersion)


def weigh(items: Items) -> dict[int, Evidence]:
    """Return the evidence against each worker."""
    cells = _Cells(items)
    score, draws = _statistics(cells)
    tests = [(score, shift) for shift in SCORE_SHIFTS]
    tests += [(draws, shift) for shift in DRAW_SHIFTS if items.counts[:, 1].any()]
    ratios = np.array([statistic.ratios(shift) for statistic, shift in tests])
    order = np.lexsort((cells.first_wall_ms, cells.worker))
    evidence = {}
    for own in np.split(order, np.flatnonzero(np.diff(cells.worker[order])) + 1):
        sums = np.cumsum(np.hstack((np.zeros((len(tests), 1)), ratios[:, own])), axis=1)
        rises = sums - np.minimum.accumulate(sums, axis=1)
        test, end = divmod(int(rises.argmax()), rises.shape[1])
        # Of equal starts this takes the first, and so includes the matches before that the worker played alone.
        start = int(np.argmin(sums[test, : end + 1]))
        (statistic, shift), stretch = tests[test], own[start:end][cells.other_games[own[start:end]] > 0]
        games = float(cells.games[stretch].sum())
        others = (statistic.other_points[stretch] / cells.other_games[stretch]) @ cells.games[stretch]
        own_share, other_share = (float(points) / max(games, 1) for points in (statistic.points[stretch].sum(), others))
        since_ms, until_ms = cells.first_wall_ms[own[[start, end - 1]]].tolist()
        worker, ratio = int(cells.worker_names[cells.worker[own[0]]]), float(rises[test, end])
        evidence[worker] = Evidence(
            worker, ratio, since_ms, until_ms, statistic is draws, shift, int(games), own_share, other_share
        )
    return evidence


class _Cells:
    """A cell holds one worker's items in one match. The arrays have a row for each."""

    def __init__(self, items: Items) -> None:
        self.items = items
        self.worker_names, workers = np.unique(items.worker, return_inverse=True)
        matches = np.unique(items.match, return_inverse=True)[1]
        keys, self.one_item, self._of_item = np.unique(
            matches * len(self.worker_names) + workers, return_index=True, return_inverse=True
        )
        self.match, self.worker = np.divmod(keys, len(self.worker_names))
        self.variant = np.unique(items.variant[self.one_item], return_inverse=True)[1]
        self.worker_in_variant = np.unique(self.variant * len(self.worker_names) + self.worker, return_inverse=True)[1]
        self.first_wall_ms = items.at_wall_ms[self.one_item]
        np.minimum.at(self.first_wall_ms, self._of_item, items.at_wall_ms)
        counts = [self.sum(column) for column in items.counts.T]
        self.count, self.games = self.sum(np.ones(len(workers))), counts[0] + counts[1] + counts[2]
        self.other_games = _total(self.match, self.games) - self.games
        self.shares = np.array([_total(self.match, one) for one in counts]) / (self.games + self.other_games)
        """Those of wins, draws and losses in the whole match."""
        # The largest share counts, because a faulty worker may lose the same game every time.
        distinct = np.zeros(len(keys))
        np.maximum.at(distinct, matches, items.distinct_share)
        self.distinct_share = distinct[self.match]

    def sum(self, of_items: Floats) -> Floats:
        return sum_by(self._of_item, of_items, len(self.one_item))


def _total(groups: Indexes, values: Floats) -> Floats:
    """Give each row the sum of its group."""
    return sum_by(groups, values, 0)[groups]


class _Statistic:
    """The sum of the points that ``values`` gives each item's wins, draws and losses."""

    def __init__(self, cells: _Cells, values: Floats, assumed: Floats) -> None:
        """The ``assumed`` dispersion stands in until some items show one."""
        counts = cells.items.counts
        points = (counts * values).sum(1)
        self._cells, self.points = cells, cells.sum(points)
        self.other_points = _total(cells.match, self.points) - self.points
        mean = (self.points + self.other_points) / (cells.games + cells.other_games)
        self._residual, self._offsets = self.points - cells.games * mean, values[cells.one_item].T - mean
        squares = cells.sum((counts * values**2).sum(1)), cells.sum(points**2 / counts.sum(1))
        self.dispersion = _dispersion(cells, np.array((cells.count, cells.games, self.points, *squares)), assumed)

    def ratios(self, shift: float) -> Floats:
        """Return each cell's log-likelihood ratio for a worker whose log-odds are off by ``shift``."""
        cells, games = self._cells, self._cells.games + self._cells.other_games

        def cumulant(at: Floats) -> Floats:
            found: Floats = np.log((cells.shares * np.exp(at * self._offsets)).sum(0))
            return found

        # The log of the mean of exp(shift * residual) if the worker is like the others, with Bessel's correction.
        expected = cells.games * cumulant(shift * cells.other_games / games)
        expected += cells.other_games * cumulant(-shift * cells.games / games)
        ratios = (shift * self._residual - expected * games / np.maximum(games - 1, 1)) / self.dispersion
        return np.where(cells.other_games > 0, np.minimum(ratios, ITEM_MAX * cells.count), 0.0)


def _dispersion(cells: _Cells, sums: Floats, assumed: Floats) -> Floats:
    """Estimate it for each cell, in a way that a difference between its worker and the others does not raise."""
    whole = np.array([_total(cells.match, row) for row in sums])
    of_match, of_others, of_own = _scatter(whole), _scatter(whole - sums), _scatter(sums)
    once = of_match / _total(cells.match, np.ones(len(cells.match)))
    chi_squared, freedom = (
        _total(cells.variant, all_) + _total(cells.worker_in_variant, change)
        for all_, change in zip(once, of_others + of_own - of_match, strict=True)
    )
    size = cells.games / cells.count
    estimate = (chi_squared + PRIOR_ITEMS * np.minimum(size, PRIOR_GAMES)) / (freedom + PRIOR_ITEMS)
    in_variant = np.where(freedom > 0.5, estimate, assumed)
    in_match = (of_others[0] + of_own[0]) / np.maximum(of_others[1] + of_own[1], 1)
    found: Floats = np.max((in_variant, in_match, 1 / cells.distinct_share), axis=0)
    return found


def _scatter(sums: Floats) -> Floats:
    """Return Pearson's chi-squared among some items and its degrees of freedom. Both are 0 if all games are alike."""
    count, games, points, game_squares, item_squares = sums
    flat = points**2 / np.maximum(games, 1)
    variance = (game_squares - flat) / np.maximum(games, 1)
    varies = variance > 1e-9
    return np.array((np.maximum(item_squares - flat, 0) / np.where(varies, variance, np.inf), varies * (count - 1)))
