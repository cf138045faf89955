"""Run drawn plans through a disturbance each, beside a router that queues everything and that of another checkout.

    python -m benchmarks.service.disturbances.drawn --against CHECKOUT [--first-seed 1000] [--plans 200] [--json OUT]

The planner places one to three voters before a large model, with drawn speeds, load and SLO. A run lasts 20 SLOs, and
at least 8 s. All routers get the same arrivals. Even seeds have `service.slow_calls: wait`, and odd ones `abandon`.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import pickle
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import astuple
from pathlib import Path
from typing import NamedTuple

import numpy as np

from benchmarks.figures import publish
from benchmarks.service.disturbances import virtual
from benchmarks.service.disturbances.virtual import TABLE, Disturbance, serve, with_workload
from coe.errors import Infeasible
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.arrivals import poisson
from coe.types import Plan
from coe.types.causes import main_cause
from tests.support import factories, plan_case

CAUSES = {
    "burst": "queue_full",
    "overload": "queue_full",
    "router pause": "router_stalled",
    "model pause": "model_hung",
    "cold start": "model_missing",
    "slow model": "model_slow",
}


class Case(NamedTuple):
    """A plan and what happens to it."""

    seed: int
    plan: Plan
    arrival_s: np.ndarray
    disturbance: Disturbance


class Result(NamedTuple):
    """The outcomes of a case under each router."""

    case: Case
    own: Counter[str]
    other: Counter[str]
    is_easy: bool
    """Whether the router that queues everything answered every query in time."""
    names_cause: bool


def log_uniform(rng: np.random.Generator, low: float, high: float) -> float:
    """Draw a number whose logarithm is uniform."""
    return float(np.exp(rng.uniform(np.log(low), np.log(high))))


def draw_plan(rng: np.random.Generator) -> Plan:
    """Draw requirements until the planner can meet them."""
    while True:
        slo_s = log_uniform(rng, 0.1, 3.0)
        voters = ("middle", "other", "small")[: rng.integers(1, 4)]
        item_s = {voter: slo_s * log_uniform(rng, 0.004, 0.04) for voter in voters}
        item_s["large"] = slo_s * log_uniform(rng, 0.04, 0.3)
        try:
            return plan_case.planned(
                factories.cascade(voters, rule="vote" if len(voters) > 1 else "score"),
                table=TABLE,
                profiles=factories.profiles(item_s),
                latency_s=slo_s,
                rate_per_s=log_uniform(rng, 10, 50) / slo_s,
            )
        except Infeasible:
            continue


def draw_case(seed: int) -> Case:
    """Draw a plan, its traffic and a disturbance."""
    rng = np.random.default_rng(seed)
    plan = draw_plan(rng)
    slo_s = plan.workload.latency_s
    planned_per_s = plan.workload.rate_per_s

    run_s = max(8.0, 20 * slo_s)
    start_s = run_s / 8
    end_s = start_s + slo_s * log_uniform(rng, 0.2, 8)
    kind = list(CAUSES)[seed // 2 % len(CAUSES)]
    arrivals = [poisson(rng, planned_per_s * rng.uniform(0.3, 1.0), run_s)]

    member = ""
    if kind == "burst":
        queries = round(planned_per_s * slo_s * log_uniform(rng, 0.5, 8))
        arrivals.append(start_s + rng.uniform(0, 0.02, queries))
    elif kind == "overload":
        arrivals.append(start_s + poisson(rng, planned_per_s * rng.uniform(1, 4), run_s / 2))
    elif kind != "router pause":
        member = "large" if rng.random() < 2 / 3 else "middle"
    if kind == "slow model":
        end_s = start_s + run_s * rng.uniform(0.4, 1.0)

    disturbance = Disturbance(kind, member, start_s, end_s, log_uniform(rng, 1.5, 8))
    return Case(seed, plan, np.sort(np.concatenate(arrivals)), disturbance)


def run_other(checkout: Path, cases: Sequence[Case]) -> list[Counter[str]]:
    """Return the outcomes of each case under another checkout's router."""
    inputs = [(case.plan.model_dump_json(), case.arrival_s, astuple(case.disturbance)) for case in cases]
    environment = os.environ | {"PYTHONPATH": str(checkout)}
    output = subprocess.check_output([sys.executable, virtual.__file__], input=pickle.dumps(inputs), env=environment)
    return [Counter(json.loads(line)) for line in output.splitlines()]


def is_easy(case: Case) -> bool:
    """Return whether a router that queues everything answers every query in time."""
    run = serve(case.plan, case.arrival_s, case.disturbance, queues_everything=True, until_late=True)
    return set(run.outcomes) == {"in time"}


def run_own(case: Case) -> tuple[Counter[str], bool]:
    """Return the outcomes of a case, and whether the report gives the injected cause as the main one."""
    plan = with_workload(case.plan, waits_for_slow_calls=case.seed % 2 == 0)
    run = serve(plan, case.arrival_s, case.disturbance)

    report = summarise(plan, run.router.records)
    cause = main_cause(report.served.causes or {})
    names_cause = (
        cause is not None
        and cause.kind == CAUSES[case.disturbance.kind]
        and case.disturbance.member in ("", cause.subject)
        and cause.description in " ".join(render_text(report).split())
    )
    return Counter(run.outcomes), names_cause


def summarize(name: str, results: Sequence[Result]) -> dict[str, object]:
    """Return a row of the table."""
    easy = [result for result in results if result.is_easy]
    hard = [result for result in results if not result.is_easy]
    lossy = [result for result in results if result.own["lost"]]
    ratios = [result.own["in time"] / result.other["in time"] for result in hard]
    other_in_time = sum(result.other["in time"] for result in hard)

    return {
        "disturbance": name,
        "easy runs": len(easy),
        "easy: queries": sum(result.own.total() for result in easy),
        "easy: lost": sum(result.own["lost"] for result in easy),
        "easy: other lost": sum(result.other["lost"] for result in easy),
        "hard runs": len(hard),
        "in time / other": sum(result.own["in time"] for result in hard) / max(1, other_in_time),
        "lowest ratio": min(ratios, default=1.0),
        "runs below 0.98": sum(ratio < 0.98 for ratio in ratios),
        "hard: lost": sum(result.own["lost"] for result in hard),
        "hard: other lost": sum(result.other["lost"] for result in hard),
        "cause named": f"{sum(result.names_cause for result in lossy)} of {len(lossy)}",
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", required=True)
    parser.add_argument("--first-seed", type=int, default=1000)
    parser.add_argument("--plans", type=int, default=200)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    logging.disable()

    cases = [draw_case(args.first_seed + number) for number in range(args.plans)]
    results = []
    for case, other in zip(cases, run_other(args.against.resolve(), cases), strict=True):
        own, names_cause = run_own(case)
        result = Result(case, own, other, is_easy(case), names_cause)
        results.append(result)
        if own["in time"] < 0.98 * other["in time"] or (own["lost"] and (result.is_easy or not names_cause)):
            print(f"seed {case.seed}: {case.disturbance}: {dict(own)}; other: {dict(other)}; {names_cause=}")

    groups = {kind: [result for result in results if result.case.disturbance.kind == kind] for kind in CAUSES}
    groups["wait"] = [result for result in results if result.case.seed % 2 == 0]
    groups["abandon"] = [result for result in results if result.case.seed % 2]
    groups["all"] = results
    publish("Drawn disturbances", [summarize(name, group) for name, group in groups.items()], args.json)


if __name__ == "__main__":
    main()
