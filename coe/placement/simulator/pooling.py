"""Estimates a latency percentile from as many runs as it takes to compare it with the SLO.

The estimate is the percentile of all runs' queries together. Queues make successive latencies depend on each other, so
its standard error comes from the percentiles of long sections of each run, as in the method of batch means.

At high rates, a full run has up to a million queries. A shorter pilot run may accept a plan that is far from its SLO.

Taking the worst of a few runs instead would let chance double the rent of a small fleet.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import islice

import numpy as np

from coe.types import FloatArray, Workload

MAX_RUNS = 16
MAX_QUERIES = 1_000_000
"""The most queries of one run. No further run starts once that many are pooled."""

_SECTIONS = 10
_STANDARD_ERRORS = 3.5
"""The half-width of the interval. It is wide, because the result is looked at after every run."""
_PRECISION = 0.03
"""The half-width, as a fraction of the SLO, at which the estimate decides even if the interval contains the SLO."""

PILOT_SHARE = 0.25
"""The length of a pilot run, as a fraction of a full one."""
_PILOT_HALF_WIDTHS = 10
"""A steadily growing queue widens the interval. In the rest of a full run, it would add almost ten half-widths."""


def pilot_latency_s(latencies_s: FloatArray, workload: Workload) -> float | None:
    """Return a pilot run's latency at the SLO's quantile, or None unless a full run would clearly meet the SLO."""
    latency_s = _percentile(latencies_s, workload.latency_quantile)
    half_width_s = _half_width_s(_by_section_s(latencies_s, workload.latency_quantile))

    is_clear = _PILOT_HALF_WIDTHS * half_width_s < workload.latency_s - latency_s
    return latency_s if is_clear else None


def pooled_latency_s(runs: Iterable[FloatArray], workload: Workload) -> float:
    """Return the latency at the SLO's quantile, and draw no more runs than that needs.

    Args:
        runs: The latencies of independent runs, each in order of arrival. A query without an answer takes forever.
        workload: The SLO.
    """
    quantile = workload.latency_quantile
    latency_s = math.inf
    pooled_s = np.empty(0)
    by_section_s: list[float] = []

    for latencies_s in islice(runs, MAX_RUNS):
        pooled_s = np.concatenate([pooled_s, latencies_s])
        by_section_s += _by_section_s(latencies_s, quantile)

        latency_s = _percentile(pooled_s, quantile)
        tolerated_s = max(abs(latency_s - workload.latency_s), _PRECISION * workload.latency_s)
        if _half_width_s(by_section_s) <= tolerated_s or len(pooled_s) >= MAX_QUERIES:
            break
    return latency_s


def _by_section_s(latencies_s: FloatArray, quantile: float) -> list[float]:
    return [_percentile(section, quantile) for section in np.array_split(latencies_s, _SECTIONS)]


def _percentile(values: FloatArray, quantile: float) -> float:
    """Return the nearest value at or above a quantile. Interpolation would fail on infinite ones."""
    rank = math.ceil(quantile * (len(values) - 1))
    return float(np.partition(values, rank)[rank])


def _half_width_s(by_section_s: list[float]) -> float:
    if math.inf in by_section_s:
        return math.inf
    return _STANDARD_ERRORS * float(np.std(by_section_s, ddof=1)) / math.sqrt(len(by_section_s))
