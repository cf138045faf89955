"""The memory that nodes declare to Ray, and that replicas request from it.

Ray never moves a replica to make room, so a request must not keep a planned replica from starting in any order.
"""

from __future__ import annotations

from coe.cost.node_room import head_gib, usable_gib
from coe.serving.cluster.nodes import Matching
from coe.types import Offer, Placement, Plan, Scaling

MEMORY_LABEL = {"coe.dev/memory": "declared"}
"""Marks the head of a cluster whose node groups all declare `declared_bytes`."""

MIB = 2**20
_ROLLOUT_FACTOR = 2
"""During an update, a node may hold the old and the new replicas."""


def declared_bytes(offer: Offer, *, is_head: bool = False) -> int:
    """Return the memory that a node has for replicas."""
    room_gib = usable_gib(offer) - (head_gib(offer) if is_head else 0.0)
    return MIB * max(1, round(1024 * room_gib))


def requested_bytes(placement: Placement, nodes: Matching, scaling: Scaling | None) -> int:
    """Return the memory that each replica requests; 0 if it is unknown, or the nodes may declare too little."""
    if placement.api is not None:
        return 0

    plan = nodes.plan
    needed = MIB * int(1024 * (placement.memory_gib or 0.0))

    if nodes.head is None or MEMORY_LABEL.items() <= nodes.head.labels.items():
        return needed if _fits_in_any_order(plan, placement) else min(needed, _fair_bytes(plan, placement))

    # By default, Ray declares a part of the memory that happens to be free, and none for nodes that it has yet to rent.
    declared = [node.resources.get("memory", 0.0) for node in nodes.nodes.get(placement.node_type, ())]
    is_ample = _ROLLOUT_FACTOR * needed <= _node_share(plan, placement) * min(declared, default=0.0)
    return needed if is_ample and scaling is None else 0


def _fits_in_any_order(plan: Plan, placement: Placement) -> bool:
    """Return whether the planner's memory constraints are exact: for one deployment, or for one node."""
    nodes = sum(entry.count for entry in plan.nodes if entry.node_type == placement.node_type)
    return len(_neighbors(plan, placement)) == 1 or (nodes == 1 and not placement.is_standby)


def _fair_bytes(plan: Plan, placement: Placement) -> int:
    """Return the largest request with which a node runs out of GPUs and vCPUs before it runs out of memory."""
    is_head = placement.node_type == plan.router.node_type and plan.router.shares_node
    room = declared_bytes(plan.offer(placement.node_type), is_head=is_head)
    return MIB * int(_node_share(plan, placement) * room / MIB)


def _node_share(plan: Plan, placement: Placement) -> float:
    """Return a replica's part of its node. If a node's GPUs and vCPUs both run models, each side counts half."""
    sides = {neighbor.on_vcpus for neighbor in _neighbors(plan, placement)}
    return placement.share / plan.device(placement).devices_per_node / len(sides)


def _neighbors(plan: Plan, placement: Placement) -> list[Placement]:
    """Return the deployments on a placement's instance type, including itself."""
    return [other for other in plan.all_placements if other.api is None and other.node_type == placement.node_type]
