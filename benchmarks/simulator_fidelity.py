"""Compare the simulator with a live service: the same plan, items and arrivals at 30%, 60% and 80% of the plan's capacity.

    python -m benchmarks.simulator_fidelity [--parts 0.3,0.6,0.8] [--json OUT]

The service is the digits example, started from a temporary copy on a local cluster with simulated GPUs. Answers and
tiers are compared item by item. The client's latencies, counted from the time a query was due, are compared with those
of the compiled engine, and with those of the router's own code given the live router's CPU time per query. The capacity
is the load at which the busiest deployment is fully utilized with full batches.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

import coe
from benchmarks.figures import publish
from coe.cascade.evaluate import route
from coe.cli.console import quiet_solver
from coe.deploy.local_cluster import free_port
from coe.project.classifiers.load_test import drive
from coe.simulator.compiled_run import run_compiled_load
from coe.simulator.figures import Simulated
from coe.simulator.network import QueryLoad
from coe.simulator.router_run import run_routers
from coe.types import Plan, Profiles, Scenario
from coe.types.records import Bench
from coe.types.tables import PredictionTable

PARTS = (0.3, 0.6, 0.8)
SEEDS = 5
SPLIT = "certification"
EXAMPLE = Path(__file__).parents[1] / "deployments/digits"


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--parts", default=",".join(map(str, PARTS)), help="loads, as shares of the plan's capacity")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    parts = [float(part) for part in args.parts.split(",")]
    with tempfile.TemporaryDirectory(prefix="coe-fidelity-") as folder, quiet_solver():
        project = _digits(Path(folder))
        try:
            rows = list(_rows(project, project.up().url, parts))
        finally:
            project.down()
    publish("Simulated and measured latency", rows, args.json)


def _digits(folder: Path) -> coe.Project:
    """The digits example with trained networks, on a free port."""
    shutil.copy(EXAMPLE / "models.py", folder)
    service = f"service: {{port: {free_port()}}}\n"
    (folder / "coe.yaml").write_text((EXAMPLE / "coe.yaml").read_text() + service)
    subprocess.run([sys.executable, "models.py"], cwd=folder, check=True)
    return coe.open(folder)


def _rows(project: coe.Project, url: str, parts: list[float]) -> Iterator[dict[str, Any]]:
    """One row per load, each after a warm-up at that load."""
    plan, profiles = project.plan(), project.profiles()
    table, items = project.predictions().split(SPLIT), project.data.split(SPLIT)
    capacity = plan.workload.rate_per_s / max(p.utilisation for p in plan.placements)
    for number, part in enumerate(parts):
        drive(url, items, rate_per_s=part * capacity, seed=99)
        before_s = _router_cpu_s()
        seen = drive(url, items, rate_per_s=part * capacity, seed=number)
        yield _row(part, plan, profiles, table, seen, (_router_cpu_s() - before_s) / len(seen.answers))
        time.sleep(2)


def _router_cpu_s() -> float:
    """Processor seconds that routers have taken so far on this machine."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if re.search(rb"ServeReplica:[^:]+:router", (process / "cmdline").read_bytes()):
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                ticks += int(fields[11]) + int(fields[12])
        except OSError:
            continue  # it has ended meanwhile
    return ticks / os.sysconf("SC_CLK_TCK")


def _row(
    part: float, plan: Plan, profiles: Profiles, table: PredictionTable, seen: Bench, router_s: float
) -> dict[str, Any]:
    """One load: what the client saw beside the mean of several simulations, which differ in service times alone."""
    row_of = {str(item): row for row, item in enumerate(table.items)}
    rows = np.array([row_of[a.item] for a in seen.answers])
    due = np.array([a.due_s for a in seen.answers])
    order = np.argsort(due)
    routing = route(plan.cascade, table)
    load = QueryLoad(due[order] - due.min(), rows[order], routing)
    compiled = [run_compiled_load(plan, profiles, table, load, seed=seed).figures for seed in range(SEEDS)]
    scenario = Scenario(router_s_per_query=router_s)
    routed = [
        run_routers(plan, profiles, table, load.arrival_s, scenario, item=load.item, seed=seed).figures
        for seed in range(SEEDS)
    ]
    latency = np.array([a.latency_s for a in seen.answers])
    same = sum(
        a.answer == routing.answer[r] and a.tier == routing.tier[r] for a, r in zip(seen.answers, rows, strict=True)
    )
    result: dict[str, Any] = {
        "of capacity": part,
        "queries per s": seen.rate_per_s,
        "queries": len(rows),
        "same answer and tier": int(same),
        "router ms per query": 1000 * router_s,
    }
    return result | _compared("p50", 0.5, latency, compiled, routed) | _compared("p99", 0.99, latency, compiled, routed)


def _compared(
    name: str, quantile: float, latency: np.ndarray, compiled: list[Simulated], routed: list[Simulated]
) -> dict[str, float]:
    """One quantile as the client saw it and as both engines say."""
    seen = float(np.quantile(latency, quantile))
    result = {f"{name} measured s": seen}
    for engine, runs in (("compiled", compiled), ("router", routed)):
        simulated = float(np.mean([getattr(f, f"latency_{name}_s") for f in runs]))
        result[f"{name} {engine} error %"] = 100 * (simulated / seen - 1)
    return result


if __name__ == "__main__":
    main()
