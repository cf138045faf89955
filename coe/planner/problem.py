"""The placement problem as named arrays, and the form of a solution, independent of any solver."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from coe.cost.model import without_profile
from coe.errors import InvalidInput, Problem
from coe.planner.columns import HOSTED, Column, Hosted, classes_of, hosted_columns, link_items_per_s, node_columns
from coe.planner.pins import Pins, allowed
from coe.types import SURVIVING_UTILISATION, Cascade, CascadeStats, Offer, Prices, Profiles, Workload


@dataclass(frozen=True)
class PlacementProblem:
    """The whole input of a solver.

    demand_per_s: member -> items per second.    classes: member -> shares of its classes of query, (1.0,) where all cost the
    same.    quota: node type -> most nodes, None without limit (the routers' nodes are taken off; below 0 there are too few).
    path: tiers whose latency bounds add up to the promise.    link_items_per_s: site -> calls per second on its link.
    """

    columns: tuple[Column, ...]
    offers: tuple[Offer, ...]
    demand_per_s: Mapping[str, float]
    tier_of: Mapping[str, int]
    path: tuple[int, ...]
    latency_s: float
    min_replicas: int
    quota: Mapping[str, int | None]
    router_node_type: str
    router_usd_per_hour: float
    batch_wait_s: float
    target_utilisation: float
    classes: Mapping[str, tuple[float, ...]]
    router_replicas: int = 1
    on_demand_floor: float = 1.0
    survive_node_loss: bool = False
    link_items_per_s: Mapping[str, float] = field(default_factory=dict)
    on_cpus: tuple[str, ...] = ()
    """Members that run on CPUs only, where every machine for members has accelerators."""
    has_one_share: bool = False
    """True where all replicas of a member on one node type must have the same share."""
    gap: float = 0.0
    """The share of its cost by which a solution may be above the cheapest. The last percent is most of a large problem's work."""
    counted: Pins = ()
    """The pins that fix a number of replicas. All others only remove columns."""

    @property
    def tiers(self) -> int:
        """Number of tiers."""
        return 1 + max(self.tier_of.values())

    @property
    def homeless(self) -> tuple[str, ...]:
        """Members that fit on no offer, and so have no column."""
        placeable = {c.member for c in self.columns}
        return tuple(m for m in self.demand_per_s if m not in placeable)

    @cached_property
    def columns_of(self) -> Mapping[str, tuple[int, ...]]:
        """Member -> numbers of its columns."""
        return {m: tuple(i for i, c in enumerate(self.columns) if c.member == m) for m in self.demand_per_s}

    def with_routers(self, count: int) -> PlacementProblem:
        """The problem with another number of routers."""
        left = self.quota[self.router_node_type]
        return replace(
            self,
            quota={**self.quota, self.router_node_type: None if left is None else left + self.router_replicas - count},
            router_replicas=count,
            router_usd_per_hour=self.router_usd_per_hour / self.router_replicas * count,
        )

    def capacity_per_s(self, column: Column) -> float:
        """Items per second of a replica at the target utilisation, in the mix of the member's classes."""
        return self.target_utilisation * column.mixed_per_s(self.classes[column.member])

    def enough_replicas(self, column: Column) -> int:
        """The number of replicas of one column beyond which more never help: they carry the member's whole load in any mix, even
        after a node is lost."""
        slowest = self.target_utilisation * min(column.full_per_s)
        pinned = (pin.replicas or 0 for pin in self.counted if pin.allows(column))
        enough = max(self.min_replicas, math.ceil(self.demand_per_s[column.member] / slowest - 1e-9), *pinned)
        if self.survive_node_loss and column.share:
            left = self.demand_per_s[column.member] / (SURVIVING_UTILISATION * min(column.full_per_s))
            enough = max(enough, math.ceil(left - 1e-9) + column.replicas_per_node)
        return enough

    def most_replicas(self, column: Column) -> int:
        """The most replicas of a column that help and that its quota holds."""
        limit = self.quota[column.offer.node_type]
        enough = self.enough_replicas(column)
        if limit is None or not column.share:
            return enough
        return min(enough, int(limit * column.offer.devices_per_node / column.share))


@dataclass(frozen=True)
class Solution:
    """Replicas by column number, items per second by column number and class of query, nodes by node type, and the solver's
    status."""

    replicas: Mapping[int, int]
    flows_per_s: Mapping[int, tuple[float, ...]]
    nodes: Mapping[str, int]
    bound_usd_per_hour: float
    proved: bool

    @property
    def traffic_per_s(self) -> dict[int, float]:
        """Items per second by column number."""
        return {c: sum(flows) for c, flows in self.flows_per_s.items()}


def build_problem(
    cascade: Cascade,
    stats: CascadeStats,
    profiles: Profiles,
    prices: Prices,
    workload: Workload,
    hosted: Mapping[str, Hosted] | None = None,
    pins: Pins = (),
) -> PlacementProblem:
    """The problem of placing a cascade with the reach and the calls in `stats`; `hosted` has the members that an API serves.

    Raises `InvalidInput` where a member has no profile on any offered accelerator and is not hosted, where a site cannot be
    reached, or where no offer suits the router. Columns whose memory exceeds their share are left out, even if a member then has
    none (see `conflicts`), and so are serverless offers, which cannot join a Ray cluster.
    """
    hosted = hosted or {}
    offers = tuple(o for o in prices.offers if o.market != "serverless")
    router = router_offers(offers, workload)[0]
    tier_of = {m: t for t, tier in enumerate(cascade.tiers) for m in tier.members}
    demand = {m: workload.rate_per_s * max(stats.calls[m], 1 / (2 * stats.items)) for m in tier_of}
    placeable = {m for m in tier_of if m in hosted or any(profiles.find(m, o.accelerator) for o in offers)}
    if lacking := [m for m in tier_of if m not in placeable]:
        raise InvalidInput(without_profile(lacking, Prices(offers=offers), profiles))
    return PlacementProblem(
        columns=allowed(_columns(cascade, demand, profiles, offers, workload, router, hosted), pins),
        counted=tuple(pin for pin in pins if pin.replicas and pin.member in tier_of),
        offers=offers,
        demand_per_s=demand,
        tier_of=tier_of,
        path=tuple(t for t, reach in enumerate(stats.reach) if t == 0 or reach > 1 - workload.latency_quantile),
        latency_s=workload.latency_s,
        min_replicas=workload.min_replicas,
        quota={o.node_type: _left(o, router, workload.router_replicas) for o in offers},
        router_node_type=router.node_type,
        router_usd_per_hour=router.usd_per_hour * workload.router_replicas,
        batch_wait_s=workload.batch_wait_s,
        target_utilisation=workload.target_utilisation,
        classes={m: _classes(m, profiles, offers, workload) for m in tier_of},
        router_replicas=workload.router_replicas,
        on_demand_floor=workload.on_demand_floor,
        survive_node_loss=workload.survive_node_loss,
        link_items_per_s=link_items_per_s(workload.sites, workload.target_utilisation),
        on_cpus=tuple(
            m
            for m in tier_of
            if m not in hosted and not any(profiles.find(m, o.accelerator) for o in offers if not o.for_routers)
        ),
    )


def clusters(offers: Iterable[Offer], workload: Workload) -> list[tuple[Offer, ...]]:
    """The offers of every cluster that a plan could rent. Each has one region of one provider, and machines of no provider.

    Where the workload has `sites`, these say what the network costs, so all offers are one cluster. A provider that rents out no
    machine for the router gets the cheapest of the others for it alone.
    """
    rented = tuple(o for o in offers if o.market != "serverless")
    places = dict.fromkeys((o.provider, o.region) for o in rented if o.provider)
    if workload.sites is not None or len(places) < 2:
        return [rented]
    found = []
    for place in places:
        here = tuple(o for o in rented if not o.provider or (o.provider, o.region) == place)
        if all(o.accelerators_per_node or o.market == "spot" for o in here):
            router = router_offers(rented, workload)[0]
            here = (*here, router.model_copy(update={"for_routers": True}))
        if workload.router_node_type in (None, *(o.node_type for o in here)):
            found.append(here)
    return found or [rented]


def router_offers(offers: tuple[Offer, ...], workload: Workload) -> list[Offer]:
    """The offers whose nodes the router may own: the one the workload names, else the CPU-only ones that are not spot, at the
    site where the queries arrive.

    The cheapest is first, and the first without a quota is last: where a quota is small, members may need the cheapest more.
    Where no quota holds all routers there is no plan, and the largest quota is the one to raise.
    """
    if workload.router_node_type is not None:
        named = Prices(offers=offers).offer(workload.router_node_type)
        if named.quota == 0:
            remedy = "raise it, or set another router_node_type in the workload"
            rule = "the router needs a node, so the quota must be at least 1"
            raise InvalidInput(Problem(f"prices: {named.node_type}", rule, str(named.quota), remedy))
        return [named]
    here = ("",) if workload.sites is None else ("", workload.sites.ingress)
    suited = [
        o
        for o in offers
        if o.accelerators_per_node == 0
        and o.quota != 0
        and o.market != "spot"
        and (workload.sites is None or o.site in here)
    ]
    if not suited:
        at = "" if workload.sites is None else f" at {workload.sites.ingress}, where the queries arrive,"
        remedy = "add one, or set another router_node_type in the workload"
        raise InvalidInput(
            Problem("prices: offers", f"the router needs a CPU-only instance type{at} but there is none", remedy=remedy)
        )
    enough = [o for o in suited if o.quota is None or o.quota >= workload.router_replicas]
    if not enough and workload.survive_node_loss and workload.router_replicas == 2:
        there = ", ".join(f"{o.quota} x {o.node_type}" for o in suited)
        rule = "2 routers need 2 CPU-only nodes of the same type"
        remedy = "add nodes, or remove survive_node_loss to plan with one router"
        raise InvalidInput(Problem("prices: offers", rule, there, remedy))
    if not enough:
        return [max(suited, key=lambda o: o.quota or 0)]
    enough.sort(key=lambda o: (o.usd_per_hour, o.node_type))
    unlimited = next((n for n, o in enumerate(enough) if o.quota is None), len(enough))
    return enough[: unlimited + 1]


def _left(offer: Offer, router: Offer, router_replicas: int) -> int | None:
    if offer.quota is None:
        return None
    return offer.quota - (router_replicas if offer.node_type == router.node_type else 0)


def _classes(member: str, profiles: Profiles, offers: Iterable[Offer], workload: Workload) -> tuple[float, ...]:
    """Shares of the member's classes of query; `InvalidInput` where some of its profiles go by tokens and others do not."""
    known = [p for o in offers if (p := profiles.find(member, o.accelerator)) is not None]
    by_tokens = [p for p in known if p.token_rates]
    if by_tokens and len(by_tokens) < len(known):
        other = next(p for p in known if not p.token_rates)
        where = f"profile of {member} on {other.accelerator}"
        remedy = "measure its token rates, too, or remove this accelerator"
        raise InvalidInput(Problem(where, "has no token_rates, but other profiles of this model do", remedy=remedy))
    if not by_tokens:
        return (1.0,)
    return tuple(part.share for part in classes_of(by_tokens[0], workload))


def _columns(
    cascade: Cascade,
    demand: Mapping[str, float],
    profiles: Profiles,
    offers: tuple[Offer, ...],
    workload: Workload,
    router: Offer,
    hosted: Mapping[str, Hosted],
) -> Iterable[Column]:
    """Every usable way to run every member, in a fixed order."""
    for number, tier in enumerate(cascade.tiers):
        # members of a staged tier are asked one after the other, so it takes at most this many times its slowest member
        turns = len(tier.members) if tier.dispatch == "staged" else 1
        for member in tier.members:
            for offer in offers:
                profile = profiles.find(member, offer.accelerator)
                if profile is not None and offer.accelerator != HOSTED and not offer.for_routers:
                    yield from node_columns(member, number, turns, offer, profile, demand[member], workload)
            if member in hosted:
                classes = len(_classes(member, profiles, offers, workload))
                yield from hosted_columns(member, number, turns, hosted[member], router, classes, workload)
