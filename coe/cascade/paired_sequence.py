"""An anytime-valid confidence sequence for the excess error of a cascade, from paired outcomes.

A query's outcome x is 1 for a loss (only the reference model is correct), -1 for a gain, and otherwise 0. Its mean is
the excess error. The test of `coe.cascade.paired` may be run once; these bounds hold at all times simultaneously.

A bet against the null hypothesis that the mean is at least m stakes the fraction c of its capital on each query, and
multiplies the capital by

    1 + c (m - x) / (1 - m).

Under the null hypothesis, the mean capital over a fixed grid of fractions is a nonnegative supermartingale, so it ever
reaches 1 / delta with a probability of at most delta (Waudby-Smith and Ramdas, "Estimating means of bounded random
variables by betting", 2024). It depends only on the counts, and rises with m. The upper bound is the smallest rejected
m, and the lower bound follows by symmetry.

The capital falls as any outcome rises. An unknown outcome counts as a loss in the upper bound and as a gain in the
lower one, so the interval contains the one from complete labels, however the labeled queries were chosen.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from coe.utils.bisection import bisect

_STAKES = np.array([0.004, 0.008, 0.016, 0.03, 0.06, 0.12, 0.2, 0.35, 0.5, 0.7, 0.9])
"""The best stake is about the distance from the limit, divided by the share of losses and gains."""

_BOUND_TOLERANCE = 1e-6


@dataclass(frozen=True)
class PairedOutcomes:
    """Counts of queries by their outcome. A forecast may have fractions.

    Attributes:
        queries: All queries, including the ties.
        losses: Those that only the reference model answers correctly.
        gains: Those that only the cascade answers correctly.
        possible_losses: Those without a label that could be losses.
        possible_gains: Those without a label that could be gains. A query can be in both counts.
    """

    queries: float
    losses: float
    gains: float = 0
    possible_losses: float = 0
    possible_gains: float = 0

    def interval(self, delta: float, dependence: float = 1.0) -> tuple[float, float]:
        """Return bounds on the excess error that ever miss it with a probability of at most `delta`.

        Args:
            delta: The error probability of both bounds together.
            dependence: The size of the largest group of queries that depend on each other.
        """
        critical_evidence = math.log(2 / delta)
        queries = self.queries / dependence

        most_losses = (self.losses + self.possible_losses) / dependence
        high = _upper_bound(most_losses, self.gains / dependence, queries, critical_evidence)

        most_gains = (self.gains + self.possible_gains) / dependence
        low = -_upper_bound(most_gains, self.losses / dependence, queries, critical_evidence)
        return low, high


def _upper_bound(losses: float, gains: float, queries: float, critical_evidence: float) -> float:
    counts = np.array([losses, gains, queries - losses - gains])
    outcomes = np.array([[1.0], [-1.0], [0.0]])

    def is_rejected(mean: float) -> bool:
        log_capitals = counts @ np.log1p(_STAKES * (mean - outcomes) / (1 - mean))
        return bool(np.logaddexp.reduce(log_capitals) - math.log(len(_STAKES)) >= critical_evidence)

    return bisect(is_rejected, -1.0, 1.0, atol=_BOUND_TOLERANCE).high
