"""Forecasts of a certificate's outcome, by which the search compares tiers on few rows.

A guarantee of 1% allows two errors in 200 rows, so the tier that seems best at that limit is usually a lucky one. All
of a tier's errors say more: a curve through them gives the risk at each score, including the scores without any error.
The forecasts only choose what to test. No certificate rests on them.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.types import BoolArray, FloatArray
from coe.types.seen import FIRST_LOOK

_PRIOR_COEFFICIENTS = np.array([-4.0, -1.5])
"""The intercept and the slope of a tier about which nothing is known: its errors are rare, and have low scores."""
_PRIOR_PRECISION = np.diag([0.05, 1.0])
_NEWTON_STEPS = 25


def event_probabilities(scores: FloatArray, is_event: BoolArray, weights: FloatArray) -> FloatArray:
    """Return the probability of an event for each item, from a logistic regression on the rank of its score.

    Ranks make the result independent of how well a model's probabilities are calibrated.
    """
    _, value_of_item, counts = np.unique(scores, return_inverse=True, return_counts=True)
    mean_ranks = (np.cumsum(counts) - counts / 2) / len(scores)
    inputs = np.column_stack([np.ones(len(scores)), scipy.special.ndtri(mean_ranks)[value_of_item]])

    coefficients = np.zeros(2)
    for _ in range(_NEWTON_STEPS):
        fitted = scipy.special.expit(inputs @ coefficients)
        gradient = inputs.T @ (weights * (fitted - is_event)) + _PRIOR_PRECISION @ (coefficients - _PRIOR_COEFFICIENTS)
        hessian = (inputs.T * (weights * fitted * (1 - fitted))) @ inputs + _PRIOR_PRECISION

        step = np.linalg.solve(hessian, gradient)
        coefficients -= step
        if np.abs(step).max() < 1e-3:
            break

    return np.asarray(scipy.special.expit(inputs @ coefficients))


@dataclass(frozen=True)
class PlannedTest:
    """A test that the certificate will run.

    Attributes:
        epsilon: The largest allowed risk.
        delta: The error budget, of which a first attempt gets a part.
        rows: The number of rows of the test.
        searched_rows: The number of rows from which the risks are estimated.
    """

    epsilon: float
    delta: float
    rows: float
    searched_rows: float

    def pass_scores(self, loss_rates: FloatArray, gain_rates: FloatArray) -> FloatArray:
        """Return the z-score of passing for cascades with these estimated rates, in the normal approximation."""
        losses = self.rows * loss_rates
        gains = self.rows * gain_rates
        limit = self.rows * self.epsilon

        null_variance = abs(limit) + 2 * np.minimum(losses, gains)
        allowed = limit + scipy.special.ndtri(FIRST_LOOK * self.delta) * np.sqrt(null_variance)
        variance = (losses + gains) * (1 + self.rows / self.searched_rows)
        return np.asarray((allowed - losses + gains) / np.sqrt(np.maximum(variance, 1e-6)))


def expected_cost(costs: FloatArray, pass_scores: FloatArray, fallback_cost: float) -> float:
    """Return the expected cost of the cheapest cascade that a fixed-sequence test of a path certifies.

    Args:
        costs: The cost of each cascade, in the order of the tests.
        pass_scores: The z-score of passing each test.
        fallback_cost: The cost if the first test fails.
    """
    lowest_costs = np.minimum.accumulate(np.concatenate([[fallback_cost], costs]))
    is_reached = scipy.special.ndtr(np.minimum.accumulate(pass_scores))
    return float(fallback_cost + np.diff(lowest_costs) @ is_reached)
