"""The placement problem and its solution, as plain values that are independent of any solver.

Its offers include each node's disk and address (`PlacementProblem.with_node_charges`), so the optimizers minimize the
invoice without knowing about them. Plans, budgets and ledgers keep the rent, which a bill can be checked against.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial

from coe.cost.capacity import SHARES, fits, replica_gib
from coe.cost.fees import HOSTED
from coe.cost.model import without_profile
from coe.cost.node_room import ROUTER_GIB, head_gib, is_standard_share, model_vcpus
from coe.errors import InvalidInput, Problem
from coe.placement.solver.columns import Column, Hosted, classes_of, hosted_columns, link_items_per_s, node_columns
from coe.placement.solver.pins import Pins, allowed_columns, pinned_elsewhere
from coe.placement.solver.routers import can_run_router, router_cores, router_offers, router_vcpus
from coe.types import SURVIVING_UTILISATION, Cascade, CascadeStats, Offer, Prices, Profile, Profiles, Workload
from coe.types.quotas import FamilyLimit, Nodes, clamp_to_limits, exceeded_limits, family_limits


@dataclass(frozen=True)
class PlacementProblem:
    """The complete input of a solver. `coe.placement.solver.milp` states the objective and the constraints.

    Attributes:
        columns: All ways to run a member. A column's number is its position here.
        offers: The instance types, at the price that one more node adds to the invoice. Those of the columns have their
            full rent.
        demand_per_s: The items per second that each member must serve.
        tier_of: The tier of each member.
        path: The latency path: the tiers whose latency bounds must sum to at most `latency_s`.
        latency_s: The latency SLO.
        min_replicas: The minimum number of replicas of each member.
        quota: The maximum number of nodes of each type; None for no limit.
        batch_wait_s: How long a tier waits for a batch to fill.
        target_utilisation: The fraction of its throughput that a replica may be assigned.
        classes: For each member, the traffic share of each class of queries; (1.0,) if all queries cost the same.
        routers: The offers that can run the routers, cheapest first; empty if the problem has no routers.
        router_replicas: The number of routers.
        router_cores: The cores that one router and its proxy keep busy.
        on_demand_floor: The fraction of each member's load that it must handle without spot nodes.
        survive_node_loss: Whether each member must handle its load after the loss of any one node.
        link_items_per_s: The calls per second that the link to each site can carry.
        on_cpus: The CPU-only members, if no instance type for models has vCPUs with a profile of theirs.
        has_one_share: Whether all replicas of a member on one node type must have the same share.
        gap: The relative optimality gap that is acceptable. Closing the last percent is most of the work in a large
            problem.
        counted: The pins that fix a number of replicas. Other pins only remove columns.
        pinned_elsewhere: The members that are pinned to the instance types of another cluster.
        short_of_memory: The node types whose memory the program constrains. The solver adds them when they overflow.
        shared: The models behind each member that stands for a shared replica; see `coe.placement.solver.sharing`.
        routers_per_node: The most routers on one node, by node type. The default is one.
        spare_routers: The routers that may be lost with one node; 0 if that loss need not be survived.
        max_gpus: The most GPUs that replicas may use, for the node types that have such a limit.
        paid_usd_per_hour: The price of all paid nodes, which every solution costs; see `coe.cost.paid_capacity`.
        outage_per_s: For each voter that may do without a spare replica, the demand of the other members in its
            absence; see `coe.placement.solver.covered_voters`.
        covers_shared_nodes: Whether such a voter may leave room on its node for other models.
        is_fitted: Whether it is another problem with further columns; see `coe.placement.solver.fitted_shares`.
        starts_in_any_order: Whether the program requires that replicas with fitted shares start in any order, and not
            only that they might fit. The solver sets it when they do not.
        family_limits: The quotas that several types share; see `coe.types.quotas`.
        rents: The rent within the price of each offer whose price includes a disk and an address.
        member_targets: The members whose target utilization may be lower than `target_utilisation`.
    """

    columns: tuple[Column, ...]
    offers: tuple[Offer, ...]
    demand_per_s: Mapping[str, float]
    tier_of: Mapping[str, int]
    path: tuple[int, ...]
    latency_s: float
    min_replicas: int
    quota: Mapping[str, int | None]
    batch_wait_s: float
    target_utilisation: float
    classes: Mapping[str, tuple[float, ...]]
    routers: tuple[Offer, ...] = ()
    router_replicas: int = 1
    router_cores: float = 0.0
    on_demand_floor: float = 1.0
    survive_node_loss: bool = False
    link_items_per_s: Mapping[str, float] = field(default_factory=dict)
    on_cpus: tuple[str, ...] = ()
    has_one_share: bool = False
    gap: float = 0.0
    counted: Pins = ()
    pinned_elsewhere: tuple[str, ...] = ()
    short_of_memory: frozenset[str] = frozenset()
    shared: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    routers_per_node: Mapping[str, int] = field(default_factory=dict)
    spare_routers: int = 0
    max_gpus: Mapping[str, int] = field(default_factory=dict)
    paid_usd_per_hour: float = 0.0
    outage_per_s: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    covers_shared_nodes: bool = False
    is_fitted: bool = False
    starts_in_any_order: bool = False
    family_limits: tuple[FamilyLimit, ...] = ()
    rents: Mapping[str, float] = field(default_factory=dict)
    member_targets: Mapping[str, float] = field(default_factory=dict)

    @property
    def tiers(self) -> int:
        """The number of tiers."""
        return 1 + max(self.tier_of.values())

    @property
    def homeless(self) -> tuple[str, ...]:
        """The members that fit on no offer, and so have no column."""
        placeable = {column.member for column in self.columns}
        return tuple(member for member in self.demand_per_s if member not in placeable)

    @cached_property
    def columns_of(self) -> Mapping[str, tuple[int, ...]]:
        """The column numbers of each member."""
        return {
            member: tuple(c for c, column in enumerate(self.columns) if column.member == member)
            for member in self.demand_per_s
        }

    @cached_property
    def colocation_types(self) -> frozenset[str]:
        """The node types on which the memory of a GPU is a constraint of its own."""
        return frozenset(column.offer.node_type for column in self.columns if column.needs_colocation)

    @cached_property
    def fitted_types(self) -> frozenset[str]:
        """The node types with a share that is not a standard one."""
        return frozenset(column.offer.node_type for column in self.columns if not is_standard_share(column.share))

    @cached_property
    def router_types(self) -> frozenset[str]:
        """The node types of `routers`."""
        return frozenset(offer.node_type for offer in self.routers)

    @cached_property
    def machines(self) -> tuple[tuple[str, ...], ...]:
        """The node types of each machine that consists of several nodes."""
        names = dict.fromkeys(offer.part_of for offer in self.offers if offer.part_of)
        return tuple(tuple(offer.node_type for offer in self.offers if offer.part_of == name) for name in names)

    @cached_property
    def short_of_vcpus(self) -> frozenset[str]:
        """The GPU node types on which routers or CPU replicas might take vCPUs that GPU replicas need for decoding."""
        # The longest decoding time per item, by node type and member.
        decoding_s: dict[str, dict[str, float]] = {offer.node_type: {} for offer in self.routers}
        for column in self.columns:
            by_member = decoding_s.get(column.offer.node_type)
            if column.host_s_per_item and by_member is not None:
                by_member[column.member] = max(by_member.get(column.member, 0.0), column.host_s_per_item)

        node_types = set()
        for offer in self.routers:
            by_member = decoding_s[offer.node_type]
            busy_vcpus = sum(self.demand_per_s[member] * seconds for member, seconds in by_member.items())
            spare_vcpus = self.router_nodes(offer) * offer.vcpus - self.router_replicas * self.router_vcpus(offer)
            if busy_vcpus and busy_vcpus > self.target_utilisation * spare_vcpus:
                node_types.add(offer.node_type)

        with_cpu_replicas = {column.offer.node_type for column in self.columns if column.on_vcpus}
        for column in self.columns:
            offer = column.offer
            if column.host_s_per_item and offer.node_type in with_cpu_replicas:
                decoding_vcpus = column.replicas_per_node * column.full_per_s[0] * column.host_s_per_item
                if decoding_vcpus > offer.vcpus - model_vcpus(offer):
                    node_types.add(offer.node_type)
        return frozenset(node_types)

    def target_of(self, member: str) -> float:
        """Return the target utilization of a member's replicas."""
        return min(self.target_utilisation, self.member_targets.get(member, math.inf))

    def at_utilization(self, utilization: float) -> PlacementProblem:
        """Return the problem with another target utilization for its replicas and links."""
        factor = utilization / self.target_utilisation
        links = {site: factor * items_per_s for site, items_per_s in self.link_items_per_s.items()}
        return replace(self, target_utilisation=utilization, link_items_per_s=links)

    def with_quotas(self, quotas: Mapping[str, int]) -> PlacementProblem:
        """Return the problem with higher quotas. Further nodes of a paid type are paid for, too."""
        paid = {column.offer.node_type: column.offer.usd_per_hour for column in self.columns if column.offer.paid}
        added_usd = sum(paid.get(name, 0.0) * (count - (self.quota[name] or 0)) for name, count in quotas.items())
        return replace(self, quota={**self.quota, **quotas}, paid_usd_per_hour=self.paid_usd_per_hour + added_usd)

    def is_fitted_from(self, other: PlacementProblem) -> bool:
        """Return whether this is another problem of the same cascade, with fitted shares added."""
        has_same_routers = (self.routers, self.router_replicas) == (other.routers, other.router_replicas)
        is_same_cluster = has_same_routers and (self.offers, self.shared) == (other.offers, other.shared)
        return self.is_fitted and not other.is_fitted and is_same_cluster

    def needs_all_shares(self, node_type: str) -> bool:
        """Return whether a node type's larger shares may be better than its smaller ones, for their memory or gaps."""
        return any(node_type in types for types in (self.short_of_memory, self.colocation_types, self.fitted_types))

    def single_node_types(self, replicas: Mapping[int, int]) -> set[str]:
        """Return the node types of which these replicas allow only one node."""
        columns = (self.columns[c] for c, count in replicas.items() if count)
        return {column.offer.node_type for column in columns if column.needs_single_node}

    def with_family_limit(self, old: FamilyLimit, limit: int) -> PlacementProblem:
        """Return the problem with another limit for one of its families."""
        limits = tuple(each.with_limit(limit) if each == old else each for each in self.family_limits)
        return replace(self, family_limits=limits)

    def without_quotas(self) -> PlacementProblem:
        """Return the problem with any number of nodes."""
        return replace(self, quota=dict.fromkeys(self.quota), family_limits=())

    def with_node_charges(self) -> PlacementProblem:
        """Return the problem in which a node costs its disk and address too."""

        def charged(offer: Offer) -> Offer:
            return offer.model_copy(update={"usd_per_hour": offer.usd_per_hour + offer.charges_usd_per_hour})

        rents = {offer.node_type: offer.usd_per_hour for offer in self.offers if offer.charges_usd_per_hour}
        routers = sorted(map(charged, self.routers), key=lambda offer: (not offer.paid, offer.usd_per_hour))
        return replace(self, offers=tuple(map(charged, self.offers)), routers=tuple(routers), rents=rents)

    def rent_of(self, offer: Offer) -> float:
        """Return the price of one of `offers` without its disk and address."""
        return self.rents.get(offer.node_type, offer.usd_per_hour)

    def max_nodes(self, node_type: str) -> int | None:
        """Return the most nodes of a type that all quotas allow if no other type runs; None for no limit."""
        quota = self.quota[node_type]
        if not any(node_type in limit.per_node for limit in self.family_limits):
            return quota
        return clamp_to_limits(sys.maxsize if quota is None else quota, node_type, self.family_limits, {})

    def exceeds_quota(self, nodes: Nodes) -> bool:
        """Return whether a fleet exceeds the quota of a type or of a family."""
        exceeds_own = any((quota := self.quota[name]) is not None and count > quota for name, count in nodes.items())
        return exceeds_own or bool(exceeded_limits(self.family_limits, nodes))

    def members_of(self, tier: int) -> list[str]:
        """Return the members of a tier."""
        return [member for member in self.tier_of if self.tier_of[member] == tier]

    def router_vcpus(self, offer: Offer) -> float:
        """Return the vCPUs that a router takes on a node that it shares with models."""
        return router_vcpus(offer, self.router_cores)

    def max_routers_on(self, offer: Offer) -> int:
        """Return the most routers on one node of an offer."""
        return self.routers_per_node.get(offer.node_type, 1)

    def router_nodes(self, offer: Offer) -> int:
        """Return the fewest nodes of an offer that hold the routers."""
        return math.ceil(self.router_replicas / self.max_routers_on(offer))

    def routers_gib(self, offer: Offer) -> float:
        """Return the memory of Ray's head, and of the routers that may share a node with another."""
        return head_gib(offer) + ROUTER_GIB * (self.router_replicas - self.router_nodes(offer))

    def capacity_per_s(self, column: Column) -> float:
        """Return the throughput of one replica at the target utilization, for the member's mix of classes."""
        return self.target_of(column.member) * column.mixed_per_s(self.classes[column.member])

    def enough_replicas(self, column: Column) -> int:
        """Return the number of replicas of a column beyond which more never help.

        That many can serve the member's whole load in any mix of classes, if necessary after the loss of a node.
        """
        demand_per_s = self.demand_per_s[column.member]
        slowest_class_per_s = min(column.full_per_s)

        for_load = math.ceil(demand_per_s / (self.target_of(column.member) * slowest_class_per_s) - 1e-9)
        for_pins = [pin.replicas or 0 for pin in self.counted if pin.allows(column)]
        enough = max(self.min_replicas, for_load, *for_pins)

        if self.survive_node_loss and column.share:
            survivors = math.ceil(demand_per_s / (SURVIVING_UTILISATION * slowest_class_per_s) - 1e-9)
            enough = max(enough, survivors + column.replicas_per_node)

        for demands_per_s in self.outage_per_s.values():
            outage_per_s = demands_per_s.get(column.member, 0.0)
            survivors = math.ceil(outage_per_s / (SURVIVING_UTILISATION * slowest_class_per_s) - 1e-9)
            enough = max(enough, survivors + column.replicas_per_node)
        return enough

    def needs_spares(self, member: str) -> bool:
        """Return whether a member needs spare replicas for the loss of a node, wherever it runs."""
        return self.survive_node_loss and member not in self.outage_per_s

    def most_replicas(self, column: Column) -> int:
        """Return an upper bound on a column's replicas: `enough_replicas`, or as many as fit within the quota."""
        quota = self.max_nodes(column.offer.node_type)
        enough = self.enough_replicas(column)
        if column.needs_colocation:
            enough = min(enough, int(1 / column.min_reservation))
        if quota is None or not column.share:
            return enough
        return min(enough, int(quota * column.devices_per_node / column.share))


@dataclass(frozen=True)
class Solution:
    """A placement, with what the solver knows about its optimality.

    Attributes:
        replicas: The number of replicas by column number.
        flows_per_s: Items per second by column number and class of queries.
        nodes: The number of nodes by node type, including those of the routers.
        bound_usd_per_hour: A lower bound on the cost of every solution.
        proved: Whether this solution is proved to be optimal.
        router: The node type of the routers.
    """

    replicas: Mapping[int, int]
    flows_per_s: Mapping[int, tuple[float, ...]]
    nodes: Mapping[str, int]
    bound_usd_per_hour: float
    proved: bool
    router: str = ""

    @property
    def traffic_per_s(self) -> dict[int, float]:
        """Items per second by column number, summed over all classes."""
        return {c: sum(flows) for c, flows in self.flows_per_s.items()}

    def renumbered(self, numbers: Sequence[int]) -> Solution:
        """Return the solution for a larger problem, given the number that each column has there."""
        replicas = {numbers[c]: count for c, count in self.replicas.items()}
        flows_per_s = {numbers[c]: flows for c, flows in self.flows_per_s.items()}
        return replace(self, replicas=replicas, flows_per_s=flows_per_s)


def build_problem(
    cascade: Cascade,
    stats: CascadeStats,
    profiles: Profiles,
    prices: Prices,
    workload: Workload,
    hosted: Mapping[str, Hosted] | None = None,
    pins: Pins = (),
) -> PlacementProblem:
    """Build the problem of placing a cascade.

    Serverless offers are left out, because they cannot join a Ray cluster. So are columns that need more memory than
    they can get, even if that leaves a member without any; `coe.placement.solver.conflicts` then explains why.

    Args:
        cascade: The cascade to place.
        stats: The fractions of queries that reach each tier and call each member.
        profiles: The members' timings on each accelerator.
        prices: The instance types that can be rented.
        workload: The load and the SLO.
        hosted: The members that an API can serve.
        pins: The parts of the placement that the user has fixed.

    Raises:
        InvalidInput: A member is not hosted and has no profile on any offered accelerator, a site cannot be reached,
            or no offer can run a router.
    """
    hosted = hosted or {}
    offers = _without_serverless(prices.offers)
    routers = router_offers(offers, workload)
    tier_of = {member: number for number, tier in enumerate(cascade.tiers) for member in tier.members}

    demand_per_s = {member: workload.rate_per_s * planned_calls(stats.calls[member], stats.items) for member in tier_of}

    self_hosted = [member for member in tier_of if member not in hosted]
    _validate_profiles(self_hosted, profiles, offers)

    model_offers = [offer for offer in offers if not offer.for_routers]
    columns = _all_columns(cascade, demand_per_s, profiles, offers, workload, routers[0], hosted, pins)
    return PlacementProblem(
        columns=allowed_columns(columns, pins),
        counted=tuple(pin for pin in pins if pin.replicas and pin.member in tier_of),
        offers=offers,
        demand_per_s=demand_per_s,
        tier_of=tier_of,
        path=latency_path(stats, workload),
        latency_s=workload.latency_s,
        min_replicas=workload.min_replicas,
        quota={offer.node_type: offer.quota for offer in offers},
        family_limits=family_limits(offers),
        batch_wait_s=workload.batch_wait_s,
        target_utilisation=workload.target_utilisation,
        classes={member: _class_shares(member, profiles, offers, workload) for member in tier_of},
        routers=routers,
        router_replicas=workload.router_replicas,
        router_cores=router_cores(workload, demand_per_s.values()),
        on_demand_floor=workload.on_demand_floor,
        survive_node_loss=workload.survive_node_loss,
        link_items_per_s=link_items_per_s(workload.sites, workload.target_utilisation),
        on_cpus=tuple(member for member in self_hosted if not can_run(member, profiles, model_offers)),
        pinned_elsewhere=pinned_elsewhere(self_hosted, offers, pins),
    )


def planned_calls(calls: float, items: int) -> float:
    """Return a member's calls per query. One that a sample never calls is planned as if half an item had called it."""
    return max(calls, 1 / (2 * items))


def clusters(
    offers: Iterable[Offer], workload: Workload, suits_router: Callable[[Offer, Workload], bool] = can_run_router
) -> list[tuple[Offer, ...]]:
    """Group the offers into the clusters that a plan could rent.

    A cluster has the offers of one region of one provider, and all offers without a provider. A workload with `sites`
    states what the network between regions costs, so all its offers form one cluster.

    If no offer in a cluster can run a router, the cheapest one from another cluster is added, for routers only.
    """
    rentable = _without_serverless(offers)
    regions = dict.fromkeys((offer.provider, offer.region) for offer in rentable if offer.provider)
    if workload.sites is not None or len(regions) < 2:
        return [rentable]

    groups = []
    for region in regions:
        cluster = tuple(offer for offer in rentable if not offer.provider or (offer.provider, offer.region) == region)

        if not any(suits_router(offer, workload) for offer in cluster):
            suitable = [o for o in rentable if suits_router(o, workload) or o.node_type == workload.router_node_type]
            router = router_offers(suitable or rentable, workload)[0]
            if router not in cluster:
                cluster = (*cluster, router.model_copy(update={"for_routers": True}))

        node_types = {offer.node_type for offer in cluster}
        if workload.router_node_type is None or workload.router_node_type in node_types:
            groups.append(cluster)
    return groups or [rentable]


def has_profile(member: str, profiles: Profiles, offers: Iterable[Offer]) -> bool:
    """Return whether the member has a profile for the accelerator of any of these offers."""
    return any(profiles.find(member, offer.accelerator) for offer in offers)


def can_run(member: str, profiles: Profiles, offers: Iterable[Offer]) -> bool:
    """Return whether the member has a profile for the GPUs or the vCPUs of any of these offers."""
    return any(has_profile(member, profiles, (offer, offer.cpu_side)) for offer in offers)


def _without_serverless(offers: Iterable[Offer]) -> tuple[Offer, ...]:
    return tuple(offer for offer in offers if offer.market != "serverless")


def _validate_profiles(members: Iterable[str], profiles: Profiles, offers: tuple[Offer, ...]) -> None:
    """Raise `InvalidInput` for members without a profile on any offered accelerator."""
    unprofiled = [member for member in members if not can_run(member, profiles, offers)]

    if all(offer.accelerators_per_node for offer in offers):
        # A CPU-only member is then valid input. It only makes its cascade infeasible; see `PlacementProblem.on_cpus`.
        has_cpu_profile = {profile.member for profile in profiles.profiles if profile.accelerator.startswith("CPU")}
        unprofiled = [member for member in unprofiled if member not in has_cpu_profile]

    if unprofiled:
        raise InvalidInput(without_profile(unprofiled, Prices(offers=offers), profiles))


def _class_shares(member: str, profiles: Profiles, offers: Iterable[Offer], workload: Workload) -> tuple[float, ...]:
    """Return the traffic share of each of the member's classes of queries.

    Raises:
        InvalidInput: Some of the member's profiles have token rates, and others do not.
    """
    accelerators = {offer.accelerator for offer in offers}
    available = [p for p in profiles.profiles if p.member == member and p.accelerator in accelerators]
    if not any(profile.token_rates for profile in available):
        return (1.0,)

    for profile in available:
        if not profile.token_rates:
            where = f"profile of {member} on {profile.accelerator}"
            rule = "has no token_rates, but other profiles of this model do"
            remedy = "measure its token rates, too, or remove this accelerator"
            raise InvalidInput(Problem(where, rule, remedy=remedy))

    return tuple(lengths.share for lengths in classes_of(available[0], workload))


def _all_columns(
    cascade: Cascade,
    demand_per_s: Mapping[str, float],
    profiles: Profiles,
    offers: tuple[Offer, ...],
    workload: Workload,
    router: Offer,
    hosted: Mapping[str, Hosted],
    pins: Pins,
) -> Iterator[Column]:
    """Yield the columns of all members, in a fixed order."""
    colocatable = {offer.node_type: _colocatable(offer, demand_per_s, profiles, workload) for offer in offers}

    for number, tier in enumerate(cascade.tiers):
        # A staged tier calls its members one after another, so it takes up to this many times its slowest member.
        stages = len(tier.members) if tier.dispatch == "staged" else 1

        for member in tier.members:
            by_accelerator = {profile.accelerator: profile for profile in profiles.profiles if profile.member == member}
            pinned_types = {
                node_type: pin.share for pin in pins if pin.member == member for node_type in pin.node_types
            }
            for offer in offers:
                is_allowed = offer.node_type in pinned_types or not pinned_types
                if is_allowed and offer.accelerator != HOSTED and not offer.for_routers:
                    written_share = pinned_types.get(offer.node_type)
                    may_colocate = member in colocatable[offer.node_type] or written_share is not None
                    columns_of = partial(
                        node_columns,
                        member,
                        number,
                        stages,
                        offer,
                        demand_per_s=demand_per_s[member],
                        workload=workload,
                        written_share=written_share,
                    )
                    yield from _offer_columns(columns_of, offer, by_accelerator, may_colocate=may_colocate)

            if member in hosted:
                num_classes = len(_class_shares(member, profiles, offers, workload))
                columns = hosted_columns(member, number, stages, hosted[member], router, num_classes, workload)

                # A deployment is sized for its largest batch, and takes smaller ones only for the tier's other members.
                yield from columns[-1:] if columns[-1].calls_deployment and len(tier.members) == 1 else columns


def _colocatable(offer: Offer, demand_per_s: Mapping[str, float], profiles: Profiles, workload: Workload) -> set[str]:
    """Return the members whose load fits on one GPU, if there are several and one needs more memory than time."""
    members = set()
    is_memory_bound = False
    for member, rate_per_s in demand_per_s.items() if offer.accelerators_per_node else ():
        profile = profiles.find(member, offer.accelerator)
        if profile is None or profile.token_rates or profile.devices or not fits(profile, offer):
            continue

        item_s = min((timing.latency_p50_s - timing.host_s) / timing.batch_size for timing in profile.timings)
        time_share = rate_per_s * item_s / workload.target_utilisation
        if time_share < 1:
            members.add(member)
            memory_share = replica_gib(profile, offer) / offer.device_memory_gib
            is_memory_bound |= memory_share > max(SHARES[-1], time_share)

    return members if is_memory_bound and len(members) > 1 else set()


def _offer_columns(
    columns_of: Callable[..., list[Column]], offer: Offer, profiles: Mapping[str, Profile], *, may_colocate: bool
) -> Iterator[Column]:
    """Yield a member's columns on an offer's devices, and then on the vCPUs beside its GPUs."""
    profile = profiles.get(offer.accelerator)
    if profile is not None:
        yield from columns_of(profile, may_colocate=may_colocate and offer.accelerators_per_node > 0)

    cpu_profile = profiles.get(offer.cpu_side.accelerator) if offer.accelerators_per_node else None
    if cpu_profile is not None and not cpu_profile.token_rates:
        for column in columns_of(cpu_profile, on_vcpus=True):
            yield column if profile is None else replace(column, is_fallback=True)


def latency_path(stats: CascadeStats, workload: Workload) -> tuple[int, ...]:
    """Return the tiers that the latency SLO depends on: those that more queries reach than may be late."""
    return tuple(tier for tier, reach in enumerate(stats.reach) if tier == 0 or reach > 1 - workload.latency_quantile)
