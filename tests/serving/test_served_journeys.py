"""A sample of journeys on the shared cluster: served answers equal offline and scored ones, and all are billed."""

from __future__ import annotations

import csv
import io
import json
import os
import shutil
from pathlib import Path

import httpx
import pytest

import coe
from coe.errors import InvalidInput
from coe.project.running import running
from tests.gateway.gateway_case import wait_until
from tests.journeys import steps
from tests.journeys.commands import run
from tests.journeys.matrix import Journey
from tests.journeys.projects import generated_project, model_store
from tests.stock_cluster import HTTP_OPTIONS, TIMEOUT_S

pytestmark = pytest.mark.serving

# Only `make test-journeys` collects this file's tests.
__test__ = bool(os.environ.get("COE_ALL_JOURNEYS"))

# These need no torch, ONNX exporter or boosted trees, which the environment of `make test-newest` lacks.
JOURNEYS = (
    "sklearn-records-parquet-no_students-written-recall-groups-names-planned-servers-constant-fixed",
    "function-images-folders-no_students-outlined-accuracy-rows-binary-planned-servers-peak-fixed",
    "hosted-text-jsonl-students_alone-written-differs-rows-names-planned-servers-trace-autoscaled",
)
QUERIES_PER_TIER = 15


@pytest.mark.parametrize("name", JOURNEYS)
def test_served_answers_equal_offline_and_scored_ones_and_are_billed(name, ports, tmp_path):
    with generated_project(Journey.parse(name), model_store(tmp_path), tmp_path) as project:
        service_name = f"journey-{project.journey.model}-{ports.http}"
        fit_to_cluster(project, service_name, ports.http)
        steps.score_with_certified_cascade(project)
        expected = steps.offline_answers(project).groupby("tier").head(QUERIES_PER_TIER)
        assert set(expected["tier"]) == {1, 2}

        try:
            run(project.folder, "up", "--yes", "--address", ports.address)
            url = running(coe.open(project.folder)).url
            answers = [predict(url, request_input(project.rows, position)) for position in expected.index]
            wait_until(lambda: count_billed_answers(project) >= len(answers), TIMEOUT_S)
        finally:
            run(project.folder, "down")
            shutil.rmtree(Path.home() / ".coe" / service_name, ignore_errors=True)

        assert [answer["answer"] for answer in answers] == list(expected["answer"])
        assert [answer["tier"] for answer in answers] == list(expected["tier"])
        check_service_report(project, len(answers))


def fit_to_cluster(project, service_name, port):
    """Plan for the shared cluster's head node, with an SLO that a busy machine cannot miss."""
    settings = project.read_settings()
    settings["name"] = service_name
    settings["machines"] = [{"router": {"vcpus": 2, "memory_gib": 8, "usd_per_hour": 0.1, "quota": 1}}]
    settings["timings"] = {name: {"core": {1: "1 ms", 8: "2 ms"}} for name in settings["timings"]}
    settings["promise"]["p99"] = "120 s"
    settings["service"] = {**settings.get("service", {}), "port": port}
    project.write_settings(settings)


def request_input(rows, position):
    if rows.inputs == "images":
        return rows.x[position].tolist()
    if rows.inputs == "text":
        return rows.x["text"][position]
    return json.loads(rows.x.iloc[position].to_json())


def predict(url, item):
    response = httpx.post(f"{url}/predict", json={"items": [{"input": item}]}, **HTTP_OPTIONS)
    assert response.status_code == 200, response.text
    return response.json()["answers"][0]


def count_billed_answers(project):
    try:
        return coe.open(project.folder).report().served.answered
    except InvalidInput:  # the ledger has no answer yet
        return 0


def check_service_report(project, queries):
    """`coe report` counts every query, and gives the same dollars as text, as JSON, as FOCUS and in Python."""
    report = coe.open(project.folder).report()
    assert (report.served.answered, report.served.failed, report.served.unaccounted) == (queries, 0, 0)
    assert run(project.folder, "report", "--json").json() == report.model_dump(mode="json")
    steps.assert_mentions_dollars(run(project.folder, "report"), report.month.usd)

    jobs_usd = sum(bill["usd"] for bill in run(project.folder, "report", "--jobs", "--json").json())
    charges = csv.DictReader(io.StringIO(run(project.folder, "report", "--focus").stdout))
    total_usd = sum(float(charge["EffectiveCost"]) for charge in charges)
    assert total_usd == pytest.approx(report.cost("allocation").usd + jobs_usd, abs=1e-6)
