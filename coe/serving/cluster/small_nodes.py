"""Checks a plan against nodes that declare less than it assumes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coe.cost.pods import is_divisible
from coe.serving.cluster.nodes import Matching, Node, declared_size, relative_size
from coe.types import Offer, Placement

_ROUNDING = 1e-6


def needs_new_placement(matching: Matching) -> bool:
    """Return whether the price or the throughput of a plan rests on resources that its nodes do not declare."""
    for offer, nodes, placements in _smaller_types(matching):
        uses_cpus = any(matching.plan.pool.is_picture or not _is_on_gpu(p, offer) for p in placements)
        if uses_cpus or any(relative_size(node, offer) < 1 for node in nodes):
            return True
    return any(memory_warnings(matching))


def obstacles(matching: Matching) -> Iterator[str]:
    """Yield the reasons why Ray cannot start the planned replicas on the nodes, even if these are empty."""
    for offer, nodes, placements in _smaller_types(matching):
        sides = {
            "GPU": ([p for p in placements if _is_on_gpu(p, offer)], [node.gpus for node in nodes]),
            "CPU": ([p for p in placements if not _is_on_gpu(p, offer)], [node.cpus for node in nodes]),
        }
        for resource, (placed, declared) in sides.items():
            if not _fits(placed, declared, can_grow=matching.can_grow(offer.node_type)):
                replicas = " and ".join(f"{p.replicas} x {p.reserved_share:g} {resource} for {p.label}" for p in placed)
                yield f"the plan needs {replicas} on {offer.node_type}, but {_describe(nodes)}"


def memory_warnings(matching: Matching) -> Iterator[str]:
    """Yield a sentence for each node type that declares too little memory. Ray starts such replicas anyway."""
    for offer, nodes, placements in _smaller_types(matching):
        largest_gib = max((p.memory_gib or 0.0 for p in placements), default=0.0)
        total_gib = sum(p.replicas * (p.memory_gib or 0.0) for p in placements)
        needed_gib = largest_gib if matching.can_grow(offer.node_type) else max(largest_gib, total_gib / len(nodes))

        declared_gib = max(node.memory_gib for node in nodes)
        if 0 < declared_gib < needed_gib:
            yield (
                f"The replicas on {offer.node_type} need {needed_gib:.1f} GiB of memory per node, but its nodes "
                f"declare at most {declared_gib:.1f} GiB, so they may be killed."
            )


def _smaller_types(matching: Matching) -> Iterator[tuple[Offer, list[Node], list[Placement]]]:
    """Yield each planned node type that has a smaller node than planned, with all its nodes and placements."""
    plan = matching.plan
    for node_type, nodes in matching.nodes.items():
        offer = plan.offer(node_type)
        sizes = (declared_size(node, offer) for node in nodes)
        is_smaller = any(gpus < offer.accelerators_per_node or cpus < offer.declared_cpus for gpus, cpus in sizes)

        if is_smaller and is_divisible(offer):
            yield offer, nodes, [p for p in plan.placements if p.node_type == node_type and p.api is None]


def _is_on_gpu(placement: Placement, offer: Offer) -> bool:
    return offer.accelerators_per_node > 0 and not placement.on_vcpus


def _fits(placements: Sequence[Placement], declared: Sequence[int], *, can_grow: bool) -> bool:
    """Return whether replicas can fit on nodes with these amounts of a resource. A replica cannot span nodes."""
    for placement in placements:
        slots = sum(int(amount / placement.reserved_share + _ROUNDING) for amount in declared)
        if slots < (1 if can_grow else placement.replicas):
            return False

    return can_grow or sum(p.replicas * p.reserved_share for p in placements) <= sum(declared) + _ROUNDING


def _describe(nodes: Sequence[Node]) -> str:
    hardware = ", or ".join(dict.fromkeys(node.hardware for node in nodes))
    return (
        f"its only node declares {hardware}" if len(nodes) == 1 else f"its {len(nodes)} nodes declare {hardware} each"
    )
