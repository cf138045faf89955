"""Simulate incidents with the service's own autoscaling policy, and report the timely answers and the rent.

`small` runs beside the router on a T4. A quarter of the queries need `large`, which takes 400 ms on an L4 or an A10G.
A shortage lasts 20 minutes, and a run 38. To add an incident, add an entry to `INCIDENTS`.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

import coe
from benchmarks.figures import publish
from coe.placement.simulator.router_run import RouterRun, run_routers
from coe.types.scenarios import Failures, NodeLoss, Scenario, Shortage, Slowdown
from tests.support.service.incidents import (
    L4,
    ON_SPOT,
    PEAK_PER_S,
    SPOT_L4,
    peak_usd_per_hour,
    rent_usd,
    share_in_time,
    write_project,
)

START_S = 60.0
END_S = START_S + 1200.0
DURATION_S = END_S + 1020.0
GRACE_S = 120.0


@dataclass(frozen=True)
class Incident:
    """An event at `START_S`.

    Attributes:
        failures: What goes wrong.
        settings: The keys of `coe.yaml` that differ from those of `write_project`.
        load_before: The load until the event, relative to the peak.
        load_after: The load from then on.
    """

    failures: Failures
    settings: Mapping[str, Any] = field(default_factory=dict)
    load_before: float = 1.0
    load_after: float = 1.0


INCIDENTS = {
    "L4 sold out": Incident(
        Failures(shortages=(Shortage(node_type=L4, from_s=START_S, until_s=END_S),)), load_before=0.2
    ),
    "spot nodes gone": Incident(
        Failures(
            shortages=(Shortage(node_type=SPOT_L4, from_s=START_S, until_s=END_S),),
            losses=(NodeLoss(node_type=SPOT_L4, at_s=START_S),) * 5,
        ),
        ON_SPOT,
    ),
    "only node lost": Incident(
        Failures(losses=(NodeLoss(node_type=L4, at_s=START_S),)),
        {"service": {"degraded": "reject"}},
        load_before=0.125,
        load_after=0.125,
    ),
    "twice as slow": Incident(Failures(slowdowns=(Slowdown(member="large", factor=2.0, from_s=START_S),))),
}


def simulate(project: coe.Project, incident: Incident) -> RouterRun:
    """Serve Poisson arrivals before, during and after an incident."""
    random = np.random.default_rng(0)
    arrival_s = random.exponential(1 / PEAK_PER_S, int(PEAK_PER_S * DURATION_S)).cumsum()
    load = np.where(arrival_s < START_S, incident.load_before, incident.load_after)
    arrival_s = arrival_s[random.random(len(arrival_s)) < load]

    scenario = Scenario(failures=incident.failures).with_scaling(project.file.service.scaling)
    return run_routers(project.plan(), project.profiles(), project.predictions(), arrival_s, scenario)


def measure(name: str, max_cost: str | None) -> dict[str, object]:
    """Return the row of one incident under one ceiling."""
    incident = INCIDENTS[name]
    with tempfile.TemporaryDirectory() as folder:
        project = write_project(Path(folder), incident.settings, {"max_cost": max_cost})
        run = simulate(project, incident)
        planned_usd = project.plan().cost.usd_per_hour_allocation * run.figures.duration_s / 3600

    scaling = project.file.service.scaling
    assert scaling is not None
    recovered_s = START_S + scaling.effective_gpu_node_start_s + GRACE_S
    return {
        "incident": name,
        "max_cost": max_cost or "unset",
        "in time, from the event": f"{share_in_time(run, START_S):.1%}",
        "from 2 min after a node's start": f"{share_in_time(run, recovered_s):.2%}",
        "rent": f"${rent_usd(run):.2f}",
        "rent of the planned fleet": f"${planned_usd:.2f}",
        "highest rent per hour": f"${peak_usd_per_hour(run):.2f}",
    }


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=INCIDENTS, help="run one incident")
    parser.add_argument("--out", help="also write the rows as JSON")
    args = parser.parse_args()

    names = [args.only] if args.only else list(INCIDENTS)
    rows = []
    for max_cost in ("3x", None):
        for name in names:
            rows.append(measure(name, max_cost))
            print(rows[-1], flush=True)
    publish("incidents", rows, args.out)


if __name__ == "__main__":
    main()
