"""Computes the ratings of one game, as a pure function of the set of its results.

Rating games are fitted first. Gate games then only place the groups of agents that rating games left unlinked, and each
group moves as a whole. So no gate game changes a difference that rating games measured.

An interval also covers the bias that void games would cause if the newer agent had won, or lost, all of them, or if
the agent itself had, in each of its contests.

The fit is the only user of NumPy on a voter, which imports it when it first rates a game. NumPy releases the GIL while
it computes, so the event loop keeps running.

A batch whose inputs have not changed since the last fit is not fitted again. No fit starts from an earlier one's
strengths, because the ratings would then depend on when a voter was asked for them.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ringraft.training.ratings.elimination import Floats, Indexes
from ringraft.training.ratings.elo import ANCHORS, BASE, SHOWN_DIGITS, Rating, Ratings
from ringraft.training.ratings.likelihood import (
    Contests,
    Covariance,
    Solution,
    own_void_shift,
    solve,
    sum_by,
    void_shift,
)
from ringraft.training.ratings.statistics import ELO_SCALE, Z_95, between_two, is_uneven
from ringraft.training.ratings.sums import Contest, ResultSums

UNKNOWNS_MAX: Final = 2000
"""The most agents in one batch, whose matrices take 32 MB. Later ones are fitted with the earlier ones fixed."""
ELO_PER_UNIT: Final = ELO_SCALE / math.log(10)
GROUND: Final = 0
"""The group of the anchors. It has the lowest number, so a merged group keeps it."""


class Fitted(NamedTuple):
    """What one batch adds to each of its groups."""

    elo: Floats
    variance: Floats
    covariance: Covariance | None
    """In natural units, and only of rating games."""
    roots: Indexes
    void_elo: Floats
    own_void_elo: Floats


def rate_sums(
    sums: ResultSums, anchors: Mapping[str, float] = ANCHORS, cache: dict[bytes, Fitted] | None = None
) -> Ratings:
    """``cache`` has the batches of the last fit by the hash of their inputs, and is left with those of this one."""
    first_seen = sums.first_seen()
    agents = sorted(first_seen, key=lambda agent: agent not in anchors)
    uneven_score = None
    if sums.config and is_uneven(sums.against_itself, sums.players):
        uneven_score = between_two(sums.against_itself.score_among(sums.players), sums.players)
    if not agents:
        return Ratings(uneven_score=uneven_score)
    cache = {} if cache is None else cache
    scale = _Scale(agents, anchors, cache)
    contests = _Table.of(list(sums.contests()), scale.place)
    scale.fit(contests.rows(~contests.is_gate), is_measured=True)
    linked = scale.group.copy()
    void_elo = {agent: elo for agent, elo in zip(agents, scale.void_elo.tolist(), strict=True) if elo}
    scale.fit(contests.rows(contests.is_gate), is_measured=False)
    for unused in cache.keys() - scale.used:
        del cache[unused]
    is_anchored = scale.group == GROUND
    is_provisional = (linked != GROUND) & (np.bincount(linked)[linked] < np.bincount(scale.group)[scale.group])
    is_provisional |= (linked != GROUND) & is_anchored
    elos = np.where(is_anchored, scale.elo, scale.centred(scale.elo) + BASE)
    errors = Z_95 * np.sqrt(np.maximum(scale.variance, 0))
    void_errors = np.abs(np.where(is_anchored, scale.void_elo, scale.centred(scale.void_elo)))
    errors += np.maximum(void_errors, scale.own_void_elo)
    columns = (each.tolist() for each in (elos, errors, is_provisional, is_anchored, scale.own_void_elo))
    void, with_repeats = sums.count_void(), sums.list_agents_with_repeats()
    rows = [
        Rating(
            sums.config, agent, round(elo, SHOWN_DIGITS), round(error, SHOWN_DIGITS),
            sum(sums.counts(agent)), *sums.counts(agent), agent in anchors, provisional, anchored,
            void[agent], round(own_void_elo, SHOWN_DIGITS), agent in with_repeats,
        )
        for agent, elo, error, provisional, anchored, own_void_elo in zip(agents, *columns, strict=True)
    ]  # fmt: skip

    def are_linked(one: str, other: str) -> bool:
        return bool(linked[scale.place[one]] == linked[scale.place[other]])

    def variance(one: str, other: str) -> float:
        return scale.variance_between(scale.place[one], scale.place[other])

    played = sums.copy_pairings(), sums.copy_milestones(), sums.players, dict(sums.points)
    return Ratings(rows, are_linked, variance, first_seen, void_elo, uneven_score, *played)


class _Table(NamedTuple):
    """A row for each contest and a column for each seat. An empty seat repeats the first agent, with no copies."""

    agents: Indexes
    copies: Floats
    points: Floats
    dispersion: Floats
    is_gate: NDArray[np.bool_]
    void_share: Floats

    @classmethod
    def of(cls, contests: Sequence[Contest], place: Mapping[str, int]) -> _Table:
        """The rows are sorted by their newest agent, and do not depend on the order of ``contests``."""
        taken = np.array([len(one.agents) for one in contests])
        is_taken = np.arange(np.max(taken)) < taken[:, None]
        agents, copies, points = np.zeros(is_taken.shape, np.intp), is_taken.astype(float), np.zeros(is_taken.shape)
        agents[is_taken] = [place[agent] for one in contests for agent in one.agents]
        agents = np.where(is_taken, agents, agents[:, :1])
        copies[np.arange(len(taken)), taken - 1] = [one.copies for one in contests]
        points[is_taken] = [each for one in contests for each in one.points]
        dispersion, is_gate = (
            np.array([one.dispersion for one in contests]),
            np.array([one.is_gate for one in contests]),
        )
        void_share = np.array([one.void_share for one in contests])
        order = np.lexsort((*copies.T, *agents.T, agents.max(1)))
        return cls(agents, copies, points, dispersion, is_gate, void_share).rows(order)

    def rows(self, index: NDArray[np.bool_] | Indexes) -> _Table:
        return _Table._make(column[index] for column in self)


class _Scale:
    """Agents in groups. Within a group the differences are settled, and each fit merges the groups that it links."""

    def __init__(self, agents: Sequence[str], anchors: Mapping[str, float], cache: dict[bytes, Fitted]) -> None:
        self._cache = cache
        self.used: set[bytes] = set()
        """The keys of the batches so far."""
        self.place = {agent: at for at, agent in enumerate(agents)}
        self.group: Indexes = np.array([GROUND if agent in anchors else at + 1 for at, agent in enumerate(agents)])
        self.elo: Floats = np.array([anchors.get(agent, 0.0) for agent in agents], dtype=np.float64)
        self.variance: Floats = np.zeros(len(agents))
        """Relative to the anchors, or to the mean of a group that has none."""
        self.void_elo: Floats = np.zeros(len(agents))
        """How far void games could move each agent."""
        self.own_void_elo: Floats = np.zeros(len(agents))
        """How far its own could move it against its opponents, as when it is the one that crashes."""
        self._measured = self.variance.copy()
        self._covariances: list[Covariance] = []
        self._joint: Indexes = np.full((len(agents), 2), -1)
        """For each agent, the covariance of its first fit of rating games, and its index there."""

    def centred(self, values: Floats) -> Floats:
        """Subtract from each agent's value the mean of its group."""
        sums = sum_by(self.group, values, len(values) + 1)
        return values - sums[self.group] / np.bincount(self.group)[self.group]

    def variance_between(self, first: int, second: int) -> float:
        (batch, row), (other, column) = self._joint[first].tolist(), self._joint[second].tolist()
        if batch < 0 or batch != other:
            return float(self._measured[first] + self._measured[second]) if first != second else 0.0
        return self._covariances[int(batch)].of_difference(row, column) * ELO_PER_UNIT**2

    def fit(self, contests: _Table, *, is_measured: bool) -> None:
        for batch in self._batches(contests):
            self._fit_batch(batch, is_measured)
        if is_measured:
            self._measured = np.maximum(self.variance, 0)

    def _batches(self, contests: _Table) -> Iterator[_Table]:
        """Yield the contests between groups, in batches of about ``UNKNOWNS_MAX`` groups. Fit each before the next."""
        while len(contests.agents):
            groups = self.group[contests.agents]
            is_between = (groups != groups[:, :1]).any(1)
            if not is_between.any():
                return
            contests = contests.rows(is_between)
            first_rows = np.sort(np.unique(groups[is_between], return_index=True)[1]) // groups.shape[1]
            # An agent's contests with older ones stay together.
            newest = contests.agents.max(1)
            is_taken = newest <= newest[first_rows[UNKNOWNS_MAX - 1] if len(first_rows) >= UNKNOWNS_MAX else -1]
            yield contests.rows(is_taken)
            contests = contests.rows(~is_taken)

    def _fit_batch(self, batch: _Table, is_measured: bool) -> None:
        groups, seats = np.unique(self.group[batch.agents], return_inverse=True)
        with np.errstate(divide="ignore"):
            bias = self.elo[batch.agents] / ELO_PER_UNIT + np.log(batch.copies)
        contests = Contests(seats.reshape(bias.shape), bias, batch.points, batch.dispersion)
        prior = self.variance[batch.agents]
        inputs = np.array((is_measured, *bias.shape)), groups, seats, bias, batch.points, batch.dispersion, prior
        is_newest = (batch.agents == batch.agents.max(1, keepdims=True)) & (batch.copies > 0)
        void = _Void(batch.void_share[:, None], is_newest, self.void_elo[batch.agents] / ELO_PER_UNIT)
        key = hashlib.sha256(b"".join(each.tobytes() for each in (*inputs, *void))).digest()
        if key not in self._cache:
            self._cache[key] = _fitted(contests, groups, prior, void, is_measured)
        self.used.add(key)
        fitted = self._cache[key]
        moved = np.flatnonzero(np.isin(self.group, groups))
        unknown = np.searchsorted(groups, self.group[moved])
        if fitted.covariance is not None:
            is_first = self._joint[moved, 0] < 0
            self._joint[moved[is_first], 0], self._joint[moved[is_first], 1] = len(self._covariances), unknown[is_first]
            self._covariances.append(fitted.covariance)
        self.elo[moved] += fitted.elo[unknown]
        self.variance[moved] += fitted.variance[unknown]
        self.void_elo[moved] += fitted.void_elo[unknown]
        self.own_void_elo[moved] = np.maximum(self.own_void_elo[moved], fitted.own_void_elo[unknown])
        self.group[moved] = groups[fitted.roots][unknown]


class _Void(NamedTuple):
    shares: Floats
    """Of each contest's games, as a column."""
    is_newest: NDArray[np.bool_]
    """Whether a seat has its contest's newest agent."""
    known: Floats
    """How far void games have moved each seat's agent in earlier batches."""


def _fitted(contests: Contests, groups: Indexes, prior: Floats, void: _Void, is_measured: bool) -> Fitted:
    """Fit one batch. ``prior`` is the variance that each seat's agent has from earlier batches."""
    roots = _roots(contests.seats, len(groups))
    fixed = roots == np.arange(len(groups))
    solution = solve(contests, fixed)
    variance = _variances(solution.covariance, roots, groups[roots] == GROUND) * ELO_PER_UNIT**2
    if prior.any():
        variance += _inherited(solution, contests.seats, prior, groups[contests.seats] == GROUND)
    void_elo = void_shift(contests, solution, void.shares * void.is_newest, void.known) * ELO_PER_UNIT
    own_void_elo = own_void_shift(contests, solution, void.shares) * ELO_PER_UNIT * (groups != GROUND)
    covariance = Covariance(contests, solution, fixed) if is_measured else None
    return Fitted(solution.strengths * ELO_PER_UNIT, variance, covariance, roots, void_elo, own_void_elo)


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


def _inherited(solution: Solution, seats: Indexes, variance: Floats, is_ground: NDArray[np.bool_]) -> Floats:
    """Estimate the variance that each group gets from the agents by which it was placed, which the fit took as exact.

    These are the anchored opponents that it leads back to, and its own members that played.
    """
    size, weight = len(solution.strengths), np.einsum("cii->ci", solution.information)
    pull = -sum_by(seats, np.einsum("cij,cj->ci", solution.information, variance * is_ground), size)
    own = sum_by(seats, weight * variance * ~is_ground, size) / sum_by(seats, weight, size)
    return solution.factored.solve(pull) + own
