"""Judges the plans that the analytic latency bound rejects, for `coe.scheduler.fleet_search`.

The bound takes every estimated timing at the slow end of its error. To keep that margin, a plan must meet its SLO
twice: as planned, and with all batches that slow. The second run has a load that is lower by the same factor, because
the margin on throughput is the target utilization.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from coe.cascade.evaluate import Routing, route
from coe.planner.judge import Acceptance, Screening, Slowdowns
from coe.simulator import compiled_engine, verify
from coe.simulator.arrivals import stream
from coe.simulator.compiled_run import service_jitter
from coe.simulator.figures import placements_of
from coe.simulator.network import Z99, Network, QueryLoad, as_called, items_of, network_of
from coe.types import Plan, Profiles, Tier
from coe.types.tables import PredictionTable

_MIN_SLOS = 20
"""A short run lasts this many times the SLO, so that the queues reach their steady state."""
_WARM_UP = 0.1
_BACKLOG_QUANTILE = 0.9995
_SEED = verify.RUNS
"""The search does not see the seeds of the full simulation, so it cannot fit a plan to them."""


class SimulationJudge:
    """Simulates plans on the compiled engine, with Poisson arrivals that replay the rows of a sample."""

    def __init__(self, sample: PredictionTable) -> None:
        self._sample = sample
        self._routings: dict[tuple[Tier, ...], Routing] = {}

    def screen(self, plan: Plan, profiles: Profiles, slowdowns: Slowdowns) -> Screening:
        """Return the worse of two short runs: with the slowdowns, and as planned unless that one misses the SLO."""
        results = []
        for network, load in self._scenarios(plan, profiles, slowdowns):
            results.append(_screen(plan, network, load))
            if results[-1].latency_s > plan.workload.latency_s:
                break
        return max(results, key=lambda result: result.latency_s)

    def accept(self, plan: Plan, profiles: Profiles, slowdowns: Slowdowns) -> Acceptance | None:
        """Return a plan's results if it passes the short runs and the simulation that every plan must pass."""
        screened_s = self.screen(plan, profiles, slowdowns).latency_s
        if screened_s > plan.workload.latency_s:
            return None

        verdict = verify.judged(plan, profiles, self._sample)
        if not verdict.kept:
            return None

        network, load = next(self._scenarios(plan, profiles, {}))
        return Acceptance(max(screened_s, verdict.worst_s), _backlog_s(network, load))

    def _scenarios(self, plan: Plan, profiles: Profiles, slowdowns: Slowdowns) -> Iterator[tuple[Network, QueryLoad]]:
        network = network_of(plan, profiles)
        load = self._load(plan)

        factors = np.array([slowdowns.get(placement.deployment, 1.0) for placement in placements_of(plan)])
        if factors.max() > 1:
            # The jitter of an estimate stands for the same error, which must not count twice.
            sigma = np.maximum(0.0, network.sigma - np.log(factors) / Z99)
            slow = replace(network, service_s=network.service_s * factors[:, np.newaxis], sigma=sigma)
            yield slow, replace(load, arrival_s=load.arrival_s * factors.max())
        yield network, load

    def _load(self, plan: Plan) -> QueryLoad:
        tiers = plan.cascade.tiers
        if tiers not in self._routings:
            self._routings[tiers] = route(plan.cascade, self._sample)

        workload = plan.workload
        duration_s = min(verify.MIN_S, _MIN_SLOS * workload.latency_s)
        queries = int(np.clip(duration_s * workload.rate_per_s, verify.QUERIES, verify.MAX_QUERIES))
        arrival_s = stream(_SEED, "arrivals").exponential(1 / workload.rate_per_s, queries).cumsum()
        return QueryLoad(
            arrival_s, items_of(self._sample, queries, None, _SEED), as_called(plan, self._routings[tiers])
        )


def _screen(plan: Plan, network: Network, load: QueryLoad) -> Screening:
    first = int(_WARM_UP * len(load.arrival_s))
    totals = compiled_engine.run_totals(network, load, service_jitter(network, _SEED), float(load.arrival_s[first]))
    latency_s = (totals.done_s - load.arrival_s)[first:]

    # By placement: the wait in its tier's queue, and then at its replicas.
    tiers = np.repeat(network.member_tier, np.diff(network.first_placement))
    queued_s = (totals.waited_s / np.maximum(1, totals.entered))[tiers]
    stay_s = queued_s + (totals.replica_wait_s + totals.service_s) / np.maximum(1, totals.items)

    deployments = [placement.deployment for placement in placements_of(plan)]
    quantile_s = float(np.quantile(latency_s, plan.workload.latency_quantile))
    return Screening(quantile_s, dict(zip(deployments, stay_s.tolist(), strict=True)))


def _backlog_s(network: Network, load: QueryLoad) -> tuple[float, ...]:
    """Return, for each tier, the time within which nearly all of its queries leave it."""
    outcome = compiled_engine.run(network, load, service_jitter(network, _SEED))

    # A query leaves a tier when it enters the next one, or is answered. Times are NaN in tiers that it never reaches.
    next_entered_s = np.column_stack([outcome.entered_s[:, 1:], outcome.done_s])
    stay_s = np.fmin(next_entered_s, outcome.done_s[:, np.newaxis]) - outcome.entered_s

    reached = (stays[~np.isnan(stays)] for stays in stay_s.T)
    return tuple(float(np.quantile(stays, _BACKLOG_QUANTILE)) if len(stays) else 0.0 for stays in reached)
