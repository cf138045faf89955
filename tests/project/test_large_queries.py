"""`coe check` sizes a plan for the bytes of the project's data, and names what sets the bill."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

import coe
from coe.io.data.dataset import DataSet
from coe.project.check.bottlenecks import bottleneck_notes
from coe.project.stages.payloads import payload_of
from coe.types import BatchTiming, Cascade, Prices, Profiles, Tier
from coe.types.workloads import Payload
from tests.support import factories, plan_case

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


def test_the_workload_of_a_project_has_the_size_of_its_files(tmp_path: Path) -> None:
    write_project(tmp_path, "aws/c7i.large", "10/s")
    payload = coe.open(tmp_path).workload().payload

    assert payload is not None
    assert payload.request_bytes == round(np.mean([path.stat().st_size for path in tmp_path.rglob("*.png")]))


def test_small_queries_have_no_payload() -> None:
    assert payload_of(rows(np.ones((5, 64), np.float32)), None) is None
    assert payload_of(rows(np.array([["a short review"]], dtype=object)), None) is None


@pytest.mark.parametrize(("decoding_s", "is_named"), [(0.04, True), (0.001, False)])
def test_preprocessing_is_named_only_if_it_needs_more_nodes(decoding_s: float, is_named: bool) -> None:
    total_s = decoding_s + 0.001
    timing = BatchTiming(batch_size=1, latency_p50_s=total_s, latency_p99_s=total_s, host_s=decoding_s)
    profiles = Profiles(profiles=(factories.profile("large", "T4", 1.0).model_copy(update={"timings": (timing,)}),))
    workload = factories.workload(rate_per_s=200.0, payload=Payload(request_bytes=10**5, item_bytes=10**5))
    prices = Prices(offers=(factories.offer(),))
    plan = plan_case.planned(
        Cascade(tiers=(Tier(members=("large",)),)), profiles=profiles, prices=prices, workload=workload
    )
    request = plan_case.request_for(plan, factories.table(), profiles, prices)

    warnings = [note for note in bottleneck_notes(plan, request) if note.severity == "warning"]
    assert [warning.partition(":")[0] for warning in warnings] == ["Preprocessing sets the bill"] * is_named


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
