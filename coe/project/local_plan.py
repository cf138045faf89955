"""A plan for other machines, adapted to this one (`coe up --local`, `local=true`).

The adapted plan has one offer for this machine's CPUs and one for each of its GPU types, as far as it uses them.
Together they cost as much as the planned nodes, so its bill estimates theirs.
"""

from __future__ import annotations

import math
import os
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from coe.cost import accelerators
from coe.cost.machines import MODELS_HERE
from coe.cost.own_machines import GpuGroup
from coe.cost.rentals import MAX_NAME
from coe.project.offers import offer_here
from coe.types import Offer, Placement, Plan, PlannedNodes, RouterPlacement
from coe.types.hardware import OWN_PRICE, is_dated

ESTIMATE = "an estimate: the price of the machines that the plan would rent"
RAY_UNITS = 10_000
"""Ray divides a CPU or GPU into this many units."""


def local_offers(gpus: Sequence[GpuGroup], date: str) -> list[Offer]:
    """Return the unpriced parts of this machine: its CPUs, then each GPU type. They are the same for every plan."""
    cpus = offer_here(MODELS_HERE, max(2, os.cpu_count() or 1), 0.0, ESTIMATE, date)
    offers = [cpus]
    for group in gpus:
        fields = {
            "node_type": f"{MODELS_HERE}-{group.accelerator}"[:MAX_NAME].rstrip("-."),
            "accelerator": group.accelerator,
            "accelerators_per_node": group.count,
            "accelerator_memory_gib": group.memory_gib,
        }
        offers.append(cpus.model_copy(update=fields))
    return offers


def on_this_machine(plan: Plan, gpus: Sequence[GpuGroup] = (), cpu_only: Collection[str] = ()) -> Plan:
    """Return the same cascade with all models and one router on this machine.

    Models that are planned for GPUs keep their replicas and shares as far as they fit. All others get one replica, and
    reserve one CPU together.

    Args:
        plan: The plan for other machines.
        gpus: This machine's GPUs.
        cpu_only: The models that cannot use them.
    """
    cpus, *gpu_offers = offers = local_offers(gpus, plan.nodes[0].date)

    self_hosted = [p for p in plan.placements if p.api is None]
    moved: dict[str, list[Placement]] = defaultdict(list)
    for placement in sorted(self_hosted, key=lambda p: -p.share * p.replicas):
        usable = gpu_offers if set(placement.members).isdisjoint(cpu_only) else []
        target = _gpu_for(plan.device(placement), usable, moved) or cpus
        moved[target.node_type].append(placement)

    used, placements = list[Offer](), list[Placement]()
    for offer in (offer for offer in offers if offer.node_type in moved):
        merged = _merged(moved[offer.node_type], offer.node_type)
        fitted = _fit_gpus(merged, offer.accelerators_per_node) if offer.accelerators_per_node else _share_cpu(merged)
        placements += fitted
        used.append(offer.model_copy(update={"accelerators_per_node": _gpus_used(offer, fitted)}))

    priced = _priced(plan, used or [cpus], moved)
    router = RouterPlacement(node_type=priced[0].node_type, vcpus=1)
    placements += [p.model_copy(update={"node_type": router.node_type}) for p in plan.placements if p.api is not None]
    placements.sort(key=lambda p: [planned.member for planned in plan.placements].index(p.member))

    nodes = tuple(map(PlannedNodes.of, priced))
    return plan.model_copy(
        update={
            "placements": tuple(placements),
            "router": router,
            "nodes": nodes,
            "offers": tuple(priced),
            "standbys": (),
        }
    )


def gpu_notes(planned: Plan, local: Plan) -> Iterator[str]:
    """Yield a line for each model that is planned for GPUs: what it gets here, and the plan's GPUs if they differ."""
    for member in dict.fromkeys(p.label for p in planned.placements):
        wanted = _describe_gpus(planned, member)
        given = _describe_gpus(local, member)
        if wanted and wanted == given:
            yield f"{member} runs on {given}, as planned"
        elif wanted:
            yield f"{member} runs on {given or 'the CPU'} instead of the planned {wanted}"


def _describe_gpus(plan: Plan, member: str) -> str:
    """Return a model's replicas on GPUs, such as ``2 x 0.5 T4``."""
    placements = [(p, plan.device(p)) for p in plan.placements if p.label == member and p.api is None]
    parts = (
        f"{p.replicas} x {p.share:g} {offer.accelerator}" for p, offer in placements if offer.accelerators_per_node
    )
    return " and ".join(sorted(parts))


def _gpu_for(planned: Offer, gpus: Sequence[Offer], moved: dict[str, list[Placement]]) -> Offer | None:
    """Return the GPUs that replace a planned node's: the same type, or else the one with the most free memory."""
    if not planned.accelerators_per_node:
        return None

    def preference(offer: Offer) -> tuple[bool, float]:
        taken = sum(p.share * p.replicas for p in moved.get(offer.node_type, ()))
        free_gib = (offer.accelerators_per_node - taken) * offer.accelerator_memory_gib
        return accelerators.is_same(offer.accelerator, planned.accelerator), free_gib

    return max(gpus, key=preference, default=None)


def _merged(placements: Sequence[Placement], node_type: str) -> list[Placement]:
    """Move placements to one node type, where each model can have only one."""
    by_member: dict[str, list[Placement]] = defaultdict(list)
    for placement in placements:
        by_member[placement.member].append(placement)

    merged = []
    for parts in by_member.values():
        totals = {"replicas": sum(p.replicas for p in parts), "traffic": min(1.0, sum(p.traffic for p in parts))}
        largest = max(parts, key=lambda p: p.share)
        moved = {"node_type": node_type, "price_factor": None, "is_overflow": False}
        merged.append(largest.model_copy(update={**moved, **totals}))
    return merged


def _share_cpu(placements: Sequence[Placement]) -> list[Placement]:
    changes = {"replicas": 1, "share": 1 / len(placements), "memory_share": None, "on_vcpus": False}
    return [placement.model_copy(update=changes) for placement in placements]


def _fit_gpus(placements: Sequence[Placement], gpus: int) -> list[Placement]:
    """Reduce placements until they fit: first the replicas, then the shares, which limit a model's GPU memory."""
    fitted = list(placements)
    while gpus_needed(fitted) > gpus and any(p.replicas > 1 for p in fitted):
        most = max(fitted, key=lambda p: p.replicas)
        fitted[fitted.index(most)] = most.model_copy(update={"replicas": most.replicas - 1})
    if gpus_needed(fitted) <= gpus:
        return fitted

    # With this limit, the replicas fit in whatever order they start.
    max_share = (RAY_UNITS // math.ceil(len(fitted) / gpus)) / RAY_UNITS
    return [p.model_copy(update={"share": min(p.reserved_share, max_share), "memory_share": None}) for p in fitted]


def gpus_needed(placements: Sequence[Placement]) -> int:
    """Return the number of GPUs that replicas occupy if the largest start first, as they do in Ray Serve."""
    free_units: list[int] = []
    for units in sorted(
        (int(min(1, p.reserved_share) * RAY_UNITS) for p in placements for _ in range(p.replicas * math.ceil(p.share))),
        reverse=True,
    ):
        gpu = next((gpu for gpu, free in enumerate(free_units) if free >= units), None)
        if gpu is None:
            free_units.append(RAY_UNITS - units)
        else:
            free_units[gpu] -= units
    return len(free_units)


def _gpus_used(offer: Offer, placements: Sequence[Placement]) -> int:
    return min(offer.accelerators_per_node, gpus_needed(placements))


def _priced(plan: Plan, offers: Sequence[Offer], moved: dict[str, list[Placement]]) -> list[Offer]:
    """Divide the plan's rent among offers, in proportion to the price of the devices that each one replaces."""

    def devices_usd_per_hour(placement: Placement) -> float:
        planned = plan.offer(placement.node_type)
        return placement.replicas * placement.billed_share * planned.usd_per_hour / planned.devices_per_node

    weights = [sum(map(devices_usd_per_hour, moved.get(offer.node_type, ()))) for offer in offers]
    if not any(weights):
        weights = [1.0] * len(offers)

    rent_usd_per_hour = sum(node.count * node.usd_per_hour for node in plan.nodes)  # fees are billed by the call
    source = ESTIMATE if is_dated(plan.nodes[0].source) else f"{ESTIMATE}, at {OWN_PRICE}"  # they have that node's date
    return [
        offer.model_copy(update={"usd_per_hour": rent_usd_per_hour * (weight / sum(weights)), "source": source})
        for offer, weight in zip(offers, weights, strict=True)
    ]
