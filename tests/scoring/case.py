"""A project whose two functions log every call, and a table for it. Column `a` holds the number of the row."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pyarrow as arrow
from pyarrow import parquet

MODELS = """
import json, os, time
import numpy as np

def _logged(name, x, row_s):
    with open(os.environ["CALLS"], "a") as file:
        print(json.dumps([name, os.environ.get("CUDA_VISIBLE_DEVICES", ""), x[:, 0].astype(int).tolist()]), file=file)
    time.sleep(row_s * len(x))

def _probabilities(score):
    sign = -1 if os.path.exists(os.environ["CALLS"] + ".flipped") else 1
    high = 1 / (1 + np.exp(-4 * sign * score))
    return np.stack([1 - high, high], axis=1)

def small(x):
    _logged("small", x, 0)
    return _probabilities(x[:, 1])

def large(x):
    _logged("large", x, float(os.environ.get("LARGE_S", 5e-4)))
    if (x[:, 2] == 666).any():
        raise ValueError("unlucky row")
    return _probabilities(x[:, 1] + 0.5 * x[:, 2])
"""
OPTIONS = {"differs": "2% from large", "classes": ("low", "high")}
FLAGS = ("--differs", "2% from large", "--classes", "low,high")


def write_project(folder: Path, more: str = "") -> None:
    (folder / "scoring_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(
        f"models: {{small: 'scoring_models:small', large: 'scoring_models:large'}}\n{more}"
    )


def table(rows: int) -> arrow.Table:
    b, c = np.random.default_rng(0).normal(size=(2, rows)).round(4)
    return arrow.table({"review_id": [f"r{row}" for row in range(rows)], "a": np.arange(rows) + 0.0, "b": b, "c": c})


def write_parts(folder: Path, rows: arrow.Table, parts: int = 3) -> Path:
    folder.mkdir()
    size = -(-len(rows) // parts)
    for number in range(parts):
        parquet.write_table(rows.slice(number * size, size), folder / f"part-{number}.parquet", row_group_size=700)
    return folder


def reference_answers(rows: arrow.Table) -> np.ndarray:
    b, c = (rows[name].to_numpy().astype(np.float32) for name in "bc")
    return np.where(b + 0.5 * c > 0, "high", "low")


def calls(log: Path, model: str) -> list[list[int]]:
    """The rows of each call of a model."""
    lines = log.read_text().split("\n")[:-1] if log.exists() else []
    return [rows for name, _, rows in map(json.loads, lines) if name == model]


def assert_scored(output: Path, rows: arrow.Table) -> dict[str, np.ndarray]:
    """Every row once and in order, the reference's answers in the last tier, and the guarantee."""
    found = {name: np.array(cells) for name, cells in parquet.read_table(output).to_pydict().items()}
    assert found["row"].tolist() == list(range(len(rows)))
    assert found["review_id"].tolist() == rows["review_id"].to_pylist()
    differs = found["answer"] != reference_answers(rows)
    assert not differs[found["tier"] == 2].any()
    assert 0 < differs.mean() <= 0.02
    return found
