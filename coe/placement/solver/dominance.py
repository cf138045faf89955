"""Presolve: removes dominated offers, which another offer can replace node by node at no higher cost.

Offer A dominates offer B if all of these hold:

- A's quota is more than all members together could use.
- Enough nodes of A for the devices of one node of B cost no more than that node, and take no more of a family's quota.
- Each column of B has a counterpart on A with as much throughput, and no higher latency or fees.
- A is no riskier: it is spot only if B is, and its nodes are no larger if the loss of one must be survived.
- If B can run the routers, so can those nodes of A.
- Those nodes of A have as much room on their vCPUs, with and without a router, and enough memory.

The parts of a machine neither dominate nor are dominated, because the price of one depends on the others.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace

from coe.cost.node_room import head_gib, usable_gib, vcpu_room
from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem
from coe.types import Offer

_ROUNDING = 1e-12

_Columns = Mapping[tuple[str, int, float, bool], Column]
"""The columns of one offer, by member, batch size, share and `on_vcpus`."""


def without_dominated_offers(problem: PlacementProblem) -> PlacementProblem:
    """Return the problem without the columns of dominated offers. Its optimal cost is the same."""
    if problem.counted:
        # Pinned replicas cannot move to a better offer.
        return problem

    columns = _columns_by_node_type(problem)
    offers = [offer for offer in problem.offers if offer.node_type in columns]

    dominated: set[str] = set()
    for b in offers:
        rivals = [a for a in offers if a.node_type not in dominated and a is not b and _costs_no_more(a, b)]
        if any(_dominates(problem, a, b, columns) for a in rivals):
            dominated.add(b.node_type)

    if not dominated:
        return problem
    kept = tuple(c for c in problem.columns if c.api is not None or c.offer.node_type not in dominated)
    return replace(problem, columns=kept)


def _columns_by_node_type(problem: PlacementProblem) -> Mapping[str, _Columns]:
    columns: dict[str, dict[tuple[str, int, float, bool], Column]] = defaultdict(dict)
    for column in problem.columns:
        if column.api is None:
            columns[column.offer.node_type][column.member, column.batch_size, column.share, column.on_vcpus] = column
    return columns


def _dominates(problem: PlacementProblem, a: Offer, b: Offer, columns: Mapping[str, _Columns]) -> bool:
    a_columns = columns[a.node_type]
    b_columns = columns[b.node_type]

    if a.part_of or b.part_of or not _has_ample_quota(problem, a, a_columns):
        return False
    if a.market == "spot" and b.market != "spot":
        return False
    if problem.survive_node_loss and a.devices_per_node > b.devices_per_node:
        return False

    a_nodes = _nodes_to_replace(a, b)
    if any(limit.used({a.node_type: a_nodes}) > limit.used({b.node_type: 1}) for limit in problem.family_limits):
        return False
    if not all(key in a_columns and _is_as_good(a_columns[key], column) for key, column in b_columns.items()):
        return False
    if not _has_as_much_room(problem, a, b, a_nodes, b_columns):
        return False

    has_as_much_memory = a_nodes * usable_gib(a) >= usable_gib(b)
    return has_as_much_memory or not _can_run_out_of_memory(a, a_columns)


def _nodes_to_replace(a: Offer, b: Offer) -> int:
    return math.ceil(b.devices_per_node / a.devices_per_node)


def _costs_no_more(a: Offer, b: Offer) -> bool:
    limit_usd_per_hour = b.usd_per_hour * (1 + _ROUNDING)
    return a.usd_per_hour <= limit_usd_per_hour and _nodes_to_replace(a, b) * a.usd_per_hour <= limit_usd_per_hour


def _has_ample_quota(problem: PlacementProblem, offer: Offer, columns: _Columns) -> bool:
    """Return whether the quota holds the routers and all members at once, each in its least efficient column."""
    quota = problem.quota[offer.node_type]
    if quota is None:
        return True

    nodes: dict[str, float] = defaultdict(float)
    for column in columns.values():
        nodes[column.member] = max(nodes[column.member], problem.enough_replicas(column) / column.replicas_per_node)

    routers = problem.router_replicas if offer.node_type in problem.router_types else 0
    return sum(nodes.values()) <= quota - routers


def _can_run_out_of_memory(offer: Offer, columns: _Columns) -> bool:
    """Return whether the head node's memory could be full before its GPUs and vCPUs are."""
    if not offer.accelerators_per_node and usable_gib(offer) / offer.devices_per_node >= head_gib(offer):
        return False  # the memory of the router's vCPU holds the head

    full_gib = {True: 0.0, False: 0.0}
    for column in columns.values():
        full_gib[column.on_vcpus] = max(full_gib[column.on_vcpus], column.replicas_per_node * column.memory_gib)
    return sum(full_gib.values()) + head_gib(offer) > usable_gib(offer)


def _has_as_much_room(problem: PlacementProblem, a: Offer, b: Offer, a_nodes: int, b_columns: _Columns) -> bool:
    """Return whether `a_nodes` nodes of A have as much room on their vCPUs as one of B, also beside one router."""
    runs_routers = b.node_type in problem.router_types
    if runs_routers and a.node_type not in problem.router_types:
        return False
    if runs_routers and problem.router_nodes(a) > a_nodes * problem.router_nodes(b):
        return False

    shares = {share for _, _, share, on_vcpus in b_columns if on_vcpus or not b.accelerators_per_node}
    if a.node_type in problem.short_of_vcpus and (runs_routers or shares):
        return False

    for share in shares:
        room = vcpu_room(a, share)
        if a_nodes * room < vcpu_room(b, share):
            return False

        beside_router = (a_nodes - 1) * room + vcpu_room(a, share, problem.router_vcpus(a))
        if runs_routers and beside_router < vcpu_room(b, share, problem.router_vcpus(b)):
            return False
    return True


def _is_as_good(a: Column, b: Column) -> bool:
    """Return whether column A has B's throughput and latency or better, no higher fee, and uses no other link."""
    return (
        all(a_per_s >= b_per_s * (1 - _ROUNDING) for a_per_s, b_per_s in zip(a.full_per_s, b.full_per_s, strict=True))
        and all(a_s <= b_s * (1 + _ROUNDING) for a_s, b_s in zip(a.latency_s, b.latency_s, strict=True))
        and a.fee_usd_per_item <= b.fee_usd_per_item
        and (a.min_reservation <= b.min_reservation or not a.needs_colocation)
        and a.site in ("", b.site)
    )
