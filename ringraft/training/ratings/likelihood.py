"""Maximises the likelihood of contests, in which a seat wins with a probability proportional to ``exp(strength)``.

For two seats that is the Bradley-Terry model, and for more the Plackett-Luce model.

The prior consists of virtual draws between real opponents, as in BayesElo. Their number is the contest's leverage, as
in Firth's bias reduction: one draw where a contest is the only link between its agents, and almost none where other
games already show that it is one-sided. A fixed number per pair or per game would pull on every such pair, and these
pulls add up along a chain of generations.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ringraft.training.ratings.elimination import Factored, Floats, Indexes, sparse_product

ITERATIONS_MAX: Final = 60
"""About ten are typical."""
CONVERGED: Final = 2e-5
"""The last step, in natural units: 0.003 Elo."""
STEP_MAX: Final = 2.0
"""The most that a step changes the log-odds of an even contest. The curvature says little about points further away."""
HALVINGS_MAX: Final = 20
INFORMATION_MIN: Final = 1e-13
"""Relative to the largest contest. It keeps the matrix invertible when an agent has played only far-off opponents."""
ONE_SIDED_WEIGHT: Final = 1e-4
"""The first guess hardly uses a contest in which a seat has no points, because that only bounds the difference."""
COLUMNS_KEPT: Final = 50
"""Of each covariance. A verdict needs two, and a comparison of experiments one for each."""


@dataclass(frozen=True, slots=True)
class Contests:
    """A row for each contest and a column for each seat. An empty seat has a ``bias`` of minus infinity."""

    seats: Indexes
    """The index of the seat's unknown strength."""
    bias: Floats
    """The known part of the seat's strength."""
    points: Floats
    dispersion: Floats


@dataclass(frozen=True, slots=True)
class Solution:
    strengths: Floats
    covariance: Floats
    factored: Factored
    """The Fisher information. Without draws its inverse is the covariance."""
    information: Floats
    """Each contest's Fisher information, as a matrix over its seats."""


class Covariance:
    """The covariance of a solution, in memory that grows with the contests and not with the square of the unknowns.

    It keeps the diagonal and the sparse information, from which it computes a column when that is needed.
    """

    def __init__(self, contests: Contests, found: Solution, fixed: NDArray[np.bool_]) -> None:
        self._seats, self._dispersion = contests.seats.astype(np.int32), contests.dispersion.copy()
        self._information, self._fixed = found.information, fixed
        self._diagonal = found.covariance.diagonal().copy()
        self._columns: dict[int, Floats] = {}

    def of_difference(self, first: int, other: int) -> float:
        """Return the variance of a difference. Many calls are quick if they have the same ``other``."""
        columns = self._columns
        if first == other or self._fixed[first] or self._fixed[other]:
            return 0.0 if first == other else float(self._diagonal[first] + self._diagonal[other])
        if other not in columns:
            # Several threads read this, so it is replaced and never changed.
            columns = self._columns = dict([*columns.items(), (other, self._column(other))][-COLUMNS_KEPT:])
        return max(0.0, float(self._diagonal[first] + self._diagonal[other] - 2 * columns[other][first]))

    def _column(self, index: int) -> Floats:
        size, seats = len(self._fixed), self._seats.astype(np.intp)
        factored = Factored(_fill(np.empty((size, size)), seats, self._information), self._fixed)
        column = factored.solve((np.arange(size) == index).astype(np.float64))
        if (self._dispersion < 1).any():
            scattered = np.einsum("cij,cj->ci", self._information, column[seats]) * self._dispersion[:, None]
            column = factored.solve(sum_by(seats, scattered, size))
        return column


def solve(contests: Contests, fixed: NDArray[np.bool_]) -> Solution:
    """Fit the strengths by Newton's method. The ``fixed`` ones are 0, and each connected group needs one."""
    seats = contests.seats
    # One matrix serves all steps, because mapping new memory takes longer than the elimination.
    matrix = np.empty((len(fixed), len(fixed)))
    strengths, virtual = _first_guess(contests, fixed, matrix), np.zeros(seats.shape)
    is_taken = np.isfinite(contests.bias)
    floor = INFORMATION_MIN * np.max(contests.points) * (is_taken[:, :, None] & is_taken[:, None, :])
    for iteration in range(ITERATIONS_MAX):
        chances = _chances(contests, strengths)
        games = (contests.points + virtual).sum(1, keepdims=True)
        information = _information(chances, games, floor)
        factored = Factored(_fill(matrix, seats, information), fixed)
        virtual = _virtual_points(factored.inverse_among(seats), chances, games)
        step = _damped(contests, contests.points + virtual, strengths, factored)
        strengths = strengths + step
        # The first iteration's information lacks the virtual games.
        if iteration and np.max(np.abs(step)) < CONVERGED:
            break
    covariance = factored.inverse()
    if (contests.dispersion < 1).any():
        # The sandwich estimator, because a draw varies less than the half win and half loss that it counts as.
        scatter = _fill(matrix, seats, information * contests.dispersion[:, None, None])
        covariance = factored.solve(sparse_product(scatter, covariance))
    return Solution(strengths, covariance, factored, information)


def void_shift(contests: Contests, solution: Solution, void_shares: Floats, known: Floats) -> Floats:
    """Return how far each strength moves if the void games change every contest in favour of one seat.

    ``void_shares`` has the contest's share of void games in that seat. ``known`` is how far each ``bias`` moves.
    """
    moved = _void_log_odds(contests, solution, void_shares) - known
    pull = sum_by(contests.seats, np.einsum("cij,cj->ci", solution.information, moved), len(solution.strengths))
    return solution.factored.solve(pull)


def own_void_shift(contests: Contests, solution: Solution, void_shares: Floats) -> Floats:
    """Return how far each strength moves if the void games favour it in all its contests, and it alone moves."""
    weights, size = np.einsum("cii->ci", solution.information), len(solution.strengths)
    pull = sum_by(contests.seats, weights * _void_log_odds(contests, solution, void_shares), size)
    return pull / sum_by(contests.seats, weights, size)


def _void_log_odds(contests: Contests, solution: Solution, void_shares: Floats) -> Floats:
    """Return the larger change of each seat's log-odds that winning or losing all void games would give."""
    chances = _chances(contests, solution.strengths)
    rarer = np.maximum(np.minimum(chances, 1 - chances), INFORMATION_MIN)
    return np.log1p(void_shares / (1 - void_shares) / rarer)


def sum_by(seats: Indexes, values: Floats, size: int) -> Floats:
    """Sum the values that have the same index in ``seats``."""
    return np.asarray(np.bincount(seats.ravel(), values.ravel(), size), dtype=np.float64)


def _first_guess(contests: Contests, fixed: NDArray[np.bool_], matrix: Floats) -> Floats:
    """Fit the observed log-odds by least squares. From zero, a long chain would need hundreds of steps."""
    is_taken = np.isfinite(contests.bias)
    points = contests.points + is_taken * 0.5
    games = points.sum(1, keepdims=True)
    is_one_sided = (is_taken & (contests.points == 0)).any(1, keepdims=True)
    information = _information(points / games, games * np.where(is_one_sided, ONE_SIDED_WEIGHT, 1))
    observed = np.log(np.where(is_taken, points, 1)) - np.where(is_taken, contests.bias, 0)
    pull = sum_by(contests.seats, np.einsum("cij,cj->ci", information, observed), len(fixed))
    return Factored(_fill(matrix, contests.seats, information), fixed).solve(pull)


def _chances(contests: Contests, strengths: Floats) -> Floats:
    logits = strengths[contests.seats] + contests.bias
    odds: Floats = np.exp(logits - logits.max(1, keepdims=True))
    odds /= odds.sum(1, keepdims=True)
    return odds


def _information(chances: Floats, games: Floats, floor: Floats | float = 0.0) -> Floats:
    found: Floats = -np.maximum(games[:, :, None] * chances[:, :, None] * chances[:, None, :], floor)
    diagonal = np.arange(chances.shape[1])
    # Summing the other seats is exact also where a chance rounds to 1.
    found[:, diagonal, diagonal] = 0
    found[:, diagonal, diagonal] = -found.sum(2)
    return found


def _fill(matrix: Floats, seats: Indexes, information: Floats) -> Floats:
    """Overwrite ``matrix`` with the sum of the contests' information, and return it."""
    matrix.fill(0)
    np.add.at(matrix.ravel(), (seats[:, :, None] * len(matrix) + seats[:, None, :]).ravel(), information.ravel())
    return matrix


def _virtual_points(covariance: Floats, chances: Floats, games: Floats) -> Floats:
    """Return the prior's points for each seat. With two seats, each gets half of the contest's leverage."""
    mixed = np.einsum("cij,cj->ci", covariance, chances)
    spread = np.einsum("cii->ci", covariance) - 2 * mixed + (mixed * chances).sum(1, keepdims=True)
    leverage: Floats = games * chances * np.maximum(spread, 0)
    points: Floats = (leverage + chances * leverage.sum(1, keepdims=True)) / 2
    return points


def _damped(contests: Contests, points: Floats, strengths: Floats, factored: Factored) -> Floats:
    """Return the Newton step, shortened until it does not pass the maximum by much."""
    games, is_taken = points.sum(1, keepdims=True), np.isfinite(contests.bias)

    def gradient(at: Floats) -> Floats:
        return sum_by(contests.seats, points - games * _chances(contests, at), len(at))

    def spread(values: Floats) -> Floats:
        found: Floats = values.max(1, where=is_taken, initial=-np.inf) - values.min(1, where=is_taken, initial=np.inf)
        return found

    slope = gradient(strengths)
    step = factored.solve(slope)
    allowed = STEP_MAX + spread(strengths[contests.seats] + contests.bias) / 2
    step /= max(1.0, np.max(spread(step[contests.seats]) / allowed))
    for _ in range(HALVINGS_MAX):
        if gradient(strengths + step) @ step >= -(slope @ step) / 2:
            break
        step /= 2
    return step
