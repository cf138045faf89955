"""Compare the invoices of seeded projects, and the time to plan them, with those of another checkout of coe.

    python -m benchmarks.planning.release_prices --against CHECKOUT [--projects 42] [--first-seed 120000] [--months]
        [--profiles FILE] [--traces FILE] [--results FILE] [--minutes 5] [--json OUT]

Each project gives a plan and a baseline. If one costs over 1% more here, the other checkout's plan gets runs of a
million queries, since it may have met the SLO by chance. As in the scheduler, a plan that is sized by simulation must
also meet it with its estimated timings at the slow end of their error.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from benchmarks.figures import publish
from benchmarks.planning import seed_prices
from benchmarks.planning.hard_projects import add_profiles_argument
from benchmarks.planning.judge_agreement import long_run_s
from benchmarks.planning.month_projects import add_month_arguments
from benchmarks.planning.resumable import Row, add_resume_arguments, run_seeds
from benchmarks.planning.seed_prices import Job, Priced
from coe.placement.acceptance import Judge
from coe.placement.floors import max_load_per_s
from coe.placement.request import PlanRequest
from coe.placement.simulator.month import resize, running_replicas
from coe.types import Plan, Profile, Profiles

ROOT = Path(__file__).parents[2]
TOLERANCE = 0.01

Worker = subprocess.Popen[str]


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", required=True)
    parser.add_argument("--projects", type=int, default=42)
    parser.add_argument("--first-seed", type=int, default=120_000)
    parser.add_argument("--json", metavar="OUT")
    add_profiles_argument(parser)
    add_month_arguments(parser)
    add_resume_arguments(parser)
    args = parser.parse_args()

    with _start_worker(ROOT) as this, _start_worker(args.against.resolve()) as other:
        rows = list(run_seeds(lambda seed: _measure(seed, args, this, other), args))

    pairs = [pair for row in rows for pair in row["pairs"]]
    for pair in filter(_costs_more, pairs):
        costs = f"${pair['other_usd']:,.0f}, now ${pair['usd']:,.0f}"
        latency = f"{pair['planned']:.1%} of the SLO, and {pair['with_margin']:.1%} with the margin"
        print(f"seed {pair['seed']}, {pair['side']}: {costs}; the other plan takes {latency}")
    publish("release_prices", [_summary(pairs)], args.json)


def _start_worker(checkout: Path) -> Worker:
    environment = os.environ | {"PYTHONPATH": str(checkout), "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-P", "-m", seed_prices.__name__]  # the checkout's own, with its module names
    worker = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    _ask(worker, Job(seed=0, is_baseline=False, is_autoscaled=False, profiles=None, traces=[]))  # loads the simulator
    return worker


def _ask(worker: Worker, job: Job) -> Priced:
    print(json.dumps(job), file=worker.stdin, flush=True)
    return Priced(*json.loads(worker.stdout.readline()))


def _measure(seed: int, args: argparse.Namespace, this: Worker, other: Worker) -> Row:
    profiles = args.profiles and str(args.profiles)

    pairs = []
    for side in ("plan", "baseline"):
        job = Job(seed, side == "baseline", args.months, profiles, list(map(str, args.traces)))
        ours = _ask(this, job)
        theirs = _ask(other, job)

        pair = {"seed": seed, "side": side, "usd": ours.usd, "cpu_s": ours.cpu_s}
        pair |= {"other_usd": theirs.usd, "other_cpu_s": theirs.cpu_s}
        if _costs_more(pair):
            pair |= _long_runs(Plan.model_validate_json(theirs.plan), job.project().request, seed)
        pairs.append(pair)
    return {"seed": seed, "pairs": pairs}


def _long_runs(plan: Plan, request: PlanRequest, seed: int) -> Row:
    """Return a plan's worst latency as a part of its SLO: as planned, and with the margin that the scheduler needs."""
    fleets = list(_fleets(plan, request))
    planned_s = max(long_run_s(fleet, request, seed) for fleet in fleets)
    slow_s = max(_slow_run_s(fleet, request, seed) for fleet in fleets) if plan.backlog_s else 0.0

    slo_s = plan.workload.latency_s
    return {"planned": planned_s / slo_s, "with_margin": max(planned_s, slow_s) / slo_s}


def _fleets(plan: Plan, request: PlanRequest) -> Iterator[Plan]:
    """Yield the fleet at the peak. Under a daily load, also yield the smallest one at the highest load that it gets."""
    yield plan

    if request.scaling is not None and request.load.kind != "trace":
        replicas = running_replicas(plan, 0.0, request.scaling)
        yield _at_load(resize(plan, replicas), max_load_per_s(plan, replicas, request.scaling))


def _slow_run_s(plan: Plan, request: PlanRequest, seed: int) -> float:
    """Return the latency with all times at the slow end of their error, and a load that is lower by that factor."""
    factor = max(Judge(request).error_factors(plan).values())
    profiles = Profiles(profiles=tuple(map(_at_slow_end, request.profiles.profiles)))
    return long_run_s(_at_load(plan, plan.workload.rate_per_s / factor), replace(request, profiles=profiles), seed)


def _at_load(plan: Plan, rate_per_s: float) -> Plan:
    return plan.model_copy(update={"workload": plan.workload.model_copy(update={"rate_per_s": rate_per_s})})


def _at_slow_end(profile: Profile) -> Profile:
    timings = []
    for timing in profile.timings:
        median_s = profile.latency_margin * timing.latency_p50_s
        seconds = {"latency_p50_s": median_s, "latency_p99_s": max(median_s, timing.latency_p99_s)}
        timings.append(timing.model_copy(update=seconds))
    return profile.model_copy(update={"timings": tuple(timings)})


def _costs_more(pair: Row) -> bool:
    return pair["usd"] > (1 + TOLERANCE) * pair["other_usd"]


def _summary(pairs: Sequence[Row]) -> Row:
    expensive = list(filter(_costs_more, pairs))
    return {
        "invoices": len(pairs),
        "cheaper": sum(pair["usd"] < (1 - TOLERANCE) * pair["other_usd"] for pair in pairs),
        "more expensive": len(expensive),
        "of those, the other misses the SLO": sum(pair["with_margin"] > 1 for pair in expensive),
        "time ratio": sum(pair["cpu_s"] for pair in pairs) / sum(pair["other_cpu_s"] for pair in pairs),
    }


if __name__ == "__main__":
    main()
