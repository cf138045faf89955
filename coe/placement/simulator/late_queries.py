"""The share of queries that a fleet answers too late, by its utilization."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

import numpy as np

from coe.cascade.evaluate import route
from coe.placement.simulator import verify
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.memo import SIMULATIONS
from coe.placement.simulator.network import as_called, network_of
from coe.types import FloatArray, Plan, Profiles
from coe.types.fingerprints import fingerprint_of
from coe.types.tables import PredictionTable

UTILIZATIONS = (0.1, 0.3, 0.45, 0.6, 0.7, 0.8, 0.85, 0.9, 0.95, 0.99)
_MAX_QUERIES = 300_000
_SAME_SHARE = 0.1
"""Two late shares that differ by less than this fraction are within the noise of one run."""


def late_by_utilization(fleet: Plan, capacity_per_s: float, profiles: Profiles, sample: PredictionTable) -> FloatArray:
    """Return a fleet's share of late queries at each of `UTILIZATIONS`."""
    network = network_of(fleet, profiles, sample)
    routing = as_called(fleet, route(fleet.cascade, sample))
    key = fingerprint_of(
        ("late", network, routing, sample.prevalence, sample.weights, capacity_per_s, fleet.workload.latency_s)
    )

    late_at = partial(_simulate_late_share, fleet, capacity_per_s, profiles, sample)
    return np.array(SIMULATIONS.get(key, partial(late_shares, late_at)))


def late_shares(late_at: Callable[[int], float]) -> tuple[float, ...]:
    """Return the late share at each of `UTILIZATIONS`, given a function of its index, which is seldom called for all.

    The share rises with the utilization. So it is zero below any zero, and known between two that are about equal.
    """
    known: dict[int, float] = {}

    def is_level(low: int, high: int) -> bool:
        if low not in known:
            known[low] = late_at(low)
        return math.isclose(known[low], known[high], rel_tol=_SAME_SHARE)

    def bisect(low: int, high: int) -> None:
        if not is_level(low, high) and high - low > 1:
            middle = (low + high) // 2
            bisect(middle, high)
            bisect(low, middle)

    highest = len(UTILIZATIONS) - 1
    known[highest] = late_at(highest)
    for index in range(highest, 0, -1):
        if known[index] == 0:
            break
        if is_level(index - 1, index):
            bisect(0, index - 1)
            break

    indices = sorted(known)
    return tuple(np.interp(range(len(UTILIZATIONS)), indices, [known[index] for index in indices]).tolist())


def _simulate_late_share(
    fleet: Plan, capacity_per_s: float, profiles: Profiles, sample: PredictionTable, index: int
) -> float:
    rate_per_s = UTILIZATIONS[index] * capacity_per_s
    queries = min(max(verify.QUERIES, verify.MIN_S * rate_per_s), _MAX_QUERIES)
    duration_s = queries / rate_per_s

    arrival_s = poisson(stream(index, "arrivals"), rate_per_s, duration_s)
    run = run_compiled(fleet, profiles, sample, arrival_s, seed=index, warm_up_s=duration_s / 10)
    return 1 - run.figures.goodput
