"""Floors: the replicas that an autoscaled plan keeps at any load, in order to meet its latency SLO."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from coe.placement.acceptance import Judge
from coe.placement.simulator.month import fleet_capacity_per_s, resize, running_replicas
from coe.router import scaling as policy
from coe.types import Plan, Scaling

_LOAD_FRACTIONS = tuple(0.8**step for step in range(22))
"""The loads at which smaller fleets are simulated, from the peak to 1% of it."""


def can_choose_floor(scaling: Scaling) -> bool:
    """Return whether the user has left the floor to the planner."""
    return "min_replicas" not in scaling.model_fields_set


def with_floor_for_load(plan: Plan, rate_per_s: float, scaling: Scaling) -> Plan:
    """Return a plan that never has fewer replicas than the policy chooses for this load."""
    return _with_floor(plan, running_replicas(plan, rate_per_s, scaling)) if rate_per_s else plan


def with_full_floor(plan: Plan) -> Plan:
    """Return a plan that keeps all its replicas, and so costs as much as its fixed fleet."""
    return _with_floor(plan, {placement.deployment: placement.replicas for placement in plan.placements})


def with_simulated_floor(plan: Plan, scaling: Scaling, judge: Judge, *, has_margin: bool = True) -> Plan:
    """Return a plan that shrinks only as far as its fleet still meets the SLO in a simulation.

    Fewer replicas queue more at equal utilization. `has_margin` allows for the error of estimated timings, which a plan
    within the latency bound has already.
    """
    smallest = {placement.deployment: placement.replicas for placement in plan.placements}
    for replicas in _smaller_fleets(plan, scaling):
        if _latency_s(plan, replicas, scaling, judge, has_margin=has_margin) > plan.workload.latency_s:
            break
        smallest = replicas
    return _with_floor(plan, smallest)


def scaled_down_latency_s(plan: Plan, scaling: Scaling, judge: Judge, *, has_margin: bool) -> float:
    """Return the latency of a smaller fleet that misses the SLO, or 0 if all that the policy may choose meet it."""
    for replicas in reversed(_smaller_fleets(plan, scaling)):
        latency_s = _latency_s(plan, replicas, scaling, judge, has_margin=has_margin)
        if latency_s > plan.workload.latency_s:
            return latency_s
    return 0.0


def max_load_per_s(plan: Plan, replicas: Mapping[str, int], scaling: Scaling) -> float:
    """Return the highest load, up to the peak, for which the policy keeps these replicas."""
    highest = policy.target_utilization(plan, scaling)
    usable = {
        p.deployment: np.array(replicas[p.deployment] * (policy.target_utilization(plan, scaling, p) / highest))
        for p in plan.placements
    }
    return min(plan.workload.rate_per_s, highest * float(fleet_capacity_per_s(plan, usable)))


def _smaller_fleets(plan: Plan, scaling: Scaling) -> list[dict[str, int]]:
    """Return the replicas at falling loads, without the planned ones and without repetitions."""
    fleets = [{placement.deployment: placement.replicas for placement in plan.placements}]
    for fraction in _LOAD_FRACTIONS:
        replicas = running_replicas(plan, fraction * plan.workload.rate_per_s, scaling)
        if replicas != fleets[-1]:
            fleets.append(replicas)
    return fleets[1:]


def _latency_s(plan: Plan, replicas: Mapping[str, int], scaling: Scaling, judge: Judge, *, has_margin: bool) -> float:
    """Simulate a fleet at the highest load for which the policy keeps it."""
    rate_per_s = max_load_per_s(plan, replicas, scaling)
    workload = plan.workload.model_copy(update={"rate_per_s": rate_per_s})
    fleet = resize(plan, replicas).model_copy(update={"workload": workload})
    return judge.latency_s(fleet, judge.error_factors(plan) if has_margin else {})


def _with_floor(plan: Plan, replicas: Mapping[str, int]) -> Plan:
    placements = (
        p.model_copy(update={"min_replicas": min(p.replicas, replicas[p.deployment])}) for p in plan.placements
    )
    return plan.model_copy(update={"placements": tuple(placements)})
