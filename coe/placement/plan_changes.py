"""Decides whether a new plan should replace a running one unattended."""

from __future__ import annotations

from coe.cost.money import SAME, fees_usd_per_hour, monthly
from coe.errors import InvalidInput
from coe.ledger.report.speeds import TOLERANCE
from coe.placement.request import PlanRequest
from coe.placement.simulator import verify
from coe.placement.trials import untried_type
from coe.types import Plan, Profiles

_MAX_BUSY = 0.98
"""A busier deployment may be overloaded, which a short simulation does not show in the latency."""


def is_needless(plan: Plan, running: Plan, request: PlanRequest) -> bool:
    """Return whether a plan only rearranges a fixed fleet that meets its SLO with the request's measurements.

    Such a change saves nothing, and its new batch sizes and shares have not been measured.
    """
    is_certified = any(cascade.tiers == running.cascade.unmonitored.tiers for cascade in request.cascades)
    if request.scaling is not None or not is_certified or _fleet_and_load(plan) != _fleet_and_load(running):
        return False

    # Times and shares may each rise by the tolerance before a check reacts.
    rate_per_s = (1 + TOLERANCE) ** 2 * running.workload.rate_per_s
    busier = running.model_copy(update={"workload": running.workload.model_copy(update={"rate_per_s": rate_per_s})})
    try:
        verdict = verify.judged(busier, request.profiles, request.sample)
    except InvalidInput:  # the project has lost a model or a device
        return False
    return verdict.kept and verdict.busiest <= _MAX_BUSY


def _fleet_and_load(plan: Plan) -> tuple[object, ...]:
    nodes = {nodes.node_type: nodes.count for nodes in plan.nodes}
    servers = {placement.member: placement.servers for placement in plan.placements if placement.api}
    fees_usd = round(fees_usd_per_hour(plan), 6)
    return nodes, servers, fees_usd, plan.workload.rate_per_s, plan.workload.latency_s


def missing_evidence(plan: Plan, running: Plan, estimates: Profiles) -> str:
    """Return what a new plan should wait for, or an empty string. A fleet grows on its own types at once.

    Args:
        plan: The new plan, with the service's measurements.
        running: The plan that it would replace.
        estimates: The profiles without any correction.
    """
    if (node_type := untried_type(plan, running, estimates)) is not None:
        return f"timings on {node_type}"

    # The nodes that a faster model frees may be needed for escalations that only the peak shows.
    is_cheaper = monthly(plan).usd < (1 - SAME) * monthly(running).usd
    if is_cheaper and (plan.observations is None or not plan.observations.observed_rows):
        return "a whole daily cycle with its peak within the planned load"
    return ""


def describe_risk(missing: str) -> str:
    """Return the warning for a result of `missing_evidence`."""
    return f"The new plan may miss the SLO, because its evidence lacks {missing}."
