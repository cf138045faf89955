"""Try to beat the planner with a plain search that knows nothing of its integer program or its latency bound.

    python -m benchmarks.planning.opponent [--projects 200] [--first-seed 5000] [--months] [--traces FILE] [--json OUT]

For each seeded project, the opponent enumerates the largest fleets that cost over 5% less than the plan. On each, it
draws a cascade, devices, shares and batch sizes at random, packs the replicas that the target utilization requires, and
spends the spare room on more replicas. Only the simulator judges the result, with the planner's margin for estimated
timings. A third of the projects have servers with four or eight GPUs and need several routers. Half of the others have
an SLO within twice the fastest possible. If `coe` finds no plan, the opponent may spend `BUDGET_WITHOUT_PLAN`.

As a control, the opponent also gets a budget of the plan's own cost. A weak search would rarely match it.

With `--months`, the projects autoscale, and the opponent writes `placement` keys: instance types, shares, batch sizes
and replicas. A key only removes choices, so it should never lower the month's invoice.
"""

from __future__ import annotations

import argparse
import itertools
import math
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace

from benchmarks.figures import publish
from benchmarks.planning.month_projects import add_month_arguments, month_plan, month_project, month_usd
from benchmarks.planning.small_projects import SmallProject, benchmark_project
from coe.cli.console import quiet_solver
from coe.cost.capacity import routers_needed, service_s
from coe.planner.pins import Pin, Pins
from coe.planner.plan_builder import build_plan
from coe.scheduler.acceptance import Judge
from coe.scheduler.effort import Effort
from coe.scheduler.fleet import cheapest_fleet
from coe.types import Cascade, Offer, Placement, Plan

MARGIN = 0.05
DRAWS = 1500
SIMULATIONS = 60
"""The most layouts that are drawn, and simulated, for one fleet."""

BUDGET_WITHOUT_PLAN = 30.0
"""In dollars per hour."""
MAX_FLEETS = 40
"""If more fleets are within the budget, this many are drawn, besides those of a single instance type."""

PLACEMENTS = 5
"""The `placement` keys that are drawn for one month."""

Fleet = dict[Offer, int]


@dataclass
class Room:
    """The free GPUs, or the free vCPUs, of all nodes of one type."""

    offer: Offer
    device: str
    free: float


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--projects", type=int, default=200)
    parser.add_argument("--first-seed", type=int, default=5000)
    parser.add_argument("--json", metavar="OUT")
    add_month_arguments(parser)
    args = parser.parse_args()
    if args.months:
        publish("opponent_months", [contest_months(args)], args.json)
        return

    counts: Counter[str] = Counter({"projects": args.projects, "no plan": 0, "opponent wins": 0})
    for seed in range(args.first_seed, args.first_seed + args.projects):
        project = benchmark_project(seed)
        with quiet_solver():
            best = cheapest_fleet(project.request).best

        usd_per_hour = math.inf if best is None else best.usd_per_hour
        cheaper = search(project, BUDGET_WITHOUT_PLAN if best is None else (1 - MARGIN) * usd_per_hour)
        counts["no plan"] += best is None
        counts["opponent wins"] += cheaper is not None
        if best is not None:
            counts["sized by simulation"] += bool(best.acceptance.backlog_s)
            counts["control: matches"] += (cheaper or search(project, usd_per_hour + 1e-6)) is not None

        if cheaper is not None:
            fleet, rival = cheaper
            ours = "no plan" if best is None else f"${usd_per_hour:.3f} {describe(build_plan(best, project.request))}"
            print(f"seed {seed}: {ours}\n  against ${rent(fleet):.3f} {describe(rival)}")
    publish("opponent", [counts], args.json)


def contest_months(args: argparse.Namespace) -> Counter[str]:
    """Count the autoscaled projects on which a `placement` beats the plan."""
    counts: Counter[str] = Counter({"projects": args.projects, "no plan": 0, "opponent wins": 0})
    for seed in range(args.first_seed, args.first_seed + args.projects):
        project = month_project(seed, args.traces)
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
        chosen = rng.choice([node_types, rng.sample(node_types, 1)])

        largest = project.profiles.profiles[0].timings[-1].batch_size
        batch_size = rng.choice([None, min(largest, math.ceil(planned.batch_size * 2 ** rng.uniform(-2, 2)))])
        share = rng.choice([None, None, 1.0, 0.5, 0.25])
        has_count = share is not None and rng.random() < 0.25
        replicas = math.ceil(planned.replicas * planned.share / share) + rng.randint(0, 1) if has_count else None
        pins.append(Pin(member, frozenset(chosen), replicas, share, batch_size, on_vcpus))
    return tuple(pins)


def search(project: SmallProject, usd_per_hour: float) -> tuple[Fleet, Plan] | None:
    """Return a fleet within a budget, and a plan on it that the simulator accepts."""
    rng = random.Random(0)
    judge = Judge(project.request)
    templates = [template_plan(project, cascade) for cascade in project.request.cascades]

    fleets = list(largest_fleets(project.prices.offers, usd_per_hour))
    if len(fleets) > MAX_FLEETS:
        fleets = [fleet for fleet in fleets if len(fleet) == 1] + rng.sample(fleets, MAX_FLEETS)

    for fleet in fleets:
        for plan in itertools.islice(plausible_plans(project, templates, fleet, rng), SIMULATIONS):
            if judge.test(plan, judge.error_factors(plan)):
                return fleet, plan
    return None


def template_plan(project: SmallProject, cascade: Cascade) -> Plan:
    """Return a plan with a cascade's reach and routers, whose placements are to be replaced."""
    request = replace(project.request.for_cascades(cascade).with_workload(latency_s=1e6), effort=Effort.BOUND)
    plan = build_plan(cheapest_fleet(request).best, request)
    return plan.model_copy(update={"workload": project.workload, "offers": project.prices.offers})


def plausible_plans(project: SmallProject, templates: list[Plan], fleet: Fleet, rng: random.Random) -> Iterator[Plan]:
    """Yield distinct random plans on a fleet, without those that are too slow for one query or overload the routers."""
    workload = project.workload
    error_factor = project.profiles.profiles[0].error_factor or 1.0

    seen = set()
    for template in rng.choices(templates, k=DRAWS):
        placements = draw_layout(project, template, fleet, rng)
        if placements is None or placements in seen:
            continue
        seen.add(placements)

        tiers = template.cascade.tiers
        alone_s = sum(max(p.expected_busy_s for p in placements if p.member in tier.members) for tier in tiers)
        sizes = {placement.member: placement.batch_size for placement in placements}
        loads = [(workload.rate_per_s * template.stats.calls[member], size) for member, size in sizes.items()]
        if error_factor * alone_s <= workload.latency_s and routers_needed(workload, loads) <= template.router.replicas:
            yield template.model_copy(update={"placements": placements})


def largest_fleets(offers: tuple[Offer, ...], usd_per_hour: float) -> Iterator[Fleet]:
    """Yield the fleets within a budget that cannot afford another node."""
    cheapest_usd_per_hour = min(offer.usd_per_hour for offer in offers)
    for counts in itertools.product(*(range(int(usd_per_hour / offer.usd_per_hour) + 1) for offer in offers)):
        fleet = {offer: count for offer, count in zip(offers, counts, strict=True) if count}
        if fleet and 0 <= usd_per_hour - rent(fleet) < cheapest_usd_per_hour:
            yield fleet


def draw_layout(
    project: SmallProject, template: Plan, fleet: Fleet, rng: random.Random
) -> tuple[Placement, ...] | None:
    """Return random placements that fit on a fleet within the target utilization, or None if the draw does not."""
    router_vcpus = template.router.replicas * (template.router.vcpus or 1)
    rooms = empty_rooms(fleet, rng.choice(list(fleet)), router_vcpus)
    largest = project.profiles.profiles[0].timings[-1].batch_size
    placements = []

    for tier in template.cascade.tiers:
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
        share = rng.choice([1, 1, 1, 0.5, 0.25, 0.125])
        is_deployed_there = any(placement.node_type == room.offer.node_type for placement in throughput)
        if profile is None or room.free < share or is_deployed_there:
            continue

        batch_s = service_s(profile, batch_size) / share
        replicas = min(spare * math.ceil(needed_per_s * batch_s / batch_size), int(room.free / share))
        room.free -= replicas * share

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
        rooms.append(Room(offer, offer.cpu_side.accelerator, vcpus))
        if gpus:
            rooms.append(Room(offer, offer.accelerator, gpus))
    return rooms


def rent(fleet: Fleet) -> float:
    """Return a fleet's dollars per hour."""
    return sum(count * offer.usd_per_hour for offer, count in fleet.items())


def describe(plan: Plan) -> str:
    """Return a plan's placements in one line."""
    return ", ".join(
        f"{p.member} {p.replicas} x {p.share:g} {plan.device(p).accelerator} (batch {p.batch_size})"
        for p in plan.placements
    )


if __name__ == "__main__":
    main()
