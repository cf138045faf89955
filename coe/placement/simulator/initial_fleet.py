"""The replicas and nodes with which a simulation starts."""

from __future__ import annotations

import numpy as np

from coe.placement.simulator.inputs import SimulationInputs
from coe.router.scaling import nodes_for_replicas, replicas_for_load
from coe.types import IntArray, Plan
from coe.types.quotas import exceeded_limits, family_limits


def initial_fleet(setting: SimulationInputs) -> Plan:
    """Return the plan with the replica and node counts of the start.

    A fixed fleet is the plan's. An autoscaling service starts at its minimum if the scenario is cold. Otherwise it has
    been running for a while, and has the replicas for the load of the first look-back period.
    """
    plan = setting.plan
    scaling = setting.scenario.scaling
    if scaling is None:
        return plan

    rate_per_s = 0.0
    if not setting.scenario.is_cold:
        period_s = min(scaling.look_back_s, max(float(setting.arrival_s[-1]), scaling.interval_s))
        rate_per_s = np.count_nonzero(setting.arrival_s <= period_s) / period_s

    replicas = {p.deployment: replicas_for_load(plan, p, rate_per_s, scaling) for p in plan.placements}
    replicas = _within_quotas(plan, replicas)
    counts = nodes_for_replicas(plan, replicas)

    placements = tuple(p.model_copy(update={"replicas": int(replicas[p.deployment])}) for p in plan.placements)
    nodes = tuple(n.model_copy(update={"count": int(counts[n.node_type])}) for n in plan.nodes)
    return plan.model_copy(update={"placements": placements, "nodes": nodes})


def _within_quotas(plan: Plan, replicas: dict[str, IntArray]) -> dict[str, IntArray]:
    """Limit the replicas on instance types that would exceed their quota to the planned counts, which fit it."""
    limited = dict(replicas)
    fleet = {node_type: int(nodes) for node_type, nodes in nodes_for_replicas(plan, replicas).items()}
    in_full_family = {name for limit in exceeded_limits(family_limits(plan.offers), fleet) for name in limit.per_node}

    for node_type, nodes in fleet.items():
        quota = plan.offer(node_type).quota
        if (quota is None or nodes <= quota) and node_type not in in_full_family:
            continue

        for placement in plan.placements:
            if placement.node_type == node_type:
                limited[placement.deployment] = np.minimum(replicas[placement.deployment], placement.replicas)

    return limited
