"""Floors: the replicas that an autoscaled plan keeps at any load, in order to meet its latency SLO."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from coe.router import scaling as policy
from coe.scheduler.acceptance import Judge
from coe.simulator.month import fleet_capacity_per_s, resize
from coe.types import Plan, Scaling

_LOAD_FRACTIONS = tuple(0.8**step for step in range(22))
"""The loads at which smaller fleets are simulated, from the peak to 1% of it."""


def can_choose_floor(scaling: Scaling) -> bool:
    """Return whether the user has left the floor to the planner."""
    return "min_replicas" not in scaling.model_fields_set


def with_floor_for_load(plan: Plan, rate_per_s: float, scaling: Scaling) -> Plan:
    """Return a plan that never has fewer replicas than the policy chooses for this load."""
    return _with_floor(plan, _replicas_for_load(plan, rate_per_s, scaling)) if rate_per_s else plan


def with_full_floor(plan: Plan) -> Plan:
    """Return a plan that keeps all its replicas, and so costs as much as its fixed fleet."""
    return _with_floor(plan, {placement.deployment: placement.replicas for placement in plan.placements})


def with_simulated_floor(plan: Plan, scaling: Scaling, judge: Judge) -> Plan:
    """Return a plan that shrinks only as far as its fleet still meets the SLO in a simulation.

    A plan that the simulator sized has no latency bound to rely on, and fewer replicas queue more at equal utilization.
    """
    peak_per_s = plan.workload.rate_per_s
    slowdowns = judge.error_factors(plan)
    smallest = {placement.deployment: placement.replicas for placement in plan.placements}

    for fraction in _LOAD_FRACTIONS:
        replicas = _replicas_for_load(plan, fraction * peak_per_s, scaling)
        if replicas == smallest:
            continue

        # The policy keeps these replicas up to this load.
        capacity_per_s = float(fleet_capacity_per_s(plan, {name: np.array(count) for name, count in replicas.items()}))
        rate_per_s = min(peak_per_s, policy.target_utilization(plan, scaling) * capacity_per_s)

        workload = plan.workload.model_copy(update={"rate_per_s": rate_per_s})
        fleet = resize(plan, replicas).model_copy(update={"workload": workload})
        if judge.latency_s(fleet, slowdowns) > workload.latency_s:
            break
        smallest = replicas
    return _with_floor(plan, smallest)


def _replicas_for_load(plan: Plan, rate_per_s: float, scaling: Scaling) -> dict[str, int]:
    return {p.deployment: max(1, int(policy.replicas_for_load(plan, p, rate_per_s, scaling))) for p in plan.placements}


def _with_floor(plan: Plan, replicas: Mapping[str, int]) -> Plan:
    placements = (
        p.model_copy(update={"min_replicas": min(p.replicas, replicas[p.deployment])}) for p in plan.placements
    )
    return plan.model_copy(update={"placements": tuple(placements)})
