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
import math
import random
import time
from collections import Counter
from pathlib import Path
from typing import Any

from benchmarks.figures import publish
from benchmarks.planning.resumable import add_resume_arguments, run_seeds
from coe.cli.console import quiet_solver
from coe.placement.fleet import cheapest_fleet
from coe.placement.solver.pins import Pin, Pins
from coe.placement.solver.plan_builder import build_plan
from coe.types import Plan
from tests.support.planning.hard_projects import add_profiles_argument, draw_project
from tests.support.planning.month_projects import add_month_arguments, month_plan, month_project, month_usd
from tests.support.planning.opponent import (
    BUDGET_WITHOUT_PLAN,
    invoice,
    largest_batch_size,
    search,
    transfer_fees,
)
from tests.support.planning.small_projects import SmallProject

MARGIN = 0.05

PLACEMENTS = 5
"""The `placement` keys that are drawn for one month."""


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


def describe(plan: Plan) -> str:
    """Return a plan's placements in one line."""
    return ", ".join(
        f"{p.member} {p.replicas} x {p.share:g} {plan.device(p).accelerator} (batch {p.batch_size})"
        for p in plan.placements
    )


if __name__ == "__main__":
    main()
