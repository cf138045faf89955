"""The hourly sums of ledgers."""

from __future__ import annotations

from coe.types.batch_times import BatchTimes
from coe.types.sums import CallSums


def batch_times(sums: CallSums) -> BatchTimes:
    """Return the durations of an hour's timed calls. Up to 0.8.0, sums have only their means."""
    if sums.times.cells or not sums.calls:
        return sums.times

    means = BatchTimes()
    means.add(sums.items / sums.calls, sums.busy_s / sums.calls, sums.calls)
    return means
