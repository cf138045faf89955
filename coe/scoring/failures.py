"""The limit on the rows of a job that may be left without an answer."""

from __future__ import annotations

import math
from dataclasses import dataclass

from scipy.special import bdtrc

from coe.errors import Problem, TooManyFailures

MIN_JUDGED_ROWS = 50
"""The size of a random sample from which a majority of failures stops the job."""
SIGNIFICANCE = 0.001
"""The probability with which a random sample may suggest too many failures, although the table is within the limit."""


@dataclass(frozen=True)
class FailureLimit:
    """The share of a table's rows that may fail. It is rounded up to whole rows."""

    table: str
    rows: int
    max_share: float

    def allows(self, n_failed: int) -> bool:
        """Return whether this many rows of the table may fail."""
        return n_failed <= math.ceil(round(self.max_share * self.rows, 9))

    def check_total(self, n_failed: int, example: str) -> None:
        """Raise `TooManyFailures` if the rows that have failed so far are too many for the whole table."""
        if not self.allows(n_failed):
            raise self._error(f"{n_failed:,} of {self.rows:,} rows have failed", example)

    def check_sample(self, n_failed: int, n_sampled: int, example: str) -> None:
        """Raise `TooManyFailures` if a random sample shows that the table will exceed the limit."""
        if n_failed and bdtrc(n_failed - 1, n_sampled, self.max_share) < SIGNIFICANCE:
            raise self._error(f"{n_failed:,} of {n_sampled:,} random rows fail", example)

    def check_majority(self, n_failed: int, n_sampled: int, example: str) -> None:
        """Raise `TooManyFailures` if a model fails on most of a random sample, and on more than the limit."""
        is_large_enough = n_sampled >= min(self.rows, MIN_JUDGED_ROWS)
        if is_large_enough and n_failed > max(0.5, self.max_share) * n_sampled:
            raise self._error(f"{n_failed:,} of {n_sampled:,} random rows fail", example)

    def _error(self, finding: str, example: str) -> TooManyFailures:
        rule = f"{finding}, more than the limit of {100 * self.max_share:g}%, so the job was stopped"
        if example:
            rule += f". For example: {example}"
        remedy = "run the same command to retry them, or raise --max-failed"
        return TooManyFailures(Problem(self.table, rule, remedy=remedy))
