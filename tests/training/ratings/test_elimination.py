"""Block elimination against NumPy's dense inverse."""

import numpy as np
import pytest

from ringraft.training.ratings.elimination import Factored, sparse_product


@pytest.mark.parametrize(("size", "reach"), [(2, 1), (64, 3), (65, 1), (300, 20), (300, 300)])
def test_solutions_and_inverses_are_those_of_the_dense_matrix(size, reach):
    rng = np.random.default_rng(size)
    newer = np.tile(np.arange(1, size), 3)
    pairs = np.column_stack((newer, np.maximum(0, newer - rng.integers(1, reach + 1, len(newer)))))
    design = np.eye(size)[pairs[:, 0]] - np.eye(size)[pairs[:, 1]]
    matrix = design.T * rng.uniform(0.01, 100, len(pairs)) @ design
    fixed = np.arange(size) % 130 == 0
    inverse = np.zeros((size, size))
    inverse[np.ix_(~fixed, ~fixed)] = np.linalg.inv(matrix[np.ix_(~fixed, ~fixed)])
    factored, right = Factored(matrix.copy(), fixed), rng.normal(size=(size, 2))
    for found, expected in (
        (factored.inverse_among(pairs), inverse[pairs[:, :, None], pairs[:, None, :]]),
        (factored.inverse(), inverse),
        (factored.solve(right), inverse @ right),
        (factored.solve(right[:, 0]), inverse @ right[:, 0]),
        (sparse_product(matrix, right), matrix @ right),
    ):
        np.testing.assert_allclose(found, expected, atol=1e-9)
