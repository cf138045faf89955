"""Connects the autoscaling policies of `coe.router.scaling` to Ray Serve.

Serve only knows the calls in flight, so the routers measure the work and report it with `record_autoscaling_stats`.
Serve collects such reports only from deployments with an autoscaling config, so the routers have one even if their
number is fixed. Under either policy, routers follow their CPU time.

The policies run in Serve's controller, so `coe` must be installed on the head node.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any

from ray.serve.autoscaling_policy import replica_queue_length_autoscaling_policy
from ray.serve.config import AutoscalingConfig

from coe.router import balancing
from coe.router.fleet import Fleet, needs_fleet_policy
from coe.router.scaling import Bounds, ReplicaPolicy, Sizing, replica_bounds, replicas_for
from coe.serving.cluster.deployment_names import planned_name, prefix_of
from coe.serving.fleet_state import Observation, decide_in_fleet
from coe.serving.reported_work import NO_SHORTAGE, OBTAINABLE, store_work, stored_work
from coe.serving.takeover import Progress, takeover_of
from coe.utils.moved_modules import renamed

if TYPE_CHECKING:
    from ray.serve.config import AutoscalingContext

    from coe.types import Placement, Plan, Scaling
else:
    __getattr__ = partial(renamed, __name__)

ROUTER = balancing.ROUTER

MODEL_WORK = "coe_full_batch_s:"
"""In a router's report, followed by a deployment's name: the replica-seconds of work that have arrived so far."""
ROUTER_WORK = "coe_work_s:router"
"""In a router's report: its CPU seconds so far, divided by the target utilization."""

MODEL_POLICY = "coe.serving.scaling_policy:models"
TAKEOVER_POLICY = "coe.serving.scaling_policy:models_after_takeover"
ROUTER_POLICY = "coe.serving.scaling_policy:routers"

Decision = tuple[int, dict[str, Any]]
"""The number of replicas, and the state that Serve passes to the policy's next call."""


# --- In Serve's controller ---


def routers(context: AutoscalingContext) -> Decision:
    """Decide the number of routers, and pass their report on to the models' policies."""
    metrics = context.raw_metrics or {}
    now_s = context.current_time or 0.0

    # A router that has just started has few readings, whose noise must not count as a peak.
    min_span_s = context.config.look_back_period_s / 2
    work = {
        name.removeprefix(MODEL_WORK): work_per_s
        for name, sums in metrics.items()
        if name.startswith(MODEL_WORK) and (work_per_s := rate(sums.values(), min_span_s)) is not None
    }
    store_work(_cascade_of(context), work | _shortages(metrics), now_s)

    busy_routers = rate(metrics.get(ROUTER_WORK, {}).values())
    if busy_routers is None:
        return context.target_num_replicas, {}
    return replicas_for(busy_routers), {}


def _cascade_of(context: AutoscalingContext) -> str:
    """Return the key under which the policies of one cascade share their state."""
    application = context.app_name or ""
    prefix = prefix_of(context.deployment_name)
    return f"{application}/{prefix}" if prefix else application


def _shortages(metrics: Mapping[str, Mapping[Any, Sequence[Any]]]) -> dict[str, float]:
    """Return the latest report of obtainable replicas for each deployment that has a shortage."""
    shortages = {}
    for name, by_router in metrics.items():
        if name.startswith(OBTAINABLE) and (readings := [series[-1] for series in by_router.values() if series]):
            shortages[name] = max(readings, key=lambda reading: reading.timestamp).value
    return {name: replicas for name, replicas in shortages.items() if replicas != NO_SHORTAGE}


def models(context: AutoscalingContext) -> Decision:
    """Decide the replicas of a model's deployment."""
    settings = context.config.policy.policy_kwargs
    application = _cascade_of(context)
    name = planned_name(context.deployment_name)
    now_s = context.current_time or 0.0
    bounds = Bounds(context.capacity_adjusted_min_replicas, context.capacity_adjusted_max_replicas)

    if "fleet" in settings:
        seen = Observation(now_s, context.target_num_replicas, context.current_num_replicas, bounds)
        is_new = "has_run" not in context.policy_state
        replicas = decide_in_fleet(application, name, settings["fleet"], seen, is_new=is_new)
        return replicas, {"has_run": True}

    policy = context.policy_state.get("policy")
    if policy is None:
        policy = ReplicaPolicy(Sizing(**settings["sizing"]), settings["upscale_delay_s"], settings["peak_window_s"])

    work = stored_work(application, name, now_s)
    return policy.decide(now_s, context.target_num_replicas, work, bounds), {"policy": policy}


def models_after_takeover(context: AutoscalingContext) -> Decision:
    """Keep a model's planned replicas until its cluster has taken over the traffic, and then follow the load."""
    settings = context.config.policy.policy_kwargs
    if "has_taken_over" not in context.policy_state and (replicas := _held_replicas(context)) is not None:
        return replicas, {"is_taking_over": True}

    policy = models if "sizing" in settings else replica_queue_length_autoscaling_policy
    desired, state = policy(context)
    return math.ceil(desired), state | {"has_taken_over": True}


def _held_replicas(context: AutoscalingContext) -> int | None:
    application = _cascade_of(context)
    name = planned_name(context.deployment_name)
    now_s = context.current_time or 0.0

    obtainable = stored_work(application, OBTAINABLE + name, now_s)
    progress = Progress(
        target=context.target_num_replicas,
        ready=context.current_num_replicas,
        has_queries=bool(stored_work(application, name, now_s) or context.total_num_requests),
        obtainable=None if obtainable is None else int(obtainable),
    )

    fleet_json = context.config.policy.policy_kwargs["takeover"]
    is_new = "is_taking_over" not in context.policy_state
    return takeover_of(application, name, fleet_json, now_s, is_new=is_new).decide(now_s, name, progress)


def rate(sums: Iterable[Sequence[Any]], min_span_s: float = 0.0) -> float | None:
    """Return the increase per second of all routers' sums, or None if no router has reported twice."""
    rates = []
    for series in sums:
        if len(series) >= 2 and (span_s := series[-1].timestamp - series[0].timestamp) > 0:
            rates.append((series[-1].value - series[0].value) / max(span_s, min_span_s))
    return sum(rates) if rates else None


# --- Deployment options ---


def member_options(
    plan: Plan, placement: Placement, scaling: Scaling | None, build_id: str = "", *, starts_at_plan: bool = False
) -> dict[str, Any]:
    """Return the deployment options for a model's number of replicas.

    By default there is no `initial_replicas`, to which Serve would return with every update. A new deployment starts at
    its minimum, and a running one keeps its replicas.

    Args:
        plan: The plan.
        placement: One of its placements.
        scaling: The autoscaling settings; None for a fixed fleet.
        build_id: A value that makes Serve register the policy again if it changes. No replica restarts.
        starts_at_plan: Whether to start with the planned replicas instead, and keep them until queries arrive.
    """
    if scaling is None or placement.api is not None:
        return {"num_replicas": placement.replicas}

    minimum, maximum = replica_bounds(plan, placement, scaling)
    start = {}
    if starts_at_plan and not placement.is_standby:
        start["initial_replicas"] = Bounds(minimum, maximum).clamp(placement.replicas)

    settings: dict[str, Any] = {"build_id": build_id}
    policy: dict[str, Any] = {"policy_kwargs": settings}
    if starts_at_plan:
        settings["takeover"] = Fleet.of(plan, scaling).model_dump_json()
        policy["policy_function"] = TAKEOVER_POLICY
    if scaling.policy == "ongoing":
        return _autoscaling_options(scaling, minimum, maximum, policy=policy, **start)

    settings["sizing"] = asdict(Sizing.of(plan, placement, scaling))
    settings["upscale_delay_s"] = scaling.upscale_delay_s
    settings["peak_window_s"] = scaling.effective_peak_window_s
    if needs_fleet_policy(plan, scaling):
        settings["fleet"] = Fleet.of(plan, scaling).model_dump_json()
    policy.setdefault("policy_function", MODEL_POLICY)

    # `ReplicaPolicy` applies the delays itself.
    return _autoscaling_options(
        scaling, minimum, maximum, policy=policy, upscale_delay_s=0.0, downscale_delay_s=0.0, **start
    )


def router_options(plan: Plan, scaling: Scaling | None, max_routers: int, build_id: str = "") -> dict[str, Any]:
    """Return the deployment options for the number of routers, which never falls below the plan's."""
    planned = plan.router.replicas
    if scaling is None or (scaling.policy == "ongoing" and max_routers == planned):
        return {"num_replicas": planned}

    policy = {"policy_function": ROUTER_POLICY, "policy_kwargs": {"build_id": build_id}}
    return _autoscaling_options(scaling, planned, max_routers, policy=policy)


def _autoscaling_options(scaling: Scaling, minimum: int, maximum: int, **overrides: Any) -> dict[str, Any]:
    settings: dict[str, Any] = {
        "min_replicas": minimum,
        "max_replicas": maximum,
        "target_ongoing_requests": scaling.target_ongoing_requests,
        "metrics_interval_s": scaling.interval_s,
        "look_back_period_s": scaling.look_back_s,
        "upscale_delay_s": scaling.upscale_delay_s,
        "downscale_delay_s": scaling.downscale_delay_s,
    }
    with warnings.catch_warnings():
        # Ray 2.60 deprecates metrics_interval_s in favor of environment variables that it does not read yet.
        warnings.simplefilter("ignore", DeprecationWarning)
        return {"autoscaling_config": AutoscalingConfig(**settings | overrides)}
