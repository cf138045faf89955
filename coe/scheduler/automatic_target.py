"""`target_utilization: auto`: a fixed fleet keeps the headroom that its measurements leave a need for.

A model's time and its share of the queries may each rise by `TOLERANCE` before a check reacts, and its time has a
measured error. The fleet must carry all three at once, and meet the SLO with one of them. The scheduler adds what
random arrivals and the stated failures need, as for any target. Whatever has not been measured keeps the default.
"""

from __future__ import annotations

from dataclasses import replace

from coe.errors import Infeasible
from coe.report.speeds import TOLERANCE
from coe.scheduler.request import PlanRequest
from coe.scheduler.schedule import schedule
from coe.scheduler.stored_timings import shows_throughput
from coe.simulator import verify
from coe.types import Placement, Plan
from coe.types.observations import Observations

AUTOMATIC_TARGET = "automatic target"
"""The key in `Plan.inputs` of the chosen target."""
TARGETS = (0.8, 0.75, 0.7)
MAX_BIN_S = 60.0
"""A recorded load with longer bins hides its bursts."""


def obstacle(request: PlanRequest, observations: Observations | None) -> str:
    """Return the reason why a request keeps the default target, whatever its plan; otherwise an empty string."""
    if request.scaling is not None:
        return "an autoscaled service has a target of its own"
    if request.load is not None and request.load.kind == "trace" and request.load.bin_s > MAX_BIN_S:
        return "a load in bins of over a minute hides its bursts"
    if any(pin.replicas for pin in request.pins):
        return "`placement` fixes the number of replicas"
    if request.workload.sites is not None or any(price.servers for price in request.prices.apis):
        return "the capacity of links and of your own deployments is not measured closely enough"
    if observations is None or not observations.observed_rows:
        return "the service has yet to show a whole daily cycle, with its peak within the planned load"
    return ""


def automatic_target(request: PlanRequest, observations: Observations | None) -> float | None:
    """Return the highest target for the models that the evidence supports, or None for the request's own."""
    if observations is None or obstacle(request, observations):
        return None

    default = request.workload.target_utilisation
    at_peak = replace(request.for_price_only(), load=None, progress=None)
    for target in TARGETS:
        try:
            plan = schedule(replace(at_peak, model_utilization=target))
        except Infeasible:
            return None

        is_covered = all(
            p.utilisation <= max(default, _max_utilization(plan, p, observations)) for p in plan.placements
        )
        if is_covered and _meets_slo_with_more_work(plan, request):
            return target
    return None


def _max_utilization(plan: Plan, placement: Placement, observations: Observations) -> float:
    """Return the highest utilization that a deployment's measurements support; 0 without any of full batches."""
    errors = [
        timing.error
        for timing in observations.timings
        if timing.member in placement.members
        and timing.accelerator == plan.device(placement).accelerator
        and shows_throughput(timing, placement.batch_size)
        and not timing.is_inherited
    ]
    return 1 / ((1 + TOLERANCE) ** 2 * (1 + max(errors))) if len(errors) == len(placement.members) else 0.0


def _meets_slo_with_more_work(plan: Plan, request: PlanRequest) -> bool:
    workload = plan.workload.model_copy(update={"rate_per_s": (1 + TOLERANCE) * plan.workload.rate_per_s})
    busier = plan.model_copy(update={"workload": workload})
    return verify.judged(busier, request.profiles, request.sample, workload.latency_s).kept
