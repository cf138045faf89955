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
import yaml

import coe
from benchmarks.figures import publish
from coe.placement.simulator.router_run import RouterRun, run_routers
from coe.types.records import Answer, NodeSpan
from coe.types.scenarios import Failures, NodeLoss, Scenario, Shortage, Slowdown

T4 = "g4dn.xlarge"
L4 = "g6.xlarge"
A10G = "g5.xlarge"
SPOT_L4 = "g6.xlarge-spot"

PEAK_PER_S = 16.0
SLO_S = 5.0
START_S = 60.0
END_S = START_S + 1200.0
DURATION_S = END_S + 1020.0
GRACE_S = 120.0

MODELS = '''
import numpy as np

def large(rows):
    return np.eye(2, dtype=np.float32)[rows[:, 0].astype(int)]

def small(rows):
    """Is unsure, and wrong, if the second column is 1."""
    return np.where(rows[:, 1:2] == 1, 0.55 - 0.1 * large(rows), large(rows))
'''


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


ON_SPOT = {"machines": [f"aws/{T4}", f"aws/{L4}", {f"aws/{SPOT_L4}": 0.35}], "promise": {"spot": 1.0}}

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


def write_project(folder: Path, settings: Mapping[str, Any], scaling: Mapping[str, Any]) -> coe.Project:
    """Write the project and open it. Mappings in `settings` are merged with the defaults."""
    keys: dict[str, Any] = {
        "models": {"small": "incident_models:small", "large": "incident_models:large"},
        "data": "rows.csv",
        "machines": [f"aws/{T4}", f"aws/{L4}", f"aws/{A10G}"],
        "timings": {
            "small": {"T4": {1: "5 ms"}},
            "large": {"L4": {1: "400 ms"}, "A10G": {1: "400 ms"}, "core": {1: "60 s"}},
        },
        "cascade": [{"ask": ["small"], "answer_if": "confidence >= 0.9"}, "large"],
        "placement": {"small": {"machine": f"aws/{T4}", "share": 1, "batch_size": 1}},
        "promise": {"accuracy": "within 2% of large", "p99": f"{SLO_S} s", "load": f"{PEAK_PER_S}/s"},
        "service": {"scaling": dict(scaling) or True},
    }
    for key, value in settings.items():
        keys[key] = keys.get(key, {}) | value if isinstance(value, dict) else value

    rows = [f"{row // 4 % 2},{int(row % 4 == 0)},{row},{row // 4 % 2}" for row in range(2000)]
    (folder / "rows.csv").write_text("\n".join(["x,unsure,number,label", *rows]) + "\n")
    (folder / "incident_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(yaml.safe_dump(keys))
    return coe.open(folder)


def simulate(project: coe.Project, incident: Incident) -> RouterRun:
    """Serve Poisson arrivals before, during and after an incident."""
    random = np.random.default_rng(0)
    arrival_s = random.exponential(1 / PEAK_PER_S, int(PEAK_PER_S * DURATION_S)).cumsum()
    load = np.where(arrival_s < START_S, incident.load_before, incident.load_after)
    arrival_s = arrival_s[random.random(len(arrival_s)) < load]

    scenario = Scenario(failures=incident.failures).with_scaling(project.file.service.scaling)
    return run_routers(project.plan(), project.profiles(), project.predictions(), arrival_s, scenario)


def share_in_time(run: RouterRun, since_s: float, slo_s: float = SLO_S) -> float:
    """Return the share of the queries since a time that got a complete answer within the SLO."""
    is_good = run.latency_s <= slo_s
    for record in run.records:
        if isinstance(record, Answer) and record.degraded:
            is_good[int(record.query_id.removeprefix("q"))] = False
    return float(is_good[run.arrival_s >= since_s].mean())


def rent_usd(run: RouterRun) -> float:
    """Return the rent of a whole run."""
    return sum(span.count * span.usd_per_hour * (span.end_s - span.start_s) / 3600 for span in _spans(run))


def peak_usd_per_hour(run: RouterRun) -> float:
    """Return the highest rent at any moment."""
    spans = _spans(run)

    def usd_per_hour(at_s: float) -> float:
        return sum(span.count * span.usd_per_hour for span in spans if span.start_s <= at_s < span.end_s)

    return max(usd_per_hour(span.start_s) for span in spans)


def _spans(run: RouterRun) -> list[NodeSpan]:
    return [record for record in run.records if isinstance(record, NodeSpan)]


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
