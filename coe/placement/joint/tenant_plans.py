"""From a chosen layout to a project's plan: its router on the head, its simulation, and the rest of a `Plan`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from coe.cascade.answer_profile import answer_profile
from coe.cascade.class_probabilities import scales_for_workload
from coe.cost.capacity import RouterTime
from coe.cost.model import node_lines, total_usd
from coe.cost.money import without_idle_nodes
from coe.cost.paid_capacity import IDLE_UNIT
from coe.placement.acceptance import Judge
from coe.placement.corrections import batch_curves
from coe.placement.floors import with_floor_for_load, with_full_floor, with_simulated_floor
from coe.placement.joint.layouts import Layout, Part
from coe.placement.joint.program import Choice, Head
from coe.placement.joint.slots import nodes_without_router, router_cores
from coe.placement.outages import with_outages
from coe.placement.request import PlanRequest
from coe.placement.simulator.month import price_month, rent_steps
from coe.placement.solver.candidates import Candidate, PlacedCandidate, is_valid_without_slo
from coe.placement.solver.packing import on_cheapest_nodes
from coe.placement.solver.plan_builder import build_plan
from coe.router.scaling import nodes_for_replicas
from coe.types import Plan, PlannedNodes, PredictedCost
from coe.types.loads import LoadCurve

_NODE_UNITS = ("node-h", IDLE_UNIT)
_TRUSTED_LATENCY = 0.7
"""The part of the SLO up to which an estimated latency is not screened."""
_FLOOR_SHARES = (0.0, 0.25, 0.5, 0.75)
"""The parts of the peak load for which an autoscaled plan may keep its replicas."""


def screened(layout: Layout, judge: Judge) -> Layout:
    """Return a layout without the parts that miss the SLO in short runs, even beside the fastest of the other tiers.

    A part that fails after the program has picked it may cost another solve, which is far slower than these runs.
    """
    candidate = layout.source
    if isinstance(candidate, Plan):
        return layout

    fastest = [min(parts, key=lambda part: part.latency_s) for parts in layout.parts]

    def may_pass(tier: int, part: Part) -> bool:
        parts = (*fastest[:tier], part, *fastest[tier + 1 :])
        if sum(each.latency_s for each in parts) <= _TRUSTED_LATENCY * layout.max_latency_s:
            return True

        placed = _placed(candidate, parts)
        return placed is None or judge.screen(placed) <= candidate.workload.latency_s  # another part may be invalid

    kept = [[part for part in parts if may_pass(tier, part)] for tier, parts in enumerate(layout.parts)]
    return replace(layout, parts=kept)


def simulated_plan(choice: Choice, head: Head, request: PlanRequest, alone: Plan, judge: Judge) -> Plan | None:
    """Return the plan of a choice, or None if it misses its SLO while all its neighbors are in overload."""
    source = choice.layout.source
    if isinstance(source, Plan):
        plan, nodes = source, nodes_without_router(source)
    else:
        placed = _accepted_plan(source, choice.parts, request, judge)
        if placed is None:
            return None
        plan, nodes = placed, {}

    if plan.router.replicas == 1:
        if not head.carries(router_cores(plan), request.workload):
            return None
        plan = _with_router_on(plan, head, head.router_vcpus(choice.layout.router_cores), nodes)

    changes: dict[str, object] = {"name": alone.name, "standbys": ()}
    if any(placement.share < 1 for placement in plan.placements) or (plan.router.vcpus or 1) < 1:
        latency_s = _latency_in_overload_s(plan, judge)
        if latency_s > plan.workload.latency_s:
            return None
        if judge.is_fast(plan):
            changes["simulated"] = f"in simulation beside neighbors in overload, the latency is {latency_s:.3g} s"

    return _with_month(plan.model_copy(update=changes), request, alone)


def completed(plan: Plan, request: PlanRequest, alone: Plan) -> Plan:
    """Return a simulated plan with what its service and its reports need. Advice on the separate plan is left out."""
    alone = without_idle_nodes(alone)
    kept = ("inputs", "python_path", "cheapest_single", "after_shadow", "observations")
    changes = {key: getattr(alone, key) for key in kept}

    if plan.cascade == alone.cascade:
        changes |= {key: getattr(alone, key) for key in ("scales", "answer_profile", "tried")}
    else:
        is_reference = plan.cascade.members == (request.workload.reference,)
        changes["answer_profile"] = None if is_reference else answer_profile(plan.cascade, request.sample)
        changes["scales"] = scales_for_workload(plan.cascade, request.sample, request.workload)

    usd_per_hour = plan.cost.usd_per_hour_allocation
    solver = {"status": "gap", "usd_per_hour": usd_per_hour, "bound_usd_per_hour": 0.0, "message": ""}
    changes["solver"] = plan.solver.model_copy(update=solver)
    changes |= dict.fromkeys(("rejected", "sensitivities", "saving_steps"), ())

    # Reports price the baseline at other loads from these.
    changes["loads"] = tuple(point.model_copy(update={"cascade_usd_per_hour": None}) for point in alone.loads)
    changes["baseline"] = alone.baseline and alone.baseline.model_copy(update={"note": ""})

    plan = with_outages(plan.model_copy(update=changes), request)
    return plan.model_copy(update={"batch_curves": batch_curves(plan, request.profiles, request.prices)})


def _placed(candidate: Candidate, parts: Sequence[Part]) -> PlacedCandidate | None:
    """Return a cascade with a part for each tier, if that is valid apart from the SLO and the fleet's quotas."""
    problem = candidate.problem.without_quotas()
    replicas = {number: count for part in parts for number, count in part.replicas.items()}
    flows_per_s = {number: (problem.demand_per_s[problem.columns[number].member],) for number in replicas}

    placed = replace(candidate, problem=problem).with_solution(on_cheapest_nodes(problem, replicas, flows_per_s))
    return placed if is_valid_without_slo(placed) else None


def _accepted_plan(candidate: Candidate, parts: Sequence[Part], request: PlanRequest, judge: Judge) -> Plan | None:
    """Return the plan of some parts, if it passes the tests of every plan."""
    placed = _placed(candidate, parts)
    accepted = None if placed is None else judge.accept(placed)
    if accepted is None:
        return None

    plan = build_plan(accepted, request)
    if request.scaling is None:
        return plan

    plan = with_simulated_floor(plan, request.scaling, judge, has_margin=bool(plan.backlog_s))
    if request.load is None:
        return plan

    # The bursts of the load may use half of the queries that the SLO allows to be late.
    for share in _FLOOR_SHARES:
        floored = with_floor_for_load(plan, share * plan.workload.rate_per_s, request.scaling)
        month = price_month(floored, request.load, request.scaling, request.profiles)
        if month.above_capacity <= (1 - plan.workload.latency_quantile) / 2:
            return floored
    return with_full_floor(plan)


def _with_router_on(plan: Plan, head: Head, vcpus: float, min_nodes: Mapping[str, int]) -> Plan:
    """Move a plan's only router to the head, with the hosted models that it calls."""
    node_type = head.offer.node_type
    router = plan.router.model_copy(update={"node_type": node_type, "vcpus": vcpus})
    placements = tuple(p.model_copy(update={"node_type": node_type}) if p.api else p for p in plan.placements)

    used = {placement.node_type for placement in placements}
    offers = {offer.node_type: offer for offer in plan.offers if offer.node_type in used} | {node_type: head.offer}
    nodes = [PlannedNodes.of(offer) for offer in offers.values()]

    changes = {"router": router, "placements": placements, "offers": tuple(offers.values()), "nodes": tuple(nodes)}
    plan = plan.model_copy(update=changes)

    needed = nodes_for_replicas(plan, {p.deployment: np.array(p.replicas) for p in placements if p.api is None})
    counts = (max(1, int(needed[each.node_type]), min_nodes.get(each.node_type, 0)) for each in nodes)
    nodes = [each.model_copy(update={"count": count}) for each, count in zip(nodes, counts, strict=True)]
    return plan.model_copy(update={"nodes": tuple(nodes)})


def _latency_in_overload_s(plan: Plan, judge: Judge) -> float:
    """Simulate a plan in which every replica and router gets only its slot."""
    router = plan.router
    if router.vcpus is not None and router.vcpus < 1 and router.utilisation is not None:
        query_s = router.replicas * router.utilisation / plan.workload.rate_per_s
        query_s = max(query_s, RouterTime.for_plan(plan).query_s)
        workload = plan.workload.model_copy(update={"router_s_per_query": query_s / router.vcpus})
        plan = plan.model_copy(update={"workload": workload})

    return judge.latency_s(plan, judge.error_factors(plan) if plan.backlog_s else {})


def _with_month(plan: Plan, request: PlanRequest, alone: Plan) -> Plan:
    """Price a plan on its own nodes, without the paid ones that it does not use."""
    fees = (line for line in plan.allocation_lines if line.unit not in _NODE_UNITS)
    lines = (*node_lines(plan.nodes, plan.router, plan.offer(plan.router.node_type)), *fees)
    cost = PredictedCost.of(
        plan.cost.usd_per_hour_usage, total_usd(lines), plan.workload.rate_per_s, plan.stats.accuracy
    )
    plan = plan.model_copy(update={"allocation_lines": lines, "cost": cost})

    month = without_idle_nodes(alone).month
    if month is None:
        return plan

    load = request.load or LoadCurve.constant(request.workload.rate_per_s)
    priced = {
        "fixed": price_month(plan, load, None),
        "autoscaled": price_month(plan, load, month.scaling, request.profiles),
        "rent": rent_steps(plan, month.scaling),
    }
    outdated = dict.fromkeys(("usd_range", "headroom", "commitment", "series"))
    return plan.model_copy(update={"month": month.model_copy(update=priced | outdated)})
