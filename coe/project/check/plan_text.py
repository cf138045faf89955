"""Short descriptions of a plan for `coe check` and `coe up`: its nodes, its latency and its differences."""

from __future__ import annotations

from coe.cost.formatting import seconds, served_cascade
from coe.cost.money import SAME, dollars, monthly
from coe.types import Offer, Placement, Plan
from coe.types.cascades import PassedOver


def latency_line(plan: Plan) -> str:
    """State the latency that a plan expects, beside its SLO."""
    workload = plan.workload
    within = f"{100 * workload.latency_quantile:.4g}% within {seconds(plan.latency_bound_s)}"
    return f"Latency: {within}, estimated at the peak (SLO: {seconds(workload.latency_s)})."


def node_list(plan: Plan) -> str:
    """List the number of nodes of every type. A node with several GPU types has several offers, but counts once."""
    whole_node = {offer.node_type: offer.part_of or offer.node_type for offer in plan.offers}
    with_models = {whole_node.get(placement.node_type) for placement in plan.placements}
    counts = {whole_node[node.node_type]: node.count for node in plan.nodes}

    entries = []
    for node_type, count in counts.items():
        purpose = "" if node_type in with_models else " for the router"
        entries.append(f"{count} x {node_type}{purpose}")
    for placement in plan.placements:
        if placement.calls_deployment:
            replicas = "1 replica" if placement.servers == 1 else f"{placement.servers} replicas"
            entries.append(f"{replicas} of your deployment {placement.member}")
        elif placement.servers:
            servers = "1 server" if placement.servers == 1 else f"{placement.servers} servers"
            entries.append(f"{servers} of {placement.member} that you run")
    return ", ".join(entries)


def passed_over(plan: Plan) -> PassedOver | None:
    """Return the cheaper cascade that was rejected for missing a class, or None if there is none."""
    comparison = plan.cascade.compared
    return None if comparison is None else comparison.passed_over


def plan_summary(plan: Plan, served: Plan | None) -> str:
    """Summarize a plan in one line, with the previous value of whatever differs from the plan being served."""
    facts = _key_facts(plan)
    previous_facts = facts if served is None else _key_facts(served)
    parts = [new if new == old else f"{new} (before: {old})" for new, old in zip(facts, previous_facts, strict=True)]

    label = "plan unchanged" if served is not None and facts == previous_facts else "plan"
    summary = f"{label}: {'; '.join(parts)}"
    if (rejected := passed_over(plan)) is not None:
        summary += f". {rejected}".removesuffix(".")
    return summary


def _key_facts(plan: Plan) -> tuple[str, str, str]:
    last_tier = " + ".join(plan.cascade.tiers[-1].members)
    return (
        served_cascade(plan.cascade),
        f"{last_tier} handles {plan.stats.reach[-1]:.0%} of queries",
        f"{dollars(monthly(plan).usd)} a month" if plan.tenancy is None else f"in the fleet {plan.tenancy.fleet}",
    )


def placement_comparison(plan: Plan, cheapest: Plan) -> str:
    """Compare the cost of a user's placement with that of the cheapest, and name the changes that lead there."""
    usd = monthly(plan).usd
    cheapest_usd = monthly(cheapest).usd

    cost = f"Your placement: {dollars(usd)} a month."
    if cheapest_usd >= (1 - SAME) * usd:
        return f"{cost} The planner found no cheaper one."
    return f"{cost} Cheapest: {dollars(cheapest_usd)}, with {_placement_changes(plan, cheapest)}."


def _placement_changes(plan: Plan, cheapest: Plan) -> str:
    """List the changes that make a plan cheaper, such as ``b on L4, large on 1 GPU instead of 2 GPUs``."""
    if plan.cascade.members != cheapest.cascade.members:
        return cheapest.cascade.in_words

    labels = dict.fromkeys(placement.label for placement in plan.placements)
    regrouped = [placement for placement in cheapest.placements if placement.label not in labels]
    kept = [label for label in labels if any(placement.label == label for placement in cheapest.placements)]

    moves = [_regrouping(placement, plan, cheapest) for placement in regrouped]
    reductions = []
    for member in kept:
        before = _devices_by_node_type(plan, member)
        after = _devices_by_node_type(cheapest, member)
        offers = [cheapest.device(p) for p in cheapest.placements if p.label == member and p.api is None]
        names = " and ".join(_device_name(offer, plan) for offer in offers)
        if before.keys() != after.keys():
            moves.append(f"{member} on {names}")
            continue

        # Shrinking a fraction of a device saves nothing, because the whole device is rented anyway.
        devices_before = sum(before.values())
        devices_after = sum(after.values())
        if devices_before >= 1 and devices_after < devices_before:
            unit = "GPU" if all(offer.accelerators_per_node for offer in offers) else "vCPU"
            after_text, before_text = (f"{n:g} {unit}{'s' if n > 1 else ''}" for n in (devices_after, devices_before))
            reductions.append(f"{member} on {after_text} instead of {before_text}")

    return ", ".join(dict.fromkeys(moves + reductions)) or "different thresholds or batch sizes"


def _regrouping(placement: Placement, plan: Plan, cheapest: Plan) -> str:
    """Describe a deployment of the cheapest plan whose models the other plan groups differently."""
    node_types = {other.node_type for other in plan.placements if set(other.members) & set(placement.members)}
    has_moved = placement.api is None and node_types != {placement.node_type}

    place = f" on {_device_name(cheapest.device(placement), plan)}" if has_moved else ""
    return f"{placement.label} in {'shared' if placement.shared else 'its own'} replicas{place}"


def _devices_by_node_type(plan: Plan, member: str) -> dict[tuple[str, bool], float]:
    """Return the number of GPUs or vCPUs that a model reserves on every node type."""
    return {
        (placement.node_type, placement.on_vcpus): placement.replicas * placement.share
        for placement in plan.placements
        if placement.label == member and placement.api is None
    }


def _device_name(offer: Offer, other_plan: Plan) -> str:
    """Return the GPU type, or the instance type if there is no GPU or the other plan has it on a different one."""
    is_ambiguous = any(
        other.accelerator == offer.accelerator and other.node_type != offer.node_type for other in other_plan.offers
    )
    return offer.accelerator if offer.accelerators_per_node and not is_ambiguous else offer.node_type
