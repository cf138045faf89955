"""Bin packing: the nodes that replicas and routers need, and the device of each replica."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from coe.cost.node_room import gpus_for, model_vcpus, nodes_for_vcpus, routers_by_node, usable_gib
from coe.errors import InvalidInput, Problem
from coe.placement.solver.problem import PlacementProblem, Solution
from coe.types import Offer, Placement, Plan

_ROUNDING = 1e-9
_SOLVER_TOLERANCE = 1e-6

# --- The number of nodes ---


def model_nodes(
    problem: PlacementProblem, replicas: Mapping[int, int], flows_per_s: Mapping[int, tuple[float, ...]] | None = None
) -> dict[str, int]:
    """Return the number of nodes of each type that the replicas need without any router. Decoding needs the flows."""
    offers = {
        problem.columns[c].offer.node_type: problem.columns[c].offer for c in replicas if problem.columns[c].share
    }
    return {name: _nodes_of(problem, replicas, flows_per_s or {}, offer, routers=0) for name, offer in offers.items()}


def on_cheapest_nodes(
    problem: PlacementProblem, replicas: Mapping[int, int], flows_per_s: Mapping[int, tuple[float, ...]]
) -> Solution:
    """Return the solution that has these replicas, and the routers on the node type where they add the least cost.

    No node is rented without need, even if it is free. Ties go to fewer nodes, then to the cheaper node type.
    """
    node_usd_per_hour = {offer.node_type: offer.usd_per_hour for offer in problem.offers}
    for_models = model_nodes(problem, replicas, flows_per_s)

    def with_routers_on(offer: Offer | None) -> Solution:
        nodes = dict(for_models)
        if offer is not None:
            nodes[offer.node_type] = _nodes_of(problem, replicas, flows_per_s, offer, problem.router_replicas)
        return Solution(
            replicas=replicas,
            flows_per_s=flows_per_s,
            nodes=_with_whole_machines(problem, nodes),
            bound_usd_per_hour=0.0,
            proved=False,
            router="" if offer is None else offer.node_type,
        )

    def rank(solution: Solution) -> tuple[bool, float, int]:
        nodes = solution.nodes.items()
        usd_per_hour = sum(node_usd_per_hour[name] * count for name, count in nodes)
        is_spread = any(solution.nodes[name] > 1 for name in problem.single_node_types(replicas))
        return is_spread or problem.exceeds_quota(solution.nodes), round(usd_per_hour, 9), sum(solution.nodes.values())

    if not problem.routers:
        return with_routers_on(None)
    return min(map(with_routers_on, problem.routers), key=rank)


def _nodes_of(
    problem: PlacementProblem,
    replicas: Mapping[int, int],
    flows_per_s: Mapping[int, tuple[float, ...]],
    offer: Offer,
    routers: int,
) -> int:
    """Return the number of nodes of one offer that its replicas and this many routers need."""
    columns = {c: problem.columns[c] for c in replicas if problem.columns[c].offer.node_type == offer.node_type}
    router_vcpus = problem.router_vcpus(offer)

    gpus = float(gpus_for([(column.share, replicas[c]) for c, column in columns.items() if not column.uses_vcpus]))
    on_vcpus = [(column.share, replicas[c]) for c, column in columns.items() if column.uses_vcpus]
    lower_bounds = [
        routers / problem.max_routers_on(offer),
        gpus / offer.devices_per_node,
        float(nodes_for_vcpus(offer, on_vcpus, routers, router_vcpus, problem.max_routers_on(offer))),
    ]

    decoding_vcpus = sum(sum(flows_per_s.get(c, ())) * column.host_s_per_item for c, column in columns.items())
    if decoding_vcpus:
        reserved_vcpus = routers * router_vcpus + sum(share * count for share, count in on_vcpus)
        lower_bounds.append((decoding_vcpus / problem.target_utilisation + reserved_vcpus) / offer.vcpus)

    if offer.node_type in problem.short_of_memory:
        replicas_gib = sum(replicas[c] * column.memory_gib for c, column in columns.items())
        lower_bounds.append((replicas_gib + (problem.routers_gib(offer) if routers else 0.0)) / usable_gib(offer))

        for c, column in columns.items():
            lost = column.replicas_lost_to_head if routers else 0
            if lost or column.is_limited_by_memory:
                lower_bounds.append((replicas[c] + lost) / column.replicas_per_node)

    return math.ceil(max(lower_bounds) - _SOLVER_TOLERANCE)


def _with_whole_machines(problem: PlacementProblem, nodes: Mapping[str, int]) -> dict[str, int]:
    """Return the nodes with every part of each machine that is in use."""
    rented = dict(nodes)
    for parts in problem.machines:
        machines = max(nodes.get(part, 0) for part in parts)
        if machines:
            rented |= dict.fromkeys(parts, machines)
    return rented


# --- The devices of replicas ---


def planned_gpus(plan: Plan) -> dict[str, int]:
    """Return the number of GPUs that hold a replica, for each node type that has any."""
    replicas: dict[str, list[tuple[float, int]]] = {}
    for placement in plan.placements:
        if placement.api is None and plan.device(placement).accelerators_per_node:
            replicas.setdefault(placement.node_type, []).append((placement.share, placement.replicas))
    return {node_type: math.ceil(gpus_for(shares)) for node_type, shares in replicas.items()}


@dataclass
class PackedNode:
    """One node of a plan, with its contents.

    Attributes:
        offer: The node's instance type.
        routers: The number of its routers.
        devices: The free share of each device, in the order of `free_devices`.
        replicas: The placement and the first device of each replica.
    """

    offer: Offer
    routers: int
    devices: list[float]
    replicas: list[tuple[Placement, int]] = field(default_factory=list)

    @property
    def is_router(self) -> bool:
        """Whether a router runs on the node, alone or beside replicas."""
        return self.routers > 0


def free_devices(plan: Plan, offer: Offer, *, is_router: bool, routers: int = 1) -> list[float]:
    """Return the share of each device that replicas may use on an empty node, with or without its routers.

    The GPUs come first. A GPU node's vCPUs follow only if the plan has replicas on them.
    """
    is_dedicated = is_router and not plan.router.shares_node
    gpus = [0.0 if is_dedicated else 1.0] * offer.accelerators_per_node
    if gpus and not any(p.on_vcpus and p.node_type == offer.node_type for p in plan.all_placements):
        return gpus

    # Routers take the first vCPUs.
    end = model_vcpus(offer)
    start = routers * (plan.router.vcpus or end) if is_router else 0.0
    return gpus + [max(0.0, min(vcpu + 1.0, end) - max(vcpu, start)) for vcpu in range(math.ceil(end))]


def find_device(free: Sequence[float], offer: Offer, placement: Placement) -> int | None:
    """Return the first device of a node at which a replica fits, or None. Several vCPUs are consecutive."""
    gpus = offer.accelerators_per_node
    usable = range(gpus) if gpus and not placement.on_vcpus else range(gpus, len(free))

    for first in usable:
        shares = device_shares(placement, first)
        if all(device in usable and free[device] >= share - _ROUNDING for device, share in shares.items()):
            return first
    return None


def device_shares(placement: Placement, first: int) -> dict[int, float]:
    """Return the share that a replica takes of each device, from its first one."""
    return dict.fromkeys(range(first, first + math.ceil(placement.share)), min(1.0, placement.reserved_share))


def pack_nodes(plan: Plan) -> list[PackedNode]:
    """Assign the plan's replicas to the devices of its nodes, by first fit in decreasing order of share.

    This succeeds whenever `gpus_for` and `nodes_for_vcpus` allow it. Hosted models need no node.

    Raises:
        InvalidInput: The replicas do not fit on the plan's nodes.
    """
    nodes: list[PackedNode] = []
    for planned in plan.nodes:
        offer = plan.offer(planned.node_type)
        routers = plan.router.replicas if planned.node_type == plan.router.node_type else 0
        counts = iter(routers_by_node(routers, plan.router.per_node))
        for _ in range(planned.count):
            count = next(counts, 0)
            nodes.append(PackedNode(offer, count, free_devices(plan, offer, is_router=count > 0, routers=count)))

    self_hosted = [placement for placement in plan.placements if not placement.api]
    for placement in sorted(self_hosted, key=lambda placement: -placement.reserved_share):
        for _ in range(placement.replicas):
            _assign_replica(nodes, placement)
    return nodes


def _assign_replica(nodes: Sequence[PackedNode], placement: Placement) -> None:
    """Put one replica on the first device that has room for it."""
    for node in nodes:
        if node.offer.node_type != placement.node_type:
            continue

        first = find_device(node.devices, node.offer, placement)
        if first is not None:
            for device, share in device_shares(placement, first).items():
                node.devices[device] -= share
            node.replicas.append((placement, first))
            return

    rule = f"has no room for all {placement.replicas} replicas of {placement.deployment}"
    raise InvalidInput(Problem(f"plan: nodes: {placement.node_type}", rule, remedy="plan again"))
