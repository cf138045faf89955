"""`coe check` sizes a plan for the bytes of the project's data, and names what sets the bill."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

import coe
from coe.data.dataset import DataSet
from coe.project.classifiers.payloads import payload_of

MODEL = "def large(images):\n    return ['a'] * len(images)\n"


def rows(x: np.ndarray) -> DataSet:
    return DataSet(x, np.zeros(len(x), np.int64), np.arange(len(x)).astype(str), np.full(len(x), "test"))


def write_project(folder: Path, machine: Any, load: str) -> None:
    """Write a project with a fast model and PNG files of 120 KB."""
    rng = np.random.default_rng(0)
    for number in range(40):
        path = folder / "images" / "ab"[number % 2] / f"{number}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(rng.integers(256, size=(200, 200 + number % 3, 3), dtype=np.uint8)).save(path)

    settings = {
        "models": {"large": "constant_answer:large"},
        "data": "images",
        "cascade": ["large"],
        "timings": {"large": {"core": {1: "1 ms", 16: "2 ms"}}},
        "machines": [machine],
        "promise": {"accuracy": "within 20% of large", "p99": "5 s", "load": load},
    }
    (folder / "constant_answer.py").write_text(MODEL)
    (folder / "coe.yaml").write_text(json.dumps(settings))


def test_arrays_count_with_the_size_of_their_json_or_their_tensor() -> None:
    x = np.random.default_rng(0).random((40, 3, 32, 32), dtype=np.float32)
    as_json = payload_of(rows(x), None)
    as_tensor = payload_of(rows(x), "binary")

    assert as_json is not None
    assert as_tensor is not None
    assert as_json.request_bytes == pytest.approx(len(json.dumps(x[0].tolist())), rel=0.1)
    assert as_tensor.request_bytes == as_json.item_bytes == x[0].nbytes


def test_small_queries_have_no_payload() -> None:
    assert payload_of(rows(np.ones((5, 64), np.float32)), None) is None
    assert payload_of(rows(np.array([["a short review"]], dtype=object)), None) is None


@pytest.mark.slow
def test_check_says_when_the_network_sets_the_bill(tmp_path: Path) -> None:
    write_project(
        tmp_path,
        {"box": {"vcpus": 4, "memory_gib": 8, "usd_per_hour": 0.2, "quota": 99, "network_gbit_per_s": 1}},
        "1500/s",
    )
    project = coe.open(tmp_path)

    assert "The network sets the bill" in str(project.check())
    assert "the bill" not in str(project.check(load="10/s"))


@pytest.mark.slow
def test_check_warns_of_heavy_traffic_on_nodes_of_unknown_bandwidth(tmp_path: Path) -> None:
    write_project(tmp_path, {"box": {"vcpus": 4, "memory_gib": 8, "usd_per_hour": 0.2}}, "1000/s")

    assert "the bandwidth of box is unknown" in str(coe.open(tmp_path).check())
