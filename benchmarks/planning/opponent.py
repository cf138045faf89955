"""Try to beat the planner with a plain search that knows nothing of its integer program or its latency bound.

    python -m benchmarks.planning.opponent [--projects 200] [--first-seed 5000] [--months] [--traces FILE] [--json OUT]
        [--results FILE] [--minutes 5] [--profiles FILE]

For each seeded project, the opponent enumerates the largest fleets whose invoice is over 5% below the plan's. On each,
it draws a cascade, devices, shares and batch sizes at random, packs the replicas that the target utilization requires,
and spends the spare room on more replicas. Only the simulator judges, with the planner's margin for estimated
timings. A third of the projects have servers with four or eight GPUs and need several routers. Half of the others have
an SLO within twice the fastest possible. If `coe` finds no plan, the opponent may spend `BUDGET_WITHOUT_PLAN`.

From seed 20,000 on, projects also have family quotas, odd memory sizes and links. From 30,000 on, they are those of
`hard_projects`. With `--results`, a run continues where the last one stopped.

As a control, the opponent also gets a budget of the plan's own cost. A weak search would rarely match it.

With `--months`, the projects autoscale, and the opponent writes `placement` keys: instance types, shares, batch sizes
and replicas. A key only removes choices, so it should never lower the month's invoice.
"""

from __future__ import annotations

import argparse
import itertools
import math
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from benchmarks.figures import publish
from benchmarks.planning.hard_projects import add_profiles_argument, draw_project
from benchmarks.planning.month_projects import add_month_arguments, month_plan, month_project, month_usd
from benchmarks.planning.resumable import add_resume_arguments, run_seeds
from benchmarks.planning.small_projects import SmallProject
from coe.cli.console import quiet_solver
from coe.cost.capacity import holds_gpu_process, replica_gib, routers_needed, service_s
from coe.cost.node_room import head_gib, usable_gib
from coe.placement.acceptance import Judge
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.solver.pins import Pin, Pins
from coe.placement.solver.plan_builder import build_plan
from coe.types import Cascade, Link, Offer, Placement, Plan, Prices, Profile, Sites
from coe.types.hardware import FamilyQuota

MARGIN = 0.05
DRAWS = 1500
SIMULATIONS = 60
"""The most layouts that are drawn, and simulated, for one fleet."""

VCPU_SHARES = (1, 1, 1, 0.5, 0.25, 0.125)
GPU_SHARES = (1, 1, 1, 1, 0.5, 1 / 3, 0.25, 0.125)

BUDGET_WITHOUT_PLAN = 30.0
"""In dollars per hour."""
MAX_FLEETS = 40
"""If more fleets are within the budget, this many are drawn, besides those of a single instance type."""

PLACEMENTS = 5
"""The `placement` keys that are drawn for one month."""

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


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--projects", type=int, default=200)
    parser.add_argument("--first-seed", type=int, default=5000)
    parser.add_argument("--json", metavar="OUT")
    add_resume_arguments(parser)
    add_profiles_argument(parser)
    add_month_arguments(parser)
    args = parser.parse_args()
    if args.months:
        publish("opponent_months", [contest_months(args)], args.json)
        return

    counts: Counter[str] = Counter()
    for row in run_seeds(lambda seed: contest(seed, args.profiles), args):
        counts["projects"] += 1
        counts["no plan"] += row["usd_per_hour"] is None
        counts.update({key: int(row[key]) for key in ("opponent wins", "sized by simulation", "control: matches")})
        if row["opponent wins"]:
            print(f"seed {row['seed']}: {row['plan']}\n  against {row['rival']}")
    publish("opponent", [counts], args.json)


def contest(seed: int, profiles: Path | None = None) -> dict[str, Any]:
    """Plan one project, and let the opponent try to beat the plan and to match it."""
    start_s = time.process_time()
    project = draw_project(seed, profiles)
    with quiet_solver():
        best = cheapest_fleet(project.request).best

    cheaper = search(project, BUDGET_WITHOUT_PLAN if best is None else (1 - MARGIN) * best.usd_per_hour)
    matches = best is not None and (cheaper or search(project, best.usd_per_hour + 1e-6)) is not None
    return {
        "seed": seed,
        "usd_per_hour": best and best.usd_per_hour,
        "plan": "no plan"
        if best is None
        else f"${best.usd_per_hour:.3f} {describe(build_plan(best, project.request))}",
        "rival": cheaper and f"${invoice(cheaper[0]) + transfer_fees(cheaper[1]):.3f} {describe(cheaper[1])}",
        "opponent wins": cheaper is not None,
        "sized by simulation": best is not None and bool(best.acceptance.backlog_s),
        "control: matches": matches,
        "cpu_s": round(time.process_time() - start_s, 1),
    }


def contest_months(args: argparse.Namespace) -> Counter[str]:
    """Count the autoscaled projects on which a `placement` beats the plan."""
    counts: Counter[str] = Counter({"projects": args.projects, "no plan": 0, "opponent wins": 0})
    for seed in range(args.first_seed, args.first_seed + args.projects):
        project = month_project(seed, args.traces, args.profiles)
        plan = month_plan(project)
        if plan is None:
            counts["no plan"] += 1
            continue

        rng = random.Random(seed)
        rivals = [month_plan(project, draw_pins(project, plan, rng)) for _ in range(PLACEMENTS)]
        rival = min(
            (rival for rival in rivals if meets_trace(rival) or not meets_trace(plan)), key=month_usd, default=None
        )

        counts["traces"] += project.load.kind == "trace"
        counts["control: within 5%"] += month_usd(rival) <= (1 + MARGIN) * month_usd(plan)
        if month_usd(rival) < (1 - MARGIN) * month_usd(plan):
            counts["opponent wins"] += 1
            print(f"seed {seed}: ${month_usd(plan):,.0f} {describe(plan)}")
            print(f"  against ${month_usd(rival):,.0f} {describe(rival)}")
    return counts


def meets_trace(plan: Plan | None) -> bool:
    """Return whether there is a plan, and it does not report that it misses the SLO on its trace."""
    return plan is not None and (plan.month.headroom is None or plan.month.headroom.is_met)


def draw_pins(project: SmallProject, plan: Plan, rng: random.Random) -> Pins:
    """Return a random `placement` for the last model, near its planned batch size, and sometimes for another."""
    pins = []
    for member in ["large", *rng.sample(project.cascade.members[:-1], rng.randint(0, 1))]:
        planned = next(placement for placement in plan.placements if placement.member == member)
        on_vcpus = member != "large" and (rng.random() < 0.5 or not project.profiles.find(member, "T4"))
        node_types = [offer.node_type for offer in project.prices.offers if on_vcpus or offer.accelerators_per_node]
        node_types = node_types or [planned.node_type]
        chosen = rng.choice([node_types, rng.sample(node_types, 1)])

        largest = largest_batch_size(project, member)
        batch_size = rng.choice([None, min(largest, math.ceil(planned.batch_size * 2 ** rng.uniform(-2, 2)))])
        share = rng.choice([None, None, 1.0, 0.5, 0.25])
        has_count = share is not None and rng.random() < 0.25
        replicas = math.ceil(planned.replicas * planned.share / share) + rng.randint(0, 1) if has_count else None
        pins.append(Pin(member, frozenset(chosen), replicas, share, batch_size, on_vcpus))
    return tuple(pins)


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


def describe(plan: Plan) -> str:
    """Return a plan's placements in one line."""
    return ", ".join(
        f"{p.member} {p.replicas} x {p.share:g} {plan.device(p).accelerator} (batch {p.batch_size})"
        for p in plan.placements
    )


if __name__ == "__main__":
    main()
