"""A plan as arrays that an engine can run: tiers, their members' placements, service times by batch size, and the queries."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from coe.cascade.evaluate import Routing, route
from coe.cost.capacity import RouterTime, as_served, at_work, batches_in_flight, in_flight, part_of, service_s
from coe.cost.fees import HOSTED
from coe.cost.item_work import batch_times_s, planned_profiles, replica_work
from coe.cost.network import within_bandwidth
from coe.cost.shared_replicas import placement_profile
from coe.errors import InvalidInput, Problem
from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.shared_gpus import TimeSlice, assign_gpus
from coe.placement.solver.columns import link_delay_s
from coe.router.admission import Admission
from coe.types import BoolArray, FloatArray, IntArray, Placement, Plan, Profile, Profiles
from coe.types.base import ExtendedDataclass
from coe.types.tables import PredictionTable

HOP_PART = 0.5
"""The round trip of a call as a part of the profile's p99 of it; its distribution is not recorded."""
Z99 = 2.326


@dataclass(frozen=True)
class Network(ExtendedDataclass):
    """Tiers in a row; placements of all members one after the other.

    batch_size, in_flight, at_work: (tiers,); at most `in_flight` batches are in flight, and one that is not half full is sent
    only while fewer than `at_work` are.  wait_s: seconds that a batch waits to fill.  staged: (tiers,).
    member_tier: (members,), rising.
    first_placement: (members + 1,), number of each member's first placement.  replicas, traffic, hop_s, sigma: (placements,).
    service_s: (placements, largest batch + 1), seconds of a replica by batch size.    routers: each with queues and a
    processor of its own; a query takes `router_query_s` of that, and a member's call `router_call_s`.

    If the items differ in size, `service_s` is indexed by a batch's work, and is proportional to it beyond its end.
    item_work: (placements, rows), the work of each row of the table.  batching_work: (tiers, rows), the work by which a
    router limits a batch. Both have no columns if all items count as 1.

    gpu: (replicas,), each replica's shared GPU or `NO_GPU`; empty if every replica runs at its share.
    time_slices: (placements, 2), the `TimeSlice` of those on shared GPUs.

    admissions: the initial state of admission in each tier; empty if every query is queued.

    link: (placements,), the number of the link that a call queues for.  link_item_s: (placements,), the time for which
    an item occupies it; 0 without a limit.  by_item: (placements,), whether each item of a call takes a replica of its
    own, as a request takes one of an API's connections. These three may be empty if no placement needs them.
    """

    batch_size: IntArray
    in_flight: IntArray
    at_work: IntArray
    wait_s: float
    staged: BoolArray
    member_tier: IntArray
    first_placement: IntArray
    replicas: IntArray
    traffic: FloatArray
    hop_s: FloatArray
    sigma: FloatArray
    service_s: FloatArray
    routers: int = 1
    router_query_s: float = 0.0
    router_call_s: float = 0.0
    item_work: FloatArray = field(default_factory=lambda: np.empty((0, 0)))
    batching_work: FloatArray = field(default_factory=lambda: np.empty((0, 0)))
    gpu: IntArray = field(default_factory=lambda: np.empty(0, dtype=np.int64))
    time_slices: FloatArray = field(default_factory=lambda: np.empty((0, 0)))
    admissions: tuple[Admission, ...] = ()
    link: IntArray = field(default_factory=lambda: np.empty(0, dtype=np.int64))
    link_item_s: FloatArray = field(default_factory=lambda: np.empty(0))
    by_item: BoolArray = field(default_factory=lambda: np.empty(0, dtype=np.bool_))

    def __post_init__(self) -> None:
        for array in (self.batch_size, self.in_flight, self.at_work, self.replicas):
            if len(array) == 0 or array.min() < 1:
                raise ValueError("every tier and placement needs a batch size, a slot and a replica of at least 1")
        if len(self.gpu) not in (0, self.replicas.sum()):  # the compiled engine checks no bounds
            raise ValueError("`gpu` needs one entry for each replica, or none")

        for array in vars(self).values():
            if isinstance(array, np.ndarray):
                array.flags.writeable = False

    @property
    def tiers(self) -> int:
        """Number of tiers."""
        return len(self.batch_size)

    def at_fixed_shares(self) -> Network:
        """Return the network in which each replica gets exactly its share of a GPU, whatever its neighbors do."""
        return replace(self, gpu=np.empty(0, dtype=np.int64))


@dataclass(frozen=True)
class QueryLoad:
    """Queries: arrival_s (queries,), rising; item (queries,), the row of `routing` that each replays.

    With `at_peak`, `routing` is that at a peak, `is_borderline` marks the rows that may escalate nevertheless, and
    `credit` is that of `Borderline`. Only a run with admission lets them.
    """

    arrival_s: FloatArray
    item: IntArray
    routing: Routing
    is_borderline: BoolArray | None = None
    credit: float = 0.0

    def __post_init__(self) -> None:
        if len(self.arrival_s) != len(self.item):
            raise ValueError("every arrival needs an item")
        if np.any(np.diff(self.arrival_s) < 0):
            raise InvalidInput(Problem("arrivals", "must be in chronological order"))


def network_of(plan: Plan, profiles: Profiles, table: PredictionTable | None = None) -> Network:
    """The plan's placements with the service times of its profiles, slowed down to the replicas' shares, and the time that a link
    to another site adds to a call of the expected batch. Queries have the sizes of the rows of `table`, if it has any.

    Raises `InvalidInput` for a placement without a profile.
    """
    members, router = plan.lead_members, RouterTime.for_plan(plan)
    by_member = [[p for p in plan.placements if p.member == m] for m in members]
    placements = [p for own in by_member for p in own]
    batch_size = [min(p.batch_size for p in plan.placements if p.member in tier.members) for tier in plan.cascade.tiers]
    placed = [[own for own in by_member if own[0].member in tier.members] for tier in plan.cascade.tiers]
    far = plan.round_trip_s
    staged = [tier.dispatch == "staged" and len(tier.members) > 1 for tier in plan.cascade.tiers]
    calls = [
        [sum(in_flight(p, p.replicas, far.get(p.deployment, 0.0)) for p in own) for own in tier] for tier in placed
    ]
    slots = [
        part_of(batches_in_flight(of_members, staged=one_by_one), plan.router.replicas)
        for of_members, one_by_one in zip(calls, staged, strict=True)
    ]
    busy = [
        part_of(
            min(sum(at_work(p, p.replicas, far.get(p.deployment)) for p in own) for own in tier), plan.router.replicas
        )
        for tier in placed
    ]
    replicas = [replica_model(plan, p, profiles, table) for p in placements]
    is_sized = any(replica.item_work is not None for replica in replicas)
    largest = max(replica.profile.timings[-1].batch_size for replica in replicas) if is_sized else max(batch_size)

    tables, hops = [], []
    for p, replica in zip(placements, replicas, strict=True):
        needed = batch_size[next(t for t, tier in enumerate(plan.cascade.tiers) if p.member in tier.members)]
        tables.append(service_times(p, replica.profile, needed, np.arange(largest + 1)))
        batch = max(1, round(p.expected_batch))
        delay_s = link_delay_s(plan.workload.sites, plan.link(p), batch) - batch * _link_item_s(plan, p)
        hops.append(HOP_PART * replica.profile.hop_p99_s + delay_s)

    item_work = batching_work = np.empty((0, 0))
    if is_sized and table is not None:
        item_work = np.array([np.ones(len(table)) if r.item_work is None else r.item_work for r in replicas])
        batching_work = np.array([_batching_work([p for own in tier for p in own], table) for tier in placed])

    slices = [time_slice_of(plan, placement, profiles) for placement in placements]
    links = [plan.link(placement) for placement in placements]
    max_calls = plan.router.replicas * max(slots)
    servers = [servers_of(plan, placement) or max_calls for placement in placements]
    starts = np.cumsum([0, *(len(own) for own in by_member)])
    return Network(
        batch_size=np.array(batch_size, dtype=np.int64),
        in_flight=np.array(slots, dtype=np.int64),
        at_work=np.array(busy, dtype=np.int64),
        wait_s=plan.workload.batch_wait_s,
        staged=np.array(staged),
        member_tier=np.array([t for t, tier in enumerate(placed) for _ in tier], dtype=np.int64),
        first_placement=starts.astype(np.int64),
        replicas=np.array(servers, dtype=np.int64),
        traffic=np.array([p.traffic for p in placements]),
        hop_s=np.array(hops),
        sigma=np.array([jitter_sigma(r.profile, p) for p, r in zip(placements, replicas, strict=True)]),
        service_s=np.array(tables),
        routers=plan.router.replicas,
        router_query_s=router.query_s,
        router_call_s=router.call_s,
        item_work=item_work,
        batching_work=batching_work,
        gpu=assign_gpus(placements, servers, [time_slice is not None for time_slice in slices]),
        time_slices=np.array([time_slice or (1.0, 1.0) for time_slice in slices], dtype=np.float64),
        link=np.array([links.index(link) for link in links], dtype=np.int64),
        link_item_s=np.array([_link_item_s(plan, p) for p in placements]),
        by_item=np.array([p.calls_api and servers_of(plan, p) is not None for p in placements]),
    )


def servers_of(plan: Plan, placement: Placement) -> int | None:
    """Return the servers of a placement's queue: its replicas, or an API's connections. None if calls never wait."""
    if placement.calls_api:
        return plan.pool.member(placement.member).options.get("max_concurrency") or None
    return placement.servers or placement.replicas


def external_capacity_per_s(plan: Plan, profiles: Profiles) -> float:
    """Return the load that saturates a link or a hosted model, however many replicas `coe` runs."""
    busy_s: dict[Hashable, float] = defaultdict(float)
    for placement in plan.placements:
        calls = plan.stats.calls[placement.member] * placement.traffic
        busy_s[plan.link(placement)] += calls * _link_item_s(plan, placement)
        if placement.api:
            batch_s = service_s(profile_of(plan, placement, profiles), placement.batch_size)
            busy_s[placement.member] = calls * batch_s / _concurrent_items(plan, placement)

    query_s = max(busy_s.values())
    return 1 / query_s if query_s else math.inf


def _concurrent_items(plan: Plan, hosted: Placement) -> float:
    servers = servers_of(plan, hosted) or math.inf
    if hosted.calls_deployment:
        return servers * hosted.batch_size
    return min(servers, in_flight(hosted, hosted.replicas) * hosted.batch_size)


def _link_item_s(plan: Plan, placement: Placement) -> float:
    """Return an item's time in the busier direction of its link. The other direction is only a delay."""
    sites = plan.workload.sites
    link = plan.link(placement)
    if sites is None or link is None or link.bits_per_s is None:
        return 0.0
    return 8 * max(sites.bytes_per_item, sites.bytes_per_answer) / link.bits_per_s


def _batching_work(placements: Sequence[Placement], table: PredictionTable) -> FloatArray:
    """Return the work that a router sees in each row: the most for any of a tier's placements, or else 1."""
    curves = [placement.work_by_length for placement in placements if placement.work_by_length]
    if not curves or table.sizes is None:
        return np.ones(len(table))

    work: FloatArray = np.stack([curve.at_each(table.sizes.lengths) for curve in curves]).max(axis=0)
    return work


class ReplicaModel(NamedTuple):
    """A placement's profile, and the work of each row of a table; None if all rows count as 1."""

    profile: Profile
    item_work: FloatArray | None


def replica_model(plan: Plan, placement: Placement, profiles: Profiles, table: PredictionTable | None) -> ReplicaModel:
    """Return what determines a replica's times. Without the rows' sizes, the profile's p99 stands for large items."""
    item_work = None
    if table is not None and placement.api is None:
        device = plan.device(placement)
        item_work = replica_work(placement.members, device, placement.share, table, profiles, plan.stats.work)
    return ReplicaModel(profile_of(plan, placement, profiles, has_tail=item_work is None), item_work)


def profile_of(plan: Plan, placement: Placement, profiles: Profiles, *, has_tail: bool = True) -> Profile:
    """Return a placement's profile for the items that reach it: that of its device, or that of the hosted model.

    `has_tail` is that of `coe.cost.item_work.with_work`. Raises `InvalidInput` without a profile.
    """
    accelerator = HOSTED if placement.api else plan.device(placement).accelerator
    own = [profile for member in placement.members if (profile := profiles.find(member, accelerator))]
    profiles = planned_profiles(plan, profiles.model_copy(update={"profiles": tuple(own)}), has_tail=has_tail)

    profile = placement_profile(placement, accelerator, profiles)
    if profile is None:
        rule, remedy = f"has no profile on {accelerator}", "use the profiles that the plan was made from"
        raise InvalidInput(Problem(f"profiles: {placement.label}", rule, remedy=remedy))
    if placement.api:
        return profile

    device = plan.device(placement)
    return within_bandwidth(as_served(profile, device, placement.share), device, plan.workload.payload)


def time_slice_of(plan: Plan, placement: Placement, profiles: Profiles) -> TimeSlice | None:
    """Return a replica's use of a shared GPU. None if it has none, batches internally, or only imitates a GPU."""
    device = plan.device(placement)
    if placement.api or placement.share >= 1 or not device.accelerators_per_node or device.market == "simulated":
        return None

    profile = placement_profile(placement, device.accelerator, profiles)
    if profile is None or profile.token_rates:
        return None

    # Beside idle neighbors, a batch takes as long as it was timed.
    batch = min(placement.expected_batch, profile.timings[-1].batch_size)
    alone_s = service_s(profile, batch) + profile.call_s
    device_s = service_s(as_served(profile, device, placement.share), batch)
    return TimeSlice(placement.share, min(1.0, max(placement.share, device_s / alone_s)))


def service_times(placement: Placement, profile: Profile, needed: int, work: ArrayLike) -> FloatArray:
    """Return the seconds of a replica for batches with the work of so many mean items.

    Raises `InvalidInput` if the profile ends below the `needed` batch size.
    """
    known = profile.timings[-1].batch_size
    if needed > known:
        where, found = f"profile of {placement.member} on {profile.accelerator}", f"batches of at most {known}"
        rule = f"must cover the plan's batch size of {needed}"
        raise InvalidInput(Problem(where, rule, found, "use the profiles that the plan was made from"))

    sizes = [timing.batch_size for timing in profile.timings]
    return batch_times_s(sizes, [timing.latency_p50_s for timing in profile.timings], work) / placement.share


def jitter_sigma(profile: Profile, placement: Placement) -> float:
    """Standard deviation of the lognormal factor that takes the median service time to its p99."""
    if placement.calls_deployment:  # its p99 stands for the wait behind another batch, which is simulated
        return 0.0

    timing = min(profile.timings, key=lambda t: abs(t.batch_size - placement.expected_batch))
    return math.log(timing.latency_p99_s / timing.latency_p50_s) / Z99


def items_of(table: PredictionTable, queries: int, item: IntArray | None, seed: int) -> IntArray:
    """(queries,): the rows of `table` that queries replay: those given, else random ones, each class as often as in service."""
    if item is not None:
        return item
    rng = stream(seed, "items")
    if table.prevalence:
        return rng.choice(len(table), queries, p=table.weights / len(table))
    return rng.integers(0, len(table), queries)


def load_of(plan: Plan, table: PredictionTable, arrival_s: FloatArray, item: IntArray) -> QueryLoad:
    """Queries that replay the rows `item` of `table`; routing is that of evaluation.

    Raises `InvalidInput` where a member of the plan has no predictions.
    """
    table.columns(list(plan.cascade.members))
    routing = route(plan.cascade, table)
    borderline = plan.cascade.borderline
    if borderline is None:
        return QueryLoad(arrival_s, item, as_called(plan, routing))

    # A staged last tier calls its models for a borderline query as it would without the peak.
    strict = route(plan.cascade.off_peak, table)
    routing = replace(routing, asked=strict.asked)
    return QueryLoad(arrival_s, item, as_called(plan, routing), strict.tier > routing.tier, borderline.credit)


def as_called(plan: Plan, routing: Routing) -> Routing:
    """Return a routing whose `asked` has the columns of a `Network`'s members, where a shared replica is one member."""
    columns = [plan.cascade.members.index(member) for member in plan.lead_members]
    if len(columns) == len(plan.cascade.members):
        return routing
    return replace(routing, asked=np.ascontiguousarray(routing.asked[:, columns]))


def as_evaluated(plan: Plan, routing: Routing) -> Routing:
    """Undo `as_called`: return a routing whose `asked` has a column for each model of the cascade."""
    lead_of = {member: placement.member for placement in plan.placements for member in placement.members}
    columns = [plan.lead_members.index(lead_of[member]) for member in plan.cascade.members]
    return replace(routing, asked=routing.asked[:, columns])
