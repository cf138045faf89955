"""The joint planner: from the projects' separate plans to a `FleetPlan`.

1. Each project gets the layouts that pass short simulations. One that is running unchanged has only its plan.
2. The program picks the cheapest combination.
3. Each pick is simulated. One that fails must be faster in the next round, and is dropped after a few.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import SAME, dollars, monthly
from coe.cost.paid_capacity import paid_usd_per_hour
from coe.errors import Infeasible
from coe.placement.acceptance import Judge
from coe.placement.joint.layouts import Layout, cascades_to_try, plan_layout, shared_offers, slot_layouts
from coe.placement.joint.month import Rental, load_levels, separate_rental, shared_nodes, shared_rental
from coe.placement.joint.program import Choice, Options, choose
from coe.placement.joint.tenant_plans import completed, screened, simulated_plan
from coe.placement.request import PlanRequest
from coe.types import FloatArray, Offer, Plan, PlannedNodes
from coe.types.fleets import FleetPlan, FleetSaving, TenantPlan

_MAX_FAILURES = 4
_SPEEDUP = 0.8
"""The factor on a failed layout's estimated latency."""


@dataclass(frozen=True)
class Tenant:
    """One project of a fleet.

    Attributes:
        request: Its request for a plan.
        alone: Its separate plan.
        fixed: The plan that it must keep, if any.
        inputs: See `TenantPlan.inputs`.
        is_baseline: Whether only the request's cascades are tried, without monitoring.
    """

    request: PlanRequest
    alone: Plan
    fixed: Plan | None = None
    inputs: str = ""
    is_baseline: bool = False


@dataclass(frozen=True)
class _Placed:
    plans: Sequence[Plan]
    head: str
    rental: Rental


def plan_fleet(
    name: str, tenants: Mapping[str, Tenant], *, has_saving: bool = True, may_cost_more: bool = False
) -> FleetPlan:
    """Return the cheapest fleet that was found for several projects, which costs no more than their separate plans.

    Args:
        name: The fleet's name.
        tenants: The projects, by folder.
        has_saving: Whether to plan their baselines too, for the sources of the saving.
        may_cost_more: Whether to accept a higher cost, because the user has fixed some plans.

    Raises:
        Infeasible: The projects fit on no fleet, or only on one that costs more than their separate plans.
    """
    projects = list(tenants.values())
    offers = _all_offers(projects)
    separate = separate_rental([tenant.alone for tenant in projects], offers)

    placed = _place(projects, offers)
    if placed is None:
        raise _no_room(tenants, separate)

    is_dearer = not separate.exceeds_quota and placed.rental.invoice_usd > (1 + SAME) * separate.invoice_usd
    if is_dearer and not may_cost_more:
        raise _dearer_than_separate(placed.rental, separate)

    parts = {}
    for (folder, tenant), plan in zip(tenants.items(), placed.plans, strict=True):
        plan = tenant.fixed or completed(plan, tenant.request, tenant.alone)
        parts[folder] = TenantPlan(plan=plan, alone_usd=monthly(tenant.alone).usd, inputs=tenant.inputs)

    peak = placed.rental.peak
    at_rest = shared_nodes(placed.plans, [tenant.request for tenant in projects], [np.zeros(1)] * len(projects))
    return FleetPlan(
        name=name,
        tenants=parts,
        nodes=tuple(PlannedNodes.of(offer, count) for offer in offers if (count := peak.get(offer.node_type))),
        min_nodes={node_type: int(nodes[0]) for node_type, nodes in at_rest.items()},
        head=placed.head,
        offers=tuple(offer for offer in offers if peak.get(offer.node_type) or offer.paid),
        usd=placed.rental.usd,
        separate_usd=None if separate.exceeds_quota else separate.usd,
        saving=_saving(projects, offers, placed) if has_saving else None,
    )


def _all_offers(tenants: Sequence[Tenant]) -> tuple[Offer, ...]:
    """Return the listed instance types, and those that plans have added for their routers."""
    listed = [offer for tenant in tenants for offer in tenant.request.prices.offers]
    planned = [offer for tenant in tenants for plan in (tenant.alone, tenant.fixed) if plan for offer in plan.offers]

    offers: dict[str, Offer] = {}
    for offer in (*listed, *planned):
        offers.setdefault(offer.node_type, offer)
    return tuple(offers.values())


def _place(tenants: Sequence[Tenant], offers: Sequence[Offer]) -> _Placed | None:
    """Return the cheapest plans that all pass their simulations, or None."""
    finished = [plan for tenant in tenants for plan in (tenant.alone, tenant.fixed) if plan]
    shared = shared_offers(offers, finished)
    rentable = [o for o in offers if o in shared or any(o.node_type in plan.node_counts for plan in finished)]

    requests = [_slot_request(tenant, shared) for tenant in tenants]
    judges = [Judge(request) for request in requests]
    weights, loads = load_levels(requests)
    options = [
        Options(tenant.request.workload, _layouts(tenant, request, load, judge), is_fixed=tenant.fixed is not None)
        for tenant, request, load, judge in zip(tenants, requests, loads, judges, strict=True)
    ]

    def search(weights: FloatArray) -> _Placed | None:
        chosen = None
        while chosen := choose(options, rentable, weights, chosen):
            plans = []
            for number, (tenant, choice) in enumerate(zip(tenants, chosen.choices, strict=True)):
                request, judge = requests[number], judges[number]
                if plan := tenant.fixed or simulated_plan(choice, chosen.head, request, tenant.alone, judge):
                    plans.append(plan)
                else:
                    options[number] = _after_failure(options[number], choice)

            if len(plans) == len(tenants):
                rental = shared_rental(plans, [tenant.request for tenant in tenants], offers)
                return None if rental.exceeds_quota else _Placed(plans, chosen.head.offer.node_type, rental)
        return None

    # The program does not know the floors that simulations give autoscaled plans, so the fixed fleet may cost less.
    found = [search(np.ones(1))]
    if len(weights) > 1:
        found.append(search(weights))
    return min(filter(None, found), key=lambda placed: placed.rental.invoice_usd, default=None)


def _slot_request(tenant: Tenant, offers: tuple[Offer, ...]) -> PlanRequest:
    """Return a project's request on the shared instance types, with the headroom that its autoscaling needs."""
    request = tenant.request
    request = replace(request, prices=request.prices.model_copy(update={"offers": offers}), progress=None)
    if request.scaling is None:
        return request

    chosen = min(request.workload.target_utilisation, tenant.alone.workload.target_utilisation)
    return replace(request, model_utilization=request.scaling.target_utilization or chosen)


def _layouts(tenant: Tenant, request: PlanRequest, rate_per_s: FloatArray, judge: Judge) -> list[Layout]:
    if tenant.fixed is not None:
        return [plan_layout(tenant.fixed, request, rate_per_s)]

    alone = tenant.alone
    cascades = request.cascades if tenant.is_baseline else cascades_to_try(request, alone)
    layouts = [screened(layout, judge) for cascade in cascades for layout in slot_layouts(cascade, request, rate_per_s)]

    is_own_baseline = alone.cascade.tiers == cascades[0].tiers and request.profiles is not request.baseline_profiles
    if is_own_baseline or not tenant.is_baseline:
        layouts.append(plan_layout(alone, request, rate_per_s))
    return layouts


def _after_failure(options: Options, choice: Choice) -> Options:
    """Return the options in which a failed layout must be faster. One that cannot be, such as a plan, is dropped."""
    failed = choice.layout
    layouts = [layout for layout in options.layouts if layout is not failed]

    latency_s = sum(part.latency_s for part in choice.parts)
    if latency_s and failed.failures + 1 < _MAX_FAILURES:
        layouts.append(replace(failed, max_latency_s=_SPEEDUP * latency_s, failures=failed.failures + 1))
    return replace(options, layouts=layouts)


# --- The sources of the saving ---


def _saving(tenants: Sequence[Tenant], offers: Sequence[Offer], placed: _Placed) -> FleetSaving | None:
    """Plan the baselines on shared nodes, as they run today and in the planned precisions."""
    baselines_usd = [_baseline_usd(tenant.alone) for tenant in tenants]
    if None in baselines_usd or paid_usd_per_hour(offers):  # each baseline would count on the same paid nodes
        return None

    singles = [
        Tenant(tenant.request.for_single_models(tenant.alone.baseline.member), tenant.alone, is_baseline=True)
        for tenant in tenants
        if tenant.alone.baseline is not None
    ]
    pairs = zip(placed.plans, singles, strict=True)
    has_cascades = any(plan.cascade.tiers != single.request.cascades[0].tiers for plan, single in pairs)
    tuned = _place(singles, offers) if has_cascades else placed

    today = tuned
    if any(single.request.baseline_profiles for single in singles):
        today = _place([replace(single, request=single.request.as_run_today()) for single in singles], offers)
    if tuned is None or today is None:
        return None

    baseline_usd = sum(filter(None, baselines_usd))
    return FleetSaving(
        baseline_usd=baseline_usd,
        sharing_usd=baseline_usd - today.rental.usd,
        precision_usd=today.rental.usd - tuned.rental.usd,
        cascades_usd=tuned.rental.usd - placed.rental.usd,
    )


def _baseline_usd(plan: Plan) -> float | None:
    """Return the monthly cost of a plan's baseline, which has a fixed fleet if the plan has one."""
    month = plan.month
    costs = monthly(plan)
    if plan.baseline is None or month is None or month.is_autoscaled:
        return costs.single_usd

    fixed_usd = HOURS_PER_MONTH * plan.baseline.cost.usd_per_hour_allocation
    return (fixed_usd if month.single_fixed is None else month.single_fixed.usd) + (costs.single_mistakes_usd or 0.0)


# --- Errors ---

_ISOLATION = "equal shares for all processes on an instance type, so that no project can slow another"
_OWN_CLUSTERS = "a cluster for each project: run `coe up` in its folder, with that cluster's `--address`"


def _no_room(tenants: Mapping[str, Tenant], separate: Rental) -> Infeasible:
    fixed = [folder for folder, tenant in tenants.items() if tenant.fixed is not None]
    conflict = [
        f"the loads and SLOs of {', '.join(tenants)}",
        *([f"the running plans of {', '.join(fixed)}"] if fixed else []),
        *(["the quotas and node counts, which apply to all projects together"] if separate.exceeds_quota else []),
        _ISOLATION,
        f"an instance type under `machines` whose one node has the vCPUs and memory for {len(tenants)} routers",
    ]

    nodes = " and ".join(f"{count} x {node_type}" for node_type, count in separate.peak.items() if count)
    return Infeasible(
        conflict, [f"quotas for {nodes}, and {_OWN_CLUSTERS}" if separate.exceeds_quota else _OWN_CLUSTERS]
    )


def _dearer_than_separate(shared: Rental, separate: Rental) -> Infeasible:
    conflict = [
        f"{_ISOLATION}, which costs {dollars(shared.usd)} a month",
        f"no more than the {dollars(separate.usd)} of the separate plans",
    ]
    return Infeasible(conflict, [_OWN_CLUSTERS])
