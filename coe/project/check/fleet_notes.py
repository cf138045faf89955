"""Notes on a fleet's reserves: its slow replicas, its cost ceiling, the error that it can absorb, and its standbys."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping

from coe.cost.money import timing_error_factors
from coe.placement.acceptance import describe_late, late_deployments
from coe.placement.fleet import describe_extra_routers
from coe.placement.request import PlanRequest
from coe.placement.schedule import NO_MARGIN
from coe.placement.standbys import needs_standby
from coe.router.fleet import Fleet
from coe.router.scaling import (
    USD_TOLERANCE,
    ceiling_usd_per_hour,
    node_bounds,
    planned_rent_usd_per_hour,
    replicas_for,
    uses_standbys,
    work_per_query_s,
)
from coe.types import SURVIVING_UTILISATION, Placement, Plan, Scaling
from coe.types.hardware import ALWAYS_PAID
from coe.types.notes import Note
from coe.types.plan_parts import Standby
from coe.utils.bisection import bisect

MAX_FACTOR = 10.0
"""The largest slowdown that is worth stating."""


def late_replica_notes(plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield a warning if a plan meets its SLO only because its slowest replicas get so little traffic."""
    if late := late_deployments(plan, request.pins):
        yield Note(
            "slow_replicas",
            f"The plan meets the latency SLO in simulation, but {describe_late(late)}. "
            "To avoid that, allow more of the faster nodes under `machines`.",
        )


def solver_notes(plan: Plan) -> Iterator[Note]:
    """Yield a warning if a plan meets its SLO only at exactly the measured times, or pays for having one router."""
    if plan.solver.lacks_margin:
        yield Note("no_latency_margin", NO_MARGIN)

    if saving := plan.solver.extra_routers_saving:
        remedy = (
            "They listen on all addresses, so they need tokens: run `coe token new --name NAME --add tokens.yaml`, "
            "write `service: {access: {tokens: tokens.yaml}}`, and remove any `service.host`."
        )
        yield Note("extra_routers_are_cheaper", f"{describe_extra_routers(saving)} {remedy}")


def fleet_notes(plan: Plan, scaling: Scaling) -> Iterator[Note]:
    """Yield the ceiling with the error that it absorbs, and the standbys that it cuts short."""
    if all(placement.api is not None for placement in plan.placements):
        return

    is_too_low = _cuts_plan(plan, scaling) or _exceeds_max_cost(plan, scaling)
    yield Note("max_cost_below_plan" if is_too_low else "cost_ceiling", cost_ceiling_line(plan, scaling))

    fleet = Fleet.of(plan, scaling)
    outages = {standby.placement.deployment: _replicas_in_outage(plan, fleet, standby) for standby in plan.standbys}
    cut = {name: replicas for name, replicas in outages.items() if not fleet.can_afford(replicas)}
    if cut:
        yield Note(
            "ceiling_cuts_standby",
            f"At the peak load, the ceiling allows only part of the fallback {' or '.join(cut)}, or none of it. "
            f"To allow it all, {_remedy(plan, max(map(fleet.rent_usd_per_hour, cut.values())))}.",
        )


def standby_notes(plan: Plan, scaling: Scaling, pinned: Collection[str]) -> Iterator[Note]:
    """Name the models that have nowhere to go if their instance type sells out.

    Args:
        plan: An autoscaled plan.
        scaling: Its settings.
        pinned: The models that the key `placement` names.
    """
    covered = {standby.placement.member for standby in plan.standbys}
    by_remedy: dict[str, list[str]] = {}
    for member in plan.lead_members:
        placements = [placement for placement in plan.placements if placement.member == member]
        is_rented = any(plan.offer(placement.node_type).market in ("on_demand", "spot") for placement in placements)
        if is_rented and member not in covered and needs_standby(plan, placements, scaling):
            remedy = _standby_remedy(plan, placements[0], scaling, pinned)
            by_remedy.setdefault(remedy, []).append(placements[0].label)

    for remedy, models in by_remedy.items():
        yield Note("no_standby", f"No standby for {', '.join(models)}, should an instance type sell out: {remedy}.")


def _standby_remedy(plan: Plan, placement: Placement, scaling: Scaling, pinned: Collection[str]) -> str:
    if not uses_standbys(scaling):
        keys = {"policy: reach": scaling.policy != "reach", "rent_beyond_plan: true": not scaling.rent_beyond_plan}
        return f"set {' and '.join(f'`{key}`' for key, is_missing in keys.items() if is_missing)} in `service.scaling`"
    if any(member in pinned for member in placement.members):
        return "allow another instance type in `placement`, without a number of replicas or nodes"

    hardware = "GPU" if plan.offer(placement.node_type).accelerators_per_node else "CPU"
    return f"add another {hardware} instance type that meets the SLO to `machines`"


def cost_ceiling_line(plan: Plan, scaling: Scaling) -> str:
    """Describe the highest rent, and how much slower than planned the models can be within it."""
    ceiling = ceiling_usd_per_hour(plan, scaling)
    planned = planned_rent_usd_per_hour(plan)
    if _exceeds_max_cost(plan, scaling):
        limit = scaling.max_usd_per_hour(planned)
        rejects = (
            f" The peak load needs ${planned:,.2f}, so queries may be rejected." if _cuts_plan(plan, scaling) else ""
        )
        return (
            f"service.scaling.max_cost allows ${limit:,.2f} per hour, but the minimum replicas always run, and rent "
            f"${ceiling:,.2f}.{rejects} List smaller types under `machines`, or {_remedy(plan, max(planned, ceiling))}."
        )
    if _cuts_plan(plan, scaling):
        return (
            f"service.scaling.max_cost allows ${ceiling:,.2f} per hour, but the peak load needs ${planned:,.2f}, so "
            f"queries may be rejected. The costs shown are for the whole plan. To allow it, {_remedy(plan, planned)}."
        )

    factor = math.floor(10 * absorbed_slowdown(plan, scaling) + 0.01) / 10
    text = (
        f"Ceiling: ${ceiling:,.2f} per hour, enough for the peak if models take up to {factor:g}x their planned time."
    )

    errors = timing_error_factors(plan)
    fleet = Fleet.of(plan, scaling)
    replicas = _replicas_at_peak(plan, errors)
    if not errors or _allows(fleet, _max_nodes(plan, scaling), replicas):
        return text

    text += f" The estimates may be off by {max(errors.values()):g}x"
    can_rent = any(nodes.market not in ALWAYS_PAID for nodes in plan.nodes)
    is_limited_by_cost = scaling.max_cost is None or not fleet.can_afford(replicas)
    if scaling.policy != "reach" or not can_rent or not is_limited_by_cost:
        return f"{text}."

    in_place = " in place of any `max_replicas`" if scaling.max_replicas is not None else ""
    return f"{text}: {_remedy(plan, fleet.rent_usd_per_hour(replicas))}{in_place}."


def _exceeds_max_cost(plan: Plan, scaling: Scaling) -> bool:
    limit = scaling.max_usd_per_hour(planned_rent_usd_per_hour(plan))
    return limit is not None and limit < ceiling_usd_per_hour(plan, scaling) - USD_TOLERANCE


def _cuts_plan(plan: Plan, scaling: Scaling) -> bool:
    return ceiling_usd_per_hour(plan, scaling) < planned_rent_usd_per_hour(plan) - USD_TOLERANCE


def absorbed_slowdown(plan: Plan, scaling: Scaling) -> float:
    """Return the factor by which all models can be slower until the largest fleet lacks the throughput for the peak."""
    fleet = Fleet.of(plan, scaling)
    max_nodes = _max_nodes(plan, scaling)

    def is_overloaded(factor: float) -> bool:
        return not _allows(fleet, max_nodes, _replicas_at_peak(plan, dict.fromkeys(fleet.deployments, factor)))

    return bisect(is_overloaded, 0.0, MAX_FACTOR, atol=1e-4).low


def _replicas_at_peak(plan: Plan, slowdowns: Mapping[str, float]) -> dict[str, int]:
    """Return the fewest replicas that keep up with the peak load, given the slowdown of some deployments."""
    replicas = {}
    for placement in plan.placements:
        if placement.api is None:
            work = plan.workload.rate_per_s * work_per_query_s(plan, placement) * slowdowns.get(placement.deployment, 1)
            replicas[placement.deployment] = replicas_for(work / max(SURVIVING_UTILISATION, placement.utilisation))
    return replicas


def _replicas_in_outage(plan: Plan, fleet: Fleet, standby: Standby) -> dict[str, int]:
    """Return the replicas at the peak with one model on its standby. Its planned minimum stays requested."""
    replicas = {standby.placement.deployment: standby.placement.replicas}
    for placement in plan.placements:
        if placement.member == standby.placement.member:
            replicas[placement.deployment] = fleet.deployments[placement.deployment].bounds.minimum
        elif placement.api is None:
            replicas[placement.deployment] = placement.replicas
    return replicas


def _max_nodes(plan: Plan, scaling: Scaling) -> dict[str, int]:
    if not scaling.rent_beyond_plan:
        return {nodes.node_type: nodes.count for nodes in plan.nodes}

    bounds = node_bounds(plan, scaling)
    return {name: min(maximum, plan.offer(name).quota or maximum) for name, (_, maximum) in bounds.items()}


def _allows(fleet: Fleet, max_nodes: Mapping[str, int], replicas: Mapping[str, int]) -> bool:
    """Return whether the replicas are within all limits: their own, those of the node groups, and the ceiling."""
    at_least = {name: max(count, fleet.deployments[name].bounds.minimum) for name, count in replicas.items()}
    has_replicas = all(count <= fleet.deployments[name].bounds.maximum for name, count in at_least.items())
    has_nodes = all(count <= max_nodes.get(name, 0) for name, count in fleet.nodes(at_least).items())
    return has_replicas and has_nodes and fleet.allows(at_least)


def _remedy(plan: Plan, usd_per_hour: float) -> str:
    cents = math.ceil(round(100 * max(usd_per_hour, planned_rent_usd_per_hour(plan)), 6))
    return f"set `service: {{scaling: {{max_cost: ${cents / 100:.2f}/h}}}}`"
