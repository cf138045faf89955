"""A sparse mixed-integer linear program. This is the only module that calls the solver, HiGHS, through SciPy."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from coe.placement.solver.native_output import without_native_output

Terms = Sequence[tuple[int, float]]
"""A linear expression, as (variable, coefficient) pairs."""


class LinearModel:
    """Nonnegative variables and sparse linear constraints, both numbered in order of creation.

    That order decides which of several optimal solutions HiGHS returns, so changing it changes plans.
    """

    def __init__(self) -> None:
        self.upper_bounds: list[float] = []
        self._is_integer: list[bool] = []
        self._entries: list[tuple[int, int, float]] = []
        self._row_lower: list[float] = []
        self._row_upper: list[float] = []

    @property
    def num_variables(self) -> int:
        """The number of variables so far."""
        return len(self.upper_bounds)

    def add_variable(self, upper: float, *, integer: bool = False) -> int:
        """Add a variable between 0 and `upper`, and return its number."""
        self.upper_bounds.append(float(upper))
        self._is_integer.append(integer)
        return self.num_variables - 1

    def add_binary(self) -> int:
        """Add a variable that is 0 or 1, and return its number."""
        return self.add_variable(1, integer=True)

    def add_constraint(self, terms: Terms, *, lower: float = -np.inf, upper: float = np.inf) -> None:
        """Add the constraint lower <= sum(terms) <= upper."""
        row = len(self._row_lower)
        self._entries += [(row, variable, coefficient) for variable, coefficient in terms]
        self._row_lower.append(lower)
        self._row_upper.append(upper)

    def minimize(self, objective: np.ndarray, options: Any, *, relax: bool = False) -> Any:
        """Run HiGHS and return SciPy's result. `relax` drops the integrality constraints."""
        # SciPy's optimizer is slow to import, and only planning needs it.
        from scipy.optimize import Bounds, LinearConstraint, milp
        from scipy.sparse import coo_array

        rows, variables, coefficients = (np.array(values) for values in zip(*self._entries, strict=True))
        shape = (len(self._row_lower), self.num_variables)
        matrix = coo_array((coefficients, (rows, variables)), shape=shape).tocsr()
        is_integer = [False] * self.num_variables if relax else self._is_integer

        with without_native_output():
            return milp(
                objective,
                constraints=LinearConstraint(matrix, np.array(self._row_lower), np.array(self._row_upper)),
                bounds=Bounds(np.zeros(self.num_variables), np.array(self.upper_bounds)),
                integrality=np.array(is_integer, dtype=np.int64),
                options=options,
            )
