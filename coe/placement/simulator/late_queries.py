"""The share of queries that a fleet answers too late, by its utilization."""

from __future__ import annotations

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


def late_by_utilization(fleet: Plan, capacity_per_s: float, profiles: Profiles, sample: PredictionTable) -> FloatArray:
    """Return a fleet's share of late queries at each of `UTILIZATIONS`."""
    network = network_of(fleet, profiles, sample)
    routing = as_called(fleet, route(fleet.cascade, sample))
    key = fingerprint_of(
        ("late", network, routing, sample.prevalence, sample.weights, capacity_per_s, fleet.workload.latency_s)
    )

    def simulate() -> tuple[float, ...]:
        return tuple(_simulate_utilizations(fleet, capacity_per_s, profiles, sample).tolist())

    return np.array(SIMULATIONS.get(key, simulate))


def _simulate_utilizations(
    fleet: Plan, capacity_per_s: float, profiles: Profiles, sample: PredictionTable
) -> FloatArray:
    late = np.zeros(len(UTILIZATIONS))
    for index in reversed(range(len(UTILIZATIONS))):
        rate_per_s = UTILIZATIONS[index] * capacity_per_s
        queries = min(max(verify.QUERIES, verify.MIN_S * rate_per_s), _MAX_QUERIES)
        duration_s = queries / rate_per_s

        arrival_s = poisson(stream(index, "arrivals"), rate_per_s, duration_s)
        run = run_compiled(fleet, profiles, sample, arrival_s, seed=index, warm_up_s=duration_s / 10)
        late[index] = 1 - run.figures.goodput
        if late[index] == 0:
            break  # Queues are shorter still at the lower utilizations.
    return late
