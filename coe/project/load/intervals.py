"""Converts one recorded series to intervals, each with its mean load.

A counter is read as by Prometheus's `rate()`: after a fall, it has counted from 0. That is wrong for a sum of counters,
which falls by only one process's total. A fall is therefore a reset only if the new value fits the load around it.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.project.load.exports import Series
from coe.project.load.units import ARRIVALS, COUNT, COUNTER, Unit
from coe.types import BoolArray, FloatArray

MIN_BIN_S = 60.0
"""Shorter bins are merged, so that the peak is the busiest minute."""
MAX_BINS = 2_000_000

NEIGHBORHOOD = 11
"""The number of consecutive samples that show what is usual at their center."""
MAX_USUAL_RATIO = 1.5
MIN_JUMP_RATIO = 10.0
NOISE_REQUESTS = 30
"""So few requests may arrive in any interval by chance."""
LOOKBACK_S = 300.0
"""Prometheus repeats a series' last sample for this long if no other follows."""
MAX_ABSENCE_S = 3600.0
"""The time within which a process that dropped out of a sum is expected back."""


class Intervals(NamedTuple):
    """The intervals that a series covers, in order."""

    start_s: FloatArray
    end_s: FloatArray
    rate_per_s: FloatArray
    estimated: int = 0
    """The number of a counter's falls and jumps whose load is an estimate."""

    @property
    def requests(self) -> FloatArray:
        """The requests in each interval."""
        return self.rate_per_s * (self.end_s - self.start_s)

    def requests_between(self, edges_s: FloatArray) -> FloatArray:
        """Return the requests between consecutive edges. There are none outside the intervals."""
        until_end = np.cumsum(self.requests)
        until_start = np.append(0.0, until_end[:-1])

        knots_s = np.column_stack([self.start_s, self.end_s]).ravel()
        until_knot = np.column_stack([until_start, until_end]).ravel()
        requests: FloatArray = np.diff(np.interp(edges_s, np.maximum.accumulate(knots_s), until_knot))
        return requests


def intervals_of(series: Series, unit: Unit, export_start_s: float) -> Intervals:
    """Convert a sorted series. The time of a rate or a count marks the start of its bin."""
    if unit == ARRIVALS:
        return _arrival_intervals(series.times_s)

    is_present = ~np.isnan(series.values)
    times_s = series.times_s[is_present]
    values = series.values[is_present]
    if unit == COUNTER:
        return _counter_intervals(times_s, values, export_start_s)

    width_s = _bin_widths_s(series)[is_present]
    rate_per_s = values / (width_s if unit == COUNT else unit.period_s)
    return Intervals(times_s, times_s + width_s, rate_per_s)


def _arrival_intervals(times_s: FloatArray) -> Intervals:
    """Count arrivals in equal bins of about a minute."""
    span_s = float(times_s[-1] - times_s[0])
    if span_s == 0:
        return Intervals(np.empty(0), np.empty(0), np.empty(0))

    counts, edges_s = np.histogram(times_s, bins=min(MAX_BINS + 1, max(1, int(span_s / MIN_BIN_S))))
    return Intervals(edges_s[:-1], edges_s[1:], counts / np.diff(edges_s))


# --- Rates and counts ---


def _bin_widths_s(series: Series) -> FloatArray:
    distance_s = np.diff(series.times_s)
    if period_s := series.period_s or _period_of_sparse_grid_s(series):
        return np.full(len(series.times_s), period_s)

    # A bin reaches to the next time, unless that is much further away than is usual nearby.
    usual_s = np.full(len(distance_s), distance_s.min())
    is_regular = distance_s.max() == distance_s.min()
    if len(distance_s) > NEIGHBORHOOD // 2 and not is_regular:
        usual_s = scipy.ndimage.median_filter(distance_s, size=NEIGHBORHOOD, mode="reflect")

    width_s = np.where(distance_s <= MAX_USUAL_RATIO * usual_s, distance_s, usual_s)
    return np.append(width_s, usual_s[-1])


def _period_of_sparse_grid_s(series: Series) -> float | None:
    """Return the step of the grid that a series' times lie on, if the series leaves out some of its bins."""
    distance_s = np.round(np.diff(series.times_s)).astype(np.int64)
    step_s = float(np.gcd.reduce(distance_s))

    # Times with jitter share a step of a second, which says nothing about their bins.
    if step_s == distance_s.min():
        is_irregular = np.count_nonzero(np.diff(distance_s)) > len(distance_s) / 4
        return step_s if series.omits_zeros or (is_irregular and step_s > 1) else None
    return step_s if series.omits_zeros and step_s >= MIN_BIN_S else None


# --- Counters ---


def _counter_intervals(times_s: FloatArray, totals: FloatArray, export_start_s: float) -> Intervals:
    is_stale = _is_stale(times_s, totals)
    times_s = times_s[~is_stale]
    totals = totals[~is_stale]

    width_s = np.diff(times_s)
    change = np.diff(totals)
    is_fall = change < 0
    is_rebound = _is_rebound(times_s, change)
    is_regular = ~is_fall & ~is_rebound
    if not is_regular.any():
        return Intervals(np.empty(0), np.empty(0), np.empty(0))

    nearby_per_s = scipy.ndimage.maximum_filter(np.where(is_regular, change / width_s, 0.0), size=NEIGHBORHOOD)
    max_increase = MAX_USUAL_RATIO * nearby_per_s * width_s + NOISE_REQUESTS
    is_reset = is_fall & (totals[1:] <= max_increase)

    is_known = is_regular | is_reset
    increase = np.where(is_reset, totals[1:], change)
    rate_per_s = np.interp(times_s[1:], times_s[1:][is_known], (increase / width_s)[is_known])

    # A process that started during the export has counted from 0 before its first sample.
    before_s = times_s[0] - width_s[0]
    if before_s >= export_start_s and 0 < totals[0] <= max_increase[0]:
        times_s = np.append(before_s, times_s)
        rate_per_s = np.append(totals[0] / width_s[0], rate_per_s)

    return Intervals(times_s[:-1], times_s[1:], rate_per_s, estimated=int((~is_known).sum() + is_stale.sum()))


def _is_stale(times_s: FloatArray, totals: FloatArray) -> BoolArray:
    """Mark the samples of missed scrapes: a busy counter stands still, and then catches up in one step."""
    rate_per_s = np.diff(totals) / np.diff(times_s)
    changed = np.flatnonzero(rate_per_s[:-1]) + 1

    is_stale = np.zeros(len(totals), dtype=bool)
    for pause in np.flatnonzero(np.diff(changed) > 1):
        first, last = changed[pause : pause + 2]
        increase = totals[last] - totals[first]
        mean_per_s = increase / (times_s[last] - times_s[first])
        slower_per_s, faster_per_s = sorted((rate_per_s[first - 1], rate_per_s[last]))

        is_short = times_s[last - 1] - times_s[first] <= LOOKBACK_S
        is_busy = slower_per_s > 0 and increase > NOISE_REQUESTS
        catches_up = slower_per_s / MAX_USUAL_RATIO <= mean_per_s <= faster_per_s * MAX_USUAL_RATIO
        is_stale[first + 1 : last] = is_short and is_busy and catches_up
    return is_stale


def _is_rebound(times_s: FloatArray, change: FloatArray) -> BoolArray:
    """Mark the jumps that undo a fall, as when a process is missing from a sum for a few scrapes."""
    rate_per_s = change / np.diff(times_s)
    is_jump = rate_per_s > MIN_JUMP_RATIO * scipy.ndimage.median_filter(rate_per_s, size=NEIGHBORHOOD)

    is_rebound = np.zeros(len(change), dtype=bool)
    for fall in np.flatnonzero(change < -NOISE_REQUESTS):
        end = np.searchsorted(times_s, times_s[fall + 1] + MAX_ABSENCE_S, side="right")
        undoes_fall = is_jump[fall:end] & ~is_rebound[fall:end] & (change[fall:end] >= -change[fall])
        if undoes_fall.any():
            is_rebound[fall + undoes_fall.argmax()] = True
    return is_rebound
