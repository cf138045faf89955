"""Load tests are billed and timed, but are no evidence about the clients' queries."""

from __future__ import annotations

import shutil
import time

import numpy as np
import pytest

import coe
from coe.deploy.retraining.incumbent import Incumbent
from coe.deploy.retraining.observing import served_hours
from coe.deploy.retraining.recertify import without_replayed_rows
from coe.deploy.services.on_cluster import remember
from coe.deploy.up.load_test import _requests
from coe.ledger import LedgerReader
from coe.ledger.input_sample import InputFormat, Reservoir, SampledInput
from coe.ledger.report.sums.ledger_totals import added_up
from coe.opening import kind_of
from coe.project.load.ledger import read_ledger_series
from tests.journeys.commands import run
from tests.support.classifiers.virtual_service import VirtualService, write_project

pytestmark = pytest.mark.slow

GUARANTEE = "differs: at most 2% from large"
SETTINGS = "monitoring: audits\nservice: {ledger: {input_rows: 2000, history_rows: 10000}}\n"


def scores(count, noise=0.5):
    rng = np.random.default_rng(count)
    small = 1.4 * rng.normal(size=count)
    return np.stack([small, small + noise * rng.normal(size=count)], axis=1).round(6)


DATA = scores(3000)


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    project = write_project(tmp_path_factory.mktemp("tested"), DATA, GUARANTEE, f"name: tested\n{SETTINGS}")
    remember(project.cache, project.plan())
    return project.folder


@pytest.fixture
def project(template, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    return coe.open(shutil.copytree(template, tmp_path / "shop"))


def test_marked_queries_are_billed_but_neither_sampled_nor_monitored(project):
    service = VirtualService(project)
    answers = service.send(scores(1500), is_test=True)
    shift = service.router.totals.service_shift.status
    service.stop()

    total = added_up(LedgerReader(project.cache.path("ledger")).sums().hours)
    escalated = sum(served.answer.tier for served in answers)
    assert (total.requests, total.client_requests) == (1500, 0)
    assert total.test_reach == {0: 1500, 1: escalated}
    assert sum(calls.items for calls in total.calls.values() if calls.member == "large") == escalated

    assert (total.audits, shift.queries) == ({}, 0)
    assert not any(Reservoir.from_bytes(path.read_bytes(), "").rows for path in project.folder.rglob(".inputs-*"))


def test_the_ledger_has_the_clients_largest_burst(project):
    service = VirtualService(project)
    service.send(scores(1500), 300, is_test=True)
    service.send(scores(1000), 100)
    service.send(scores(200), 10)
    service.stop()

    assert 60 < max(hour.burst_per_s for hour in served_hours(project)) <= 100


@pytest.mark.parametrize("is_marked", [True, False])
def test_a_load_test_before_a_round_certifies_nothing(project, is_marked):
    service = VirtualService(project)
    service.send(scores(100, noise=3))
    service.send(DATA, 40, is_test=is_marked)
    service.stop()

    text = " ".join(run(project.folder, "sample", "--recertify").text.split())

    assert int(text.partition("The sample has ")[2].split()[0]) <= 100
    assert "rows.csv" in (project.folder / "coe.yaml").read_text()


@pytest.mark.parametrize("is_marked", [True, False])
def test_sampling_after_nothing_but_a_load_test_succeeds_and_keeps_the_data(project, is_marked):
    file = project.folder / "coe.yaml"
    file.write_text(file.read_text().replace(", history_rows: 10000", ""))
    service = VirtualService(coe.open(project.folder))
    service.send(DATA[:200], is_test=is_marked)
    service.stop()

    export = project.folder / run(project.folder, "sample").stdout.strip()
    assert len(export.read_text().splitlines()) == (0 if is_marked else 200)
    assert "Test traffic cannot certify" in run(project.folder, "sample", "--recertify").text
    assert "rows.csv" in file.read_text()


def test_a_load_test_is_the_ledgers_load_only_if_there_were_no_clients(project):
    def mean_load_per_s(clients):
        shutil.rmtree(project.cache.path("ledger"), ignore_errors=True)
        service = VirtualService(project, age_s=time.time() % 3600 + 3 * 3600)
        service.send(scores(200), 0.025, is_test=True)
        service.send(scores(clients))
        service.stop()
        return np.nanmean(read_ledger_series(project.cache.path("ledger")).values)

    assert mean_load_per_s(clients=0) == pytest.approx(0.025, rel=0.5)
    assert mean_load_per_s(clients=1) < 0.001


def test_bench_marks_its_requests(project):
    (request,) = _requests("http://127.0.0.1:1", project.data, [0], token=None)

    assert request.headers == {"x-coe-test": "1"}


def test_inputs_that_clients_repeat_stay_in_the_sample(tmp_path):
    def traffic(count):
        rows = scores(count)
        rows[::4] = (2.0, 2.0)
        return rows

    def kept(queries):
        rows = [SampledInput(-0.5, 1.0, "", row.tobytes()) for row in queries.astype(np.float32)]
        sample = Reservoir(InputFormat("float32", (2,), is_pixels=False), 2000, 0.0, 2.0, 0.0, rows)
        return len(without_replayed_rows(incumbent, [sample])[0].rows)

    incumbent = Incumbent(kind_of(write_project(tmp_path, traffic(1000), GUARANTEE, SETTINGS)).results)

    assert kept(traffic(800)) == 800
    assert kept(np.concatenate([traffic(1000), scores(50)])) == 50
