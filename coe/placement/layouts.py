"""The most promising ways to divide one fleet's devices among the models of a cascade.

A beam search takes the models from the lightest to the heaviest. Each gets some of the devices that are left, and
`coe.placement.sizing` ranks the results. The ranking reads only the fleet and the load. The SLO merely ends the list.
Hosted models take no devices, so every layout starts with them.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from itertools import chain, combinations, groupby, product
from typing import NamedTuple

from coe.cost.capacity import SHARES
from coe.cost.node_room import room_lost_to_router, vcpu_room
from coe.placement.queueing import Deployments, Pool, ReplicaType
from coe.placement.sizing import Allotment, Layout, ModelSizing, slowest_model
from coe.placement.solver.batch_sizes import column_series
from coe.placement.solver.check import member_faults
from coe.placement.solver.columns import Series
from coe.placement.solver.problem import PlacementProblem, Solution

MAX_ESTIMATE = 1.3
"""A layout is dropped if its estimated latency exceeds the SLO by this factor."""

_MAX_SMALL_REPLICAS = 8
"""A model that needs more replicas than this gets no shares below one half."""
_MIN_GAIN = 0.01
"""More devices must lower a model's latency by this fraction."""
_OFF_PATH_WEIGHT = 0.01
_ASSIGNMENTS = 5
_DIVISIONS = 5
"""The beam keeps this many assignments of models to pools, and this many divisions of the devices for each."""
_RESULTS = 4

Nodes = Mapping[str, int]
"""A fleet: the number of nodes by instance type."""

_Free = tuple[tuple[Pool, float], ...]


class _Partial(NamedTuple):
    """A layout of some models, with the lowest estimated latency that the others could complete it to."""

    latency_s: float
    layout: Layout
    free: _Free

    @property
    def assignment(self) -> tuple[tuple[Pool, ...], ...]:
        return tuple(allotment.pools for allotment in self.layout.values())


class Layouts:
    """The layouts of one problem, on any fleet.

    Args:
        problem: The placement problem, in which each model is either hosted or runs on nodes.
        budgets_s: For each tier, the latency that the other tiers can leave it. Slower replicas get no traffic.
        late_shares: For each tier, the share of its queries that may be late.

    Attributes:
        replica_types: By self-hosted model and pool, the ways to run a replica, with the largest share first.
    """

    def __init__(self, problem: PlacementProblem, budgets_s: Sequence[float], late_shares: Sequence[float]) -> None:
        self._problem = problem
        self._sizing = {
            member: ModelSizing(problem, member, problem.demand_per_s[member], budgets_s[tier], late_shares[tier])
            for member, tier in problem.tier_of.items()
        }
        self._offers = {offer.node_type: offer for offer in problem.offers}
        self._tiers = [problem.members_of(tier) for tier in range(problem.tiers)]

        self.replica_types: dict[str, dict[Pool, list[ReplicaType]]] = {member: {} for member in problem.tier_of}
        self._by_series: dict[Series, ReplicaType] = {}
        self._hosted: dict[str, Allotment] = {}
        series = column_series(problem.columns, with_hosted=True)
        for key, columns in sorted(series.items(), key=lambda entry: -entry[0].share):
            if columns[0].api:
                self._hosted[key.member] = self._sizing[key.member].allotment(((ReplicaType(tuple(columns)), 1),))
                del self.replica_types[key.member]
            elif columns[0].min_latency_s <= budgets_s[columns[0].tier]:
                replica_type = ReplicaType(tuple(columns))
                self._by_series[key] = replica_type

                # Only the solver colocates replicas, because the beam counts nothing but time.
                if not replica_type.largest.needs_colocation:
                    self.replica_types[key.member].setdefault(replica_type.pool, []).append(replica_type)

        self._options = cache(self._list_options)
        self._fastest_s = cache(self._lowest_latency_s)
        self._allotment = cache(lambda member, deployments: self._sizing[member].allotment(deployments))
        self._counted = cache(self._count_replicas)

    def is_promising(self, nodes: Nodes) -> bool:
        """Return whether a fleet might meet the SLO if each model had all of it."""
        free = self._free_devices(nodes)
        return free is not None and self._is_within_limit(self._latency_s(self._hosted, free))

    def best(self, nodes: Nodes) -> list[Layout]:
        """Return a few different layouts of a fleet, with the lowest estimated latency first."""
        free = self._free_devices(nodes)
        if free is None:
            return []
        if not self.replica_types:
            return [self._hosted]

        *lighter, heaviest = sorted(self.replica_types, key=lambda member: self._weight(member, free))
        beam = [_Partial(0.0, self._hosted, free)]
        for member in lighter:
            beam = _narrowed([child for partial in beam for child in self._children(partial, member)])

        layouts = [min(self._children(partial, heaviest), key=_by_latency, default=None) for partial in beam]
        groups = _by_assignment(list(filter(None, layouts)))
        best = sorted(chain.from_iterable(group[:2] for group in groups), key=_by_latency)
        return [partial.layout for partial in best[:_RESULTS]]

    def of_solution(self, problem: PlacementProblem, solution: Solution) -> Layout:
        """Return the layout of a solution of this problem's relaxation."""
        deployments: dict[str, Deployments] = dict.fromkeys(self.replica_types, ())
        for c, count in solution.replicas.items():
            series = problem.columns[c].series
            if series.member in deployments and series.share:
                deployments[series.member] += ((self._by_series[series], count),)
        return self._hosted | {member: self._allotment(member, used) for member, used in deployments.items()}

    def is_faster(self, layout: Layout) -> bool:
        """Return whether the slowest model in the layout of a similar problem has a lower estimate in this one."""
        member = slowest_model(layout)
        return (
            self._allotment(member, layout[member].deployments).estimate.latency_s < layout[member].estimate.latency_s
        )

    def neighbors(self, layout: Layout) -> Iterator[Layout]:
        """Yield the layouts in which the slowest model has taken the devices of one replica from another."""
        taker = slowest_model(layout)
        for giver in (member for member in layout if member != taker):
            *giver_rest, (given, giver_count) = layout[giver].deployments
            *taker_rest, (taken, taker_count) = layout[taker].deployments
            if giver_count == 1 or (given.pool, given.share) != (taken.pool, taken.share):
                continue

            moved = {giver: (*giver_rest, (given, giver_count - 1)), taker: (*taker_rest, (taken, taker_count + 1))}
            if all(self._is_valid(member, used) for member, used in moved.items()):
                yield {**layout, **{member: self._allotment(member, used) for member, used in moved.items()}}

    # --- The beam ---

    def _children(self, partial: _Partial, member: str) -> Iterator[_Partial]:
        for allotment in self._options(member, self._usable(member, partial.free)):
            taken = {replica_type.pool: replica_type.share * count for replica_type, count in allotment.deployments}
            free = tuple((pool, devices - taken.get(pool, 0.0)) for pool, devices in partial.free)
            layout = {**partial.layout, member: allotment}

            latency_s = self._latency_s(layout, free)
            if self._is_within_limit(latency_s):
                yield _Partial(latency_s, layout, free)

    def _latency_s(self, layout: Layout, free: _Free) -> float:
        """Return a layout's estimated latency, if each model that it lacks had all free devices."""
        total_s = 0.0
        for tier, members in enumerate(self._tiers):
            latencies_s = [
                layout[member].estimate.latency_s
                if member in layout
                else self._fastest_s(member, self._usable(member, free))
                for member in members
            ]

            # A tier waits for its slowest model. The others matter a little, since any of them may be late.
            tier_s = max(latencies_s) + _MIN_GAIN * sum(latencies_s)
            if tier in self._problem.path or tier_s == math.inf:
                total_s += tier_s
            else:
                total_s += _OFF_PATH_WEIGHT * min(tier_s, self._problem.latency_s)
        return total_s

    def _is_within_limit(self, latency_s: float) -> bool:
        return latency_s <= MAX_ESTIMATE * self._problem.latency_s

    def _weight(self, member: str, free: _Free) -> float:
        """Return the part of a fleet's throughput for a model that its load takes."""
        types = self.replica_types[member]
        full_per_s = sum(
            devices * types[pool][0].full_per_s / types[pool][0].share for pool, devices in self._usable(member, free)
        )
        return self._problem.demand_per_s[member] / full_per_s if full_per_s else math.inf

    # --- Devices ---

    def _free_devices(self, nodes: Nodes) -> _Free | None:
        """Return the devices of a fleet that the routers leave to models, or None if it has no place for them."""
        problem = self._problem
        used_pools = {pool for types in self.replica_types.values() for pool in types}
        hosts = [offer for offer in problem.routers if nodes.get(offer.node_type, 0) >= problem.router_nodes(offer)]
        if not hosts:
            return None

        # Routers prefer vCPUs that no model can use, and then those of a GPU node.
        host = min(hosts, key=lambda o: (Pool(o.node_type, True) in used_pools, not o.accelerators_per_node))

        free = {}
        for node_type, count in nodes.items():
            offer = self._offers[node_type]
            routers = problem.router_replicas if node_type == host.node_type else 0
            lost = room_lost_to_router(offer, SHARES[-1], problem.router_vcpus(offer))
            gpus = count * offer.accelerators_per_node
            free[Pool(node_type, False)] = float(min(gpus, problem.max_gpus.get(node_type, gpus)))
            free[Pool(node_type, True)] = count * vcpu_room(offer, SHARES[-1]) - routers * lost
        return tuple(sorted(entry for entry in free.items() if entry[0] in used_pools))

    def _usable(self, member: str, free: _Free) -> _Free:
        types = self.replica_types[member]
        return tuple(entry for entry in free if entry[1] > 0 and entry[0] in types)

    # --- The options of one model ---

    def _list_options(self, member: str, free: _Free) -> list[Allotment]:
        """Return a model's valid allotments, without those that take more of the same pools and are no faster."""
        counted = (self._counted(member, room) for room in self._rooms(member, free))
        allotments = [self._allotment(member, used) for used in dict.fromkeys(chain(*counted))]
        allotments.sort(key=lambda allotment: (allotment.pools, allotment.devices, allotment.estimate))

        options = []
        for _, group in groupby(allotments, key=lambda allotment: allotment.pools):
            limit_s = math.inf
            for allotment in group:
                if allotment.estimate.latency_s < limit_s and self._is_valid(member, allotment.deployments):
                    options.append(allotment)
                    limit_s = (1 - _MIN_GAIN) * allotment.estimate.latency_s
        return options

    def _lowest_latency_s(self, member: str, free: _Free) -> float:
        """Return a model's estimated latency with as many replicas as it can use."""
        largest = (self._counted(member, room)[-1:] for room in self._rooms(member, free))
        return min((self._allotment(member, used).estimate.latency_s for used in chain(*largest)), default=math.inf)

    def _rooms(self, member: str, free: _Free) -> list[Deployments]:
        """Return the most replicas that fit, for each largest share and each range of pools in order of their speed."""
        types = self.replica_types[member]
        shares = sorted({replica_type.share for pool, _ in free for replica_type in types[pool]}, reverse=True)

        rooms = []
        for pools, max_share in product(_pool_ranges(types, free), shares):
            filled = (_filled(types[pool], devices, max_share) for pool, devices in pools)
            rooms.append(tuple(filter(None, filled)))
        return list(dict.fromkeys(rooms))

    def _count_replicas(self, member: str, room: Deployments) -> list[Deployments]:
        """Return the first replicas of a room, in increasing numbers from the fewest that carry the model's load."""
        fewest = self._sizing[member].fewest_replicas(room)
        if fewest is None:
            return []

        pinned = sum(pin.replicas or 0 for pin in self._problem.counted if pin.member == member)
        if pinned:
            return [_first(room, pinned)]

        first = room[0][0]
        has_larger_share = first is not self.replica_types[member][first.pool][0]
        if fewest > _MAX_SMALL_REPLICAS and first.share < 0.5 and has_larger_share:
            return []

        return [_first(room, total) for total in self._sizing[member].replica_counts(room, fewest)]

    def _is_valid(self, member: str, deployments: Deployments) -> bool:
        """Return whether replicas meet the constraints on one model, such as its redundancy."""
        columns = tuple(max(kind.columns, key=lambda column: column.full_per_s) for kind, _ in deployments)
        problem = replace(self._problem, columns=columns)
        return not member_faults(problem, balanced_solution(problem, [count for _, count in deployments]), member)


def balanced_solution(problem: PlacementProblem, replicas: Sequence[int]) -> Solution:
    """Return a solution, without nodes, in which these replicas of each column share the load by their throughput."""
    throughput = [count * column.full_per_s[0] for column, count in zip(problem.columns, replicas, strict=True)]

    total_per_s = dict.fromkeys(problem.demand_per_s, 0.0)
    for column, rate_per_s in zip(problem.columns, throughput, strict=True):
        total_per_s[column.member] += rate_per_s

    flows_per_s = {
        c: (problem.demand_per_s[column.member] * throughput[c] / total_per_s[column.member],)
        for c, column in enumerate(problem.columns)
    }
    return Solution(dict(enumerate(replicas)), flows_per_s, nodes={}, bound_usd_per_hour=0.0, proved=False)


def _pool_ranges(types: Mapping[Pool, Sequence[ReplicaType]], free: _Free) -> Iterator[_Free]:
    """Yield each range of pools in order of a model's time for one item, and then of its throughput."""
    ranks = {pool: (round(types[pool][0].batch_s[1], 9), round(types[pool][0].full_per_s, 6)) for pool, _ in free}
    groups = [[entry for entry in free if ranks[entry[0]] == rank] for rank in sorted(set(ranks.values()))]

    for first, end in combinations(range(len(groups) + 1), 2):
        yield tuple(chain(*groups[first:end]))


def _filled(types: Sequence[ReplicaType], devices: float, max_share: float) -> tuple[ReplicaType, int] | None:
    """Return the replica type with the largest share that fits, and the number of its replicas that do."""
    for replica_type in types:
        if replica_type.share <= min(max_share, devices):
            # A replica cannot span nodes, so a large share may leave a part of each unused.
            column = replica_type.largest
            nodes = math.ceil(devices / column.devices_per_node)
            return replica_type, min(int(devices / replica_type.share), nodes * column.replicas_per_node)
    return None


def _first(room: Deployments, total: int) -> Deployments:
    """Return the first replicas of a room."""
    deployments = []
    for replica_type, count in room:
        if total > 0:
            deployments.append((replica_type, min(count, total)))
        total -= count
    return tuple(deployments)


def _by_latency(partial: _Partial) -> float:
    return partial.latency_s


def _by_assignment(partials: Sequence[_Partial]) -> list[list[_Partial]]:
    """Group layouts by the pools that their models use. The groups and their layouts are in order of latency."""
    groups: dict[tuple[tuple[Pool, ...], ...], list[_Partial]] = {}
    for partial in sorted(partials, key=_by_latency):
        groups.setdefault(partial.assignment, []).append(partial)
    return list(groups.values())


def _narrowed(partials: Sequence[_Partial]) -> list[_Partial]:
    """Return the next beam: for the best assignments, a range from the fastest division to the one that leaves most."""
    beam = []
    for group in _by_assignment(partials)[:_ASSIGNMENTS]:
        front: list[_Partial] = []
        for partial in group:
            if not any(_leaves_as_much(kept, partial) for kept in front):
                front.append(partial)

        positions = {round(step * (len(front) - 1) / (_DIVISIONS - 1)) for step in range(_DIVISIONS)}
        beam += [front[position] for position in sorted(positions)]
    return beam


def _leaves_as_much(partial: _Partial, other: _Partial) -> bool:
    return all(devices >= others for (_, devices), (_, others) in zip(partial.free, other.free, strict=True))
