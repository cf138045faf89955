"""The ways to run one project in slots: its separate plan, or a cascade whose tiers each have several placements."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product

import numpy as np

from coe.cost.capacity import SHARES, RouterTime, proxy_query_s
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.errors import InvalidInput
from coe.placement.joint.month import other_usd, replicas_at
from coe.placement.joint.slots import Processes, plan_processes, router_cores
from coe.placement.queueing import Pool, ReplicaType, estimate_latency
from coe.placement.request import PlanRequest
from coe.placement.solver.candidates import Candidate, build_candidate
from coe.placement.solver.problem import PlacementProblem
from coe.types import Cascade, FloatArray, Offer, Plan, Workload

_MAX_CASCADES = 4
_MAX_SLOTS = 12
"""The most fractions of a device that one model takes. Beyond that, whole devices waste little."""
_SPARE_FACTORS = (1.0, 1.2, 1.5, 2.0, 2.5)
"""The multiples of the fewest replicas that are tried, while a tier is slow."""
_MIN_SPEEDUP = 0.9
"""The factor on a tier's latency for which more replicas are worth a variable in the program."""

_Slot = tuple[Pool, float]
_Columns = Mapping[int, int]
"""The number of a column, by its batch size."""


@dataclass(frozen=True, eq=False)
class Part:
    """One way to place one tier, or a whole plan.

    Attributes:
        processes: Its replicas.
        latency_s: Its estimated share of the latency that the SLO limits.
        usd_per_hour: Its mean fees.
        replicas: For a tier, the replicas by column number.
    """

    processes: Sequence[Processes]
    latency_s: float = 0.0
    usd_per_hour: float = 0.0
    replicas: Mapping[int, int] = field(default_factory=dict)


@dataclass(frozen=True, eq=False)
class Layout:
    """A cascade of one project, for which the program picks one part from each list.

    Attributes:
        source: The cascade's placement problem, or a finished plan.
        parts: The alternatives for each tier. A finished plan is a single part.
        router_cores: The cores that its router keeps busy on the head; 0 if it has several routers.
        usd_per_hour: The mean cost of its misclassifications.
        max_latency_s: The limit on the parts' estimates together. It falls when a simulation fails.
        failures: The number of those failures.
    """

    source: Candidate | Plan
    parts: Sequence[Sequence[Part]]
    router_cores: float
    usd_per_hour: float = 0.0
    max_latency_s: float = math.inf
    failures: int = 0


def plan_layout(plan: Plan, request: PlanRequest, rate_per_s: FloatArray) -> Layout:
    """Return the layout of a finished plan, at several loads."""
    processes = list(plan_processes(plan, request.profiles, replicas_at(plan, request, rate_per_s)))
    cores = router_cores(plan) if plan.router.replicas == 1 else 0.0
    return Layout(plan, [[Part(processes, usd_per_hour=other_usd(plan) / HOURS_PER_MONTH)]], cores)


def cascades_to_try(request: PlanRequest, alone: Plan) -> list[Cascade]:
    """Return the separate plan's cascade and a few other certified ones, with the tiers that monitoring adds."""
    own = alone.cascade
    if own.shadow_of is not None or request.workload.seeks_accuracy:  # the cascade was not chosen by its price
        return [own.off_peak]

    # The request lists the cascades by the cost of their calls, so the most cautious ones are last.
    reference = request.workload.reference
    certified = request.with_one_threshold().cascades
    singles = [cascade for cascade in certified if len(cascade.members) == 1]
    others = (*singles[-1:], *singles[:1], *reversed(certified))
    audited = (c.audited_by(reference) if request.has_audits and len(c.tiers) == 1 else c for c in others)

    by_tiers: dict[object, Cascade] = {}
    for cascade in (own.off_peak, *audited):
        by_tiers.setdefault(cascade.tiers, cascade)
    return list(by_tiers.values())[:_MAX_CASCADES]


def slot_layouts(cascade: Cascade, request: PlanRequest, rate_per_s: FloatArray) -> Iterator[Layout]:
    """Yield a cascade's layouts with one router, in which its models share as few and as many replicas as they can."""
    if request.workload.survive_node_loss or any(pin.replicas for pin in request.pins):
        return

    try:
        candidate = build_candidate(cascade, replace(request, keeps_dominated_offers=True))
    except InvalidInput:  # a model runs on none of these instance types
        return

    problems = [p for p in (candidate.problem, *candidate.other_clusters) if p.router_replicas == 1 and not p.is_fitted]
    problems.sort(key=lambda problem: len(problem.shared))
    mean_share = 1.0 if request.load is None else request.load.mean_per_s / request.workload.rate_per_s

    for problem in problems[:1] + problems[1:][-1:]:
        placer = _TierPlacer(replace(candidate, problem=problem, other_clusters=()), request, rate_per_s, mean_share)
        parts = [list(placer.parts(tier)) for tier in range(problem.tiers)]
        if all(parts):
            mistakes_usd_per_hour = mean_share * candidate.mistakes_usd_per_hour
            cores = _least_router_cores(problem, request.workload)
            yield Layout(placer.candidate, parts, cores, mistakes_usd_per_hour, problem.latency_s)


def _least_router_cores(problem: PlacementProblem, workload: Workload) -> float:
    """Return the cores of a router and its proxy if each batch has the items that arrive while it waits."""
    rates_per_s = problem.demand_per_s.values()
    calls_per_s = sum(rate_per_s / (1 + rate_per_s * problem.batch_wait_s) for rate_per_s in rates_per_s)

    time = RouterTime.for_workload(workload, sum(rates_per_s) / workload.rate_per_s)
    return time.busy(workload.rate_per_s, calls_per_s) + workload.rate_per_s * proxy_query_s(workload)


def shared_offers(offers: Sequence[Offer], plans: Sequence[Plan]) -> tuple[Offer, ...]:
    """Return the instance types to try in slots. A long list is cut to those of the plans and a few for the head."""
    steady = [offer for offer in offers if offer.market not in ("spot", "serverless") and offer.quota != 0]
    if len(steady) <= 6:
        return tuple(steady)

    names = {name for plan in plans for name in plan.node_counts}
    names |= {plan.baseline.node_type for plan in plans if plan.baseline is not None}
    for vcpus in (2, 4, 8, 16):
        roomy = [offer for offer in steady if offer.vcpus >= vcpus and offer.memory_gib >= 2 * vcpus]
        names |= {offer.node_type for offer in sorted(roomy, key=lambda offer: offer.usd_per_hour)[:1]}
    return tuple(offer for offer in steady if offer.node_type in names or offer.paid or offer.part_of)


class _TierPlacer:
    """Lists the placements of a candidate's tiers.

    Args:
        candidate: The cascade.
        request: Its project.
        rate_per_s: The loads at which replicas are counted.
        mean_share: The mean load as a share of the peak.
    """

    def __init__(self, candidate: Candidate, request: PlanRequest, rate_per_s: FloatArray, mean_share: float) -> None:
        self.candidate = candidate
        self._problem = candidate.problem
        self._request = request
        self._load_shares = rate_per_s / request.workload.rate_per_s
        self._mean_share = mean_share

        # A hosted model needs no slot.
        self._columns: dict[str, dict[_Slot | None, dict[int, int]]] = defaultdict(lambda: defaultdict(dict))
        for number, column in enumerate(self._problem.columns):
            slot = None if column.api else (Pool(column.offer.node_type, column.uses_vcpus), column.share)
            fits_slot = column.share in SHARES and not column.needs_colocation and not column.needs_single_node
            if column.api or (fits_slot and not column.profile.token_rates):
                self._columns[column.member][slot][column.batch_size] = number

    def parts(self, tier: int) -> Iterator[Part]:
        """Yield a tier's placements in each kind of slot. Models that cannot run there take one on vCPUs."""
        members = self._problem.members_of(tier)
        slots = list(dict.fromkeys(slot for member in members for slot in self._columns[member]))

        assignments = set()
        for first, second in product(slots, slots):
            chosen = tuple(
                next((slot for slot in (None, first, second) if slot in self._columns[member]), ())
                for member in members
            )
            is_on_vcpus = second is None or second[0].is_vcpus
            if () not in chosen and chosen not in assignments and (is_on_vcpus or second == first):
                assignments.add(chosen)
                columns = [self._columns[member][slot or None] for member, slot in zip(members, chosen, strict=True)]
                yield from self._parts_of(tier, columns)

    def _parts_of(self, tier: int, columns: Sequence[_Columns]) -> Iterator[Part]:
        """Yield the placement with the fewest replicas, and faster ones with more while the tier is slow."""
        problem = self._problem
        tier_limit_s = problem.latency_s / len(problem.path)

        limit_s = problem.latency_s
        for size, replicas in self._sizings(columns, tier_limit_s):
            if any(0 < problem.columns[number].share < 1 and count > _MAX_SLOTS for number, count in replicas.items()):
                return

            latency_s = self._latency_s(tier, columns, size, replicas) if tier in problem.path else 0.0
            if latency_s <= limit_s:
                yield self._part(replicas, latency_s)
                limit_s = _MIN_SPEEDUP * latency_s
            if latency_s <= tier_limit_s / 2:
                return

    def _sizings(self, columns: Sequence[_Columns], tier_limit_s: float) -> list[tuple[int, dict[int, int]]]:
        """Return batch sizes with their replicas by column, the fewest first.

        A full batch fits into the tier's equal part of the SLO, or into the whole SLO if that saves replicas.
        """
        problem = self._problem
        sizes = sorted(set.intersection(*map(set, columns)))
        if not sizes:
            return []

        def largest_within(limit_s: float) -> int:
            bounds_s = {size: max(problem.columns[c[size]].latency_s[0] for c in columns) for size in sizes}
            return max((size for size in sizes if bounds_s[size] <= 2 * limit_s), default=sizes[0])  # of two batches

        usual, largest = largest_within(tier_limit_s), largest_within(problem.latency_s)
        by_total: dict[int, tuple[int, dict[int, int]]] = {}
        for size, factor in product([usual, largest], _SPARE_FACTORS):
            replicas = {c[size]: math.ceil(factor * problem.enough_replicas(problem.columns[c[size]])) for c in columns}
            by_total.setdefault(sum(replicas.values()), (size, replicas))
        return [by_total[total] for total in sorted(by_total)]

    def _latency_s(self, tier: int, columns: Sequence[_Columns], size: int, replicas: Mapping[int, int]) -> float:
        problem = self._problem
        latencies_s = []
        for by_size in columns:
            replica = ReplicaType(tuple(problem.columns[number] for n, number in sorted(by_size.items()) if n <= size))
            rate_per_s = problem.demand_per_s[replica.largest.member]
            deployments = ((replica, replicas[by_size[size]]),)
            latencies_s.append(estimate_latency(deployments, rate_per_s, self.candidate.late_shares[tier]).latency_s)

        is_staged = self.candidate.cascade.tiers[tier].dispatch == "staged"
        return sum(latencies_s) if is_staged else max(latencies_s)

    def _part(self, replicas: Mapping[int, int], latency_s: float) -> Part:
        problem = self._problem
        processes = []
        usd_per_hour = 0.0
        for number, count in replicas.items():
            column = problem.columns[number]
            items_per_s = problem.demand_per_s[column.member]
            usd_per_hour += self._mean_share * SECONDS_PER_HOUR * items_per_s * column.fee_usd_per_item
            if column.api is not None:
                continue

            needed = np.ceil(self._load_shares * items_per_s / problem.capacity_per_s(column))
            spare = count - problem.enough_replicas(column)
            counts = np.where(self._load_shares < 1, np.clip(needed + spare, problem.min_replicas, count), count)

            offer = self._request.prices.offer(column.offer.node_type)
            host_vcpus = items_per_s * column.host_s_per_item / count / problem.target_utilisation
            on_gpu = not column.uses_vcpus
            processes.append(Processes(offer, on_gpu, column.share, counts.astype(int), column.memory_gib, host_vcpus))
        return Part(processes, latency_s, usd_per_hour, replicas)
