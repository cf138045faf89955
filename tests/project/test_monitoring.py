"""The key `monitoring`, from `coe.yaml` through the real router to the report."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.money import dollars
from coe.deploy.services import bills
from coe.deploy.services.deployable import deployable
from coe.deploy.up.serve_config import project_serve_config
from coe.io.storage import files
from coe.ledger.report.findings.monitoring import live_plan
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.text import render_history
from coe.placement.simulator.router_run import run_routers
from coe.project.check.scaling_notes import deployment_notes
from coe.project.local_plan import on_this_machine
from coe.router.audit_sizing import _fits_idle_time, sized_share, tightening_share
from coe.types import Audits
from coe.types.records import Answer, BatchRun, NodeSpan
from tests.journeys.commands import run as run_command
from tests.journeys.matrix import Journey
from tests.journeys.projects import PEAK_PER_S, generated_project, model_store
from tests.support.ledger_case import write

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
ONE_MODEL = "cascade: [small]\n"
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
    large = table.members.index("large")
    probs[::2, large] = probs[::2, large, ::-1]
    return replace(table, probs=probs, answers=probs.argmax(axis=2))


def serve(project: coe.Project, queries: int):
    arrival_s = np.arange(queries) / 100
    return run_routers(project.plan(), project.profiles(), drifted(project), arrival_s, audits=project.audits())


def test_one_cheap_model_is_audited_by_default_and_at_the_stated_price(tmp_path: Path) -> None:
    project = open_project(tmp_path, f"{ONE_MODEL}monitoring: null\n")
    before = project.check()
    assert before.plan.cascade.members == ("small",)
    assert NOT_MONITORED in before.details()
    assert "To detect drift, remove `monitoring: null`." in str(before)
    assert NOT_MONITORED in " ".join(summarise(before.plan, serve(project, 10).records).notes)

    project = open_project(tmp_path, ONE_MODEL)
    plan = project.plan()
    assert plan.cascade.unmonitored == before.plan.cascade
    assert plan.audit_tier_usd_per_month == pytest.approx(coe.monthly(plan).usd - coe.monthly(before.plan).usd)
    assert project.check().audits.delay_s == pytest.approx(1800, rel=0.1)

    records = serve(project, 3000).records
    assert {record.tier for record in records if isinstance(record, Answer)} == {0}
    assert summarise(plan, records).audits.verdict == "drift"


def test_a_plan_of_one_cheap_model_has_a_shift_alert_and_the_reference_alone_has_none(tmp_path: Path) -> None:
    check = open_project(tmp_path, f"{ONE_MODEL}monitoring: null\n").check()
    assert {entry.kind for entry in check.plan.answer_profile.shares} == {"class", "confidence"}
    assert "A shift in traffic raises an alert." in check.details()
    assert open_project(tmp_path, "cascade: [large]\n").plan().answer_profile is None


def test_tighten_gets_more_audits_only_as_far_as_they_are_free(tmp_path: Path) -> None:
    def audits(settings: str, service: str = "") -> Audits:
        return open_project(tmp_path, f"{GATED}service: {{audits: {{{settings}}}{service}}}\n").audits()

    for_alert = audits("tighten: false")
    in_idle_time = audits("tighten: true")
    assert in_idle_time.share > 2 * for_alert.share

    assert audits("tighten: true, share: 0.003").share == 0.003
    assert audits(f"tighten: true, usd_per_hour: {for_alert.usd_per_hour}").share < 1.2 * for_alert.share
    assert audits("tighten: true", ", scaling: {policy: ongoing}").share == for_alert.share

    project = open_project(tmp_path, f"{GATED}service: {{audits: {{tighten: true}}}}\n")
    plan = project.plan()
    without_slack = plan.model_copy(update={"latency_bound_s": plan.workload.latency_s})
    assert tightening_share(without_slack, 0.02, None, None) == sized_share(plan, 0.02)

    for change in ({"utilisation": 1.0}, {"api": "hosted"}):
        placements = tuple(p.model_copy(update=change) if p.member == "large" else p for p in plan.placements)
        assert not _fits_idle_time(plan.model_copy(update={"placements": placements}), 0.01, None)


def open_without_labels(folder: Path, settings: str = "") -> coe.Project:
    """Return a project whose small model always agrees with the large one, so that the search chooses it alone."""
    open_project(folder, "")
    (folder / "monitored_models.py").write_text(MODELS + "\ndef same(x):\n    return large(x)\n")
    (folder / "coe.yaml").write_text(
        'models: {small: "monitored_models:same", large: "monitored_models:large"}\n'
        "data: rows.csv\nmachines: [aws/c7i.large]\n"
        "timings: {small: {core: {1: 0.2 ms}}, large: {core: {1: 50 ms}}}\n"
        f"promise: {{differs: at most 2% from large, p99: 5 s, load: 100/s}}\n{settings}"
    )
    return coe.open(folder)


def test_a_searched_single_model_is_audited_and_can_be_pasted(tmp_path: Path) -> None:
    unaudited = open_without_labels(tmp_path, "service: {audits: null}\n").plan()
    assert unaudited.cascade.members == ("small",)

    project = open_without_labels(tmp_path)
    plan = project.plan()
    assert plan.cascade.unmonitored == unaudited.cascade
    assert plan.nodes == unaudited.nodes
    assert "Audits: large rechecks" in project.check().details()
    assert summarise(plan, serve(project, 6000).records).audits.verdict == "drift"

    pasted = open_without_labels(tmp_path, run_command(tmp_path, "plan", "--yaml").stdout)
    assert pasted.audits() == project.audits()


@pytest.mark.parametrize("cascade", ["", GATED], ids=["one-model", "gated"])
@pytest.mark.parametrize("settings", ["monitoring: null\n", "service: {audits: null}\n"])
def test_audits_can_be_turned_off_without_labels(tmp_path: Path, cascade: str, settings: str) -> None:
    project = open_without_labels(tmp_path, cascade + settings)

    assert not project.plan().cascade.has_audit_tier
    assert project.audits() is None


@pytest.mark.parametrize("cascade", [ONE_MODEL, GATED], ids=["one-model", "gated"])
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

    config = project_serve_config(deployable(project), project.plan(), "local", None)
    assert "audits" not in config["applications"][0]["args"]
    assert NOT_MONITORED not in project.check().details()
    assert serve(project, 1000).figures.goodput == 1


@pytest.mark.long
@pytest.mark.parametrize("monitoring", ["audits", "shadow"])
def test_a_hosted_reference_detects_drift_for_the_stated_fees(tmp_path: Path, monitoring: str) -> None:
    name = f"hosted-text-csv-no_students-written-differs-rows-binary-planned-cloud-constant-fixed-{monitoring}"
    with generated_project(Journey.parse(name), model_store(tmp_path), tmp_path) as generated:
        run_command(generated.folder, "check", "--yes")
        project = generated.opened
        check = project.check()
        plan = check.plan

        seconds = 100
        arrival_s = np.arange(0, seconds, 1 / PEAK_PER_S)
        run = run_routers(plan, project.profiles(), drifted(project), arrival_s, audits=project.audits())

    calls = [record for record in run.records if isinstance(record, BatchRun)]
    runs_per_month = HOURS_PER_MONTH * SECONDS_PER_HOUR / seconds
    audit_usd = runs_per_month * sum(call.fee_usd for call in calls if call.audit)
    client_usd = runs_per_month * sum(call.fee_usd for call in calls if not call.audit)
    rent_usd = HOURS_PER_MONTH * sum(node.count * node.usd_per_hour for node in plan.nodes)

    assert run.figures.goodput == 1
    assert client_usd == pytest.approx(coe.monthly(plan).usd - rent_usd, rel=0.15)
    assert audit_usd == pytest.approx(check.audits.fees_usd_per_month if check.audits else 0, rel=0.4)
    assert summarise(plan, run.records).audits.verdict == "drift"


def test_an_audit_tier_that_scales_to_zero_is_not_called_monitoring(tmp_path: Path) -> None:
    def monitoring_with(min_replicas: str) -> str:
        settings = f"{ONE_MODEL}monitoring: audits\nservice: {{scaling: {{min_replicas: {min_replicas}}}}}\n"
        return open_project(tmp_path, settings).check().monitoring

    assert monitoring_with("0").startswith(NOT_MONITORED)
    assert "alerts in about 30 min" in monitoring_with("{small: 0, large: 1}")


def test_check_says_that_the_best_model_alone_has_no_audits_if_they_were_requested(tmp_path: Path) -> None:
    open_project(tmp_path, "")
    settings = SETTINGS.replace("of large", "of best").replace("load: 100/s", "load: 1/s")
    (tmp_path / "coe.yaml").write_text(settings)
    assert "No audits" not in str(coe.open(tmp_path).check())

    (tmp_path / "coe.yaml").write_text(f"{settings}service: {{audits: {{share: 0.01}}}}\n")
    assert "No audits: large is the most accurate model" in str(coe.open(tmp_path).check())


def test_shadow_report_does_not_take_the_allowed_loss_for_allowed_disagreement(tmp_path):
    project = open_project(tmp_path, GATED + "monitoring: shadow\n")

    report = summarise(project.plan(), serve(project, 100).records)

    assert "The allowed 2.00% is a loss of accuracy" in report.audits.says
    assert "small, then large (shadow mode)" in render_history([report])


def test_local_trial_of_an_autoscaled_plan_states_the_saving_on_a_cluster(tmp_path):
    settings = GATED + "service: {scaling: {max_cost: 3x}}\n"
    open_project(tmp_path, settings)
    (tmp_path / "coe.yaml").write_text(SETTINGS.replace("100/s", "{mean: 30/s, peak: 100/s}") + settings)
    project = coe.open(tmp_path)
    local = on_this_machine(project.plan())
    answer = next(record for record in serve(project, 10).records if isinstance(record, Answer))
    nodes = [NodeSpan(node.node_type, node.count, node.usd_per_hour, 0.0, 1.0) for node in local.nodes]
    write(tmp_path / ".coe/ledger", [*nodes, answer], plan=local)
    files.write(project.cache.path(bills.SERVED), local)

    _, note, *_ = bills.report(project).verdict
    notes = deployment_notes(local, project.file.service.scaling, project.stages.requirements.load)

    assert f"On a cluster, the plan saves about {dollars(coe.monthly(project.plan()).saved_usd)}" in note
    assert "planned time" not in " ".join(notes)
