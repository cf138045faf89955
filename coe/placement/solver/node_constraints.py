"""Constraints (9) to (18) of the placement program: what fits on nodes and links. `milp` states them."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

from coe.cost.gpu_count import RAY_UNITS, blocking_rules, to_units
from coe.cost.node_room import gpu_slots, is_standard_share, room_lost_to_router, usable_gib, vcpu_room, whole_slots
from coe.placement.solver.linear_model import LinearModel, Terms
from coe.placement.solver.problem import PlacementProblem
from coe.types import Offer


@dataclass(frozen=True)
class NodeConstraints:
    """Adds the constraints to a model that has its variables.

    Attributes:
        problem: The placement problem.
        model: The model to extend.
        x: The variables for replicas, by column.
        n: Those for nodes, by node type.
        r: Those for the routers' node type.
        f: Those for flows, by column and class of queries.
        by_node_type: The columns of `x` that take devices, by node type.
    """

    problem: PlacementProblem
    model: LinearModel
    x: Mapping[int, int]
    n: Mapping[str, int]
    r: Mapping[str, int]
    f: Mapping[tuple[int, int], int]
    by_node_type: Mapping[str, list[int]]

    def add_all(self) -> None:
        """Add all constraints."""
        for offer in self.problem.offers:
            self._add_packing(offer)
        self._add_router_placement()
        for offer in self.problem.offers:
            self._add_decoding(offer)
            self._add_memory(offer)
            self._add_colocation(offer)
            self._add_single_node(offer)
        self._add_whole_machines()
        self._add_family_limits()
        self._add_bandwidth_limits()

    def _add_packing(self, offer: Offer) -> None:
        """Add constraint (9) for the GPUs and the vCPUs."""
        on_gpus = self._shares_on(offer, vcpus=False)
        is_standard = all(is_standard_share(share) for _, share in on_gpus)
        if not is_standard:
            self._add_bin_packing(offer, on_gpus)

        for slot in gpu_slots([share for _, share in on_gpus]) if on_gpus and is_standard else ():
            gpus = (self.n[offer.node_type], -float(offer.devices_per_node))
            taken = [(x, whole_slots(share, slot)) for x, share in on_gpus]
            self.model.add_constraint([*taken, gpus], upper=0)
            if offer.node_type in self.problem.max_gpus:
                self.model.add_constraint(taken, upper=self.problem.max_gpus[offer.node_type])

        # A share needs a row of its own if it cannot fill the room that smaller shares can.
        on_vcpus = self._shares_on(offer, vcpus=True)
        router_vcpus = self.problem.router_vcpus(offer)
        routers_per_node = self.problem.max_routers_on(offer)
        min_shares: dict[tuple[float, float], float] = {}
        for share in sorted({share for _, share in on_vcpus}):
            lost = room_lost_to_router(offer, share, router_vcpus, routers_per_node)
            min_shares.setdefault((vcpu_room(offer, share), lost), share)

        for (room, lost), min_share in min_shares.items():
            replicas = [(x, share) for x, share in on_vcpus if share >= min_share]
            for_routers = self.problem.router_replicas * lost
            self._add_node_resource(offer, replicas, for_routers, per_node=room)

    def _add_bin_packing(self, offer: Offer, on_gpus: Terms) -> None:
        """Add constraints (16), which replace (9) for GPUs with fitted shares."""
        model = self.model
        gpus = model.add_variable(self.problem.max_gpus.get(offer.node_type, math.inf), integer=True)
        model.add_constraint([(gpus, 1.0), (self.n[offer.node_type], -float(offer.devices_per_node))], upper=0)
        model.add_constraint([*on_gpus, (gpus, -1.0)], upper=0)

        sizes = {x: to_units(share) for x, share in on_gpus}
        shared_sizes = sorted({size for size in sizes.values() if size < RAY_UNITS})
        for per_gpu in sorted({RAY_UNITS // size for size in shared_sizes}):
            parts = [(x, _part_of_gpu(size, per_gpu)) for x, size in sizes.items()]
            model.add_constraint([*parts, (gpus, -1.0)], upper=0)

        for pending in shared_sizes if self.problem.starts_in_any_order else ():
            self._add_room_for(pending, sizes, gpus)

    def _add_room_for(self, pending: int, sizes: Mapping[int, int], gpus: int) -> None:
        """Add constraint (17): a replica of this size requires that one of its `blocking_rules` leaves it a GPU."""
        model = self.model
        holds = {rule: model.add_binary() for rule in blocking_rules(pending)}
        for x in (x for x, size in sizes.items() if size == pending):
            model.add_constraint([(x, 1.0), *((z, -model.upper_bounds[x]) for z in holds.values())], upper=0)

        columns = {x: self.problem.columns[c] for c, x in self.x.items() if x in sizes}
        for rule, z in holds.items():
            weights = {x: rule.weight(size) / rule.limit for x, size in sizes.items()}

            # A member uses one column of an offer, and the GPUs are at least the sum of the shares.
            excess: dict[str, float] = defaultdict(float)
            for x, column in columns.items():
                excess[column.member] = max(excess[column.member], (weights[x] - column.share) * model.upper_bounds[x])

            big_m = sum(excess.values())
            slack = (rule.weight(pending) - 1) / rule.limit
            model.add_constraint([*weights.items(), (gpus, -1.0), (z, big_m)], upper=slack + big_m)

    def _add_memory(self, offer: Offer) -> None:
        """Add constraint (9) for the memory."""
        if offer.node_type not in self.problem.short_of_memory:
            return

        columns = {self.x[c]: self.problem.columns[c] for c in self._columns_on(offer)}
        replicas = [(x, column.memory_gib) for x, column in columns.items()]
        self._add_node_resource(offer, replicas, self.problem.routers_gib(offer), per_node=usable_gib(offer))

        for x, column in columns.items():
            lost = column.replicas_lost_to_head
            if lost or column.is_limited_by_memory:
                self._add_node_resource(offer, [(x, 1.0)], lost, per_node=column.replicas_per_node)

    def _add_router_placement(self) -> None:
        """Add constraints (10)."""
        if self.r:
            self.model.add_constraint([(r, 1.0) for r in self.r.values()], lower=1, upper=1)

        for offer in self.problem.routers:
            needed = (self.r[offer.node_type], -float(self.problem.router_nodes(offer)))
            self.model.add_constraint([(self.n[offer.node_type], 1.0), needed], lower=0)

    def _add_decoding(self, offer: Offer) -> None:
        """Add constraint (11), if it can be binding."""
        problem = self.problem
        if offer.node_type not in problem.short_of_vcpus:
            return

        decoding = [
            (self.f[c, 0], self.problem.columns[c].host_s_per_item / problem.target_utilisation)
            for c in self._columns_on(offer)
            if (c, 0) in self.f
        ]
        replicas = [*decoding, *self._shares_on(offer, vcpus=True)]
        for_routers = problem.router_replicas * problem.router_vcpus(offer)
        self._add_node_resource(offer, replicas, for_routers, per_node=offer.vcpus)

    def _add_node_resource(self, offer: Offer, replicas: Terms, for_routers: float, per_node: float) -> None:
        """Add sum(replicas) + for_routers r_o <= per_node n_o."""
        if not replicas:
            return

        routers = [(self.r[offer.node_type], for_routers)] if offer.node_type in self.r else []
        self.model.add_constraint([*replicas, *routers, (self.n[offer.node_type], -per_node)], upper=0)

    def _add_whole_machines(self) -> None:
        """Add constraint (12)."""
        for first, *others in self.problem.machines:
            if first in self.n:
                for other in others:
                    self.model.add_constraint([(self.n[first], 1.0), (self.n[other], -1.0)], lower=0, upper=0)

    def _add_single_node(self, offer: Offer) -> None:
        """Add constraint (18). No solution needs more nodes than it has replicas and routers, which is the big M."""
        model = self.model
        columns = {self.x[c]: self.problem.columns[c] for c in self._columns_on(offer)}
        confined = [x for x, column in columns.items() if column.needs_single_node]
        if not confined:
            return

        is_single = model.add_binary()
        for x in confined:
            model.add_constraint([(x, 1.0), (is_single, -float(columns[x].replicas_per_node))], upper=0)

        most_by_member = {column.member: 0.0 for column in columns.values()}
        for x, column in columns.items():
            most_by_member[column.member] = max(most_by_member[column.member], model.upper_bounds[x])

        big_m = sum(most_by_member.values()) + self.problem.router_replicas
        model.add_constraint([(self.n[offer.node_type], 1.0), (is_single, big_m)], upper=1 + big_m)

    def _add_family_limits(self) -> None:
        """Add constraint (13) for the families."""
        for limit in self.problem.family_limits:
            if nodes := [(self.n[name], float(taken)) for name, taken in limit.per_node.items() if name in self.n]:
                self.model.add_constraint(nodes, upper=limit.available)

    def _add_bandwidth_limits(self) -> None:
        """Add constraint (14)."""
        for site, limit_per_s in self.problem.link_items_per_s.items():
            flows = [(flow, 1.0) for (c, _), flow in self.f.items() if self.problem.columns[c].site == site]
            self.model.add_constraint(flows, upper=limit_per_s)

    def _add_colocation(self, offer: Offer) -> None:
        """Add constraints (15), with the upper bounds of the replicas as big M."""
        model = self.model
        columns = {
            self.x[c]: self.problem.columns[c] for c in self._columns_on(offer) if self.problem.columns[c].shares_gpu
        }
        if not any(column.needs_colocation for column in columns.values()):
            return

        is_colocated = model.add_binary()
        oversized = [(x, column.min_reservation) for x, column in columns.items() if column.needs_colocation]
        model.add_constraint([*oversized, (is_colocated, -1.0)], upper=0)

        time = [(x, column.share) for x, column in columns.items()]
        memory = [(x, column.min_reservation) for x, column in columns.items()]

        # A member uses one column of an offer. Without colocation, its memory is within its time.
        max_gpus: dict[str, float] = {}
        for x, column in columns.items():
            max_gpus[column.member] = max(max_gpus.get(column.member, 0.0), column.share * model.upper_bounds[x])

        big_m = sum(max_gpus.values())
        for terms in (time, memory):
            model.add_constraint([*terms, (is_colocated, big_m)], upper=1 + big_m)

    def _columns_on(self, offer: Offer) -> list[int]:
        """Return the usable columns whose replicas take devices of this offer."""
        return self.by_node_type.get(offer.node_type, [])

    def _shares_on(self, offer: Offer, *, vcpus: bool) -> Terms:
        """Return sum_c s_c x_c over the columns on the offer's vCPUs, or over those on its GPUs."""
        columns = [c for c in self._columns_on(offer) if self.problem.columns[c].uses_vcpus == vcpus]
        return [(self.x[c], self.problem.columns[c].share) for c in columns]


def _part_of_gpu(size: int, per_gpu: int) -> float:
    """Return a size in `RAY_UNITS` as a part of a GPU, rounded so that a full GPU still sums to at most 1.

    Those of which only `per_gpu` fit count as equal parts. This is the dual feasible function of Fekete and Schepers.
    """
    parts, remainder = divmod((per_gpu + 1) * size, RAY_UNITS)
    return parts / per_gpu if remainder else size / RAY_UNITS
