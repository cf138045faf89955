"""The self-check, from a project's sample to a replica's alert."""

import asyncio
import json
from types import SimpleNamespace

import numpy as np
import pytest

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import Unavailable
from coe.members.base import BatchReply
from coe.members.checks.self_check import FOLDER, CheckSample, sample_file
from coe.members.devices.assignment import CPU
from coe.serving.cluster.package import add_files
from coe.serving.model_loading import check_outputs, loaded
from coe.serving.self_check_alerts import SelfCheckAlerts
from tests.support.fleet_case import aws_plan
from tests.support.starter_case import write_quick_starter

LARGE = """

def large(points, exact=large):
    import os

    probs = exact(points)
    on_node = "ON_NODE" in os.environ
    return {}
"""


def write_project(folder, expression="probs", settings="service: {self_check: rows}\n"):
    """Write a project whose large model returns an expression, and its cluster files. Return the plan and the notes."""
    write_quick_starter(folder)
    for name, text in {"models.py": LARGE.format(expression), "coe.yaml": settings}.items():
        with (folder / name).open("a") as file:
            file.write(text)

    project = coe.open(folder)
    return project.plan(), "\n".join(write_cluster_files(project, folder / "cluster"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "difference"),
    [
        pytest.param("0.9 * probs + 0.05 if on_node else probs", "differ by up to 0.05", id="other-probabilities"),
        pytest.param("{}[str(points)] if on_node else probs", "raised KeyError. ", id="error-without-the-row"),
        pytest.param("probs.astype(np.float16) if on_node else probs", None, id="rounding"),
        pytest.param("0.95 * probs + 0.05 * probs.mean(axis=0)", None, id="depends-on-the-batch"),
    ],
)
def test_a_replica_alerts_only_on_a_difference_beyond_rounding(tmp_path, monkeypatch, expression, difference):
    plan, notes = write_project(tmp_path, expression)
    placement = next(p for p in plan.placements if p.member == "large")
    deployed = tmp_path / "cluster/project"
    assert "32 rows of the data are deployed" in notes
    assert (deployed / sample_file("large")).is_file()

    monkeypatch.setenv("ON_NODE", "1")
    runner = loaded(plan.pool, placement, str(deployed), CPU)
    alert = check_outputs(runner, plan.pool, placement, str(deployed), CPU)

    if difference is None:
        assert alert == ""
    else:
        assert alert.startswith(f"large failed its self-check on {placement.node_type}: ")
        assert difference in alert


@pytest.mark.slow
def test_a_replica_with_other_answers_does_not_start(tmp_path, monkeypatch):
    plan, _ = write_project(tmp_path, "probs[:, ::-1] if on_node else probs")
    placement = next(p for p in plan.placements if p.member == "large")
    deployed = str(tmp_path / "cluster/project")

    monkeypatch.setenv("ON_NODE", "1")
    runner = loaded(plan.pool, placement, deployed, CPU)

    with pytest.raises(Unavailable, match="does not start: 32 of 32 sample rows"):
        check_outputs(runner, plan.pool, placement, deployed, CPU)


@pytest.mark.slow
def test_a_nondeterministic_model_is_named_and_gets_no_rows(tmp_path):
    _, notes = write_project(tmp_path, "0.98 * probs + 0.02 * np.random.default_rng().dirichlet([1, 1], len(probs))")

    assert "skipped for nondeterministic models: large" in notes
    assert not (tmp_path / "cluster/project" / sample_file("large")).exists()


@pytest.mark.slow
def test_no_rows_are_written_if_the_check_is_off(tmp_path):
    _, notes = write_project(tmp_path, settings="service: {self_check: false}\n")

    assert "self-check" not in notes
    assert not list(tmp_path.rglob(FOLDER))


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param(np.array([[[0.1, np.nan]]], dtype=np.float32), id="numbers"),
        pytest.param(np.array([["Grüße\n"]]), id="texts"),
        pytest.param(np.array([["Grüße"]], dtype=object), id="text-objects"),
        pytest.param(np.array([[b'{"age":3}']]), id="records"),
        pytest.param(np.array([[b"\x89PNG\0\0"]], dtype=object), id="images"),
    ],
)
def test_every_kind_of_row_survives_the_file(rows):
    sample = CheckSample(None, rows, np.array([[0.25, 0.75]]), np.array([1]))

    np.testing.assert_array_equal(CheckSample.from_json(sample.to_json()).rows, rows, strict=True)


@pytest.mark.parametrize(
    ("change", "alert"),
    [
        pytest.param(lambda fields: fields, "", id="current"),
        pytest.param(lambda fields: fields | {"version": 2}, "has a newer version", id="newer"),
        pytest.param(lambda fields: [fields], "is damaged", id="damaged"),
        pytest.param(
            lambda fields: {key: fields[key] for key in fields.keys() - {"version", "origin"}} | {"probs": [[1, 0]]},
            "1 sample rows",
            id="unversioned",
        ),
    ],
)
def test_a_replica_reads_every_released_sample_and_reports_others(tmp_path, change, alert):
    plan = aws_plan()
    placement = plan.placements[0]
    probs = np.array([[0.25, 0.75]])
    sample = CheckSample(plan.pool.member(placement.member).sha256, np.zeros((1, 1)), probs, np.array([1]))
    add_files(tmp_path, {sample_file(placement.member): json.dumps(change(json.loads(sample.to_json())))})

    runner = SimpleNamespace(inner=SimpleNamespace(compares_in_place=True), ask=lambda _rows: BatchReply(probs))
    reported = check_outputs(runner, plan.pool, placement, str(tmp_path), CPU)

    assert alert in reported
    assert bool(reported) == bool(alert)


def test_a_router_retries_silent_replicas_and_forgets_stopped_ones():
    running = {"net@t4": ["good", "bad"]}
    replies = {"good": [{}], "bad": [None, {"net": "it differs"}]}

    async def fetch_alert(_deployment, replica):
        return replies[replica].pop(0)

    checks = SelfCheckAlerts(lambda: running, fetch_alert)

    def next_alerts():
        asyncio.run(checks.update(["net@t4"]))
        return [(alert.subject, alert.text) for alert in checks.alerts()]

    assert [next_alerts() for _ in range(3)] == [[], [("net", "it differs")], [("net", "it differs")]]
    running["net@t4"].remove("bad")
    assert next_alerts() == []
