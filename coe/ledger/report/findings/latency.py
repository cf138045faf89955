"""The latencies of a report: exact ones from single queries, or approximate ones from counts in buckets.

A failed request counts as never answered, so a quantile that falls among the failed ones is None.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Literal

import numpy as np

from coe.ledger.report.sums.quantile_sketch import QuantileSketch
from coe.ledger.report.sums.running_totals import Sums
from coe.ledger.report.types import Latency
from coe.types import FloatArray, Plan

CURVE_POINTS = 160
"""The points of the latency curve: enough for a plot, few enough for a file."""

Source = Literal["client", "router"]


def exact_latency(plan: Plan, sorted_s: FloatArray, source: Source) -> Latency | None:
    """Summarize sorted latencies, which are infinite for failed requests. Return None if there are none."""
    requests = len(sorted_s)
    answers = int(np.searchsorted(sorted_s, np.inf))
    in_time = int(np.searchsorted(sorted_s, plan.workload.latency_s, side="right"))

    def time_s(rank: int) -> float:
        return max(0.0, float(sorted_s[rank - 1]))

    def quantile(share: float) -> float | None:
        rank = _rank(share, requests)
        return time_s(rank) if rank <= answers else None

    curve = [(time_s(index + 1), index + 1) for index in _plotted(answers)]
    return _latency(plan, source, requests, in_time, quantile, curve)


def bucketed_latency(plan: Plan, sketch: QuantileSketch, requests: int) -> Latency | None:
    """Summarize the latencies of the answers to this many requests. Return None if there were no requests."""
    buckets = list(sketch.cumulated())
    in_time = max((count for time_s, count in buckets if time_s <= plan.workload.latency_s), default=0)

    curve = [buckets[index] for index in _plotted(len(buckets))]
    return _latency(plan, "router", requests, in_time, lambda share: sketch.quantile(share, requests), curve)


def running_latency(plan: Plan, sums: Sums) -> Latency | None:
    """Summarize a router's latencies. Its histogram has a bound at the SLO, so the verdict on that is exact."""
    latency = bucketed_latency(plan, sums.response_times(), sums.requests)
    if latency is None:
        return None

    slo_s = plan.workload.latency_s
    in_time = sums.answers_within()[slo_s]
    is_met = in_time >= _rank(latency.quantile, sums.requests)

    observed_s = latency.observed_s
    if observed_s is not None:
        observed_s = min(observed_s, slo_s) if is_met else max(observed_s, math.nextafter(slo_s, math.inf))

    max_s = None if sums.failed else sums.latency_max_s
    return latency.model_copy(update={"observed_s": observed_s, "max_s": max_s, "in_time": in_time / sums.requests})


def _latency(
    plan: Plan,
    source: Source,
    requests: int,
    in_time: int,
    quantile: Callable[[float], float | None],
    curve: Iterable[tuple[float, int]],
) -> Latency | None:
    if not requests:
        return None

    return Latency(
        source=source,
        requests=requests,
        quantile=plan.workload.latency_quantile,
        promised_s=plan.workload.latency_s,
        bound_s=plan.latency_bound_s,
        observed_s=quantile(plan.workload.latency_quantile),
        p50_s=quantile(0.5),
        p95_s=quantile(0.95),
        p99_s=quantile(0.99),
        max_s=quantile(1.0),
        in_time=in_time / requests,
        curve=tuple((time_s, count / requests) for time_s, count in curve),
    )


def _rank(share: float, requests: int) -> int:
    return max(1, math.ceil(share * requests - 1e-9))


def _plotted(points: int) -> list[int]:
    """Return the indices of evenly spaced points, including the first and the last."""
    return [round(position) for position in np.linspace(0, points - 1, min(points, CURVE_POINTS)).tolist()]
