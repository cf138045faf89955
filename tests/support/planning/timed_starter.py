"""The starter project with written timings, among them those of text encoders on GPUs."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import numpy as np
import yaml

GPU_SPEEDS = {"T4": 1.0, "L4": 2.2, "A10G": 2.6}

MODELS = '''import numpy as np


def noisy(seed, noise):
    """Return a model that sees the first feature through noise, which it derives from the second."""

    def predict(x):
        x = np.asarray(x, dtype=np.float64)
        error = np.random.default_rng(seed).normal(size=10_007)[(np.abs(x[:, 1]) * 1e5).astype(int) % 10_007]
        positive = 0.5 + 0.5 * np.tanh((x[:, 0] + noise * error) / (noise + 0.1))
        return np.column_stack([1 - positive, positive]).astype(np.float32)

    return predict

'''


def write_project(folder: Path, noise: Mapping[str, float], rows: int = 3000, **settings: object) -> Path:
    """Write a project of two classes whose models have this much noise. `settings` are the other keys of `coe.yaml`."""
    rng = np.random.default_rng(0)
    x = rng.normal(size=(rows, 2))
    is_positive = x[:, 0] + 0.1 * rng.normal(size=rows) > 0

    folder.mkdir(parents=True, exist_ok=True)
    lines = (f"{a:.5f},{b:.5f},{'yes' if label else 'no'}\n" for (a, b), label in zip(x, is_positive, strict=True))
    (folder / "rows.csv").write_text("a,b,label\n" + "".join(lines))

    functions = (f"\ndef {name}(x):\n    return noisy({seed}, {noise[name]})(x)\n\n" for seed, name in enumerate(noise))
    (folder / "noisy_models.py").write_text(MODELS + "".join(functions))

    file = {"models": {name: f"noisy_models:{name}" for name in noise}, "data": "rows.csv", **settings}
    (folder / "coe.yaml").write_text(yaml.safe_dump(file, sort_keys=False))
    return folder


def encoder_timings(
    launch_ms: float, item_ms: float, core_ms: float, speeds: Mapping[str, float] = GPU_SPEEDS
) -> dict[str, dict[int, str]]:
    """Return timings that kernel launches limit in small batches. `item_ms` is that of a T4."""
    timings = {"core": {1: f"{core_ms} ms", 8: f"{7 * core_ms} ms"}}
    for gpu, speed in speeds.items():
        timings[gpu] = {size: f"{max(launch_ms, 1 + size * item_ms / speed):.3f} ms" for size in (1, 4, 16, 64)}
    return timings
