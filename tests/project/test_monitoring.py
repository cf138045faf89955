"""The key `monitoring`, from `coe.yaml` through the real router to the report."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.project.classifiers.serve_config import project_serve_config
from coe.report.findings.monitoring import live_plan
from coe.report.summarise import summarise
from coe.simulator.router_run import run_routers
from coe.types.records import Answer

pytestmark = pytest.mark.slow

MODELS = """\
import numpy as np

def _probabilities(score):
    fraud = 1 / (1 + np.exp(-2 * score))
    return np.stack([fraud, 1 - fraud], axis=1)

def small(x):
    return _probabilities(x[:, 0])

def large(x):
    return _probabilities(x[:, 0] + x[:, 1])
"""
SETTINGS = """\
models: {small: "monitored_models:small", large: "monitored_models:large"}
data: rows.csv
machines: [aws/c7i.large]
timings: {small: {core: {1: 0.2 ms, 64: 0.5 ms}}, large: {core: {1: 50 ms, 4: 200 ms}}}
promise: {accuracy: within 2% of large, p99: 5 s, load: 100/s}
"""
NOT_MONITORED = "Live accuracy is not monitored."
GATED = "cascade: [{ask: small, answer_if: confidence >= 0.55}, large]\n"


def open_project(folder: Path, settings: str) -> coe.Project:
    rows = np.random.default_rng(0).normal(size=(2000, 2)).round(5) * [1, 0.01]
    lines = [f"{a},{b},{'fraud' if a + b > 0 else 'none'}\n" for a, b in rows]

    (folder / "rows.csv").write_text("a,b,label\n" + "".join(lines))
    (folder / "monitored_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(SETTINGS + settings)
    return coe.open(folder)


def drifted(project: coe.Project) -> coe.PredictionTable:
    """Return predictions in which the large model has changed its answer on every second row."""
    table = project.predictions()
    probs = table.probs.copy()
    probs[::2, 1] = probs[::2, 1, ::-1]
    return replace(table, probs=probs, answers=probs.argmax(axis=2))


def serve(project: coe.Project, queries: int):
    arrival_s = np.arange(queries) / 100
    return run_routers(project.plan(), project.profiles(), drifted(project), arrival_s, audits=project.audits())


def test_one_cheap_model_is_audited_only_on_request_and_at_the_stated_price(tmp_path: Path) -> None:
    project = open_project(tmp_path, "")
    before = project.check()
    assert before.plan.cascade.members == ("small",)
    assert NOT_MONITORED in str(before)
    assert NOT_MONITORED in " ".join(summarise(before.plan, serve(project, 10).records).notes)

    project = open_project(tmp_path, "monitoring: audits\n")
    plan = project.plan()
    assert plan.cascade.unmonitored == before.plan.cascade
    assert plan.audit_tier_usd_per_month == pytest.approx(coe.monthly(plan).usd - coe.monthly(before.plan).usd)
    assert project.check().audits.delay_s == pytest.approx(1800, rel=0.1)

    records = serve(project, 3000).records
    assert {record.tier for record in records if isinstance(record, Answer)} == {0}
    assert summarise(plan, records).audits.verdict == "drift"


@pytest.mark.parametrize("cascade", ["", GATED], ids=["one-model", "gated"])
def test_shadow_mode_has_the_capacity_and_reports_the_changed_answers(tmp_path: Path, cascade: str) -> None:
    live = open_project(tmp_path, f"{cascade}monitoring: audits\n").plan()
    project = open_project(tmp_path, f"{cascade}monitoring: shadow\n")
    plan = project.plan()
    assert str(project.check()).startswith("Shadow mode: ")
    assert coe.monthly(live_plan(plan)).saved_usd == coe.monthly(live).saved_usd

    assert coe.Plan.model_validate(plan.model_dump(mode="json", exclude_none=True)) == plan, "as routers receive it"

    run = serve(project, 1000)
    table = drifted(project)
    expected = table.answers[run.item, 1]
    answers = {record.query_id: record.answer for record in run.records if isinstance(record, Answer)}
    assert [answers[f"q{number}"] for number in range(1000)] == expected.tolist()

    changed = (coe.route(live.cascade, table).answer[run.item] != expected).sum()
    report = summarise(plan, run.records)
    assert f"would have changed {changed} of 1,000 answers" in " ".join(report.verdict)
    assert "a month saved" in report.verdict[-1]
    assert report.audits.rate == pytest.approx(changed / 1000, abs=0.02)
    assert report.audits.verdict == "drift"


def test_one_line_falls_back_to_the_reference_with_its_capacity(tmp_path: Path) -> None:
    audits = "monitoring: shadow\nservice: {audits: {tighten: true}}\n"
    project = open_project(tmp_path, f"{audits}cascade: [large]\n")

    config = project_serve_config(project, project.plan(), "local", None)
    assert "audits" not in config["applications"][0]["args"]
    assert NOT_MONITORED not in str(project.check())
    assert serve(project, 1000).figures.goodput == 1
