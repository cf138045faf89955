"""Language-model servers as a `PlacementProblem`, for the solver that places classifiers.

A column is a server at one point of its load curve: the more it is sent, the longer each request takes. So the search over how
the tiers share the promised time also decides how full their servers run.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from coe.errors import Infeasible, InvalidInput, Problem
from coe.placement.servers.options import ServerOption
from coe.placement.servers.speed import ERROR_FACTORS
from coe.placement.solver.branch_and_bound import least_latency_s, lower_bound_usd_per_hour, solve
from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem, clusters
from coe.placement.solver.routers import can_run_router, router_offers
from coe.types import SURVIVING_UTILISATION, BatchTiming, Offer, Profile, TokenRate, Workload
from coe.types.base import significant
from coe.types.quotas import exceeded_limits, family_limits
from coe.types.servers import RentedMachines, ServerPlacement, ServerPlan

GAP = 0.01
"""The plan of several models is within this share of the cheapest; that of one is the cheapest."""
_ROUNDING = 1e-9


@dataclass(frozen=True)
class Demand:
    """The load of one model."""

    rate_per_s: float
    tier: int | None = 0
    """The times of all tiers add up to the promise; None for a model that has the whole time to itself."""
    within_s: float = math.inf
    """The time that hosted models leave it."""
    alone_per_s: float = 0.0
    """The load that it must also carry, with the whole time, where no cheap model is asked first."""

    def carried_per_s(self, option: ServerOption, within_s: float, workload: Workload) -> float:
        """The requests of the higher of both loads that one replica may get, where its tier has `within_s`."""
        in_tier, alone = (option.carries_per_s(workload.latency_quantile, s) for s in (within_s, workload.latency_s))
        return min(alone, in_tier * max(1, self.alone_per_s / self.rate_per_s)) if self.rate_per_s else alone


@dataclass(frozen=True)
class Replicas:
    """The replicas of one option, and the requests per second that each may get where its tier has `latency_s`."""

    option: ServerOption
    count: int
    rate_per_s: float
    latency_s: float


@dataclass(frozen=True)
class PlacedServers:
    """A plan, and the options behind its placements."""

    plan: ServerPlan
    replicas: tuple[Replicas, ...]

    def of(self, model: str) -> list[Replicas]:
        """The replicas of a model."""
        return [each for each in self.replicas if each.option.model.name == model]


def place_servers(
    options: Sequence[ServerOption],
    demands: Mapping[str, Demand],
    offers: Sequence[Offer],
    workload: Workload,
    *,
    with_gateway: bool = True,
) -> PlacedServers:
    """The cheapest machines of one cluster that carry the demands within the promise. Raises `Infeasible`.

    A model whose speed is known nowhere gets the replicas that its entry states.
    """
    options = _usable(options, demands)
    found = []
    gateways = []
    for cluster in clusters(offers, workload, _suits_gateway):
        gateway = None
        if with_gateway:
            gateway = RentedMachines(offer=_gateway_offer(cluster, workload), count=workload.router_replicas)
            gateways.append(gateway)
        here = [option for option in options if option.offer in cluster]
        found.append(_cheapest(here, demands, workload, gateway, cluster))
    if not any(found):
        raise _infeasible(options, demands, workload, gateways)
    return min(filter(None, found), key=lambda each: _invoice_usd_per_hour(each.plan))


def _invoice_usd_per_hour(plan: ServerPlan) -> float:
    return plan.usd_per_hour + sum(each.count * each.offer.charges_usd_per_hour for each in plan.nodes)


def _suits_gateway(offer: Offer, workload: Workload) -> bool:
    return can_run_router(offer, workload) and not offer.accelerators_per_node


def _gateway_offer(offers: Sequence[Offer], workload: Workload) -> Offer:
    """Return the cheapest CPU-only offer that has a node for every gateway, or else the one with the largest quota."""
    suited = [o for o in offers if workload.router_node_type or _suits_gateway(o, workload)]
    if not suited:
        rule = "the router needs a CPU-only instance type but there is none"
        remedy = "add one to `machines`, such as aws/c7i.large"
        raise InvalidInput(Problem("prices: offers", rule, remedy=remedy))

    by_price = router_offers(suited, workload)
    enough = [o for o in by_price if o.max_nodes is None or o.max_nodes >= workload.router_replicas]
    return enough[0] if enough else max(by_price, key=lambda o: o.max_nodes or 0)


def least_rent_usd_per_hour(
    options: Sequence[ServerOption], demands: Mapping[str, Demand], workload: Workload
) -> float:
    """A quick bound that no plan undercuts; infinite where there is surely none."""
    bound = lower_bound_usd_per_hour(_problem(_usable(options, demands), demands, workload))
    return math.inf if bound is None else bound


def _usable(options: Sequence[ServerOption], demands: Mapping[str, Demand]) -> list[ServerOption]:
    known = {option.model.name for option in options if option.speed}
    return [o for o in options if o.model.name in demands and (o.speed or o.model.name not in known)]


def _cheapest(
    options: Sequence[ServerOption],
    demands: Mapping[str, Demand],
    workload: Workload,
    gateway: RentedMachines | None,
    cluster: Sequence[Offer],
    *,
    is_rounded: bool = False,
) -> PlacedServers | None:
    """The solver's plan. It adds up shares; where odd ones then do not pack, it is asked again with rounded ones."""
    problem = _problem(options, demands, workload, gateway, cluster, is_rounded=is_rounded)
    if exceeded_limits(problem.family_limits, {}) or (solution := solve(problem.with_node_charges())) is None:
        return None
    replicas = []
    for number, count in sorted(solution.replicas.items()):
        column = problem.columns[number]
        assert isinstance(column, _ServerColumn)
        replicas.append(
            Replicas(column.option, count, column.profile.token_rates[0].requests_per_s, column.latency_s[0])
        )
    if not is_rounded and not all(_packs(replicas, node_type, count) for node_type, count in solution.nodes.items()):
        return _cheapest(options, demands, workload, gateway, cluster, is_rounded=True)
    nodes = {offer: solution.nodes[offer.node_type] for offer in problem.offers if offer.node_type in solution.nodes}
    return _placed(tuple(_at_their_limits(replicas, problem, demands, workload)), nodes, demands, workload, gateway)


@dataclass(frozen=True, kw_only=True)
class _ServerColumn(Column):
    """A column whose `batch_size` numbers the points of the option's curve."""

    option: ServerOption

    @property
    def uses_vcpus(self) -> bool:
        """False, so that the program only sums the shares. They are not powers of two, and `_packs` checks them."""
        return False


def _problem(
    options: Sequence[ServerOption],
    demands: Mapping[str, Demand],
    workload: Workload,
    gateway: RentedMachines | None = None,
    cluster: Sequence[Offer] = (),
    *,
    is_rounded: bool = False,
) -> PlacementProblem:
    tiers = list(dict.fromkeys(demand.tier for demand in demands.values()))
    tier_of = {name: tiers.index(demand.tier) for name, demand in demands.items()}
    usable = [option.offer for option in options]
    machines = {offer.part_of for offer in usable if offer.part_of}
    offers = tuple(dict.fromkeys([*usable, *(offer for offer in cluster if offer.part_of in machines)]))
    taken = Counter({gateway.offer.node_type: gateway.count} if gateway else {})
    limits = family_limits([*offers, *([gateway.offer] if gateway else [])])
    return PlacementProblem(
        columns=tuple(
            replace(column, share=_rounded(option)) if is_rounded else column
            for option in options
            for column in _columns(option, demands[option.model.name], tier_of[option.model.name], workload)
        ),
        offers=offers,
        demand_per_s=dict.fromkeys(demands, 1.0),  # capacities are parts of a model's demand
        tier_of=tier_of,
        path=tuple(number for number, tier in enumerate(tiers) if tier is not None),
        latency_s=workload.latency_s,
        min_replicas=workload.min_replicas,
        quota={o.node_type: None if o.quota is None else o.quota - taken[o.node_type] for o in offers},
        family_limits=tuple(limit.beside(taken) for limit in limits),
        batch_wait_s=0.0,
        target_utilisation=SURVIVING_UTILISATION,  # the curves have the headroom, with or without a lost machine
        classes=dict.fromkeys(demands, (1.0,)),
        on_demand_floor=workload.on_demand_floor,
        survive_node_loss=workload.survive_node_loss,
        has_one_share=True,
        gap=GAP if len(demands) > 1 else 0.0,
    )


def _columns(option: ServerOption, demand: Demand, tier: int, workload: Workload) -> Iterator[Column]:
    """The points of the option's curve that are fast enough, up to the first that carries all that one replica may."""
    quantile, most = workload.latency_quantile, 1 / option.model.entry.replicas
    if option.speed and demand.alone_per_s:
        most = min(most, option.carries_per_s(quantile, workload.latency_s) / demand.alone_per_s)
    for number, (rate, latency_s) in enumerate(
        option.curve(quantile) if option.speed else [(demand.rate_per_s or 1.0, _ROUNDING)], 1
    ):
        if latency_s > min(demand.within_s, workload.latency_s):
            return
        part = min(most, rate / demand.rate_per_s) if demand.rate_per_s else most
        yield _ServerColumn(
            member=option.model.name,
            tier=tier,
            offer=option.offer,
            batch_size=number,
            share=option.devices,
            full_per_s=(part / SURVIVING_UTILISATION,),
            latency_s=(latency_s,),
            usd_per_item=0.0,
            profile=_profile(option, rate, latency_s),
            option=option,
        )
        if part == most:
            return


def _profile(option: ServerOption, rate_per_s: float, latency_s: float) -> Profile:
    """One point of a curve as a profile by tokens."""
    lengths = option.model.lengths
    rate = TokenRate(
        prompt_tokens=math.ceil(lengths.prompt.max()),
        completion_tokens=math.ceil(lengths.completion.max()),
        requests_per_s=rate_per_s,
        latency_p99_s=latency_s,
    )
    return Profile(
        member=option.model.name,
        accelerator=option.offer.accelerator,
        timings=(BatchTiming(batch_size=1, latency_p50_s=latency_s, latency_p99_s=latency_s),),
        token_rates=(rate,),
        memory_gib=option.devices * option.offer.device_memory_gib,
        origin=option.timed.origin if option.timed else "estimated",
        source="its load curve",
        date=(option.timed or option.offer).date,
    )


def _rounded(option: ServerOption) -> float:
    """The option's devices, rounded up to a card or a machine divided by a power of two: such parts always pack."""
    whole = 1 if 0 < option.gpus <= 1 else option.offer.devices_per_node
    return whole / 2.0 ** math.floor(math.log2(whole / option.devices) + _ROUNDING)


def _packs(replicas: Sequence[Replicas], node_type: str, nodes: int) -> bool:
    """True where the replicas of a type of machine fit on so many, the largest first."""
    here = [each for each in replicas if each.option.offer.node_type == node_type]
    if all(each.option.devices == _rounded(each.option) for each in here):
        return True
    offer, sizes = here[0].option.offer, [each.option.devices for each in here for _ in range(each.count)]
    if offer.accelerators_per_node:
        sizes = [size for size in sizes if size >= 1] + [1.0] * bins([size for size in sizes if size < 1], 1)
    return bins(sizes, offer.devices_per_node) <= nodes


def bins(sizes: Sequence[float], room: float) -> int:
    """The bins that these sizes take, by first fit in decreasing order."""
    left: list[float] = []
    for size in sorted(sizes, reverse=True):
        number = next((n for n, free in enumerate(left) if free >= size - _ROUNDING), len(left))
        left[number : number + 1] = [(left[number] if number < len(left) else room) - size]
    return len(left)


def _at_their_limits(
    replicas: Sequence[Replicas], problem: PlacementProblem, demands: Mapping[str, Demand], workload: Workload
) -> Iterator[Replicas]:
    """The replicas with the most that they carry once the tiers have shared out the time that the plan leaves."""
    tier_s = [
        max(r.latency_s for r in replicas if problem.tier_of[r.option.model.name] == t) for t in range(problem.tiers)
    ]
    for each in replicas:
        name = each.option.model.name
        tier = problem.tier_of[name]
        part = tier_s[tier] / sum(tier_s[t] for t in problem.path) if tier in problem.path else 1.0
        within_s = max(each.latency_s, min(demands[name].within_s, part * workload.latency_s))
        yield Replicas(each.option, each.count, demands[name].carried_per_s(each.option, within_s, workload), within_s)


def _placed(
    every: tuple[Replicas, ...],
    nodes: Mapping[Offer, int],
    demands: Mapping[str, Demand],
    workload: Workload,
    gateway: RentedMachines | None,
) -> PlacedServers:
    """The plan of these replicas on so many machines of each type, whose rent they share by their devices."""
    in_use = dict.fromkeys(each.option.offer for each in every)
    empty_parts = [offer for offer in nodes if offer not in in_use]

    def rent_usd_per_hour(offer: Offer) -> float:
        """Return the rent of an offer's nodes, with an equal share of the rent of their machine's empty parts."""
        empty_usd = sum(nodes[part] * part.usd_per_hour for part in empty_parts if part.part_of == offer.part_of)
        parts_in_use = sum(part.part_of == offer.part_of for part in in_use)
        return nodes[offer] * offer.usd_per_hour + empty_usd / parts_in_use

    def placement(each: Replicas) -> ServerPlacement:
        option, offer, tokens = each.option, each.option.offer, each.option.model.lengths.mean_tokens
        used = sum(other.count * other.option.devices for other in every if other.option.offer == offer)
        demand = demands[option.model.name]
        slow, fast = (tokens * demand.carried_per_s(option.off_by(f), each.latency_s, workload) for f in ERROR_FACTORS)
        return ServerPlacement(
            model=option.model.name,
            node_type=offer.node_type,
            replicas=each.count,
            gpus=option.gpus,
            cpus=option.model.entry.cpus,
            tokens_per_s=each.rate_per_s * tokens or None,
            tokens_per_s_range=(slow, fast) if option.origin == "estimated" else None,
            origin=option.origin,
            usd_per_hour=rent_usd_per_hour(offer) * option.devices / used,
        )

    machines = tuple(RentedMachines(offer=offer, count=nodes[offer]) for offer in (*in_use, *empty_parts))
    return PlacedServers(ServerPlan(placements=tuple(map(placement, every)), machines=machines, gateway=gateway), every)


def _infeasible(
    options: Sequence[ServerOption],
    demands: Mapping[str, Demand],
    workload: Workload,
    gateways: Sequence[RentedMachines],
) -> Infeasible:
    """The reason why there is no plan: time, quotas, or markets and regions."""
    promise = f"p{100 * workload.latency_quantile:g}"
    problem = _problem(options, demands, workload)
    if problem.homeless or least_latency_s(problem) > workload.latency_s:
        lines = [f"{promise}: {workload.latency_s:g} s for the cheap models followed by the expensive model"]
        for name, demand in demands.items():
            idle = [
                (next(o.curve(workload.latency_quantile))[1], o) for o in options if o.model.name == name and o.speed
            ]
            if idle:
                least_s, best = min(idle, key=lambda each: each[0])
                left = f", and traffic.hosted_latency leaves it {demand.within_s:.3g} s" * (least_s > demand.within_s)
                lines.append(
                    f"{name}: an idle {best.offer.accelerator} takes {significant(least_s)} s ({best.origin}){left}"
                )
        return Infeasible(
            lines, [f"relax the {promise} SLO, add a faster GPU, or specify shorter replies in `traffic`"]
        )
    unlimited = solve(problem.without_quotas())
    families = family_limits([*problem.offers, *(gateway.offer for gateway in gateways)])
    limits = ", ".join(f"{offer.quota} x {offer.node_type}" for offer in problem.offers if offer.quota is not None)
    if unlimited is not None and (limits or families):
        needed = ", ".join(f"{count} x {node_type}" for node_type, count in unlimited.nodes.items())
        shares = ", ".join(sorted({f"{o.model.name} {o.gpus:g}" for o in options if 0 < (o.model.entry.gpus or 0) < 1}))
        lines = [f"machines: at most {limits}"] if limits else []
        lines += [f"quotas: at most {quota}" for quota in dict.fromkeys(limit.quota for limit in families)]
        lines.append(f"{', '.join(demands)} at {workload.rate_per_s:g} requests/s")
        lines += [f"GPU shares, which must add up to at most 1 per GPU: {shares}"] if shares else []

        places = {(offer.provider, offer.region) for offer in problem.offers if offer.node_type in unlimited.nodes}
        beside = {g.offer.node_type: g.count for g in gateways if (g.offer.provider, g.offer.region) in places}
        fleet = Counter(unlimited.nodes) + Counter(beside)
        raised = [str(limit.with_limit(limit.needed(fleet)).quota) for limit in exceeded_limits(families, fleet)]
        quotas = f", with a quota of {' and '.join(raised)}" if raised else ""
        return Infeasible(lines, [f"allow {needed} for the servers{quotas}"])
    return Infeasible(
        [f"no single provider region has non-spot instance types for all of {', '.join(demands)}"],
        ["add such instance types, or allow spot instances: `promise: {spot: 1}`"],
    )
