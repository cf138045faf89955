"""Lists the layouts of an autoscaled cascade in order of their estimated monthly cost.

The month is reduced to a few equally likely load levels. A beam search starts with the routers' instance type, and adds
the models from the lightest tier to the heaviest (`coe.placement.month_choices`). The cost of a partial layout is the
mean rent of its whole nodes, plus the cheapest price of the work that its free devices cannot take. For each choice of
hardware, the beam keeps the Pareto front of that cost and the estimated latency.

Nothing here accepts a layout: `MonthLayout.place` checks its constraints, and the simulator its latency.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple, Self

import numpy as np

from coe.cost.model import SECONDS_PER_HOUR
from coe.cost.node_room import model_vcpus
from coe.cost.peaks import recent_max
from coe.cost.replay import SteppedLoad
from coe.placement.month_choices import ANY_BATCH_SIZE, HOSTED_POOL, Choice, ModelChoices, Site
from coe.placement.queueing import Pool
from coe.placement.solver.candidates import (
    Candidate,
    PlacedCandidate,
    is_valid_without_slo,
    routers_needed_for,
    with_routers,
)
from coe.placement.solver.columns import Column
from coe.placement.solver.packing import on_cheapest_nodes
from coe.router.scaling import Sizing
from coe.types import SURVIVING_UTILISATION, BoolArray, FloatArray, IntArray, Offer, Scaling
from coe.types.hardware import ALWAYS_PAID
from coe.types.loads import LoadCurve

_LEVELS = 48
_MAX_ESTIMATE = 1.6
"""A layout is dropped if its estimated latency exceeds the SLO by this factor. The estimate adds up worst cases."""
_HARDWARE_CHOICES = 12
_FRONT_POINTS = 6
"""The beam keeps this many choices of hardware, and this many points of each Pareto front."""
_REPLICA_PENALTY = 3e-4
_DEVICE_PENALTY = 1e-3
"""Fractions of a device's price that break ties, in favor of fewer processes and then of fewer devices."""
_CALL_PENALTY = 0.1
_ROUTER_PENALTY = 3.0
"""The factors by which they grow for small batches, and for each further router that those need."""
_ROUNDING = 1e-9

# The rows of a node type's usage, in nodes. The last counts what needs a node or a GPU to itself.
_GPUS, _VCPUS, _EXCLUSIVE = range(3)


class LoadLevels(NamedTuple):
    """Loads relative to the peak: equally likely ones that the fleet is sized for, followed by 1, and the mean."""

    sized_for: FloatArray
    mean: float

    @classmethod
    def of(cls, load: LoadCurve, scaling: Scaling) -> LoadLevels:
        """Return the levels of a load. A node is paid for until it has been idle for a while."""
        stepped = SteppedLoad.of(load)
        billed_per_s = recent_max(stepped.sized_for_per_s(scaling), stepped.steps(scaling.node_idle_s))
        levels_per_s = np.quantile(billed_per_s, (np.arange(_LEVELS) + 0.5) / _LEVELS)
        return cls(np.append(levels_per_s / load.peak_per_s, 1.0), load.mean_per_s / load.peak_per_s)


class Deployment(NamedTuple):
    """A column with its replicas at the peak and at no load, and the part of its model's peak load that it takes."""

    column: Column
    replicas: int
    floor: int
    traffic: float
    is_overflow: bool


@dataclass(frozen=True)
class MonthLayout:
    """The deployments of a cascade in the order of its models, with their estimated mean cost and worst latency."""

    candidate: Candidate
    router: Offer
    deployments: tuple[Deployment, ...]
    usd_per_hour: float
    latency_s: float

    @cached_property
    def hardware(self) -> Hashable:
        """The GPU types of the models. Layouts that differ only in markets or in the host of vCPUs perform alike."""
        columns = (deployment.column for deployment in self.deployments)
        return tuple((column.member, "" if column.uses_vcpus else column.offer.accelerator) for column in columns)

    def place(self) -> PlacedCandidate | None:
        """Return the layout at the peak, or None if it violates a constraint other than the latency SLO."""
        columns = tuple(deployment.column for deployment in self.deployments)
        node_types = frozenset({self.router.node_type, *(column.offer.node_type for column in columns)})
        problem = replace(self.candidate.problem, columns=columns, routers=(self.router,), short_of_memory=node_types)

        replicas = {c: deployment.replicas for c, deployment in enumerate(self.deployments)}
        flows_per_s = {}
        for c, column in enumerate(columns):
            rate_per_s = self.deployments[c].traffic * problem.demand_per_s[column.member]
            flows_per_s[c] = tuple(rate_per_s * class_share for class_share in problem.classes[column.member])

        # Small batches may need more routers than the problem has.
        for _ in range(2):
            solution = on_cheapest_nodes(problem, replicas, flows_per_s)
            placed = replace(self.candidate, problem=problem).with_solution(solution)
            if (routers := routers_needed_for(placed)) <= problem.router_replicas:
                return placed if is_valid_without_slo(placed) else None
            problem = with_routers(problem, routers, placed.workload)
        return None

    def at_utilization(self, utilization: float) -> Self:
        """Return the layout with the replicas for another target. Bases, pins and hosted models keep theirs."""
        problem = self.candidate.problem.at_utilization(utilization)

        resized = []
        for member, peak_per_s in problem.demand_per_s.items():
            deployments = [deployment for deployment in self.deployments if deployment.column.member == member]
            is_pinned = any(pin.member == member for pin in problem.counted)
            has_overflow = deployments[-1].is_overflow

            counts: list[int] = []
            capacities_per_s: list[float] = []
            for column, replicas, floor, traffic, is_overflow in deployments:
                rate_per_s = peak_per_s - sum(capacities_per_s) if is_overflow else traffic * peak_per_s
                sizing = Sizing(utilization, column.replicas_per_node * problem.needs_spares(member))
                needed = int(sizing.replicas(rate_per_s / column.full_per_s[0]))
                is_kept = is_pinned or column.api is not None or (has_overflow and not is_overflow)
                counts.append(replicas if is_kept else max(needed, floor and max(floor, problem.min_replicas)))
                capacities_per_s.append(counts[-1] * problem.capacity_per_s(column))

            for deployment, count, capacity_per_s in zip(deployments, counts, capacities_per_s, strict=True):
                traffic = capacity_per_s / sum(capacities_per_s) if has_overflow else deployment.traffic
                resized += [deployment._replace(replicas=count, traffic=traffic)] if count else []
        return replace(self, candidate=replace(self.candidate, problem=problem), deployments=tuple(resized))


def list_layouts(
    candidate: Candidate, levels: LoadLevels, scaling: Scaling, max_usd_per_hour: float, *, by_bound: bool
) -> Iterator[MonthLayout]:
    """Yield the promising layouts up to a mean cost, cheapest first. `by_bound` is that of `ModelChoices`."""
    problem = candidate.problem
    max_latency_s = problem.latency_s * (1.0 if by_bound else _MAX_ESTIMATE)
    models = [ModelChoices(candidate, member, scaling, max_latency_s, by_bound) for member in problem.tier_of]
    if not all(model.columns for model in models):
        return

    constant_usd = problem.paid_usd_per_hour + levels.mean * candidate.mistakes_usd_per_hour
    beam = _Beam(candidate, models, levels, max_usd_per_hour - constant_usd)
    members = list(problem.tier_of)

    for partial in beam.run():
        deployments = sorted(partial.deployments, key=lambda deployment: members.index(deployment.column.member))
        usd_per_hour = constant_usd + partial.usd_per_hour
        yield MonthLayout(candidate, partial.router, tuple(deployments), usd_per_hour, partial.latency_s)


class _Partial(NamedTuple):
    """A layout of some models.

    Attributes:
        router: The routers' instance type.
        usage: For each node type in use, the filled nodes, with the shape (3, levels).
        deployments: The models' replicas.
        hardware: The routers' type and the models' sites.
        usd_per_hour: The estimated cost of the complete layout.
        fees_usd_per_hour: The fees of these models.
        penalty: The amount that breaks ties.
        earlier_s: The latency of the complete tiers.
        latency_s: The latency with the current tier's models so far.
        batch_size: That of the current tier.
    """

    router: Offer
    usage: dict[str, FloatArray]
    deployments: tuple[Deployment, ...] = ()
    hardware: tuple[Hashable, ...] = ()
    usd_per_hour: float = 0.0
    fees_usd_per_hour: float = 0.0
    penalty: float = 0.0
    earlier_s: float = 0.0
    latency_s: float = 0.0
    batch_size: int = ANY_BATCH_SIZE

    @property
    def rank(self) -> float:
        return self.usd_per_hour + self.penalty


class _Beam:
    """The beam search for one problem. Arrays have a row for each pair of a partial layout and a choice."""

    def __init__(
        self, candidate: Candidate, models: Sequence[ModelChoices], levels: LoadLevels, max_usd_per_hour: float
    ) -> None:
        self._problem = candidate.problem
        self._levels = levels
        self._max_usd_per_hour = max_usd_per_hour
        self._offers = {offer.node_type: offer for offer in self._problem.offers}
        self._empty = np.zeros((3, len(levels.sized_for)))

        self._rented_usd = {model: self._cheapest_rent(model) for model in models}
        heaviest = {model.tier: self._rented_usd[model] for model in sorted(models, key=self._rented_usd.__getitem__)}
        self._remaining = sorted(models, key=lambda model: (heaviest[model.tier], model.tier, self._rented_usd[model]))

    def run(self) -> list[_Partial]:
        """Return the complete layouts, cheapest first."""
        beam = [root for root in self._roots() if self._cost(root.usage) <= self._max_usd_per_hour]
        while beam and self._remaining:
            model = self._remaining.pop(0)
            sites = model.sites(is_heaviest=not self._remaining)
            beam = [child for site in sites for child in self._children(beam, model, site)]
            beam.sort(key=lambda partial: (partial.rank, partial.latency_s))
            if self._remaining:
                beam = _narrowed(beam)
        return beam

    def _roots(self) -> Iterator[_Partial]:
        """Yield the routers on each type that can run a model, and on the cheapest."""
        problem = self._problem
        useful = {pool.node_type for model in self._remaining for pool in model.columns}
        paid = {offer.node_type: self._empty for offer in problem.offers if offer.paid}

        for offer in problem.routers:
            if offer.node_type in useful or offer is problem.routers[0]:
                nodes = problem.router_nodes(offer)
                usage = self._empty.copy()
                usage[_VCPUS] = min(nodes, problem.router_replicas * problem.router_vcpus(offer) / model_vcpus(offer))
                usage[_EXCLUSIVE] = nodes - 1 + 10 * _ROUNDING if nodes > 1 else 0
                yield _Partial(offer, {**paid, offer.node_type: usage}, hardware=(offer.node_type,))

    # --- Cost ---

    def _cheapest_rent(self, model: ModelChoices) -> float:
        """Return the lowest price of a model's peak load without paid nodes; 0 if it runs on no others."""
        costs = (usd for pool, usd in model.usd_per_hour.items() if not model.columns[pool][0].offer.paid)
        return min(costs, default=0.0)

    def _cost(self, usage: dict[str, FloatArray]) -> FloatArray:
        """Return the mean price of these nodes and of the remaining models; infinite if it exceeds a quota."""
        rent: FloatArray = np.zeros(())

        # Models on the vCPUs and on the GPUs of one node share its price, so only the heaviest is certain to add rent.
        heaviest = self._remaining[-1] if self._remaining else None
        unserved = self._levels.sized_for
        at_peak: dict[str, Any] = {}  # arrays, which a limit tests element by element

        for node_type, filled in usage.items():
            offer = self._offers[node_type]
            quota = self._problem.quota[node_type]
            nodes = np.ceil(filled.max(axis=-2) - _ROUNDING)
            at_peak[node_type] = nodes[..., -1:]
            if quota is not None:
                rent = rent + np.where(nodes[..., -1:] > quota, math.inf, 0.0)
            if offer.market in ALWAYS_PAID:
                nodes = np.full_like(nodes, quota) if offer.paid else np.broadcast_to(nodes[..., -1:], nodes.shape)
            rent = rent + offer.usd_per_hour * nodes

            for row in (_GPUS, _VCPUS):
                if heaviest is not None and (needed := heaviest.min_nodes.get(Pool(node_type, row == _VCPUS))):
                    unserved = unserved - (nodes - filled[..., row, :]) / needed

        for limit in self._problem.family_limits:
            rent = rent + np.where(limit.is_exceeded(at_peak), math.inf, 0.0)

        if heaviest is not None:
            # Fees follow the load itself, which is lower than the load that nodes are kept for.
            scale = self._levels.mean / self._levels.sized_for.mean() if HOSTED_POOL in heaviest.columns else 1.0
            rent = rent + scale * self._rented_usd[heaviest] * np.maximum(0.0, unserved)
        return np.asarray(rent[..., :-1].mean(axis=-1))

    def _is_affordable(self, model: ModelChoices, site: Site) -> bool:
        """Return whether the base nodes and the fractions of nodes for the rest of the load are within the budget."""
        if site.split or site.pools[-1] == HOSTED_POOL:
            return True

        covered = sum(nodes / model.min_nodes[pool] for pool, nodes in zip(site.pools, site.base_nodes, strict=False))
        overflow = float(np.maximum(0.0, self._levels.sized_for[:-1] - covered).mean())
        base_usd = sum(self._offers[pool.node_type].usd_per_hour for pool in site.pools[:-1])
        return base_usd + overflow * model.usd_per_hour[site.pools[-1]] <= self._max_usd_per_hour

    # --- One more model ---

    def _children(self, beam: Sequence[_Partial], model: ModelChoices, site: Site) -> Iterator[_Partial]:
        choices = model.choices(site) if self._is_affordable(model, site) else []
        if not choices:
            return

        by_hardware: dict[Hashable, list[_Partial]] = defaultdict(list)
        for partial in beam:
            by_hardware[partial.hardware].append(partial)

        table = _ChoiceTable.of(choices, model)
        for parents in by_hardware.values():
            yield from self._extend(parents, model, site, choices, table)

    def _extend(
        self, parents: list[_Partial], model: ModelChoices, site: Site, choices: list[Choice], table: _ChoiceTable
    ) -> Iterator[_Partial]:
        """Yield the Pareto front of the choices on a site, added to partial layouts with the same hardware."""
        parent, choice, latency_s = _compatible_pairs(parents, table, model.max_latency_s)
        table = _ChoiceTable(*(values[choice] for values in table))

        node_types = dict.fromkeys([*parents[0].usage, *(pool.node_type for pool in site.pools if pool.node_type)])
        usage = {name: np.array([p.usage.get(name, self._empty) for p in parents])[parent] for name in node_types}
        replicas = self._replicas(model, site, table, usage)
        for number, pool in enumerate(site.pools):
            if pool != HOSTED_POOL:
                filled = usage[pool.node_type]
                filled[:, _VCPUS if pool.is_vcpus else _GPUS] += replicas[:, number] * table.nodes[:, number, None]
                filled[:, _EXCLUSIVE] = np.maximum(
                    filled[:, _EXCLUSIVE], replicas[:, number] * table.slot[:, number, None]
                )

        at_peak = replicas[:, :, -1]
        fees = np.array([p.fees_usd_per_hour for p in parents])[parent] + self._levels.mean * table.fees_usd_per_hour
        usd_per_hour = np.where(self._is_valid(model, table, at_peak), self._cost(usage) + fees, math.inf)
        penalty = np.array([p.penalty for p in parents])[parent] + ((at_peak + replicas[:, :, 0]) * table.penalty).sum(
            1
        )

        is_tier_open = bool(self._remaining) and self._remaining[0].tier == model.tier
        sizes = np.maximum(np.array([p.batch_size for p in parents])[parent], table.batch_size) * is_tier_open
        ranks = np.where(usd_per_hour <= self._max_usd_per_hour, usd_per_hour + penalty, math.inf)

        for row in _pareto_rows(ranks, latency_s, sizes, _FRONT_POINTS if self._remaining else len(ranks)):
            before = parents[parent[row]]
            added = _deployments(site, choices[choice[row]], at_peak[row], table.capacity[row])
            yield _Partial(
                router=before.router,
                usage={name: filled[row].copy() for name, filled in usage.items()},
                deployments=(*before.deployments, *added),
                hardware=(*before.hardware, site),
                usd_per_hour=float(usd_per_hour[row]),
                fees_usd_per_hour=float(fees[row]),
                penalty=float(penalty[row]),
                earlier_s=before.earlier_s if is_tier_open else float(latency_s[row]),
                latency_s=float(latency_s[row]),
                batch_size=int(sizes[row]),
            )

    def _replicas(
        self, model: ModelChoices, site: Site, table: _ChoiceTable, usage: dict[str, FloatArray]
    ) -> FloatArray:
        """Return the replicas that the policy keeps, with the shape (pairs, pools, levels)."""
        problem = self._problem
        levels = self._levels.sized_for
        capacity = table.capacity[:, :, np.newaxis]

        if site.base_nodes:
            rows = [usage[pool.node_type][:, _VCPUS if pool.is_vcpus else _GPUS, -1] for pool in site.pools[:-1]]
            nodes = np.array(site.base_nodes)
            room = np.minimum((nodes - np.array(rows).T) / table.nodes[:, :-1], nodes / table.slot[:, :-1])
            base = np.maximum(0.0, np.floor(room + _ROUNDING))[:, :, np.newaxis]
            covered = np.maximum(_ROUNDING, (base * capacity[:, :-1]).sum(axis=1, keepdims=True))
            overflow = np.maximum(0.0, levels - covered) / capacity[:, -1:]
            needed = np.concatenate([base * np.minimum(1.0, levels / covered), overflow], axis=1)
        else:
            parts = np.array([site.split, 1 - site.split] if site.split else [1.0])
            needed = parts[:, np.newaxis] * levels / capacity

        replicas: FloatArray = np.ceil(needed - _ROUNDING)
        if site.pools == (HOSTED_POOL,):
            return np.ones_like(replicas)
        if problem.needs_spares(model.member):
            survivors = np.ceil(needed * problem.target_of(model.member) / SURVIVING_UTILISATION - _ROUNDING)
            replicas = np.maximum(replicas, survivors + np.round(1 / table.slot)[:, :, np.newaxis])

        if model.min_replicas:
            replicas[:, 0] = np.maximum(replicas[:, 0], np.maximum(table.floor, model.min_replicas)[:, np.newaxis])
        replicas[:, 0, -1] = np.maximum(replicas[:, 0, -1], max([problem.min_replicas, *model.pinned_replicas]))
        return replicas

    def _is_valid(self, model: ModelChoices, table: _ChoiceTable, at_peak: FloatArray) -> BoolArray:
        """Return whether every pool has replicas within the user's limits, and enough of them are not spot."""
        max_replicas = min([model.max_replicas, *model.pinned_replicas])
        is_within_limits = ((at_peak >= 1) & (at_peak <= max_replicas)).all(axis=1)
        on_demand = (at_peak * table.capacity * (1 - table.is_spot)).sum(axis=1)
        return np.asarray(is_within_limits & (on_demand >= self._problem.on_demand_floor - _ROUNDING))


class _ChoiceTable(NamedTuple):
    """Choices as arrays. The first five have a column for each pool, and describe one replica.

    Attributes:
        capacity: The part of the peak load that it takes at the target utilization.
        nodes: The part of a node's devices that it takes.
        slot: The part of a node that it takes among replicas of its own kind, which may leave gaps.
        is_spot: 1 on a spot node, and otherwise 0.
        penalty: Its part of the amount that breaks ties.
    """

    capacity: FloatArray
    nodes: FloatArray
    slot: FloatArray
    is_spot: FloatArray
    penalty: FloatArray
    fees_usd_per_hour: FloatArray
    floor: FloatArray
    latency_s: FloatArray
    batch_size: FloatArray

    @classmethod
    def of(cls, choices: Sequence[Choice], model: ModelChoices) -> _ChoiceTable:
        def figures(column: Column) -> tuple[float, ...]:
            capacity = model.candidate.problem.capacity_per_s(column) / model.peak_per_s
            device_usd = max(column.offer.usd_per_hour, 1e-3) / column.devices_per_node
            penalty = device_usd * (_REPLICA_PENALTY + _DEVICE_PENALTY * column.share)
            penalty *= 1 + _CALL_PENALTY / column.batch_size + _ROUTER_PENALTY * model.extra_routers(column.batch_size)
            slot = 1 / max(1, column.replicas_per_node)
            return capacity, column.share / column.devices_per_node, slot, column.is_spot, penalty

        distinct = {id(column): column for choice in choices for column in choice.columns}
        by_column = {key: figures(column) for key, column in distinct.items()}
        by_pool = np.array([[by_column[id(column)] for column in choice.columns] for choice in choices])

        calls_per_hour = SECONDS_PER_HOUR * model.peak_per_s
        totals = [(calls_per_hour * c.columns[0].fee_usd_per_item, c.floor, c.latency_s, c.batch_size) for c in choices]
        return cls(*np.moveaxis(by_pool, 2, 0), *np.array(totals).T)


def _compatible_pairs(
    parents: Sequence[_Partial], table: _ChoiceTable, max_latency_s: float
) -> tuple[IntArray, IntArray, FloatArray]:
    """Return the parent, the choice and the latency of each pair that is fast enough and has one batch size."""
    earlier_s, so_far_s, size = np.array([(p.earlier_s, p.latency_s, p.batch_size) for p in parents]).T[
        :, :, np.newaxis
    ]
    latency_s = np.maximum(so_far_s, earlier_s + table.latency_s)

    is_same_size = (size == table.batch_size) | (size == ANY_BATCH_SIZE) | (table.batch_size == ANY_BATCH_SIZE)
    parent, choice = np.nonzero(is_same_size & (latency_s <= max_latency_s))
    return parent, choice, latency_s[parent, choice]


def _pareto_rows(ranks: FloatArray, latency_s: FloatArray, groups: FloatArray, max_points: int) -> Iterator[int]:
    """Yield evenly spaced rows of each group's Pareto front, among the rows with a finite rank."""
    order = np.lexsort((latency_s, ranks))
    order = order[np.isfinite(ranks[order])]

    for group in np.unique(groups[order]):
        rows = order[groups[order] == group]
        is_faster = np.diff(np.minimum.accumulate(latency_s[rows]), prepend=math.inf) < 0
        front = rows[is_faster]
        yield from front[np.linspace(0, len(front) - 1, min(len(front), max_points)).round().astype(int)].tolist()


def _deployments(site: Site, choice: Choice, replicas: FloatArray, capacity: FloatArray) -> Iterator[Deployment]:
    traffic = [site.split, 1 - site.split] if site.split else (replicas * capacity / (replicas @ capacity)).tolist()
    for number, column in enumerate(choice.columns):
        is_overflow = 0 < number == len(site.base_nodes)
        floor = int(not is_overflow) if number else choice.floor
        yield Deployment(column, int(replicas[number]), floor, traffic[number], is_overflow)


def _narrowed(ranked: Sequence[_Partial]) -> list[_Partial]:
    """Return the partial layouts on the most promising hardware."""
    best = set(list(dict.fromkeys(partial.hardware for partial in ranked))[:_HARDWARE_CHOICES])
    return [partial for partial in ranked if partial.hardware in best]
