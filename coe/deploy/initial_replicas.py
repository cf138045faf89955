"""Sizes the deployments that a rollout adds to an autoscaling service.

A deployment that already runs keeps its replicas through an update. A new one, such as a model on another instance
type, would start at its minimum and then receive the whole load. It starts with the replicas for that load instead.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence

from ray.serve import Deployment

from coe.router.balancing import ROUTER
from coe.router.scaling import Bounds
from coe.serving.cluster.deployment_names import planned_name, prefix_of, with_prefix
from coe.serving.cluster.private_api import autoscaling_config
from coe.types import Plan


def sized_for_current_load(
    before: Sequence[Deployment], after: Sequence[Deployment], replicas: Mapping[str, int]
) -> dict[str, int]:
    """Return the initial replicas of the autoscaling deployments that are new in `after`.

    Args:
        before: The running deployments.
        after: The deployments of the new version.
        replicas: The running replicas of `before`, by deployment.
    """
    running = {deployment.name for deployment in before}
    added = [d for d in after if d.name not in running and autoscaling_config(d) is not None]
    if not added or (old_plan := _plan_of(before)) is None or (new_plan := _plan_of(after)) is None:
        return {}

    own_replicas = with_prefix(prefix_of(added[0].name), replicas)
    share_of_plan = _provisioned_load_per_s(old_plan, own_replicas) / new_plan.workload.rate_per_s
    planned = {placement.deployment: placement.replicas for placement in new_plan.placements}

    initial = {}
    for deployment in added:
        config = autoscaling_config(deployment)
        needed = math.ceil(round(share_of_plan * planned.get(planned_name(deployment.name), 0), 6))  # 0 for a standby
        initial[deployment.name] = Bounds(config.min_replicas, config.max_replicas).clamp(needed)
    return initial


def starting_at(deployment: Deployment, replicas: int) -> Deployment:
    """Return a copy of an autoscaling deployment that starts with this many replicas."""
    config = autoscaling_config(deployment).model_copy(update={"initial_replicas": replicas})
    return deployment.options(autoscaling_config=config)


def _provisioned_load_per_s(plan: Plan, replicas: Mapping[str, int]) -> float:
    """Return the load that all running models have replicas for, or 0 if every model is at zero."""
    shares: defaultdict[str, float] = defaultdict(float)
    for placement in plan.all_placements:
        traffic = 1.0 if placement.is_standby else placement.traffic
        if placement.api is None and traffic and replicas.get(placement.deployment):
            shares[placement.member] += traffic * replicas[placement.deployment] / placement.replicas
    return plan.workload.rate_per_s * min(shares.values(), default=0.0)


def _plan_of(deployments: Sequence[Deployment]) -> Plan | None:
    """Return the plan in the router's `user_config`, or None if there is none."""
    config = next(
        (deployment.user_config for deployment in deployments if planned_name(deployment.name) == ROUTER), None
    )
    return Plan.model_validate(config["plan"]) if config and "plan" in config else None
