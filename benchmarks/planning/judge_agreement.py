"""Compare the scheduler's verdicts with runs of a million queries, on fleets near their SLO.

    python -m benchmarks.planning.judge_agreement [--projects 200] [--first-seed 220000] [--results FILE] [--json OUT]

Each fleet is the solver's for one of `mixed_projects`, under up to 1.4 times its load. Its SLO is then set within 15%
of the long run's latency.
"""

from __future__ import annotations

import argparse
from dataclasses import replace

import numpy as np

from benchmarks.figures import publish
from benchmarks.planning.mixed_projects import mixed_project
from benchmarks.planning.resumable import Row, add_resume_arguments, run_seeds
from coe.cli.console import quiet_solver
from coe.placement.acceptance import Judge
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import PlanRequest
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.network import external_capacity_per_s
from coe.placement.solver.plan_builder import build_plan
from coe.types import Plan

LONG_RUN_QUERIES = 1_000_000
DISTANCES = ((0.0, 0.02), (0.02, 0.05), (0.05, 0.15))


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--projects", type=int, default=200)
    parser.add_argument("--first-seed", type=int, default=220_000)
    parser.add_argument("--json", metavar="OUT")
    add_resume_arguments(parser)
    args = parser.parse_args()

    rows = list(run_seeds(_measure, args))
    publish("judge_agreement", [_summary(rows, low, high) for low, high in DISTANCES], args.json)


def long_run_s(plan: Plan, request: PlanRequest, seed: int) -> float:
    """Return a plan's latency at the SLO's quantile over a million queries."""
    duration_s = LONG_RUN_QUERIES / plan.workload.rate_per_s
    arrival_s = poisson(stream(seed, "arrivals"), plan.workload.rate_per_s, duration_s)
    run = run_compiled(plan, request.profiles, request.sample, arrival_s, seed=seed, warm_up_s=duration_s / 100)
    return run.figures.latency_promise_s


def _measure(seed: int) -> Row:
    rng = np.random.default_rng([seed, 8])
    project = mixed_project(seed)

    # The looser SLO gives every seed a fleet.
    request = replace(project.request.for_cascades(project.cascade), effort=Effort.ROUGH)
    request = request.with_workload(latency_s=4 * project.workload.latency_s)
    with quiet_solver():
        plan = build_plan(cheapest_fleet(request).best, request)

    # An overloaded API has no steady latency.
    max_per_s = 0.85 * external_capacity_per_s(plan, request.profiles)
    plan = _with_workload(plan, rate_per_s=min(max_per_s, rng.uniform(1, 1.4) * plan.workload.rate_per_s))

    excess = rng.uniform(-0.15, 0.15)
    plan = _with_workload(plan, latency_s=long_run_s(plan, request, seed) / (1 + excess))
    return {"seed": seed, "excess": excess, "is_accepted": Judge(request).test(plan, {}) is not None}


def _with_workload(plan: Plan, **changes: float) -> Plan:
    return plan.model_copy(update={"workload": plan.workload.model_copy(update=changes)})


def _summary(rows: list[Row], low: float, high: float) -> Row:
    near = [row for row in rows if low <= abs(row["excess"]) < high]
    return {
        "distance from the SLO": f"{low:.0%} to {high:.0%}",
        "fleets": len(near),
        "wrongly accepted": sum(row["is_accepted"] and row["excess"] > 0 for row in near),
        "wrongly rejected": sum(not row["is_accepted"] and row["excess"] <= 0 for row in near),
    }


if __name__ == "__main__":
    main()
