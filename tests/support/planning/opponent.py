"""A plain search for fleets that knows nothing of the planner's integer program or its latency bound."""

from __future__ import annotations

import itertools
import math
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from coe.cost.capacity import holds_gpu_process, replica_gib, routers_needed, service_s
from coe.cost.node_room import head_gib, usable_gib
from coe.placement.acceptance import Judge
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.solver.plan_builder import build_plan
from coe.types import Cascade, Link, Offer, Placement, Plan, Prices, Profile, Sites
from coe.types.hardware import FamilyQuota
from tests.support.planning.small_projects import SmallProject

DRAWS = 1500
SIMULATIONS = 60
"""The most layouts that are drawn, and simulated, for one fleet."""

VCPU_SHARES = (1, 1, 1, 0.5, 0.25, 0.125)
GPU_SHARES = (1, 1, 1, 1, 0.5, 1 / 3, 0.25, 0.125)

BUDGET_WITHOUT_PLAN = 30.0
"""In dollars per hour."""
MAX_FLEETS = 40
"""If more fleets are within the budget, this many are drawn, besides those of a single instance type."""

Fleet = dict[Offer, int]


@dataclass
class Room:
    """The free GPUs, or the free vCPUs, of all nodes of one type.

    Attributes:
        offer: The instance type.
        device: The name of the GPUs or vCPUs in profiles.
        free: Their free time, in devices.
        gpus: The free time and memory of each GPU; empty for vCPUs.
        memory_gib: For vCPUs, the free main memory of each node.
    """

    offer: Offer
    device: str
    free: float
    gpus: list[list[float]] = field(default_factory=list)
    memory_gib: list[float] = field(default_factory=list)

    def take(self, replicas: int, share: float, profile: Profile, batch_size: int) -> int:
        """Place up to this many replicas by first fit, and return their number."""
        needed_gib = replica_gib(profile, self.offer if self.gpus else self.offer.cpu_side, batch_size)
        replicas = min(replicas, int(self.free / share + 1e-9))

        placed = 0
        for gpu in self.gpus if holds_gpu_process(self.offer, share) else ():
            count = min(replicas - placed, int(gpu[0] / share + 1e-9), int(gpu[1] / needed_gib))
            gpu[:] = gpu[0] - count * share, gpu[1] - count * needed_gib
            placed += count
        for node, free_gib in enumerate(self.memory_gib):
            count = min(replicas - placed, int(self.offer.vcpus / share), int(free_gib / needed_gib))
            self.memory_gib[node] -= count * needed_gib
            placed += count

        self.free -= placed * share
        return placed


def search(project: SmallProject, usd_per_hour: float) -> tuple[Fleet, Plan] | None:
    """Return a fleet, and a plan on it that the simulator accepts, with an invoice within a budget."""
    rng = random.Random(0)
    judge = Judge(project.request)
    templates = [template_plan(project, cascade) for cascade in project.request.cascades]

    # Part of the budget is set aside for transfer fees. Without a plan to beat, it is ample in any case.
    allowances = sorted({fees_usd for template in templates for fees_usd in likely_fees(template)})
    for fees_usd in allowances[-1:] if usd_per_hour == BUDGET_WITHOUT_PLAN else allowances:
        fleets = list(largest_fleets(project.prices.offers, usd_per_hour - fees_usd))
        if len(fleets) > MAX_FLEETS:
            fleets = [fleet for fleet in fleets if len(fleet) == 1] + rng.sample(fleets, MAX_FLEETS)

        for fleet in fleets:
            plans = plausible_plans(project, templates, fleet, rng)
            affordable = (plan for plan in plans if invoice(fleet) + transfer_fees(plan) <= usd_per_hour)
            for plan in itertools.islice(affordable, SIMULATIONS):
                if judge.test(plan, judge.error_factors(plan)):
                    return fleet, plan
    return None


def template_plan(project: SmallProject, cascade: Cascade) -> Plan:
    """Return a plan with a cascade's reach and routers, whose placements are to be replaced."""
    unlimited = (offer.model_copy(update={"family_quotas": (), "site": ""}) for offer in project.prices.offers)
    request = project.request.for_cascades(cascade).with_workload(latency_s=1e6)
    request = replace(
        request, prices=Prices(offers=tuple(unlimited)), effort=Effort.ROUGH if len(cascade.tiers) > 2 else Effort.BOUND
    )
    plan = build_plan(cheapest_fleet(request).best, request)
    return plan.model_copy(update={"workload": project.workload, "offers": project.prices.offers})


def plausible_plans(project: SmallProject, templates: list[Plan], fleet: Fleet, rng: random.Random) -> Iterator[Plan]:
    """Yield distinct random plans on a fleet, without those that are too slow for one query or overload the routers."""
    workload = project.workload
    at_ingress = [offer for offer in fleet if not offer.site]

    seen = set()
    for template in rng.choices(templates, k=DRAWS if at_ingress else 0):
        router = rng.choice(at_ingress)
        placements = draw_layout(project, template, fleet, router, rng)
        if placements is None or placements in seen:
            continue
        seen.add(placements)

        profiles = {p: project.profiles.find(p.member, template.device(p).accelerator) for p in placements}
        slow_s = {p: p.expected_busy_s * (profile.error_factor or 1.0) for p, profile in profiles.items()}
        tiers = template.cascade.tiers
        alone_s = sum(max(slow_s[p] for p in placements if p.member in tier.members) for tier in tiers)
        sizes = {placement.member: placement.batch_size for placement in placements}
        loads = [(workload.rate_per_s * template.stats.calls[member], size) for member, size in sizes.items()]
        if alone_s <= workload.latency_s and routers_needed(workload, loads) <= template.router.replicas:
            plan = template.model_copy(update={"placements": placements})
            if plan.workload.sites is None or fits_links(plan):
                yield plan


def largest_fleets(offers: Sequence[Offer], usd_per_hour: float) -> Iterator[Fleet]:
    """Yield the fleets within a budget and the quotas that cannot add another node."""

    def is_allowed(fleet: Fleet) -> bool:
        return invoice(fleet) <= usd_per_hour and fits_quotas(fleet)

    def grown(fleet: Fleet, offer: Offer) -> Fleet:
        return {**fleet, offer: fleet.get(offer, 0) + 1}

    def completions(fleet: Fleet, menu: Sequence[Offer]) -> Iterator[Fleet]:
        if not menu:
            if fleet and not any(is_allowed(grown(fleet, offer)) for offer in offers):
                yield fleet
            return

        while is_allowed(fleet):
            yield from completions(fleet, menu[1:])
            fleet = grown(fleet, menu[0])

    return completions({}, offers)


def fits_quotas(fleet: Fleet) -> bool:
    """Return whether a fleet is within the quotas of its families."""
    used: Counter[FamilyQuota] = Counter()
    for offer, count in fleet.items():
        for quota in offer.family_quotas:
            used[quota] += count * (offer.vcpus if quota.unit == "vCPUs" else offer.accelerators_per_node)
    return all(amount <= quota.limit for quota, amount in used.items())


def calls_by_link(plan: Plan) -> Counter[Link]:
    """Return the calls per second that cross each link."""
    calls_per_s: Counter[Link] = Counter()
    for placement in plan.placements:
        if (link := plan.link(placement)) is not None:
            calls_per_s[link] += plan.workload.rate_per_s * plan.stats.calls[placement.member] * placement.traffic
    return calls_per_s


def fits_links(plan: Plan) -> bool:
    """Return whether every link is within the target utilization."""
    workload = plan.workload
    return all(
        8 * workload.sites.bytes_per_item * rate_per_s <= workload.target_utilisation * (link.bits_per_s or math.inf)
        for link, rate_per_s in calls_by_link(plan).items()
    )


def transfer_fees(plan: Plan) -> float:
    """Return the dollars per hour for the bytes on links."""
    return sum(link_fees(plan.workload.sites, link, rate_per_s) for link, rate_per_s in calls_by_link(plan).items())


def link_fees(sites: Sites, link: Link, calls_per_s: float) -> float:
    """Return the dollars per hour for calls across a link."""
    usd_per_call = (
        sites.bytes_per_item * link.usd_per_gib_there + sites.bytes_per_answer * link.usd_per_gib_back
    ) / 2**30
    return 3600 * calls_per_s * usd_per_call


def likely_fees(template: Plan) -> Iterator[float]:
    """Yield a cascade's transfer fees if no model, only the last one, or all of them are behind a link."""
    yield 0.0

    workload = template.workload
    for link in workload.sites.links if workload.sites else ():
        for calls in (template.stats.calls["large"], sum(template.stats.calls.values())):
            yield link_fees(workload.sites, link, workload.rate_per_s * calls) + 1e-9


def draw_layout(
    project: SmallProject, template: Plan, fleet: Fleet, router: Offer, rng: random.Random
) -> tuple[Placement, ...] | None:
    """Return random placements that fit on a fleet within the target utilization, or None if the draw does not."""
    router_vcpus = template.router.replicas * (template.router.vcpus or 1)
    rooms = empty_rooms(fleet, router, router_vcpus)
    placements = []

    for tier in template.cascade.tiers:
        largest = max(largest_batch_size(project, member) for member in tier.members)
        batch_size = rng.choice([1, rng.randint(1, 4), rng.randint(1, 8), rng.randint(1, largest), largest])
        for member in tier.members:
            load_per_s = project.workload.rate_per_s * template.stats.calls[member]
            needed_per_s = load_per_s / project.workload.target_utilisation

            # The last model takes whatever is left of the devices that it uses.
            spare = 100 if tier.always_answers else rng.choice([1, 2, 3])
            drawn = draw_member(project, member, batch_size, needed_per_s, spare, rooms, rng)
            if not drawn:
                return None
            placements += drawn
    return tuple(placements)


def largest_batch_size(project: SmallProject, member: str) -> int:
    """Return the largest batch size at which a model was timed on any device."""
    return max(profile.timings[-1].batch_size for profile in project.profiles.profiles if profile.member == member)


def draw_member(
    project: SmallProject,
    member: str,
    batch_size: int,
    needed_per_s: float,
    spare: int,
    rooms: list[Room],
    rng: random.Random,
) -> list[Placement]:
    """Take room on random devices until a model has the throughput that it needs. Return nothing if it never has."""
    throughput: dict[Placement, float] = {}
    for room in rng.sample(rooms, len(rooms)):
        profile = project.profiles.find(member, room.device)
        share = rng.choice(GPU_SHARES if room.gpus else VCPU_SHARES)
        is_deployed_there = any(placement.node_type == room.offer.node_type for placement in throughput)
        if profile is None or batch_size > profile.timings[-1].batch_size or room.free < share or is_deployed_there:
            continue

        batch_s = service_s(profile, batch_size) / share
        replicas = room.take(spare * math.ceil(needed_per_s * batch_s / batch_size), share, profile, batch_size)
        if not replicas:
            continue

        placement = Placement(
            member=member,
            node_type=room.offer.node_type,
            on_vcpus=room.device != room.offer.accelerator,
            replicas=replicas,
            share=share,
            batch_size=batch_size,
            traffic=1,
            expected_batch=1,
            expected_busy_s=service_s(profile, 1) / share,
            full_batch_s=batch_s,
            utilisation=0,
        )
        throughput[placement] = replicas * batch_size / batch_s
        if sum(throughput.values()) >= needed_per_s and rng.random() < 0.7:
            break

    total_per_s = sum(throughput.values())
    if total_per_s < needed_per_s:
        return []
    return [placement.model_copy(update={"traffic": rate / total_per_s}) for placement, rate in throughput.items()]


def empty_rooms(fleet: Fleet, router: Offer, router_vcpus: float = 1) -> list[Room]:
    """Return a fleet's devices. Each GPU takes one vCPU, and the routers share the nodes of one type."""
    rooms = []
    for offer, count in fleet.items():
        gpus = count * offer.accelerators_per_node
        vcpus = count * offer.vcpus - gpus - (router_vcpus if offer is router else 0)
        memory_gib = [usable_gib(offer)] * count
        if offer is router:
            memory_gib[0] -= head_gib(offer)

        rooms.append(Room(offer, offer.cpu_side.accelerator, vcpus, memory_gib=memory_gib))
        if gpus:
            rooms.append(Room(offer, offer.accelerator, gpus, [[1.0, offer.device_memory_gib] for _ in range(gpus)]))
    return rooms


def invoice(fleet: Fleet) -> float:
    """Return a fleet's rent, disks and addresses, in dollars per hour."""
    return sum(count * (offer.usd_per_hour + offer.list_charges_usd_per_hour) for offer, count in fleet.items())
