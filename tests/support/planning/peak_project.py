"""A project that replays recorded predictions, for comparing fleets with and without `at_peak`."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd

from coe.types import BoolArray, FloatArray

PEAK_PER_S = 3000
PEAK_FACTOR = 3

Task = tuple[FloatArray, BoolArray]
"""The small model's confidence in each row, and whether its answer differs from the large model's."""

MODELS = """import numpy as np

def small(rows):
    second = np.where(rows[:, 1] == 1, rows[:, 0], 1 - rows[:, 0])
    return np.stack([1 - second, second], axis=1)

def large(rows):
    return np.eye(2)[rows[:, 2].astype(int)]
"""
PROJECT = """models: {{small: "models:small", large: "models:large"}}
data: {{file: rows.csv, classes: [a, b]}}
cascade: [{{ask: small, answer_if: confidence}}, large]
machines: [aws/c7i.xlarge, aws/g4dn.xlarge, aws/g6.xlarge, aws/g6e.xlarge]
timings:
  small: {{T4: {{1: 5 ms, 64: 26 ms}}, L4: {{1: 4 ms, 64: 14 ms}}, L40S: {{1: 4 ms, 64: 7 ms}}, core: {{1: 100 ms}}}}
  large: {{L40S: {{1: 30 ms, 64: 210 ms}}, L4: {{1: 80 ms, 64: 750 ms}}, T4: {{1: 9 s}}, core: {{1: 20 s}}}}
promise:
  differs: at most {percent}% from large
  at_peak: {peak_percent}%
  p99: 2 s
  load: {{file: traffic.csv, unit: count, peak: {peak_per_s}/s}}
service: {{scaling: false}}
"""


def as_rows(task: Task) -> pd.DataFrame:
    """Return a task as shuffled inputs of two functions that reproduce its confidences' order and its differences."""
    confidence, differs = task
    order = np.random.default_rng(0).permutation(len(differs))[:12_000]
    rank = confidence[order].argsort(kind="stable").argsort()

    large = np.arange(len(order)) % 2
    return pd.DataFrame(
        {"confidence": 0.5 + (rank + 0.5) / len(order) / 2, "small": large ^ differs[order], "large": large}
    )


def write_project(folder: Path, rows: pd.DataFrame, counts: FloatArray, percent: int) -> None:
    """Write a project for some rows and a trace."""
    (folder / "models.py").write_text(MODELS)
    rows.to_csv(folder / "rows.csv", index=False)

    times = pd.date_range("2026-01-05", periods=len(counts), freq="10min")
    pd.DataFrame({"time": times, "requests": counts}).to_csv(folder / "traffic.csv", index=False)

    settings = PROJECT.format(percent=percent, peak_percent=PEAK_FACTOR * percent, peak_per_s=PEAK_PER_S)
    (folder / "coe.yaml").write_text(settings)
