"""A small project whose two models have timings on the T4 and the L4."""

from __future__ import annotations

import numpy as np
import yaml

MODELS = """
import os
from pathlib import Path

import numpy as np

def probabilities(name, score):
    Path({traces!r}, f"ran-{{name}}-on-{{os.environ.get('CUDA_VISIBLE_DEVICES')}}").touch()
    high = 1 / (1 + np.exp(-np.clip(8 * score, -30, 30)))
    return np.stack([high, 1 - high], axis=1).astype(np.float32)

def small(x):
    return probabilities("small", x[:, 0] + x[:, 1] + 0.8 * x[:, 2])

def large(x):
    return probabilities("large", x[:, 0] + x[:, 1] + x[:, 2])
"""


def write_gpu_project(folder, **settings):
    """Write the project. Its models leave a file ``ran-MODEL-on-GPU`` in the parent folder."""
    folder.mkdir()
    (folder / "gpu_models.py").write_text(MODELS.format(traces=str(folder.parent)))

    points = np.random.default_rng(0).normal(size=(1000, 3)).round(4)
    rows = "".join(f"{a},{b},{c},{'high' if a + b + c > 0 else 'low'}\n" for a, b, c in points)
    (folder / "rows.csv").write_text("a,b,c,label\n" + rows)

    small, large = {1: "0.2 ms", 16: "0.3 ms"}, {1: "10 ms", 16: "40 ms"}
    file = {
        "models": {"small": "gpu_models:small", "large": "gpu_models:large"},
        "data": "rows.csv",
        "cascade": [{"ask": ["small"], "answer_if": "confidence >= 0.95"}, "large"],
        "promise": {"accuracy": "within 2% of large", "p99": "10 s", "load": "10/s"},
        "timings": {
            "small": {"core": small, "T4": small, "L4": small},
            "large": {"core": {1: "900 ms", 4: "3600 ms"}, "T4": large, "L4": large},
        },
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(file | settings))
    return folder
