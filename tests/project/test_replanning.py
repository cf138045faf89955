"""A service corrects its own plan and its saving: the real router in virtual time, its ledger, and the commands."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
from pathlib import Path

import numpy as np
import pytest
from prometheus_client.parser import text_string_to_metric_families

import coe
from coe.cost.money import monthly
from coe.deploy.retraining.observing import served_hours
from coe.deploy.services.on_cluster import remember, remote_ledger, update_command
from coe.deploy.services.shared_results import SHARED_RESULTS, adopt_results, read_results
from coe.deploy.services.statement import statement
from coe.deploy.up.replanned import plan_for_update
from coe.errors import InvalidInput
from coe.ledger import write_ledger
from coe.ledger.report.views.statement import render_statement, statement_page
from coe.opening import kind_of
from coe.router.queries import MemberReply
from coe.types.batch_times import TimedBatch
from coe.types.records import NodeSpan
from tests.journeys.commands import run
from tests.support.classifiers.virtual_service import LOAD_PER_S, VirtualService, write_project

pytestmark = pytest.mark.slow

CORE_TIMINGS = "large: {core: {1: 100 ms, 8: 800 ms}}"
PLANNED_S = 0.15
"""The time per item that those timings give a vCPU."""
NODE_USD = 0.08925 * 730
DEVICE = "CPU-c7i.large"


class TimedService(VirtualService):
    """A service whose large model takes a given time per item, whatever its plan says."""

    def __init__(self, project, item_s, *, age_s=7200.0, is_simulated=False):
        self.item_s = item_s
        self.is_simulated = is_simulated
        self.is_voter_down = False
        self.full_batch = None
        self._rng = np.random.default_rng(round(age_s))
        super().__init__(project, age_s)
        remember(project.cache, self.router.plan)

    async def _call(self, placement, batch):
        if self.is_voter_down and placement.member == "small" and self._rng.random() < 0.6:
            raise ConnectionError("no replica")

        busy_s = len(batch) * self.item_s * self._rng.lognormal(0, 0.05) if placement.member == "large" else 0.0003
        async with self._replicas[placement.deployment]:
            await asyncio.sleep(busy_s)
        return MemberReply(
            self._models[placement.member](batch), busy_s, is_simulated=self.is_simulated, full_batch=self.full_batch
        )


def scores(count, spread=1.4):
    """Return both models' scores. A lower spread escalates more queries."""
    rng = np.random.default_rng(count)
    small = spread * rng.normal(size=count)
    return np.stack([small, small + 0.5 * rng.normal(size=count)], axis=1)


def serve(project, item_s, queries=6000, spread=1.4, **options):
    """Serve the planned load, and return the dashboard's view at the end and the metrics."""
    service = TimedService(project, item_s, **options)
    service.send(scores(queries, spread))
    totals = service.router.totals
    view, metrics = totals.view(), text_string_to_metric_families(totals.metrics().decode())
    values = {sample.name: sample.value for family in metrics for sample in family.samples}
    service.stop()
    return view, values


def edit(folder, old, new):
    file = folder / "coe.yaml"
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))
    return coe.open(folder)


def with_true_time(template, folder, item_s):
    """Return the project whose `timings` state the time on the instance type."""
    shutil.copytree(template, folder)
    return edit(folder, CORE_TIMINGS, CORE_TIMINGS[:-1] + f", {DEVICE}: {{1: {item_s} s, 8: {8 * item_s} s}}}}")


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    folder = tmp_path_factory.mktemp("replanning") / "shop"
    folder.mkdir()
    settings = "name: replanned-shop\nplacement: {large: {share: 1}}\n"
    write_project(folder, scores(4000), "differs: at most 2% from large", settings).check()
    return folder


@pytest.fixture
def project(template, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    return coe.open(shutil.copytree(template, tmp_path / "shop"))


def test_a_slow_model_is_named_and_gets_the_plan_for_its_true_time(project, template, tmp_path):
    first = project.plan()
    view, metrics = serve(project, 2.5 * PLANNED_S)

    assert view.window("all").failed > 0
    assert view.replanning.is_needed
    assert metrics["coe_replanning_needed"] == 1
    assert re.search(r"Likely cause: large on c7i.large takes 3\d\d ms per item \(planned: 150 ms\)", view.alarms[0])
    assert "coe up applies that plan" in view.alarms[0]
    assert "Likely cause: large on c7i.large takes" in run(project.folder, "report").text
    for text in (view.window("all").shortfall, run(project.folder, "report", "--all").text):
        assert "MISSED the SLO" in text.partition("$")[0]
    charges = statement(kind_of(project))
    assert "MISSED the SLO" in render_statement(charges).partition("$")[0]
    assert re.search("<h1>[^<]*MISSED the SLO", statement_page("shop", charges))
    assert project.plan() == first, "only coe check changes the plan"

    check = project.check()
    true_plan = with_true_time(template, tmp_path / "true", 2.5 * PLANNED_S).plan()
    assert monthly(check.plan).usd == pytest.approx(monthly(true_plan).usd, abs=NODE_USD + 1)
    assert check.as_dict()["replanning"]["running_usd_per_month"] == monthly(first).usd < monthly(check.plan).usd
    assert check.plan_change.reasons[0].startswith("large on c7i.large takes")
    assert check.as_dict()["replanning"]["recommended"], "a fleet grows on little evidence"
    assert check.plan.cascade.certificate.looks == first.cascade.certificate.looks, "no error budget is spent"

    # The new plan meets the SLO, and further traffic does not change it.
    view, _ = serve(project, 2.5 * PLANNED_S, age_s=3600)
    again = coe.open(project.folder).check()
    assert (view.window("all").failed, view.replanning) == (0, None)
    assert again.plan.fingerprint() == check.plan.fingerprint()
    assert again.plan_change is None


def test_every_view_prices_the_baseline_at_its_measured_speed(project, template, tmp_path):
    planned = monthly(project.plan())
    view, metrics = serve(project, PLANNED_S / 2)
    report = project.report()

    true_month = monthly(with_true_time(template, tmp_path / "true", PLANNED_S / 2).plan())
    assert report.month.single_usd == pytest.approx(true_month.single_usd)
    assert report.month.usd == pytest.approx(planned.usd), "the bill does not change"
    assert report.baseline.measured_on == "c7i.large"
    for breakdown in (report.saving_breakdown, view.saving_breakdown):
        assert breakdown.saved_usd == pytest.approx(planned.saved_usd)
        assert sum(line.saved_usd for line in breakdown.lines) == pytest.approx(breakdown.baseline_usd - breakdown.usd)
        assert "planned speed" in breakdown.note
    assert view.window("all").month.single_usd == pytest.approx(report.month.single_usd)
    assert "estimated" in view.window("all").month.basis
    assert "estimated" not in report.month.basis

    charges = statement(kind_of(project))
    assert sum(charge.saved_usd or 0.0 for charge in charges.charges) == pytest.approx(report.baseline.saved_usd)
    assert report.month.basis in charges.notes

    saved_usd = planned.usd - monthly(project.check().plan).usd
    assert saved_usd > 0
    assert metrics["coe_replanning_monthly_savings_usd"] == pytest.approx(saved_usd, abs=NODE_USD + 1)


@pytest.mark.parametrize("is_measured", [pytest.param(True, marks=pytest.mark.long), False])
def test_a_report_below_the_planned_load_has_the_baseline_of_a_check(project, is_measured):
    service = TimedService(project, 0.4 * PLANNED_S, is_simulated=not is_measured)
    service.send(scores(4000), 63)
    on_dashboard = service.router.totals.view().window("all").summary.baseline.value
    service.stop()

    report = project.report()
    checked_usd = monthly(project.check(load=report.served.rate_per_s).plan).single_usd

    assert report.summary.baseline.value == pytest.approx(checked_usd)
    assert f"${checked_usd:,.0f}" in report.verdict[0]
    assert not re.search("uncertain|rounded down", " ".join(report.verdict))
    assert on_dashboard == pytest.approx(checked_usd)

    project.cache.path("results/baseline.json").write_text("damaged")
    assert re.search("is estimated|rounded down", " ".join(project.report().verdict))


def test_the_nightly_job_takes_no_saving_before_it_has_seen_a_peak(project):
    served = project.plan()
    serve(project, PLANNED_S / 2)

    check = project.check()
    replanning = check.as_dict()["replanning"]
    assert (replanning["changes_fleet"], replanning["recommended"]) == (True, False)
    assert "lacks a whole daily cycle" in str(check.plan_change)

    warnings = []
    assert plan_for_update(project, check.plan, served, warnings.append) == check.plan
    assert "lacks a whole daily cycle" in warnings[0]


def test_a_service_that_runs_as_planned_keeps_its_fleet(project):
    first = project.plan()
    view, _ = serve(project, 1.04 * PLANNED_S)
    check = project.check()

    assert view.replanning is None
    assert check.plan.nodes == first.nodes
    assert project.report().month.single_usd == pytest.approx(monthly(first).single_usd)
    assert any(note.code == "measured_timings" and "large on c7i.large" in note.text for note in check.notes)


@pytest.mark.usefixtures("project")
def test_written_timings_are_obeyed_with_a_warning_whose_remedy_works(template, tmp_path):
    written = with_true_time(template, tmp_path / "written", PLANNED_S)
    first = written.plan()
    serve(written, PLANNED_S / 3)
    check = written.check()

    assert check.plan.nodes == first.nodes
    (warning,) = (text for text in check.warnings if "obeys `timings`" in text)
    offered = re.search(r"a plan costs \$([\d,]+)", warning)[1]

    corrected = edit(written.folder, f", {DEVICE}: {{1: {PLANNED_S} s, 8: {8 * PLANNED_S} s}}", "").check()
    assert f"{monthly(corrected.plan).usd:,.0f}" == offered
    assert monthly(corrected.plan).usd < monthly(first).usd


@pytest.mark.long
def test_measurements_are_the_estimates_of_the_next_version(project):
    first = project.plan()
    serve(project, 1.5 * PLANNED_S, spread=0.9)
    grown = project.check().plan
    assert monthly(grown).usd > monthly(first).usd

    # The ledger is gone, as in a clone that has only the service's record.
    shutil.rmtree(project.cache.path("ledger"))
    shared = read_results(project.cache)
    for name in ("observations.json", SHARED_RESULTS):
        project.cache.path(name).unlink()
    adopt_results(project.cache, shared)

    models = project.folder / "score_models.py"
    models.write_text(models.read_text().replace("x[:, 1])", "x[:, 1] * 1.1)") + "# The classes are fraud and none.\n")
    check = run(project.folder, "check", "--json").json()

    assert check["machines"]["c7i.large"] >= grown.node_counts["c7i.large"]
    assert coe.read(project.cache.path("plan.yaml")).observations.reaches == grown.observations.reaches != ()
    assert any("planned at 1.5x its estimate" in note["text"] for note in check["notes"])


@pytest.mark.long
def test_an_easy_night_after_an_update_does_not_cut_the_fleet(project):
    first = project.plan()
    serve(project, PLANNED_S, queries=4000, spread=8, age_s=6 * 3600)
    assert "waits for a whole daily cycle" in " ".join(str(project.check()).split())

    serve(project, PLANNED_S, queries=4000, age_s=4 * 3600)
    project = edit(project.folder, "p99: 5 s", "p99: 5.1 s")
    serve(project, PLANNED_S, queries=4000, spread=8)

    assert project.check().plan.nodes == first.nodes


def test_the_replicas_full_batches_and_idle_hours_reach_the_check(project):
    service = TimedService(project, PLANNED_S)
    for busy_s in (1.0, 9.0, 2.0):
        service.full_batch = TimedBatch(8, busy_s)
        service.send(scores(200), 10)
    service.stop()

    (hour, *_) = served_hours(project)
    assert {batch for _, batch in hour.facts.full_batches} == {TimedBatch(8, 2.0)}

    start_s = (hour.end_s // 3600 - 10) * 3600
    span = NodeSpan("c7i.large", 1, 0.1, start_s, start_s + 3 * 3600)
    write_ledger(project.cache.path("ledger") / "idle.jsonl", hour.plan.fingerprint(), start_s, [span])
    assert sum(not hour.totals.requests for hour in served_hours(project)) == 3


def test_replicas_that_imitate_their_device_measure_nothing(project):
    first = project.plan()
    view, _ = serve(project, PLANNED_S / 3, is_simulated=True)

    assert view.speeds == project.report().speeds == ()
    assert project.check().plan == first


def test_more_escalations_get_more_replicas(project):
    first = project.plan()
    view, _ = serve(project, PLANNED_S, spread=0.55)
    assert "of the queries escalate to large" in view.alarms[0]

    plan = project.check().plan
    true_reach = np.mean(coe.route(first.cascade, project.predictions()).tier == 1)
    assert plan.stats.reach[1] > 1.8 * true_reach
    assert monthly(plan).usd > monthly(first).usd

    view, _ = serve(project, PLANNED_S, spread=0.55, age_s=3600)
    assert view.window("all").failed == 0
    assert project.check().plan == plan


def test_a_failing_voter_is_a_fault_and_no_reason_for_more_replicas(project):
    first = project.plan()
    service = TimedService(project, PLANNED_S)
    service.is_voter_down = True
    service.send(scores(6000))
    view = service.router.totals.view()
    service.stop()

    assert [alert.subject for alert in view.alerts if alert.kind == "failed_calls"] == ["small"]
    assert view.replanning is None
    assert project.check().plan.stats.reach == first.stats.reach


def test_the_sums_of_earlier_releases_still_measure_the_speed(project):
    first = project.plan()
    serve(project, PLANNED_S / 3)
    for path in project.cache.path("ledger").glob("*.sums"):
        header, content = path.read_text().splitlines()
        sums = json.loads(content)
        del sums["facts"]
        for hour in sums["hours"]:
            del hour["starting"]
            for calls in hour["calls"].values():
                del calls["times"]
        path.write_text(f"{header}\n{json.dumps(sums, separators=(',', ':'))}\n")

    (large,) = (timing for timing in project.check().plan.observations.timings if timing.member == "large")
    assert large.seconds[-1] / large.batch_sizes[-1] == pytest.approx(PLANNED_S / 3, rel=0.02)
    assert monthly(project.plan()).usd < monthly(first).usd


def test_a_fresh_clone_on_the_head_finds_the_ledger_and_the_same_plan(project, template, tmp_path):
    serve(project, PLANNED_S / 3)
    plan = project.check().plan
    serve(project, 1.05 * PLANNED_S / 3, age_s=3600)
    shutil.copytree(project.cache.path("ledger"), Path(remote_ledger(project)).expanduser())

    clone = coe.open(shutil.copytree(template, tmp_path / "clone"))
    assert clone.check().plan.fingerprint() == plan.fingerprint()

    unchecked = coe.open(shutil.copytree(template, tmp_path / "unchecked"))
    assert plan_for_update(unchecked, unchecked.plan(), plan, print).fingerprint() == plan.fingerprint()


@pytest.mark.parametrize("is_approved", [False, True])
def test_an_autoscaled_service_rents_more_only_with_consent(project, is_approved):
    project = edit(project.folder, "name:", "service: {scaling: true}\nname:")
    served = project.plan()
    serve(project, 2.5 * PLANNED_S)
    new = project.check().plan
    assert monthly(new).usd > monthly(served).usd

    notes = []
    asking = coe.open(project.folder, go_on=lambda _question: is_approved)
    deployed = plan_for_update(asking, asking.plan(), served, notes.append)

    assert deployed.fingerprint() == (new if is_approved else served).fingerprint()
    assert any("coe up --yes" in note for note in notes) is not is_approved
    assert project.check().plan.nodes == new.nodes, "the offer stands"


def test_the_proposed_update_names_the_cluster_that_serve_run_used(project, tmp_path, monkeypatch):
    (tmp_path / "ray").mkdir()
    (tmp_path / "ray/ray_current_cluster").write_text("head:6379\n")
    assert str(update_command(project)) == "coe up --address head:6379"

    monkeypatch.setenv("RAY_ADDRESS", "head:6379")
    assert str(update_command(project)) == "coe up"


def test_damaged_observations_are_reported_and_kept(project):
    path = project.cache.path("observations.json")
    path.write_text('{"kind": "observations", "timings": 3}')

    with pytest.raises(InvalidInput, match="observations.json"):
        project.plan()
    assert path.exists()


def test_polls_during_the_start_are_shown_apart(project):
    service = TimedService(project, PLANNED_S)
    is_loading = True
    service.router._startup._is_starting = lambda: is_loading

    call = service._call

    async def call_once_loaded(placement, batch):
        if is_loading:
            raise ConnectionError("no replica")
        return await call(placement, batch)

    service.router._core._context.__dict__["call"] = call_once_loaded
    for _ in range(6):
        service.send(scores(1))
        service._run(asyncio.sleep(7))
    is_loading = False
    service._run(asyncio.sleep(1))
    service.send(scores(6000))
    view = service.router.totals.view()
    service.stop()

    report = project.report()
    assert (report.served.starting, report.served.failed, report.missed) == (6, 0, ())
    assert report.served.startup_s == pytest.approx(42, abs=1.5)
    assert report.served.rate_per_s == pytest.approx(LOAD_PER_S, rel=0.05)
    assert report.month.saved_usd == pytest.approx(monthly(project.plan()).saved_usd)
    assert report.verdict[0] == view.window("all").saving
    assert view.alarms == ()

    assert report.summary.usd_per_million == pytest.approx(1000 * report.cost("allocation").usd_per_1k)
