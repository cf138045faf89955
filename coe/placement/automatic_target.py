"""`target_utilization: auto`: each model keeps the headroom that its measurements leave a need for.

A model's time and its share of the queries may each rise by `TOLERANCE` before a check reacts, and its time has a
measured error. Its replicas must carry all three during the largest measured burst, and meet the SLO with one of them.
The scheduler adds what random arrivals and the stated failures need, as for any target. Whatever has not been measured
keeps the default.

The rule is the same for fixed fleets, autoscaled fleets and baselines. Only a trace replaces it, because a replay tests
the target directly (`coe.placement.headroom`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace

from coe.errors import Infeasible
from coe.ledger.report.speeds import TOLERANCE
from coe.placement.headroom import has_target_from_trace
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.simulator import verify
from coe.placement.stored_timings import shows_throughput
from coe.router.scaling import target_utilization
from coe.types import Placement, Plan
from coe.types.observations import Observations, ObservedTiming

AUTOMATIC_TARGET = "automatic target"
"""The key in `Plan.inputs` of the chosen targets."""
STEP = 0.05
"""The amount by which a model's utilization falls if the SLO needs more headroom."""

Targets = dict[str, float]
"""The target utilization of each model that may exceed the default."""


def may_raise_target(request: PlanRequest, observations: Observations | None) -> bool:
    """Return whether the measurements may replace a request's default target, whatever its plan."""
    scaling = request.scaling
    has_own_target = scaling is not None and (scaling.policy != "reach" or scaling.target_utilization is not None)
    if has_own_target or has_target_from_trace(request) or any(pin.replicas for pin in request.pins):
        return False

    # The capacity of links and of the user's own deployments is not measured closely enough.
    if request.workload.sites is not None or any(price.servers for price in request.prices.apis):
        return False

    # The service must have shown a whole daily cycle, whose bursts leave room for a higher target.
    if observations is None or not observations.observed_rows:
        return False
    return _max_utilization(0.0, request, observations) > request.workload.target_utilisation


def automatic_targets(request: PlanRequest, observations: Observations | None) -> Targets:
    """Return the highest targets that the evidence supports.

    Each model starts at the target for its best-measured device. Targets fall until the resulting plan is safe.
    """
    if observations is None or not may_raise_target(request, observations):
        return {}

    by_error = sorted(_own_timings(observations), key=lambda timing: -timing.error)
    targets = {timing.member: _max_utilization(timing.error, request, observations) for timing in by_error}

    default = request.workload.target_utilisation
    priced = replace(request.for_price_only(), load=request.load if request.scaling else None, progress=None)
    while targets := {member: target for member, target in sorted(targets.items()) if target > default}:
        try:
            plan = schedule(replace(priced, member_targets=targets))
        except Infeasible:
            return {}

        lowered = _lowered_targets(plan, targets, request, observations)
        if not lowered:
            break
        targets |= lowered
    return targets


def describe_targets(targets: Mapping[str, float]) -> str:
    """Name each model's target: ``82% for large, 75% for small``."""
    return ", ".join(f"{target:.0%} for {member}" for member, target in targets.items())


def _lowered_targets(plan: Plan, targets: Targets, request: PlanRequest, observations: Observations) -> Targets:
    """Return lower targets for the models that a plan loads beyond their evidence, or beyond what the SLO allows."""
    default = request.workload.target_utilisation
    raised = [(p, member) for p in plan.placements for member in p.members if member in targets]
    peaks = [(p, member, min(_highest_utilization(plan, p, request), targets[member])) for p, member in raised]
    loads = [(p, member, utilization) for p, member, utilization in peaks if utilization > default]

    unsupported = {}
    for placement, member, utilization in loads:
        supported = _max_utilization(_error_of(member, placement, plan, observations), request, observations)
        if utilization > supported:
            unsupported[member] = supported

    if unsupported or not loads or _meets_slo_with_more_work(plan, request, observations):
        return unsupported

    busiest = max(utilization for _, _, utilization in loads)
    ceiling = round(busiest - STEP, 2)
    return {member: ceiling for _, member, utilization in loads if utilization > ceiling}


def _highest_utilization(plan: Plan, placement: Placement, request: PlanRequest) -> float:
    """Return a deployment's utilization at the peak, or its target if autoscaling may fill fewer replicas to that."""
    if request.scaling is None or placement.replicas == 1:
        return placement.utilisation
    return target_utilization(plan, request.scaling, placement)


def _own_timings(observations: Observations) -> list[ObservedTiming]:
    return [timing for timing in observations.timings if not timing.is_inherited]


def _error_of(member: str, placement: Placement, plan: Plan, observations: Observations) -> float:
    """Return the error of a model's time in a deployment's full batches; infinite if they have not been measured."""
    for timing in _own_timings(observations):
        is_same = (timing.member, timing.accelerator) == (member, plan.device(placement).accelerator)
        if is_same and shows_throughput(timing, placement.batch_size):
            return timing.error
    return math.inf


def _burst_factor(request: PlanRequest, observations: Observations) -> float:
    return max(1.0, observations.burst_per_s / request.workload.rate_per_s)


def _max_utilization(error: float, request: PlanRequest, observations: Observations) -> float:
    work = (1 + TOLERANCE) ** 2 * (1 + error) * _burst_factor(request, observations)
    return math.floor(100 / work) / 100


def _meets_slo_with_more_work(plan: Plan, request: PlanRequest, observations: Observations) -> bool:
    rate_per_s = (1 + TOLERANCE) * _burst_factor(request, observations) * plan.workload.rate_per_s
    busier = plan.model_copy(update={"workload": plan.workload.model_copy(update={"rate_per_s": rate_per_s})})
    return verify.judged(busier, request.profiles, request.sample).kept
