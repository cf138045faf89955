"""A shortlist of instance types, on which a problem over a whole cloud is solved first.

A cheap fleet has the most efficient nodes for the bulk of each model's load, and small ones for the remainder. The
shortlist is only that guess. `coe.placement.fleet` proves or improves its result over all types.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem

MAX_TYPES = 8
"""A problem whose models can use no more instance types than this has no shortlist."""
_EFFICIENT_DEVICES = 3
_CHEAP_FLEETS = 2


class _Use(NamedTuple):
    """One column as the only way to run its model."""

    column: Column
    node_usd_per_hour: float
    nodes: float
    """The fractional nodes that the model's load fills."""

    @property
    def node_type(self) -> str:
        return self.column.offer.node_type


def shortlisted(problem: PlacementProblem) -> PlacementProblem | None:
    """Return the problem on its promising instance types, or None if it has few types anyway."""
    max_nodes = {offer.node_type: problem.max_nodes(offer.node_type) for offer in problem.offers}
    node_types = {column.offer.node_type for column in problem.columns if column.api is None}
    if sum(max_nodes[node_type] != 0 for node_type in node_types) <= MAX_TYPES or problem.counted:
        return None

    # A type with a limit cannot stand in for others, so those are ranked without it.
    kept = {o.node_type for o in problem.offers if o.part_of or max_nodes[o.node_type] is not None}
    for uses in _uses_by_group(problem, kept):
        kept.update(_promising_types(uses))

    routers = [offer for offer in problem.routers if max_nodes[offer.node_type] is None]
    if routers:
        kept.add(min(routers, key=lambda offer: problem.router_nodes(offer) * offer.usd_per_hour).node_type)
    return on_node_types(problem, kept)


def on_node_types(problem: PlacementProblem, node_types: Collection[str]) -> PlacementProblem:
    """Return the problem in which models and routers may use only these instance types."""
    columns = tuple(c for c in problem.columns if c.api is not None or c.offer.node_type in node_types)
    routers = tuple(offer for offer in problem.routers if offer.node_type in node_types)
    return replace(problem, columns=columns, routers=routers)


def _uses_by_group(problem: PlacementProblem, excluded: Collection[str]) -> list[list[_Use]]:
    """Return the uses of each model, apart by market and site, since constraints may call for either."""
    prices = {offer.node_type: offer.usd_per_hour for offer in problem.offers}

    groups: dict[tuple[str, bool, str], list[_Use]] = defaultdict(list)
    for column in problem.columns:
        is_late = column.tier in problem.path and column.min_latency_s > problem.latency_s
        per_node = column.replicas_per_node
        if column.api is not None or column.offer.node_type in excluded or is_late or not per_node:
            continue

        demand_per_s = problem.demand_per_s[column.member]
        for_devices = demand_per_s / (problem.capacity_per_s(column) * per_node)
        for_decoding = demand_per_s * column.host_s_per_item / (problem.target_utilisation * column.offer.vcpus)
        use = _Use(column, prices[column.offer.node_type], max(for_devices, for_decoding))
        groups[column.member, column.is_spot, column.site].append(use)
    return list(groups.values())


def _promising_types(uses: Sequence[_Use]) -> Iterator[str]:
    """Yield the most efficient types, those that are cheapest in whole nodes, the smallest and the fastest."""
    by_efficiency = sorted(uses, key=lambda use: (round(use.nodes * use.node_usd_per_hour, 9), use.node_usd_per_hour))
    by_device: dict[str, str] = {}
    for use in by_efficiency:
        by_device.setdefault(use.column.device.accelerator, use.node_type)
    yield from list(by_device.values())[:_EFFICIENT_DEVICES]

    by_whole_nodes = sorted(by_efficiency, key=lambda use: math.ceil(use.nodes) * use.node_usd_per_hour)
    yield from list(dict.fromkeys(use.node_type for use in by_whole_nodes))[:_CHEAP_FLEETS]

    for uses_vcpus in (False, True):
        if alike := [use for use in uses if use.column.uses_vcpus == uses_vcpus]:
            yield min(alike, key=lambda use: use.node_usd_per_hour).node_type
    yield min(uses, key=lambda use: (use.column.min_latency_s, use.node_usd_per_hour)).node_type
