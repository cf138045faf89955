"""Quantiles of response times in bounded memory: counts in buckets whose bounds grow by a fixed factor.

DDSketch (Masson, Rim and Lee 2019, VLDB, section 2): with bounds gamma^i, gamma = (1 + a) / (1 - a), the middle of a
bucket is within a share `a` of every value in it, whatever the distribution. Sketches add up, so windows are sums of
slots.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from coe.types import FloatArray
from coe.types.sums import ACCURACY, GAMMA, LEAST, MOST, add_counts, bucket_counts

__all__ = ["ACCURACY", "QuantileSketch"]

_PER_LOG = 1 / math.log(GAMMA)


class QuantileSketch:
    """Counts of values in at most about a thousand buckets."""

    __slots__ = ("_buckets", "count")

    def __init__(self, buckets: Mapping[int, int] | None = None) -> None:
        self._buckets = dict(buckets or {})
        self.count = sum(self._buckets.values())

    def add(self, value: float) -> None:
        """Count a value."""
        bucket = math.ceil(math.log(min(max(value, LEAST), MOST)) * _PER_LOG)
        self._buckets[bucket] = self._buckets.get(bucket, 0) + 1
        self.count += 1

    def add_all(self, values: FloatArray) -> None:
        """Count many values."""
        add_counts(self._buckets, bucket_counts(values))
        self.count += len(values)

    def merge(self, other: QuantileSketch) -> None:
        """Add the counts of another sketch."""
        for bucket, count in other._buckets.items():
            self._buckets[bucket] = self._buckets.get(bucket, 0) + count
        self.count += other.count

    def quantile(self, share: float, among: int | None = None) -> float | None:
        """The smallest value that at least `share` of the values do not exceed, within `ACCURACY`.

        `among` is the true number of values, if the largest ones were not counted. The result is None if the quantile
        is one of those, or there are no values.
        """
        n = self.count if among is None else among
        rank = max(1, math.ceil(share * n - 1e-9))
        if rank > self.count:
            return None
        return next(value for value, below in self.cumulated() if below >= rank)

    def cumulated(self) -> Iterator[tuple[float, int]]:
        """(value, number of values up to about that), rising."""
        below = 0
        for bucket in sorted(self._buckets):
            below += self._buckets[bucket]
            yield 2 * GAMMA**bucket / (GAMMA + 1), below
