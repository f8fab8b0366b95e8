"""Computes the ratings of one game, as a pure function of the set of its results.

Rating games are fitted first. Gate games then only place the groups of agents that rating games left unlinked, and each
group moves as a whole. So no gate game changes a difference that rating games measured.

This is the only user of NumPy on a voter, which imports it when it first rates a game. NumPy releases the GIL while it
inverts a matrix, so the event loop keeps running.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ringraft.training.ratings.elo import ANCHORS, BASE, SHOWN_DIGITS, Rating, Ratings
from ringraft.training.ratings.likelihood import Contests, Floats, Indexes, Solution, solve, sum_by
from ringraft.training.ratings.pool import Contest, Pool
from ringraft.training.ratings.results import GameResult
from ringraft.training.ratings.statistics import ELO_SCALE, Z_95

UNKNOWNS_MAX: Final = 2000
"""The most agents in one joint fit, whose time is cubic. Later agents are fitted with the earlier ones held fixed."""
ELO_PER_UNIT: Final = ELO_SCALE / math.log(10)
GROUND: Final = 0
"""The group of the anchors. It has the lowest number, so a merged group keeps it."""


def rate(results: Iterable[GameResult], anchors: Mapping[str, float] = ANCHORS) -> Ratings:
    """Rate the results of one variant."""
    return rate_pool(Pool(results), anchors)


def rate_pool(pool: Pool, anchors: Mapping[str, float] = ANCHORS) -> Ratings:
    first_seen = pool.first_seen()
    agents = sorted(first_seen, key=lambda agent: agent not in anchors)
    if not agents:
        return Ratings()
    scale = _Scale(agents, anchors)
    contests = sorted(pool.contests(), key=lambda one: (max(scale.place[agent] for agent in one.agents), one.agents))
    scale.fit([one for one in contests if not one.is_gate], is_measured=True)
    linked = scale.group.copy()
    scale.fit([one for one in contests if one.is_gate], is_measured=False)
    is_anchored = scale.group == GROUND
    is_provisional = (linked != GROUND) & (np.bincount(linked)[linked] < np.bincount(scale.group)[scale.group])
    is_provisional |= (linked != GROUND) & is_anchored
    means = sum_by(scale.group, scale.elo, len(agents) + 1)[scale.group] / np.bincount(scale.group)[scale.group]
    elos = np.where(is_anchored, scale.elo, scale.elo - means + BASE)
    errors = Z_95 * np.sqrt(np.maximum(scale.variance, 0))
    rows = [
        Rating(
            pool.config, agent, round(float(elos[at]), SHOWN_DIGITS), round(float(errors[at]), SHOWN_DIGITS),
            sum(pool.counts[agent]), pool.counts[agent][0], pool.counts[agent][1], pool.counts[agent][2],
            agent in anchors, bool(is_provisional[at]), bool(is_anchored[at]),
        )
        for at, agent in enumerate(agents)
    ]  # fmt: skip

    def variance(one: str, other: str) -> float | None:
        first, second = scale.place[one], scale.place[other]
        return scale.variance_between(first, second) if linked[first] == linked[second] else None

    return Ratings(rows, variance, first_seen)


class _Scale:
    """Agents in groups. Within a group the differences are settled, and each fit merges the groups that it links."""

    def __init__(self, agents: Sequence[str], anchors: Mapping[str, float]) -> None:
        self.place = {agent: at for at, agent in enumerate(agents)}
        self.group: Indexes = np.array([GROUND if agent in anchors else at + 1 for at, agent in enumerate(agents)])
        self.elo: Floats = np.array([anchors.get(agent, 0.0) for agent in agents], dtype=np.float64)
        self.variance: Floats = np.zeros(len(agents))
        """Relative to the anchors, or to the mean of a group that has none."""
        self._measured = self.variance.copy()
        self._joint: dict[int, tuple[Floats, int]] = {}
        """For each agent, the covariance of its first fit of rating games, and its index there."""

    def variance_between(self, first: int, second: int) -> float:
        (covariance, row), (other, column) = (self._joint.get(at, (None, 0)) for at in (first, second))
        if covariance is None or covariance is not other:
            return float(self._measured[first] + self._measured[second]) if first != second else 0.0
        return max(0.0, float(covariance[row, row] + covariance[column, column] - 2 * covariance[row, column]))

    def fit(self, contests: Sequence[Contest], *, is_measured: bool) -> None:
        for batch in self._batches(contests):
            self._fit_batch(batch, is_measured)
        if is_measured:
            self._measured = np.maximum(self.variance, 0)

    def _batches(self, contests: Sequence[Contest]) -> Iterator[list[Contest]]:
        """Yield the contests between groups, in batches of about ``UNKNOWNS_MAX`` groups. Fit each before the next."""
        batch: list[Contest] = []
        unknowns: set[int] = set()
        group, newest = self.group.tolist(), -1
        for contest in contests:
            places = [self.place[agent] for agent in contest.agents]
            if len(unknowns) >= UNKNOWNS_MAX and max(places) > newest:
                yield batch
                batch, unknowns, group = [], set(), self.group.tolist()
            newest = max(places)
            if len(groups := {group[at] for at in places}) > 1:
                batch.append(contest)
                unknowns |= groups
        if batch:
            yield batch

    def _fit_batch(self, batch: Sequence[Contest], is_measured: bool) -> None:
        agents, bias, points = self._arrays(batch)
        groups, seats = np.unique(self.group[agents], return_inverse=True)
        seats = seats.reshape(agents.shape)
        roots = _roots(seats, len(groups))
        contests = Contests(seats, bias, points, np.array([one.dispersion for one in batch]))
        found = solve(contests, roots == np.arange(len(groups)))
        covariance = found.covariance * ELO_PER_UNIT**2
        variance = _variances(covariance, roots, groups[roots] == GROUND)
        if self.variance.any():
            variance += _inherited(found, seats, self.variance[agents], groups[seats] == GROUND)
        moved = np.flatnonzero(np.isin(self.group, groups))
        unknown = np.searchsorted(groups, self.group[moved])
        if is_measured:
            for at, index in zip(moved.tolist(), unknown.tolist(), strict=True):
                self._joint.setdefault(at, (covariance, index))
        self.elo[moved] += found.strengths[unknown] * ELO_PER_UNIT
        self.variance[moved] += variance[unknown]
        self.group[moved] = groups[roots][unknown]

    def _arrays(self, batch: Sequence[Contest]) -> tuple[Indexes, Floats, Floats]:
        """Return the agent, the known strength and the points of each seat. An empty seat repeats the first agent."""
        width = max(len(one.agents) for one in batch)
        agents, copies, points = (np.zeros((len(batch), width), kind) for kind in (np.intp, float, float))
        for row, one in enumerate(batch):
            taken = len(one.agents)
            agents[row] = [self.place[agent] for agent in one.agents + one.agents[:1] * (width - taken)]
            copies[row, :taken] = [1] * (taken - 1) + [one.copies]
            points[row, :taken] = one.points
        with np.errstate(divide="ignore"):
            return agents, self.elo[agents] / ELO_PER_UNIT + np.log(copies), points


def _roots(seats: Indexes, size: int) -> Indexes:
    """Return the lowest index that contests link to each index."""
    parents = list(range(size))

    def root(at: int) -> int:
        while parents[at] != at:
            parents[at] = parents[parents[at]]
            at = parents[at]
        return at

    for row in seats.tolist():
        linked = {root(at) for at in row}
        for at in linked:
            parents[at] = min(linked)
    return np.array([root(at) for at in range(size)])


def _variances(covariance: Floats, roots: Indexes, is_anchored: NDArray[np.bool_]) -> Floats:
    """Return each strength's variance: relative to the anchors, or else to the mean of those linked with it."""
    sizes = np.bincount(roots)[roots]
    with_mean = covariance.sum(1) / sizes
    of_mean = sum_by(roots, with_mean, len(roots))[roots] / sizes
    return covariance.diagonal() + np.where(is_anchored, 0, of_mean - 2 * with_mean)


def _inherited(found: Solution, seats: Indexes, variance: Floats, is_ground: NDArray[np.bool_]) -> Floats:
    """Estimate the variance that each group gets from the agents by which it was placed, which the fit took as exact.

    These are the anchored opponents that it leads back to, and its own members that played.
    """
    size, weight = len(found.strengths), np.einsum("cii->ci", found.information)
    pull = -sum_by(seats, np.einsum("cij,cj->ci", found.information, variance * is_ground), size)
    own = sum_by(seats, weight * variance * ~is_ground, size) / sum_by(seats, weight, size)
    return found.inverse @ pull + own
