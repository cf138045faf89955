"""Kernel ridge regression with leave-one-out predictions, for any number of rows.

The prediction is a weighted sum of the similarities to some examples. With few rows, every row is an example. With
more, the examples are a sample, and all rows determine their weights (the subset of regressors, or Nyström method:
Rasmussen and Williams 2006, section 8.3.1). Memory and serving time are then bounded, and training time is linear.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.types import FloatArray, IntArray

BLOCK_ROWS = 2000
"""The rows whose similarities are in memory at once."""
JITTER = 1e-3
"""Added to each example's similarity to itself. Duplicate examples would make the equations singular."""

Similarities = Callable[[IntArray | slice], NDArray[Any]]
"""Returns the kernel of some rows and the examples, of shape (rows, examples)."""


@dataclass(frozen=True)
class RidgeFit:
    """The dual coefficients of a ridge regression, (examples, outputs), and its leave-one-out predictions."""

    dual: FloatArray
    held_out: FloatArray


def fit_ridge(kernel: NDArray[Any], targets: FloatArray, penalty: float) -> RidgeFit:
    """Fit a ridge regression, given the inner products of all rows' features."""
    from scipy.linalg import cholesky, lapack

    factor = cholesky(kernel + penalty * np.eye(len(kernel)), lower=True, overwrite_a=True, check_finite=False)

    # The inverse of the equations is `root.T @ root`. Only its diagonal is needed, so it is never formed.
    root, _ = lapack.dtrtri(factor, lower=True, overwrite_c=True)
    dual = root.T @ (root @ targets)
    diagonal = np.einsum("ij,ij->j", root, root)
    return RidgeFit(dual, held_out=targets - dual / diagonal[:, None])


class KernelRidge:
    """Regressions on the same rows.

    Args:
        similarities: The kernel.
        rows: The number of rows.
        examples: The positions of the rows that are examples, in ascending order.
    """

    def __init__(self, similarities: Similarities, rows: int, examples: IntArray) -> None:
        self._similarities = similarities
        self._rows = rows
        self._of_examples = similarities(examples)
        self._gram = None if len(examples) == rows else sum(block.T @ block for _, block in self._blocks())

    def fit(self, targets: FloatArray, penalty: float) -> RidgeFit:
        """Fit targets of shape (rows, outputs)."""
        from scipy.linalg import cho_solve, cholesky, solve_triangular

        if self._gram is None:
            return fit_ridge(self._of_examples, targets, penalty)

        equations = self._gram + penalty * self._of_examples
        equations[np.diag_indices_from(equations)] += penalty * JITTER
        factor = cholesky(equations, lower=True, overwrite_a=True, check_finite=False)

        # A row's leverage is the weight of its own target in its prediction.
        leverages = np.empty((self._rows, 1))
        moments = np.zeros((len(factor), targets.shape[1]))
        for rows, block in self._blocks():
            moments += block.T @ targets[rows]
            leverages[rows, 0] = (solve_triangular(factor, block.T, lower=True, check_finite=False) ** 2).sum(axis=0)

        dual = cho_solve((factor, True), moments, check_finite=False)
        residuals = targets - np.concatenate([block @ dual for _, block in self._blocks()])
        return RidgeFit(dual, held_out=targets - residuals / (1 - leverages))

    def _blocks(self) -> Iterator[tuple[slice, FloatArray]]:
        for start in range(0, self._rows, BLOCK_ROWS):
            rows = slice(start, start + BLOCK_ROWS)
            yield rows, self._similarities(rows).astype(np.float64)
