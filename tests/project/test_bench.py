"""The load client: it measures the service, not itself, and reports a service without answers as an error."""

from __future__ import annotations

import http.client
import json
import time
from dataclasses import replace
from itertools import repeat
from typing import Any

import numpy as np
import pytest
import yaml

from coe.cli.main import run as run_command
from coe.deploy.up.bench import _summary
from coe.deploy.up.load_test import drive
from coe.errors import Unavailable
from coe.io.data.dataset import DataSet
from coe.io.web.load import Post, open_loop
from tests.project.stub_service import Handler, stub
from tests.support import factories

ROWS = 50
DATA = DataSet(
    np.arange(2 * ROWS, dtype=np.float32).reshape(ROWS, 2) / 7,
    np.zeros(ROWS, dtype=np.int64),
    np.array([f"i{row}" for row in range(ROWS)]),
    np.array(["test"] * ROWS),
)


def test_every_item_is_sent_once_and_its_answer_kept() -> None:
    with stub() as service:
        run = drive(service.url, DATA, rate_per_s=500.0, source="letters:test")
    sent = {item["id"]: item["input"] for item in service.asked}
    assert sorted(sent) == sorted(DATA.items.tolist())
    np.testing.assert_array_equal(np.array([sent[i] for i in DATA.items.tolist()], dtype=np.float32), DATA.x)
    assert [(a.item, a.answer, a.http_status) for a in run.answers] == [(i, 0, 200) for i in DATA.items.tolist()]
    assert run.data == "letters:test"


def test_labels_follow_the_class_order_of_the_service() -> None:
    with stub() as service:
        run = drive(service.url, replace(DATA, classes=("b", "a"), y=np.arange(ROWS) % 2), rate_per_s=500.0)
    assert [a.answer == a.label for a in run.answers] == [row % 2 == 1 for row in range(ROWS)], "it answers a"


@pytest.mark.slow
def test_bench_sends_the_classes_in_their_declared_prevalence(tmp_path):
    rows = [f"{row if row % 2 else -row},{'b' if row % 2 else 'a'}" for row in range(1, 1201)]
    (tmp_path / "rows.csv").write_text("\n".join(["x,label", *rows]))
    (tmp_path / "sign.py").write_text("import numpy as np\nlarge = lambda x: np.eye(2)[(x[:, 0] > 0).astype(int)]\n")
    settings = {
        "models": {"large": "sign:large"},
        "data": "rows.csv",
        "prevalence": {"b": "10%"},
        "cascade": ["large"],
        "machines": ["aws/c7i.large"],
        "timings": {"large": {"core": {1: "1 ms"}}},
        "promise": {"accuracy": "within 5% of large", "p99": "1 s", "load": "10/s"},
    }
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))

    with stub() as service:
        assert run_command(["bench", str(tmp_path), "--url", service.url, "--load", "500/s"]) == 0

    assert np.mean([item["input"][0] > 0 for item in service.asked]) == pytest.approx(0.1, abs=0.01)


def test_timed_run_cycles_through_the_rows() -> None:
    with stub() as service:
        run = drive(service.url, DATA, rate_per_s=300.0, seconds=0.5)
    assert [a.item for a in run.answers] == [f"i{row % ROWS}" for row in range(150)]


@pytest.mark.slow
def test_client_overhead_is_close_to_that_of_a_minimal_request() -> None:
    """One core must drive thousands of queries a second, since the client's own delays count as the service's latency."""
    with stub() as service:
        began_s = time.thread_time()
        drive(service.url, DATA, rate_per_s=400.0, seconds=1.0)
        ours_s = time.thread_time() - began_s
        connection = http.client.HTTPConnection("127.0.0.1", service.server_address[1])
        began_s = time.thread_time()
        for row in range(400):
            item = {"id": str(DATA.items[row % ROWS]), "input": DATA.x[row % ROWS].tolist()}
            connection.request("POST", "/predict", json.dumps({"items": [item]}))
            json.loads(connection.getresponse().read())
        simplest_s = time.thread_time() - began_s
        connection.close()
    assert ours_s < 2 * simplest_s


def test_latency_counts_from_the_scheduled_time_and_client_lag_is_reported() -> None:
    request = Post("/predict", b'{"items": [{"id": "a"}]}')
    with stub(delay_s=0.03) as service:
        load = open_loop(service.url, repeat(request), np.zeros(5), connections=1)
        run = drive(service.url, DATA, rate_per_s=100.0)
    assert load.statuses == {200: 5}
    assert load.latency_s.max() >= 5 * 0.03
    assert load.late_p99_s >= 0.95 * 4 * 0.03
    assert run.late_p99_s is not None
    median_s = float(np.median([a.latency_s for a in run.answers]))
    assert median_s >= 0.03
    late = run.model_copy(update={"late_p99_s": 0.5})
    assert (late.has_kept_up, run.model_copy(update={"late_p99_s": 0.001}).has_kept_up) == (False, True)


@pytest.mark.slow
def test_load_test_waits_until_the_service_is_ready() -> None:
    with stub(starts=2) as service:
        assert {a.http_status for a in drive(service.url, DATA, rate_per_s=500.0).answers} == {200}
        service.starts = 10**6
        with pytest.raises(Unavailable, match="not ready after 0 s: .*down: small"):
            drive(service.url, DATA, rate_per_s=500.0, ready_within_s=0)
    with pytest.raises(Unavailable, match="is the service up"):
        drive(service.url, DATA, rate_per_s=500.0, ready_within_s=0)


@pytest.mark.parametrize("ahead_s", [0.0, 60.0, -60.0])
def test_a_run_has_the_times_of_the_services_clock(ahead_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its ledger has them, too; by the client's clock a bill would miss every call. A proxy that is set is for other places."""
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:9")
    with stub(ahead_s=ahead_s) as service:
        run = drive(service.url, DATA, rate_per_s=500.0)
        answered_s = service.answered_s + ahead_s
    assert run.started_s - 2 < answered_s < run.ended_s + 2


def test_a_run_without_answers_ends_with_the_reason() -> None:
    refused = "none of the 50 queries were answered: 50 with status 503.*the queues are full"
    with stub(status=503) as service, pytest.raises(Unavailable, match=refused):
        drive(service.url, DATA, rate_per_s=500.0)


def test_the_summary_says_why_some_queries_failed() -> None:
    with stub() as service:
        run = drive(service.url, DATA, rate_per_s=500.0)
    assert "Failed" not in _summary(run, factories.workload(), 500.0)

    failed = [run.answers[0].model_copy(update={"http_status": status}) for status in (503, 503, 0)]
    summary = _summary(run.model_copy(update={"answers": (*run.answers, *failed)}), factories.workload(), 500.0)
    assert "Failed: 2 with status 503; 1 without a response." in summary
    assert "lower --load" in summary


def test_dropped_connections_count_as_no_response() -> None:
    class Rude(Handler):
        def do_POST(self) -> None:  # noqa: N802
            if len(self.server.asked) % 2:
                self.server.asked.append({})
                self.close_connection = True
            else:
                super().do_POST()

    with stub(RequestHandlerClass=Rude) as service:
        due_s = np.arange(20) * 0.01
        load = open_loop(service.url, repeat(Post("/predict", b'{"items": [{"id": "a"}]}')), due_s)
    assert load.statuses == {200: 10, 0: 10}


def test_a_run_ends_after_its_last_answer_however_late_its_load_began(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or the report would look for that answer in the ledger and find it outside of the run."""

    def late(*arguments: Any, **options: Any) -> Any:
        time.sleep(0.1)
        return open_loop(*arguments, **options)

    monkeypatch.setattr("coe.deploy.up.load_test.open_loop", late)
    with stub() as server:
        bench = drive(server.url, DATA, rate_per_s=1000.0)
    assert bench.started_s <= server.answered_s <= bench.ended_s
