"""The ways to run one model under autoscaling: its pools of devices, their order, a share, a batch size and a floor.

For example, a project has two reserved L4 nodes, may rent T4 nodes, and runs the model `large` on either:

- A **pool** is one kind of device: the GPUs of the L4 nodes, or those of the T4 nodes. The spare vCPUs of the T4 nodes
  would be a third pool.
- A **site** lists the pools that the model uses, in the order in which they fill: L4, then T4. It is unrelated to the
  key `sites` of `coe.yaml`.
- Its **base** is every pool but the last, with a limit on its nodes: two L4 nodes. The T4s take only the load that
  exceeds those. This is ``Site(pools=(l4, t4), base_nodes=(2,))``.
- A **column** is one way to run a replica in a pool, such as half an L4 with batches of up to 8.
- A **floor** is the minimum replicas in the first pool. With a floor of 3, the load of a quiet hour is spread over
  three replicas even if one could carry it. That shortens the waits, but keeps both L4 nodes in use.

A `Choice` on this site is a column for each pool, both with batches of 8, and the floor of 3.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from typing import NamedTuple

from coe.cost.capacity import routers_needed
from coe.cost.model import SECONDS_PER_HOUR
from coe.placement.floors import can_choose_floor
from coe.placement.queueing import Pool, ReplicaType, estimate_latency
from coe.placement.solver.batch_sizes import column_at, column_series
from coe.placement.solver.candidates import Candidate
from coe.placement.solver.columns import Column
from coe.placement.solver.regions import shared_batch_size
from coe.types import Scaling

ANY_BATCH_SIZE = 0
"""Stands for the batch size of a model that batches internally, and of a tier that has not chosen one yet."""
HOSTED_POOL = Pool("", False)

_BATCH_SIZES = frozenset({1, 2, 3, 4, 5, 6, 8, 10, 12, 16, 20, 24, 32, 48, 64})
"""The batch sizes to try besides the timed ones."""
_FLOORS = (1, 2, 3, 4, 5, 6, 8, 11, 16, 23, 32, 45, 64)
_MIN_GAIN = 0.01
_FLOORS_WITHOUT_GAIN = 2
"""The estimate ignores rare waits. So this many floors are credited with `_MIN_GAIN` although it shows less."""
_OVERFLOW_POOLS = 3
"""Only this many pools, with the lowest cost per query, are tried for a model's overflow."""
_MAX_SMALL_REPLICAS = 32
"""A model that needs more replicas than this gets no shares below one half."""


class Site(NamedTuple):
    """The pools of one model. The last takes the load that the others leave.

    Attributes:
        pools: The pools, on different instance types.
        base_nodes: The most nodes of each pool but the last.
        split: If positive, the first pool takes this part of every load, instead of filling first.
    """

    pools: tuple[Pool, ...]
    base_nodes: tuple[int, ...] = ()
    split: float = 0.0


class Choice(NamedTuple):
    """A column for each pool of a site, the floor of the first, and the model's worst latency at any load."""

    columns: tuple[Column, ...]
    floor: int
    latency_s: float

    @property
    def batch_size(self) -> int:
        """The batch size that the other models of the tier must use."""
        return shared_batch_size(self.columns[0]) or ANY_BATCH_SIZE


@dataclass(eq=False)
class ModelChoices:
    """The sites and choices of one model.

    Attributes:
        candidate: The cascade and its problem.
        member: The model.
        scaling: The autoscaling settings.
        max_latency_s: The highest latency of interest.
        by_bound: Whether latencies are the analytic bound, and not an estimate that depends on the floor.
    """

    candidate: Candidate
    member: str
    scaling: Scaling
    max_latency_s: float
    by_bound: bool

    def __post_init__(self) -> None:
        self._problem = problem = self.candidate.problem
        self.tier = problem.tier_of[self.member]
        self.peak_per_s = problem.demand_per_s[self.member]
        self.pinned_replicas = [pin.replicas for pin in problem.counted if pin.member == self.member and pin.replicas]

        models = problem.shared.get(self.member, (self.member,))
        minimum = max(map(self.scaling.min_replicas_of, models))
        self.min_replicas = minimum and max(minimum, problem.min_replicas)
        self.max_replicas = min(self.scaling.max_replicas_of(model) or math.inf for model in models)

        self.extra_routers = cache(self._count_extra_routers)
        self._by_batch_size = cache(self._interpolate)
        self._latencies: dict[int, dict[int, float]] = {}

    @cached_property
    def columns(self) -> dict[Pool, list[Column]]:
        """The problem's columns that are worth trying, by pool."""
        problem = self._problem
        by_pool: dict[Pool, list[Column]] = {}
        for column in (problem.columns[c] for c in problem.columns_of[self.member]):
            is_too_slow = self.tier in problem.path and column.min_latency_s > problem.latency_s
            if (
                not is_too_slow
                and not column.needs_colocation
                and not column.needs_single_node
                and not (column.is_spot and problem.on_demand_floor >= 1)
            ):
                pool = HOSTED_POOL if column.api else Pool(column.offer.node_type, column.uses_vcpus)
                by_pool.setdefault(pool, []).append(column)
        return by_pool

    @cached_property
    def min_nodes(self) -> dict[Pool, float]:
        """The fractional nodes that the peak load fills at least, by pool."""
        return {pool: min(map(self._filled_nodes, columns)) for pool, columns in self.columns.items()}

    @cached_property
    def usd_per_hour(self) -> dict[Pool, float]:
        """The marginal price of `min_nodes` with the fees, cheapest first."""
        costs = {}
        for pool, (column, *_) in self.columns.items():
            fees_usd = SECONDS_PER_HOUR * self.peak_per_s * column.fee_usd_per_item
            costs[pool] = self.min_nodes[pool] * column.offer.invoice_usd_per_hour + fees_usd
        return dict(sorted(costs.items(), key=lambda entry: (entry[1], self.min_nodes[entry[0]])))

    def sites(self, *, is_heaviest: bool) -> Iterator[Site]:
        """Yield each pool alone, and the mixes that quotas, spot nodes or a small node for quiet times call for."""
        problem = self._problem
        if len(self.pinned_replicas) > 1:
            return
        yield from (Site((pool,)) for pool in self.usd_per_hour)
        if self.pinned_replicas or problem.survive_node_loss:
            return

        # Routers divide the calls to hosted and remote placements as planned, so those cannot fill in order.
        pools = [pool for pool in self.usd_per_hour if pool != HOSTED_POOL and not self.columns[pool][0].site]
        paid = [pool for pool in pools if self.columns[pool][0].offer.paid]
        rented = [pool for pool in pools if pool not in paid]

        for last in (*paid, *rented[:_OVERFLOW_POOLS]):
            others = [pool for pool in pools if pool.node_type != last.node_type]
            on_demand = [pool for pool in others if not self.columns[pool][0].is_spot]

            # A base on spot nodes would leave nothing on demand at a low load.
            if self.scaling.policy == "reach":
                for base in self._bases(
                    on_demand if problem.on_demand_floor else others, last, is_heaviest=is_heaviest
                ):
                    yield Site((*base, last), tuple(base.values()))
            if self.columns[last][0].is_spot and problem.on_demand_floor:
                yield from (Site((pool, last), split=problem.on_demand_floor) for pool in on_demand)

    def choices(self, site: Site) -> list[Choice]:
        """Return the choices on a site that might meet the SLO. Its pools have one batch size, and similar shares."""
        by_size = [self._by_batch_size(pool) for pool in site.pools]

        choices = []
        for size, first_columns in by_size[0].items():
            for first in first_columns if all(size in pool for pool in by_size) else ():
                columns = (first, *(_nearest_share(pool[size], first.share) for pool in by_size[1:]))
                latencies = [self._latency_by_floor(column) for column in columns]
                for floor in latencies[0]:
                    # The other pools get calls only beside the replicas of the first.
                    others_s = [by_floor.get(floor + 1, min(by_floor.values())) for by_floor in latencies[1:]]
                    choices.append(Choice(columns, floor, max([latencies[0][floor], *others_s])))
        return [choice for choice in choices if choice.latency_s <= self.max_latency_s]

    def _bases(self, pools: Sequence[Pool], last: Pool, *, is_heaviest: bool) -> Iterator[dict[Pool, int]]:
        """Yield the nodes that may fill before a pool: whole quotas, or the one node that runs at quiet times."""
        problem = self._problem
        cheapest_first: dict[Pool, int] = {}

        for pool in pools:
            nodes = problem.max_nodes(pool.node_type)
            is_cheaper = self.usd_per_hour[pool] <= self.usd_per_hour[last]
            if nodes and is_cheaper:
                yield {pool: nodes}
                if nodes > 1 and nodes != problem.quota[pool.node_type]:
                    yield {pool: nodes - 1}  # other nodes may need a part of the family's quota

                taken = {other.node_type: count for other, count in cheapest_first.items()}
                if pool.node_type not in taken and not problem.exceeds_quota({**taken, pool.node_type: nodes}):
                    cheapest_first[pool] = nodes
                    if len(cheapest_first) > 1:
                        yield dict(cheapest_first)

            # The overflow must be free to grow if the models are slower than planned.
            if is_heaviest and problem.quota[last.node_type] is None and not (nodes == 1 and is_cheaper):
                yield {pool: 1}

    def _filled_nodes(self, column: Column) -> float:
        return self.peak_per_s / self._problem.capacity_per_s(column) * column.share / column.devices_per_node

    def _interpolate(self, pool: Pool) -> dict[int, list[Column]]:
        """Return a pool's columns by batch size, including sizes between the timed ones."""
        columns = list(self.columns[pool])
        for series in column_series(columns).values():
            sizes = _BATCH_SIZES - {column.batch_size for column in series}
            columns += [column_at(series, n) for n in sorted(sizes) if series[0].batch_size < n < series[-1].batch_size]

        small_share = min(0.5, max(column.share for column in columns))
        by_size: dict[int, list[Column]] = {}
        for column in columns:
            replicas = self.peak_per_s / self._problem.capacity_per_s(column)
            if column.share >= small_share or replicas <= _MAX_SMALL_REPLICAS:
                by_size.setdefault(column.batch_size, []).append(column)
        return by_size

    def _count_extra_routers(self, batch_size: int) -> int:
        """Return the routers beyond the problem's that this batch size needs, if the other tiers use their largest."""
        problem = self._problem
        loads = []
        for member, rate_per_s in problem.demand_per_s.items():
            largest = max(problem.columns[c].batch_size for c in problem.columns_of[member])
            loads.append((rate_per_s, batch_size if problem.tier_of[member] == self.tier else largest))
        return max(0, routers_needed(self.candidate.workload, loads) - problem.router_replicas)

    def _latency_by_floor(self, column: Column) -> dict[int, float]:
        if id(column) not in self._latencies:
            self._latencies[id(column)] = dict(self._estimate_floors(column))
        return self._latencies[id(column)]

    def _estimate_floors(self, column: Column) -> Iterator[tuple[int, float]]:
        """Yield the useful floors, each with the latency at the load that fills its replicas to the target."""
        problem = self._problem
        if self.by_bound or column.profile.token_rates or self.tier not in problem.path:
            yield 1, max(column.latency_s) if self.tier in problem.path else 0.0
            return

        replica_type = ReplicaType((column,))
        capacity_per_s = problem.capacity_per_s(column)
        late_share = self.candidate.late_shares[self.tier]
        longest_batch_s = self._longest_batch_s(replica_type, late_share)

        previous_s = math.inf
        without_gain = 0
        for floor in _FLOORS if can_choose_floor(self.scaling) and not column.api else (1,):
            replicas = max(floor, self.min_replicas)
            rate_per_s = min(self.peak_per_s, replicas * capacity_per_s)
            estimate = estimate_latency(((replica_type, replicas),), rate_per_s, late_share)
            latency_s = max(estimate.latency_s, longest_batch_s)
            credited_s = min(latency_s, (1 - _MIN_GAIN) * previous_s)
            without_gain += floor > self.min_replicas and credited_s < latency_s
            if without_gain > _FLOORS_WITHOUT_GAIN:
                return

            yield floor, credited_s
            previous_s = credited_s

    def _longest_batch_s(self, replica_type: ReplicaType, late_share: float) -> float:
        """Estimate the time of the largest batch at the peak.

        `estimate_latency` assumes the best batch size, but a free replica takes the whole queue, up to its limit.
        """
        column = replica_type.largest
        replicas = max(1, math.ceil(self.peak_per_s / self._problem.capacity_per_s(column)))
        estimate = estimate_latency(((replica_type, replicas),), self.peak_per_s, late_share)

        queued = max(1, self.peak_per_s * estimate.latency_s)
        batch_s = max(seconds for size, seconds in replica_type.batch_s.items() if size <= queued)
        return column.profile.latency_margin * batch_s


def _nearest_share(columns: Sequence[Column], share: float) -> Column:
    return min(columns, key=lambda column: abs(column.share - share))
