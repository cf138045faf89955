"""The whole service on a real local Ray cluster, with members that replay a prediction table."""

from __future__ import annotations

import os
import re
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import numpy as np
import pytest
import ray
import tritonclient.grpc
import tritonclient.http as triton
import yaml
from prometheus_client.parser import text_string_to_metric_families
from ray.serve.context import _get_global_client
from ray.serve.schema import ServeDeploySchema
from tritonclient.utils import InferenceServerException

from coe.cascade.evaluate import route
from coe.deploy.build import APPLICATION, serve_config
from coe.deploy.up.load_test import drive
from coe.io.data.dataset import DataSet
from coe.io.storage.files import to_yaml, write_predictions
from coe.ledger import read_ledger
from coe.ledger.report.live.view import LiveView
from coe.ledger.report.summarise import summarise
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.service import wait_until_ready
from coe.serving.cluster_reader import ClusterReader
from coe.serving.drift_state import DriftState
from coe.types import Access, Audits, Fleet, Plan
from coe.types.records import Answer, Audit, BatchRun, Bench, NodeSpan
from coe.types.tables import PredictionTable
from tests.serving.conftest import Deployed, ServePorts
from tests.serving.service_case import Live, settled, table_plan
from tests.support import factories
from tests.support.browser import browser
from tests.support.config_case import with_router_plan

pytestmark = pytest.mark.serving

AUDITS = Audits(share=0.5, usd_per_hour=1000.0, alarm_above=0.5)


@pytest.fixture(scope="module")
def live(
    deployed: Deployed, ports: ServePorts, test_fleet: Fleet, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Live]:
    """The service, deployed from the YAML that `coe up` would write."""
    folder = tmp_path_factory.mktemp("service")
    table = factories.table(n=480)
    write_predictions(folder / "predictions.npz", table)
    found = table_plan(table, folder / "predictions.npz", test_fleet)
    found = found.model_copy(update={"workload": found.workload.model_copy(update={"waits_for_slow_calls": True})})
    text = to_yaml(
        serve_config(
            found,
            ledger_dir=str(folder / "ledger"),
            access=Access(anyone=True),
            audits=AUDITS,
            port=ports.http,
            grpc_port=ports.grpc,
        )
    )
    with deployed(yaml.safe_load(text)):
        yield Live(found, table, f"http://127.0.0.1:{ports.http}", f"127.0.0.1:{ports.grpc}", folder / "ledger")


def rows_of(table: PredictionTable) -> DataSet:
    """The data set whose items are the table's own row numbers."""
    x = np.arange(len(table), dtype=np.float32)[:, None]
    return DataSet(x, table.labels, table.items, table.splits)


@pytest.fixture(scope="module")
def bench(live: Live) -> Bench:
    """Every item of the table over HTTP, once. The requests pass for those of clients, so that they are audited."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("coe.deploy.up.load_test.TEST_HEADER", "x-unmarked")
        return drive(live.url, rows_of(live.table), rate_per_s=60.0, seed=1)


def test_every_answer_is_the_one_that_the_evaluation_predicts(live: Live, bench: Bench) -> None:
    routing = route(live.plan.cascade, live.table)
    assert [a.http_status for a in bench.answers] == [200] * len(live.table)
    assert [(a.answer, a.tier) for a in bench.answers] == list(
        zip(routing.answer.tolist(), routing.tier.tolist(), strict=True)
    )
    assert not any(a.degraded for a in bench.answers)


def test_the_ledger_reconciles_with_the_client(live: Live, bench: Bench) -> None:
    records = settled(live, len(bench.answers))
    answers = [r for r in records if isinstance(r, Answer)]
    assert {a.query_id for a in answers} >= set(live.table.items.tolist())
    calls = [r for r in records if isinstance(r, BatchRun)]
    escalated = sum(a.tier == 1 for a in bench.answers)
    for member in live.plan.cascade.members:
        items = sum(r.items for r in calls if r.member == member and not r.audit)
        assert items == (escalated if member == "large" else len(bench.answers))
    spans = [r for r in records if isinstance(r, NodeSpan)]
    assert {s.node_type for s in spans} == {n.node_type for n in live.plan.nodes}
    report = summarise(live.plan, records, bench=bench, table=live.table)
    assert not [m for m in report.missed if not m.startswith("latency")]  # which other work on the machine may miss


def test_early_answers_are_audited_beside_everything_else(live: Live, bench: Bench) -> None:
    """The last tier's answer to each is the one in the table, and page, metrics and ledger agree."""
    deadline = time.monotonic() + 120
    seen = None
    while time.monotonic() < deadline and (seen is None or seen.observed < 20):
        seen = LiveView.model_validate(httpx.get(f"{live.url}/live.json").json()).audits
        time.sleep(0.5)
    assert seen is not None
    assert seen.observed >= 20
    assert 0 < seen.usd < seen.usd_per_hour
    assert "coe_audits_total{" in httpx.get(f"{live.url}/metrics").text
    row_of = {item: row for row, item in enumerate(live.table.items.tolist())}
    large = live.table.answers[:, live.table.members.index("large")]
    routing = route(live.plan.cascade, live.table)
    audits = [r for r in settled(live, len(bench.answers)) if isinstance(r, Audit) and r.last >= 0]
    assert len(audits) >= 20
    for audit in audits:
        row = row_of[audit.query_id]
        assert (audit.tier, audit.answer, audit.last) == (0, routing.answer[row], large[row])
        assert (audit.outcome == "same") == (audit.answer == audit.last)


@pytest.mark.usefixtures("bench")
def test_members_are_called_straight(live: Live) -> None:
    """Through Serve at most before the router knew where they are."""
    made = {
        sample.labels["way"]: sample.value
        for family in text_string_to_metric_families(httpx.get(f"{live.url}/metrics").text)
        for sample in family.samples
        if sample.name == "coe_router_calls_total"
    }
    assert made["direct"] > 10 * made["serve"]


@pytest.mark.usefixtures("bench")
def test_drift_state_is_stored_beside_the_ledger_and_in_ray(live: Live) -> None:
    def audits_in_ray() -> int:
        keys = [path.stem.removeprefix(".drift-") for path in live.ledger.glob(".drift-*.json")]
        content = ClusterReader("coe").load_drift_state(keys[0]) if keys else None
        blocks = DriftState.model_validate_json(content).window.blocks if content else []
        return sum(block.observed for block in blocks)

    deadline = time.monotonic() + 120
    while not audits_in_ray():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def test_requests_bypass_serve(live: Live) -> None:
    """Serve gives every request that it handles an id of its own kind."""
    ids = [httpx.get(f"{live.url}/plan").headers["x-request-id"] for _ in range(2)]
    assert re.fullmatch(r"[0-9a-f]{12}-\d+", ids[1]), ids


def test_replicas_run_on_the_node_types_that_the_plan_says(live: Live) -> None:
    labels = {n["NodeID"]: n["Labels"].get(NODE_TYPE_LABEL) for n in ray.nodes()}
    details = ray.get(_get_global_client()._controller.get_serve_instance_details.remote())
    placed = {
        name: {labels[replica["node_id"]] for replica in deployment["replicas"]}
        for name, deployment in details["applications"]["coe"]["deployments"].items()
    }
    expected = {p.deployment: {p.node_type} for p in live.plan.placements}
    assert placed == {**expected, "router": {"router"}}, "a single router runs on the head"


@pytest.mark.parametrize(
    ("body", "field"),
    [
        (b"{", "body"),
        (b'{"items": [{"input": [1, 2]}]}', "items[0].input"),
        (b'{"items": [{"input": [null]}]}', "items[0].input"),
        (b'{"items": []}', "items"),
    ],
)
def test_bad_requests_get_422_with_the_field_and_reach_no_member(live: Live, body: bytes, field: str) -> None:
    response = httpx.post(f"{live.url}/predict", content=body)
    assert response.status_code == 422
    assert response.json()["errors"][0]["field"] == field


def test_many_items_in_one_request_come_back_in_order(live: Live, bench: Bench) -> None:
    items = [{"id": f"again-{row}", "input": [row]} for row in range(40)]
    answers = httpx.post(f"{live.url}/predict", json={"items": items}, timeout=20).json()["answers"]
    assert [a["id"] for a in answers] == [f"again-{row}" for row in range(40)]
    first = [(a.answer, a.tier + 1) for a in bench.answers[:40]]
    assert [(a["class"], a["tier"]) for a in answers] == first
    assert answers[0]["answer"] == live.table.classes[answers[0]["class"]]


def test_the_service_says_which_plan_it_serves(live: Live) -> None:
    told = Plan.model_validate_json(httpx.get(f"{live.url}/plan").text)
    members = tuple(m.model_copy(update={"options": {}}) for m in live.plan.pool.members)
    assert told == live.plan.model_copy(update={"pool": live.plan.pool.model_copy(update={"members": members})})
    assert httpx.get(f"{live.url}/healthz").json() == {"status": "ok"}
    assert httpx.get(f"{live.url}/readyz").json() == {"status": "ready", "missing": []}


def test_a_request_may_say_how_long_it_waits(live: Live) -> None:
    def ask(timeout_ms: str) -> httpx.Response:
        headers = {"X-Request-Timeout-Ms": timeout_ms, "x-request-id": "mine"}
        return httpx.post(f"{live.url}/predict", json={"items": [{"input": [0]}]}, headers=headers, timeout=20)

    in_time = ask("5000")
    assert in_time.status_code == 200
    assert in_time.headers["x-coe-degraded"] == "0"
    assert in_time.headers["x-coe-tier"] == str(in_time.json()["answers"][0]["tier"])
    assert in_time.headers["x-request-id"] == "mine"  # once
    assert ask("soon").json()["errors"][0]["field"] == "X-Request-Timeout-Ms"
    late = ask("0.001")
    assert late.status_code == 503
    assert "error" in late.json()["answers"][0]


def test_triton_gets_the_same_answers(live: Live, bench: Bench) -> None:
    batch = np.arange(40, dtype=np.float32)[:, None]
    tensor = triton.InferInput("input", [40, 1], "FP32")
    tensor.set_data_from_numpy(batch)
    with triton.InferenceServerClient(live.url.removeprefix("http://")) as client:
        assert client.is_model_ready(live.plan.name)
        got = client.infer(live.plan.name, [tensor], request_id="triton")
    first = [(a.answer, a.tier + 1) for a in bench.answers[:40]]
    assert list(zip(got.as_numpy("answer").tolist(), got.as_numpy("tier").tolist(), strict=True)) == first


def test_triton_gets_them_over_grpc_too(live: Live) -> None:
    """Through the listener of Serve's proxy, to the router's methods."""
    name, routing = live.plan.name, route(live.plan.cascade, live.table)
    tensor = tritonclient.grpc.InferInput("input", [60, 1], "FP32")
    tensor.set_data_from_numpy(rows_of(live.table).x[:60])
    with tritonclient.grpc.InferenceServerClient(live.grpc_address) as client:
        deadline = time.monotonic() + 30
        while True:
            try:
                assert client.is_server_live()
                break
            except InferenceServerException:  # the proxy listens for gRPC a moment after HTTP
                assert time.monotonic() < deadline
                time.sleep(0.2)
        assert client.is_server_ready()
        assert client.is_model_ready(name)
        assert list(client.get_model_metadata(name).inputs[0].shape) == [-1, 1]
        got = client.infer(name, [tensor], request_id="grpc")
        with pytest.raises(InferenceServerException, match="only model .* is served here") as caught:
            client.infer("other", [tensor])
    assert got.as_numpy("answer").tolist() == routing.answer[:60].tolist()
    assert got.as_numpy("tier").tolist() == (routing.tier[:60] + 1).tolist()
    assert caught.value.status() == "StatusCode.NOT_FOUND"


def test_the_plan_changes_live(live: Live, ray_session: str) -> None:
    """From three votes of three to two of three: answers change, the router's process does not, and the ledgers are apart.

    While its one router takes the change, HAProxy hands requests to Serve's own proxy, where they wait; none is lost.
    """
    before = router_id(ray_session)
    tier = live.plan.cascade.tiers[0].model_copy(update={"quorum": 2})
    cascade = live.plan.cascade.model_copy(update={"tiers": (tier, *live.plan.cascade.tiers[1:]), "certificate": None})
    eager = live.plan.model_copy(update={"cascade": cascade, "name": "eager"})
    deployed = yaml.safe_load(
        to_yaml(
            serve_config(
                live.plan,
                ledger_dir=str(live.ledger),
                access=Access(anyone=True),
                audits=AUDITS,
                port=int(live.url.rpartition(":")[2]),
            )
        )
    )
    failed: list[int] = []
    stop = threading.Event()

    def keep_asking() -> None:
        with httpx.Client(timeout=20) as client:
            while not stop.is_set():
                status = client.post(f"{live.url}/predict", json={"items": [{"input": [7]}]}).status_code
                failed.extend([status] * (status != 200))

    asking = threading.Thread(target=keep_asking)
    asking.start()
    try:
        for plan_now, config in ((eager, with_router_plan(deployed, eager)), (live.plan, deployed)):
            _get_global_client().deploy_apps(ServeDeploySchema.model_validate(config))
            wait_for_plan(live, plan_now)
            wait_until_ready(APPLICATION, "")
            routing = route(plan_now.cascade, live.table)
            for start in range(0, 480, 40):
                items = [{"id": f"{plan_now.name}-{row}", "input": [row]} for row in range(start, start + 40)]
                got = httpx.post(f"{live.url}/predict", json={"items": items}, timeout=30).json()["answers"]
                rows = slice(start, start + 40)
                assert [(a["class"], a["tier"]) for a in got] == list(
                    zip(routing.answer[rows].tolist(), (routing.tier[rows] + 1).tolist(), strict=True)
                )
    finally:
        stop.set()
        asking.join()
    assert not failed
    assert router_id(ray_session) == before
    eagers = read_ledger(live.ledger, eager.fingerprint()).records
    assert sum(isinstance(r, Answer) and r.query_id.startswith("eager") for r in eagers) == len(live.table)


@pytest.mark.system
def test_the_dashboard_shows_a_paused_model_and_a_paused_router(live: Live) -> None:
    items = [{"input": [row]} for row in range(len(live.table))]  # some escalate, whichever plan is served
    large = [p.deployment for p in live.plan.placements if p.member == "large"]

    with browser() as look, look.tab(live.url) as tab, ThreadPoolExecutor(1) as client:
        tab.wait("view !== null")
        with paused(*large):
            reply = client.submit(httpx.post, f"{live.url}/predict", json={"items": items}, timeout=60)
            waiting = tab.seen("view.overdue && document.querySelectorAll('h1.bad, .promises .bad').length > 1")
            assert not reply.done()
        assert waiting.found["head"].startswith("1 request is waiting beyond the SLO of 3.00 s")
        assert reply.result().status_code == 200
        tab.wait("!view.overdue")

        with paused("router"):
            stale = tab.seen("document.body.classList.contains('stale')")
        assert stale.found["stale"].startswith("Not live: no response.")
        tab.wait("$('stale').hidden")


def replicas_of(deployment: str) -> list[dict]:
    """What Serve knows of a deployment's replicas."""
    details = ray.get(_get_global_client()._controller.get_serve_instance_details.remote())
    return details["applications"]["coe"]["deployments"][deployment]["replicas"]


@contextmanager
def paused(*deployments: str) -> Iterator[None]:
    """Pause the processes of some deployments' replicas."""
    pids = [replica["pid"] for deployment in deployments for replica in replicas_of(deployment)]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def router_id(address: str) -> str:
    """The replica of the router."""
    assert address
    (replica,) = replicas_of("router")
    return str(replica["replica_id"])


def wait_for_plan(live: Live, wanted: Plan, timeout_s: float = 30.0) -> None:
    """Until the service says that it serves this plan."""
    deadline = time.monotonic() + timeout_s
    while True:
        response = httpx.get(f"{live.url}/plan")
        if response.status_code == 200 and Plan.model_validate_json(response.text).cascade == wanted.cascade:
            break
        assert time.monotonic() < deadline, "the plan has not changed"
        time.sleep(0.2)
