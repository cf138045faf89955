"""A project for simulated incidents, and the timely answers and the rent of a run."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

import coe
from coe.placement.simulator.router_run import RouterRun
from coe.types.records import Answer, NodeSpan

T4 = "g4dn.xlarge"
L4 = "g6.xlarge"
A10G = "g5.xlarge"
SPOT_L4 = "g6.xlarge-spot"

PEAK_PER_S = 16.0
SLO_S = 5.0

MODELS = '''
import numpy as np

def large(rows):
    return np.eye(2, dtype=np.float32)[rows[:, 0].astype(int)]

def small(rows):
    """Is unsure, and wrong, if the second column is 1."""
    return np.where(rows[:, 1:2] == 1, 0.55 - 0.1 * large(rows), large(rows))
'''


ON_SPOT = {"machines": [f"aws/{T4}", f"aws/{L4}", {f"aws/{SPOT_L4}": 0.35}], "promise": {"spot": 1.0}}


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
