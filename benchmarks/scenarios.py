"""Simulate failures and load changes for a plan of ImageNet models on rented GPUs, with the router's own code.

    python -m benchmarks.scenarios --data DATA [--json OUT] [--quick]

The cascade is the cheapest of a few that lose at most 1 point of accuracy, planned for 400 queries/s within 0.2 s.
Nodes take 90 s to start. "recovers" is the time from the fault until 95% of the queries in every 10 s window meet the
latency SLO again.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.cascades import loaded
from benchmarks.figures import publish
from benchmarks.hardware import hardware
from benchmarks.heterogeneous import candidates_of, inputs, searched
from coe.cli.console import quiet_solver
from coe.errors import InvalidInput, Problem
from coe.planner.candidates import PlanningInputs
from coe.planner.optimize import place
from coe.simulator.arrivals import poisson, stream
from coe.simulator.router_run import RouterRun, run_routers
from coe.types import Cascade, Failures, FloatArray, NodeLoss, Plan, Prices, Scaling, Scenario

RATE_PER_S = 400.0
LATENCY_S = 0.2
LOSS = 0.01
REFERENCE = "keras/nasnetlarge"
NODE_START_S = 90.0
FAULT_S = 120.0
DURATION_S = 480.0
WINDOW_S = 10.0
RECOVERED = 0.95
TIDE_S = 600.0


@dataclass(frozen=True)
class Case:
    """One row: a plan under a load in a world."""

    what: str
    how: str
    plan: Plan
    came: FloatArray
    scenario: Scenario
    fault_s: float | None = None


def main() -> None:
    """Simulate and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--data", type=Path, required=True, help="holds vision_imagenet, prices_cloud, throughput_mlperf"
    )
    parser.add_argument("--quick", action="store_true", help="smoke test at a quarter of the load")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    rate = RATE_PER_S / (4 if args.quick else 1)
    there, cascades = _there(args.data, rate)

    def planned(rate_per_s: float = rate, prices: Prices | None = None, **work: Any) -> Plan:
        changed = there.workload.model_copy(update={"rate_per_s": rate_per_s, **work})
        with quiet_solver():
            return place(
                there.pool, cascades, there.sample, there.profiles, prices or there.prices, changed,
                inputs={}, uncertified=True, reasons=False,
            )  # fmt: skip

    cases = [*faults(planned, rate), *steps(planned, rate), *tides(planned, rate)]
    rows = []
    for case in cases:
        run = run_routers(case.plan, there.profiles, there.sample, case.came, case.scenario)
        rows.append(_row(case, run))
        print(rows[-1], flush=True)
    publish("scenarios", rows, args.json)


def _there(data: Path, rate: float) -> tuple[PlanningInputs, list[Cascade]]:
    """Models, hardware and the cheapest cascades that are accurate enough."""
    images = loaded(data / "vision_imagenet", "top5", (), "", 0)
    asked = argparse.Namespace(reference=REFERENCE, loss=LOSS, latency=LATENCY_S, data=data)
    there = inputs(images, hardware(data), asked, rate)
    return there, candidates_of(searched(images), REFERENCE, LOSS)


def faults(planned: Callable[..., Plan], rate: float) -> list[Case]:
    """Nodes that go."""
    bare, sure = planned(), planned(survive_node_loss=True, router_replicas=2)
    came = poisson(stream(0, "arrivals"), rate, DURATION_S)

    def lost(of: Plan, notice_s: float = 0.0) -> Scenario:
        node_type = next(p.node_type for p in of.placements if p.member in of.cascade.tiers[-1].members)
        loss = NodeLoss(at_s=FAULT_S, node_type=node_type, notice_s=notice_s)
        return Scenario(node_start_s=NODE_START_S, failures=Failures(losses=(loss,)))

    return [
        Case("nothing happens", "as planned", bare, came, Scenario()),
        Case("a node is lost", "as planned", bare, came, lost(bare), FAULT_S),
        Case("a node is lost", "warned 90 s before", bare, came, lost(bare, 90.0), FAULT_S),
        Case("a node is lost", "survive_node_loss", sure, came, lost(sure), FAULT_S),
    ]


def steps(planned: Callable[..., Plan], rate: float) -> list[Case]:
    """The load becomes five times as high and stays so."""
    start = planned(rate / 5)
    came = np.concatenate(
        [
            poisson(stream(0, "arrivals"), rate / 5, FAULT_S),
            FAULT_S + poisson(stream(1, "arrivals"), rate, DURATION_S - FAULT_S),
        ]
    )
    scenarios = {
        "fixed replicas": None,
        "Serve's default policy": Scaling(policy="ongoing"),
        "reach policy, Serve's delays": Scaling(policy="reach"),
        "reach policy, 5 s": Scaling(policy="reach", upscale_delay_s=5.0, look_back_s=10.0),
        "Serve's default policy, 5 s": Scaling(policy="ongoing", upscale_delay_s=5.0, look_back_s=10.0),
    }
    return [
        Case("five times the load", how, start, came, Scenario(node_start_s=NODE_START_S, scaling=scaling), FAULT_S)
        for how, scaling in scenarios.items()
    ]


def varying(
    rng: np.random.Generator, rate_at: Callable[[FloatArray], FloatArray], most_per_s: float, duration_s: float
) -> FloatArray:
    """Poisson arrivals at a rate that changes over time, by thinning; `most_per_s` bounds `rate_at`."""
    candidates = poisson(rng, most_per_s, duration_s)
    rates = rate_at(candidates)
    if np.any(rates > most_per_s * (1 + 1e-9)) or np.any(rates < 0):
        raise InvalidInput(Problem("rate", f"must be between 0 and {most_per_s:g} per second", f"{rates.max():g}"))
    kept: FloatArray = candidates[rng.random(len(candidates)) * most_per_s < rates]
    return kept


def tides(planned: Callable[..., Plan], rate: float) -> list[Case]:
    """A load that swings tenfold, in ten minutes instead of a day."""
    low, high = rate / 5, 2 * rate
    middle, swing = (low + high) / 2, (high - low) / 2
    came = varying(stream(0, "arrivals"), lambda t: middle - swing * np.cos(2 * np.pi * t / TIDE_S), high, TIDE_S)
    peak = planned(high)
    quick = Scenario(node_start_s=30.0)
    scaling = Scaling(policy="reach", upscale_delay_s=5.0, downscale_delay_s=60.0, look_back_s=20.0, node_idle_s=60.0)
    return [
        Case("a tide", "planned for its peak", peak, came, quick),
        Case("a tide", "reach policy", peak, came, quick.model_copy(update={"scaling": scaling})),
    ]


def _row(case: Case, run: RouterRun) -> dict[str, Any]:
    return {
        "what": case.what,
        "how": case.how,
        "queries": run.figures.queries,
        "within the SLO %": 100 * run.figures.goodput,
        "refused %": 100 * run.figures.refused,
        "lost %": 100 * (run.figures.unanswered - run.figures.refused),
        "degraded %": 100 * run.figures.degraded,
        "p99 s": run.figures.latency_p99_s,
        "recovers s": "" if case.fault_s is None else _recovery_s(case, run),
        "usd per hour": run.figures.usd_per_1k_allocation * (1 - run.figures.unanswered) * run.figures.queries
        / run.figures.duration_s * 3.6,
    }  # fmt: skip


def _recovery_s(case: Case, run: RouterRun) -> float | str:
    """Seconds from the failure to the end of the last bad window; "never" where it is bad at the end of the run."""
    assert case.fault_s is not None
    good = run.latency_s <= case.plan.workload.latency_s  # NaN is not
    window = (run.arrival_s / WINDOW_S).astype(int)
    shares = np.bincount(window, good) / np.bincount(window)
    bad = np.flatnonzero((shares < RECOVERED) & (np.arange(len(shares)) >= case.fault_s / WINDOW_S))
    if not len(bad):
        return 0.0
    return "never" if bad[-1] >= len(shares) - 2 else float((bad[-1] + 1) * WINDOW_S - case.fault_s)


if __name__ == "__main__":
    main()
