"""Finds the cheapest fleet that meets the SLO in a simulation, whether or not the analytic latency bound holds on it.

The bound assumes two full batches in every tier. A fleet with idle replicas or small batches needs less, and a busy one
may need more. So fleets are tried one by one: all that have up to three instance types, and cost less than the
best so far.

Whether a fleet passes depends only on that fleet: `Layouts` divides it, `Tuner` chooses the batch sizes, and the
simulator decides. More instance types therefore only add fleets, and a looser SLO only lets more of them pass. Most
fleets need no simulation:

- A fleet that lacks the throughput, or whose estimated latency is far too high, is skipped.
- If a fleet fails, so do those with fewer nodes. The nodes of its cheapest type are therefore found by bisection.
- If a layout misses by more than its other models could gain, so do all with the same replicas of its slowest model.

Queueing does not fit in a linear program, and cuts that steer the solver away from a slow plan can remove the best one.
This search does not cover models with token rates, so the solver keeps its own retries.

Keep a retry or a filter here only if a benchmark gets worse without it, or if it breaks ties toward fewer calls and
routers. `benchmarks.planning.monotonicity` and `opponent` show the effect of a change.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import chain, combinations

import numpy as np

from coe.cost.capacity import routers_needed
from coe.cost.model import SECONDS_PER_HOUR
from coe.placement.acceptance import Judge
from coe.placement.layouts import Layouts, Nodes
from coe.placement.queueing import ReplicaType
from coe.placement.sizing import Layout, has_router_queues, routers_for, slowest_model
from coe.placement.solver.branch_and_bound import USD_TOLERANCE
from coe.placement.solver.candidates import Candidate, PlacedCandidate, with_routers
from coe.placement.solver.problem import PlacementProblem
from coe.placement.solver.regions import root_region
from coe.placement.solver.relaxation import without_queues
from coe.placement.tuning import Tuner
from coe.types import FloatArray
from coe.types.quotas import clamp_to_limits

MAX_WORK = 1500
"""The effort for fleets of several instance types. Those with fewer types come first."""
_WORK_PER_TUNING = 10
"""The effort to simulate one layout, relative to that of finding the layouts of one fleet."""

_NOISE = 0.03
"""The fraction by which the simulated latencies of nearly equal layouts may differ."""
_NARROW_MISS = 1.3
"""If a layout misses the SLO by less than this factor, its neighbors and shorter waits are simulated too."""
_SHORT_WAITS_S = (0.001, 0.0)
"""The waits for a batch to try after the workload's. Without any wait, routers make the most calls."""
_SHORT_WAIT_LAYOUTS = 2
_ESTIMATE_ERROR = 2.0
"""The factor by which the estimate may understate what a model gains from other replicas."""
_MAX_THIRD_TYPE = 2
"""Of three instance types, one of the two more expensive ones has at most this many nodes."""
_AMPLE = 5
"""A fleet has no more nodes of one type than hold this many times the replicas that the load needs."""


@dataclass(frozen=True, eq=False)
class _Machine:
    """An instance type, or the parts of a machine, which are rented together.

    Attributes:
        node_types: Its parts.
        usd_per_hour: The price of all parts.
        max_count: The most that a fleet may have.
        supply: The part of each requirement on throughput that one of them meets; see `FleetSearch._supply`.
    """

    node_types: tuple[str, ...]
    usd_per_hour: float
    max_count: int
    supply: FloatArray


_Fleet = tuple[tuple[_Machine, int], ...]


class FleetSearch:
    """The search for one cascade in one cluster.

    Args:
        candidate: The cascade and its problem, whose relaxation must be feasible.
        judge: The simulations.
        min_usd_per_hour: The price below which fleets are known to fail.
        max_usd_per_hour: The highest rent and fees of interest.
        adds_routers: Whether to try more routers than the problem has.
    """

    def __init__(
        self,
        candidate: Candidate,
        judge: Judge,
        min_usd_per_hour: float,
        max_usd_per_hour: float,
        *,
        adds_routers: bool = True,
    ) -> None:
        self._candidate = candidate
        self._problem = candidate.problem
        self._judge = judge
        self._min_usd_per_hour = min_usd_per_hour
        self._max_usd_per_hour = max_usd_per_hour
        self._adds_routers = adds_routers
        self._best: PlacedCandidate | None = None
        self._work = 0
        self._misses: dict[Hashable, list[tuple[Layout, float]]] = defaultdict(list)

        self._min_fees_usd_per_hour = _fees_usd_per_hour(self._problem, min)
        self._optional_fees_usd_per_hour = _fees_usd_per_hour(self._problem, max) - self._min_fees_usd_per_hour

        region = root_region(without_queues(self._problem))
        assert region is not None
        self._budgets_s = region.max_latency_s

        self._layouts = Layouts(self._problem, self._budgets_s, candidate.late_shares)
        self._variant = cache(self._build_variant)
        self._short_waits = cache(self._list_short_waits)

    def cheapest(self, relaxed: PlacedCandidate, max_types: int) -> PlacedCandidate | None:
        """Return the cheapest placement that the simulator accepts, or None if no fleet within the budget passes.

        Args:
            relaxed: The optimum of the problem without queues. If its fleet passes, no other can be cheaper.
            max_types: The most instance types in any other fleet.
        """
        self._min_usd_per_hour = max(self._min_usd_per_hour, relaxed.solution.bound_usd_per_hour) - USD_TOLERANCE
        if relaxed.usd_per_hour >= self._min_usd_per_hour:
            nodes = relaxed.solution.nodes
            own_layout = self._layouts.of_solution(relaxed.problem, relaxed.solution)
            self._try(nodes, [*self._layouts.best(nodes), own_layout])

        # Other nodes cannot help if all models are hosted, or if a written share needs colocation.
        replica_types = self._layouts.replica_types
        if not replica_types or not all(replica_types.values()):
            return self._best

        # Layouts are ranked by latency alone, so they may take too much of a link, or pay too much for it.
        if (local := _at_sites_of(relaxed, self._problem)) is not None:
            candidate = replace(self._candidate, problem=local)
            search = FleetSearch(
                candidate, self._judge, self._min_usd_per_hour, self._max_usd_per_hour, adds_routers=self._adds_routers
            )
            self._best = search.cheapest(relaxed, max_types) or self._best
            self._max_usd_per_hour = search._max_usd_per_hour

        machines = self._machines()
        for machine in machines:
            self._search((), [machine])

        self._work = 0
        for menu in chain.from_iterable(combinations(machines, size) for size in range(2, max_types + 1)):
            self._search((), menu[::-1])
        return self._best

    # --- Enumeration ---

    def _search(self, fleet: _Fleet, menu: Sequence[_Machine]) -> None:
        """Try the fleets that add at least one of each machine on a menu. Its last machine is the cheapest."""
        machine, *others = menu
        is_out_of_work = len(fleet) + len(menu) > 1 and self._work > MAX_WORK
        is_optimal = self._max_usd_per_hour < self._min_usd_per_hour
        if is_out_of_work or is_optimal or not self._may_suffice(fleet, menu):
            return

        if not others:
            self._bisect(fleet, machine)
            return

        has_large_first_type = bool(fleet) and fleet[0][1] > _MAX_THIRD_TYPE
        max_count = _MAX_THIRD_TYPE if has_large_first_type else machine.max_count
        for count in range(min(max_count, self._affordable(fleet, machine)), 0, -1):
            self._search((*fleet, (machine, count)), others)

    def _bisect(self, fleet: _Fleet, machine: _Machine) -> None:
        """Find the fewest machines of one type that complete a fleet."""

        @cache
        def passes(count: int) -> bool:
            completed = (*fleet, (machine, count))
            nodes = _nodes(completed)
            is_too_cheap = self._usd_per_hour(completed) + self._optional_fees_usd_per_hour < self._min_usd_per_hour
            if is_too_cheap or _supply_of(completed).min() < 1:
                return False
            if not self._is_promising(nodes):
                return False

            self._work += 1
            return self._try(nodes, self._layouts.best(nodes))

        most = self._affordable(fleet, machine)
        if passes(most):
            bisect_left(range(most), True, lo=1, key=passes)

    def _try(self, nodes: Nodes, layouts: Sequence[Layout]) -> bool:
        """Return whether a fleet passes: with the fewest routers, or else with those that its batches and SLO need."""
        problem = self._problem
        if self._tune_with_waits(self._candidate, nodes, layouts):
            return True

        if not self._adds_routers:
            return False

        needed = {routers_for(self._candidate, layout) for layout in layouts}
        if needed and has_router_queues(self._candidate, max(needed)):
            needed.add(2 * max(needed))

        for routers in sorted(needed - {problem.router_replicas}):
            candidate, beside_routers = self._variant(routers, problem.batch_wait_s)
            if self._tune_with_waits(candidate, nodes, beside_routers.best(nodes)):
                return True
        return False

    def _tune_with_waits(self, candidate: Candidate, nodes: Nodes, layouts: Sequence[Layout]) -> bool:
        """Return whether a fleet passes with the workload's wait for batches, or else with a shorter one.

        At twice the load, a router collects twice as large a batch while it waits, and that batch may be too slow.
        """
        if self._tune_with_neighbors(candidate, nodes, layouts):
            return True

        # A written placement may be the copy of a plan that needed a shorter wait.
        is_narrow = any(self._misses_narrowly(candidate, layout) for layout in layouts)
        is_untried = not layouts or not self._layouts.is_promising(nodes)
        may_gain = is_narrow or is_untried or bool(self._problem.counted)

        return any(
            self._tune_with_neighbors(variant, nodes, with_wait.best(nodes)[:_SHORT_WAIT_LAYOUTS])
            for variant, with_wait in self._short_waits(candidate.problem.router_replicas)
            if may_gain or any(map(with_wait.is_faster, layouts))
        )

    def _tune_with_neighbors(self, candidate: Candidate, nodes: Nodes, layouts: Sequence[Layout]) -> bool:
        """Return whether a layout passes, or else the neighbor of one that misses narrowly."""
        if self._tune(candidate, nodes, layouts):
            return True

        narrow = [layout for layout in layouts if self._misses_narrowly(candidate, layout)]
        neighbors = [neighbor for layout in narrow for neighbor in self._layouts.neighbors(layout)]
        return self._tune(candidate, nodes, neighbors)

    def _is_promising(self, nodes: Nodes) -> bool:
        shorter = self._short_waits(self._problem.router_replicas)
        return self._layouts.is_promising(nodes) or any(with_wait.is_promising(nodes) for _, with_wait in shorter)

    def _list_short_waits(self, routers: int) -> list[tuple[Candidate, Layouts]]:
        """Return the variants with the shorter waits, and with at least these routers to make their calls."""
        problem = self._problem
        largest = max(column.batch_size for column in problem.columns)
        loads = [(rate_per_s, largest) for rate_per_s in problem.demand_per_s.values()]

        variants = []
        for wait_s in _SHORT_WAITS_S:
            needed = routers_needed(self._candidate.workload.model_copy(update={"batch_wait_s": wait_s}), loads)
            if wait_s < problem.batch_wait_s and (needed <= routers or self._adds_routers):
                variants.append(self._variant(max(routers, needed), wait_s))
        return variants

    def _misses_narrowly(self, candidate: Candidate, layout: Layout) -> bool:
        limit_s = _NARROW_MISS * self._problem.latency_s
        return any(missed_s <= limit_s for _, missed_s in self._similar_misses(candidate, layout))

    def _similar_misses(self, candidate: Candidate, layout: Layout) -> list[tuple[Layout, float]]:
        """Return the list of the failed layouts whose slowest model has the same replicas, with their latencies."""
        problem = candidate.problem
        return self._misses[problem.router_replicas, problem.batch_wait_s, layout[slowest_model(layout)].performance]

    def _build_variant(self, routers: int, wait_s: float) -> tuple[Candidate, Layouts]:
        workload = self._candidate.workload.model_copy(update={"batch_wait_s": wait_s})
        problem = with_routers(replace(self._problem, batch_wait_s=wait_s), routers, workload)
        candidate = replace(self._candidate, problem=problem, workload=workload)
        return candidate, Layouts(problem, self._budgets_s, candidate.late_shares)

    def _tune(self, candidate: Candidate, nodes: Nodes, layouts: Sequence[Layout]) -> bool:
        """Return whether any layout of a fleet is accepted. If it is the cheapest so far, it lowers the budget."""
        for layout in layouts:
            misses = self._similar_misses(candidate, layout)
            if any(self._misses_too(layout, *miss) for miss in misses):
                continue

            self._work += _WORK_PER_TUNING
            tuner = Tuner(candidate, layout, nodes)
            placed = tuner.accepted(self._judge)
            if placed is None:
                misses.append((layout, tuner.lowest_s))
                continue

            if placed.usd_per_hour <= self._max_usd_per_hour:
                self._best = replace(placed, problem=replace(placed.problem, quota=self._problem.quota))
                self._max_usd_per_hour = placed.usd_per_hour - 10 * USD_TOLERANCE
            return True
        return False

    def _misses_too(self, layout: Layout, missed: Layout, missed_s: float) -> bool:
        """Return whether a layout is too similar to one that has missed the SLO."""
        changed = [member for member in layout if layout[member].performance != missed[member].performance]
        if missed_s == math.inf:  # it did not fit its own fleet
            return False
        if not changed:
            return True

        # A miss far beyond the estimate may be due to any model, such as a fast one with too few calls in flight.
        estimated_s = sum(allotment.estimate.latency_s for allotment in missed.values())
        if missed_s > _ESTIMATE_ERROR * max(estimated_s, self._problem.latency_s):
            return False

        # A model with other replicas may also stop waiting for its batches to fill.
        gains_s = [missed[member].estimate.latency_s - layout[member].estimate.latency_s for member in changed]
        waited = any(missed[member].min_batch_size > 1 for member in changed)
        gain_s = _ESTIMATE_ERROR * max(0.0, *gains_s) + waited * self._problem.batch_wait_s
        return missed_s - gain_s > (1 + _NOISE) * self._problem.latency_s

    def _usd_per_hour(self, fleet: _Fleet) -> float:
        rent_usd = sum(count * machine.usd_per_hour for machine, count in fleet)
        return self._problem.paid_usd_per_hour + self._min_fees_usd_per_hour + rent_usd

    def _affordable(self, fleet: _Fleet, machine: _Machine) -> int:
        """Return the most machines of one type that a fleet can add, within the budget and the quotas."""
        max_count = clamp_to_limits(
            machine.max_count, machine.node_types[0], self._problem.family_limits, _nodes(fleet)
        )
        left_usd = self._max_usd_per_hour - self._usd_per_hour(fleet)
        if left_usd >= max_count * machine.usd_per_hour:
            return max_count
        return int(left_usd / machine.usd_per_hour) if left_usd > 0 else 0

    def _may_suffice(self, fleet: _Fleet, menu: Sequence[_Machine]) -> bool:
        """Return whether the budget allows one of each machine, and then has enough left for the throughput."""
        fleet = (*fleet, *((machine, 1) for machine in menu))
        left_usd = self._max_usd_per_hour - self._usd_per_hour(fleet)
        if left_usd < 0 or self._problem.exceeds_quota(_nodes(fleet)):
            return False
        if left_usd == math.inf or not all(machine.usd_per_hour for machine in menu):
            return True

        per_usd = np.max([machine.supply / machine.usd_per_hour for machine in menu], axis=0)
        return bool((_supply_of(fleet) + left_usd * per_usd).min() >= 1)

    # --- Machines ---

    def _machines(self) -> list[_Machine]:
        """Return the affordable machines that can run a model, and the cheapest for routers, cheapest first."""
        problem = self._problem
        offers = {offer.node_type: offer for offer in problem.offers}
        pools = (pool for types in self._layouts.replica_types.values() for pool in types)
        useful = {pool.node_type for pool in pools} | {problem.routers[0].node_type}

        whole = {part: parts for parts in problem.machines for part in parts}
        groups = list(dict.fromkeys(whole.get(name, (name,)) for name in offers if name in useful))
        prices = np.array([sum(offers[name].usd_per_hour for name in group) for group in groups])
        supply = self._supply(groups, prices)

        machines = [
            _Machine(group, float(usd), self._max_count(group, row), row)
            for group, usd, row in zip(groups, prices, supply, strict=True)
        ]
        affordable = (machine for machine in machines if self._affordable((), machine))
        return sorted(affordable, key=lambda machine: machine.usd_per_hour)

    def _supply(self, groups: Sequence[tuple[str, ...]], prices: FloatArray) -> FloatArray:
        """Return a row for each machine, such that the rows of a fleet with enough throughput sum to at least 1.

        Each model has a column, with the part of its load that the machine could carry. The last column is for all
        models together, weighted by their lowest cost, with each pool given to the model that gains most from it.
        """
        problem = self._problem
        shares = np.zeros((len(groups), 2, len(self._layouts.replica_types)))
        row_of = {node_type: row for row, group in enumerate(groups) for node_type in group}

        for m, (member, types) in enumerate(self._layouts.replica_types.items()):
            for pool, kinds in types.items():
                node_per_s = max(map(self._node_throughput_per_s, kinds))
                shares[row_of[pool.node_type], int(pool.is_vcpus), m] += node_per_s / problem.demand_per_s[member]

        by_model = shares.sum(axis=1)
        weights = 1 / np.max(by_model / np.maximum(prices, USD_TOLERANCE)[:, np.newaxis], axis=0)
        together = (shares * weights / weights.sum()).max(axis=2).sum(axis=1)

        # The pools of several parts can serve different models.
        parts = np.array([len(group) for group in groups])
        supply: FloatArray = np.column_stack([by_model, parts * together]) * (1 + 1e-6)
        return supply

    def _node_throughput_per_s(self, kind: ReplicaType) -> float:
        """Return an upper bound on a node's load: within the target utilization, and in batches that are not late."""
        column = kind.largest
        budget_s = self._budgets_s[column.tier] / column.profile.latency_margin
        sizes = list(kind.batch_s)
        in_time = sizes[: 1 + len(kind.sizes_within(budget_s))]

        replica_per_s = min(
            self._problem.target_of(column.member) * kind.full_per_s, max(size / kind.batch_s[size] for size in in_time)
        )
        return replica_per_s * column.devices_per_node / kind.share

    def _max_count(self, node_types: Sequence[str], supply: FloatArray) -> int:
        problem = self._problem
        for_load = sum(math.ceil(1 / share) for share in supply[:-1] if share)
        ample = _AMPLE * max(for_load, problem.min_replicas) + problem.router_replicas
        return min([ample, *(quota for name in node_types if (quota := problem.quota[name]) is not None)])


def _fees_usd_per_hour(problem: PlacementProblem, choose: Callable[[Iterable[float]], float]) -> float:
    """Return the fees for hosted models and links, if each model pays the chosen one of its columns' fees."""
    return SECONDS_PER_HOUR * sum(
        rate_per_s * choose(problem.columns[c].fee_usd_per_item for c in problem.columns_of[member])
        for member, rate_per_s in problem.demand_per_s.items()
    )


def _at_sites_of(placed: PlacedCandidate, problem: PlacementProblem) -> PlacementProblem | None:
    """Return the problem with each model only at its sites in a placement, or None if that removes no column."""
    used = (placed.problem.columns[c] for c in placed.solution.replicas)
    sites = {(column.member, column.site) for column in used}
    columns = tuple(column for column in problem.columns if (column.member, column.site) in sites)
    return replace(problem, columns=columns) if len(columns) < len(problem.columns) else None


def _nodes(fleet: _Fleet) -> Nodes:
    return {node_type: count for machine, count in fleet for node_type in machine.node_types}


def _supply_of(fleet: _Fleet) -> FloatArray:
    supply: FloatArray = np.sum([count * machine.supply for machine, count in fleet], axis=0)
    return supply
