"""Solves and inverts a sparse, symmetric, positive definite matrix by block elimination (a block LDL factorization).

A model plays about a dozen older ones, and its successors play mostly the same ones. So when the newest are eliminated
first, each block is coupled to only a few older rows, its *border*, and the time grows with the size instead of its
cube. Any other matrix gives the right result too, in about the time of a dense inversion. SciPy's sparse solvers
would be a large dependency for a voter, and do not give the entries of the inverse that the prior needs.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]
Indexes = NDArray[np.intp]

BLOCK_ROWS: Final = 64
"""Smaller blocks spend their time in Python, and larger ones on zeros."""
DENSE_SHARE: Final = 0.4
"""Once a border has this share of the rows that are left, it is quicker to take them all as one block."""


class _Block(NamedTuple):
    rows: slice
    border: Indexes
    """The earlier rows that these are coupled to, once all later ones are eliminated."""
    inverse: Floats
    """Of the block's own square."""
    coupling: Floats
    """How the block's unknowns follow those of the border."""


class Factored:
    """The part of a matrix that belongs to the free unknowns. The ``fixed`` ones are 0 in every result."""

    def __init__(self, matrix: Floats, fixed: NDArray[np.bool_]) -> None:
        """``matrix`` is overwritten, here and by ``inverse_among``."""
        matrix[fixed], matrix[:, fixed] = 0, 0
        matrix[fixed, fixed] = 1
        self._scratch = matrix
        self._blocks: list[_Block] = []
        for rows in reversed(_slices(len(fixed))):
            border = np.flatnonzero(matrix[rows, : rows.start].any(0))
            if is_dense := len(border) > DENSE_SHARE * rows.start:
                rows, border = slice(0, rows.stop), border[:0]
            links, free = matrix[rows, border], np.diag(~fixed[rows])
            # Multiplying the links by the inverse instead would lose digits where the weights differ widely.
            solved = np.asarray(np.linalg.solve(matrix[rows, rows], np.hstack((free, -links))), dtype=np.float64)
            block = _Block(rows, border, solved[:, : len(free)], solved[:, len(free) :])
            matrix[np.ix_(border, border)] += links.T @ block.coupling
            self._blocks.append(block)
            if is_dense:
                break

    def solve(self, right: Floats) -> Floats:
        """Return the inverse times ``right``, which is a vector or a matrix."""
        found = right.copy()
        for rows, border, _, coupling in self._blocks:
            found[border] += coupling.T @ found[rows]
        for rows, border, inverse, coupling in reversed(self._blocks):
            found[rows] = inverse @ found[rows] + coupling @ found[border]
        return found

    def inverse(self) -> Floats:
        found = np.empty_like(self._scratch)
        for rows, border, inverse, coupling in reversed(self._blocks):
            part = coupling @ found[border, : rows.start]
            found[rows, : rows.start], found[: rows.start, rows] = part, part.T
            found[rows, rows] = inverse + part[:, border] @ coupling.T
        return found

    def inverse_among(self, sets: Indexes) -> Floats:
        """Return the inverse's square for each row of ``sets``, whose unknowns the matrix must link with each other."""
        found = self._scratch
        for rows, border, inverse, coupling in reversed(self._blocks):
            part = coupling @ found[np.ix_(border, border)]
            found[rows, border], found[border, rows] = part, part.T
            found[rows, rows] = inverse + part @ coupling.T
        return found[sets[:, :, None], sets[:, None, :]]


def sparse_product(sparse: Floats, dense: Floats) -> Floats:
    """Return ``sparse @ dense``, skipping most zeros."""
    found = np.empty_like(dense)
    for rows in _slices(len(sparse)):
        used = np.flatnonzero(sparse[rows].any(0))
        found[rows] = sparse[rows, used] @ dense[used]
    return found


def _slices(size: int) -> list[slice]:
    return [slice(start, start + BLOCK_ROWS) for start in range(0, size, BLOCK_ROWS)]
