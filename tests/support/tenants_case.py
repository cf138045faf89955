"""A fleet of three small projects: two networks that each use a fifth of a T4 or less, and a model on a CPU."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import yaml

MODELS = """
import numpy as np

def probabilities(score):
    high = 1 / (1 + np.exp(-np.clip(8 * score, -30, 30)))
    return np.stack([high, 1 - high], axis=1).astype(np.float32)

def small(x):
    return probabilities(x[:, 0] + x[:, 1] + 0.5 * x[:, 2])

def large(x):
    return probabilities(x[:, 0] + x[:, 1] + x[:, 2])
"""

MACHINES = ["aws/g4dn.xlarge", "aws/c7i.xlarge"]
PEAK_PER_S = {"intent": 298, "reviews": 194, "risk": 158}
LARGE_TIMINGS = {
    "intent": {"core": {1: "22 ms", 8: "170 ms"}, "T4": {1: "5 ms", 32: "21 ms"}},
    "reviews": {"core": {1: "40 ms", 8: "310 ms"}, "T4": {1: "4 ms", 32: "23 ms"}},
    "risk": {"core": {1: "8 ms", 32: "12 ms"}},
}


def write_fleet(folder: Path, **changes: dict[str, Any]) -> Path:
    """Write the fleet. `changes` are further keys by project, and under `fleet` for its own file."""
    folder.mkdir(exist_ok=True)
    for name in PEAK_PER_S:
        write_tenant(folder / name, **changes.get(name, {}))

    keys = {"projects": list(PEAK_PER_S), "machines": MACHINES} | changes.get("fleet", {})
    (folder / "coe.yaml").write_text(yaml.safe_dump(keys))
    return folder


def write_tenant(folder: Path, **settings: Any) -> None:
    """Write one of the projects, which the folder's name selects."""
    name = folder.name
    folder.mkdir(exist_ok=True)
    (folder / f"{name}_models.py").write_text(MODELS)

    points = np.random.default_rng(0).normal(size=(1000, 3)).round(4)
    rows = "".join(f"{a},{b},{c},{'high' if a + b + c > 0 else 'low'}\n" for a, b, c in points)
    (folder / "rows.csv").write_text("a,b,c,label\n" + rows)

    keys = {
        "models": {model: f"{name}_models:{model}" for model in ("small", "large")},
        "data": "rows.csv",
        "promise": {"accuracy": "within 4% of large", "p99": "300 ms", "load": f"{PEAK_PER_S[name]}/s"},
        "timings": {"small": {"core": {1: "0.5 ms", 32: "2 ms"}}, "large": LARGE_TIMINGS[name]},
        "service": {"route_prefix": f"/{name}"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(keys | settings))
