"""Fits a plan to a cluster whose nodes have other sizes than the planned ones. They are billed at their own prices."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from coe.cost.money import monthly
from coe.errors import Infeasible, InvalidInput
from coe.placement.baseline_rents import with_baseline_rents
from coe.placement.corrections import batch_curves
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.solver.pins import Pin
from coe.project.offers import catalog_of
from coe.project.stages.plans import Plans
from coe.serving.cluster.nodes import Matching
from coe.types import Offer, Plan, Profile, Profiles

_OF_BASELINE = ("baseline", "cheapest_single", "unproven")
_OF_BASELINE_MONTH = ("single_fixed", "single_autoscaled", "single_headroom", "single_rent", "other_singles")


def plan_with_other_sizes(plans: Plans, matching: Matching) -> Plan | None:
    """Place a plan's cascade on a cluster's nodes of the planned and the other sizes. Return None if it does not fit.

    The baseline stays the planned one, since the user would not buy other nodes for it than it needs.
    """
    others = _replacements(plans, matching)
    if not others:
        return None

    plan = matching.plan
    present = [offer.model_copy(update={"quota": len(matching.nodes[offer.node_type])}) for offer in plan.offers]
    offers = {offer.node_type: offer for offer in (*present, *others)}
    replaced = {offer: [p for p in plan.offers if _can_replace(offer, p)] for offer in others}

    try:
        request = _request_on(plans, plan, tuple(offers.values()), replaced)
        fitted = schedule(request).model_copy(update={"answer_profile": plan.answer_profile})
        return _with_planned_baseline(fitted, plan, request, plans)
    except Infeasible, InvalidInput:
        return None


def plan_on_pods(plans: Plans, plan: Plan, offers: Sequence[Offer]) -> Plan:
    """Place a plan's cascade on the node types of a cluster whose nodes are smaller than their machines.

    Raises:
        Infeasible: They cannot carry the load.
        InvalidInput: They cannot satisfy `placement`.
    """
    machines = {offer.node_type: offer for offer in (*plans.prices.offers, *plan.offers)}
    replaced = {offer: [machines[offer.machine_type]] for offer in offers}

    request = replace(_request_on(plans, plan, offers, replaced), has_reasons=True, has_details=False)
    kept = {field: getattr(plan, field) for field in ("answer_profile", "tried", "observations")}
    fitted = with_baseline_rents(schedule(request), request).model_copy(update=kept)

    # The baseline gets the pods too, or their lower price would count as the cascade's saving.
    if plan.baseline is not None and (fitted.baseline is None or _baseline_usd(fitted) > _baseline_usd(plan)):
        return _with_planned_baseline(fitted, plan, request, plans)
    return fitted.model_copy(update={"batch_curves": batch_curves(fitted, request.profiles, request.prices)})


def _baseline_usd(plan: Plan) -> float:
    return monthly(plan).single_usd or 0.0


def _request_on(
    plans: Plans, plan: Plan, offers: Sequence[Offer], replaced: Mapping[Offer, Sequence[Offer]]
) -> PlanRequest:
    """Return a request for a plan's cascade on other offers, with the profiles and pins of those that they replace."""
    request = plans.request([plan.cascade.unmonitored])
    return replace(
        request,
        prices=request.prices.model_copy(update={"offers": tuple(offers)}),
        profiles=_with_profiles_for(request.profiles, replaced),
        pins=tuple(_widened(pin, replaced) for pin in request.pins),
        may_add_router_nodes=False,
        has_reasons=False,
        fingerprints=plan.inputs,
        progress=None,
    )


def describe_replacement(planned: Plan, plan: Plan) -> str:
    """Name the instance types that a plan has in place of the planned ones, with their prices."""
    counts = {node.node_type: node.count for node in planned.nodes}
    added = [node for node in plan.nodes if node.count > counts.get(node.node_type, 0)]
    nodes = ", ".join(f"{node.count} x {node.node_type} (${node.usd_per_hour:.4g} per hour)" for node in added)
    size = "smaller" if sum(node.count for node in plan.nodes) > sum(counts.values()) else "larger"
    return f"The cluster has {size} nodes than planned, so the plan uses and bills {nodes or 'those that fit'}."


def _replacements(plans: Plans, matching: Matching) -> list[Offer]:
    """Return the types of the cluster's nodes that can replace a missing one, with their number as the quota.

    A smaller type must be among the project's `machines`, as it is if an earlier plan has rented it.
    """
    allowed = {offer.node_type for offer in plans.prices.offers}
    missing = [matching.plan.offer(node_type) for node_type in matching.missing()]
    listed = {offer.node_type: offer for offer in catalog_of(plans.project.file).offers(missing[0].region or None)}

    offers = (matching.offer_of(node) or listed.get(node.node_type) for node in matching.all_nodes)
    counts = Counter(offer for offer in offers if offer is not None)
    return [
        offer.model_copy(update={"quota": count})
        for offer, count in counts.items()
        if any(_can_replace(offer, p) and (_is_as_large(offer, p) or offer.node_type in allowed) for p in missing)
    ]


def _can_replace(offer: Offer, planned: Offer) -> bool:
    """Return whether a node has the same kind of device as a planned one."""
    if offer.node_type == planned.node_type or offer.part_of or planned.part_of or offer.market != planned.market:
        return False
    if not planned.accelerators_per_node:
        return not offer.accelerators_per_node
    return offer.accelerator == planned.accelerator


def _is_as_large(offer: Offer, planned: Offer) -> bool:
    has_gpus = offer.accelerators_per_node >= planned.accelerators_per_node
    return has_gpus and offer.vcpus >= planned.vcpus and offer.memory_gib >= planned.memory_gib


def _with_profiles_for(profiles: Profiles, replaced: Mapping[Offer, Sequence[Offer]]) -> Profiles:
    """Give the vCPUs of each other type that has no profiles those of a type that it replaces."""
    copies: dict[tuple[str, str], Profile] = {}
    for offer, planned in replaced.items():
        cpu = offer.cpu_side.accelerator
        for profile in profiles.profiles:
            if profile.accelerator == planned[0].cpu_side.accelerator and profiles.find(profile.member, cpu) is None:
                copies[profile.member, cpu] = profile.model_copy(update={"accelerator": cpu})
    return profiles.model_copy(update={"profiles": (*profiles.profiles, *copies.values())})


def _widened(pin: Pin, replaced: Mapping[Offer, Sequence[Offer]]) -> Pin:
    others = {
        offer.node_type for offer, planned in replaced.items() if any(p.node_type in pin.node_types for p in planned)
    }
    return replace(pin, node_types=pin.node_types | others)


def _with_planned_baseline(plan: Plan, planned: Plan, request: PlanRequest, plans: Plans) -> Plan:
    changes = {field: getattr(planned, field) for field in (*_OF_BASELINE, "tried", "observations")}
    changes["loads"] = tuple(point.model_copy(update={"cascade_usd_per_hour": None}) for point in planned.loads)
    if plan.month is not None and planned.month is not None:
        of_baseline = {field: getattr(planned.month, field) for field in _OF_BASELINE_MONTH}
        changes["month"] = plan.month.model_copy(update=of_baseline)

    plan = plan.model_copy(update=changes)
    return plan.model_copy(update={"batch_curves": batch_curves(plan, request.profiles, plans.prices)})
