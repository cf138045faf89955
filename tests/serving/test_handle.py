"""The cascade called through a Serve handle on a real cluster, by a driver and by the guide's deployment."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

import httpx
import numpy as np
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families
from ray import serve

from coe.cascade.evaluate import route
from coe.deploy.build import APPLICATION, serve_config
from coe.errors import InvalidInput, NotAnswered
from coe.io.storage.files import to_yaml, write_predictions
from coe.types import Access
from coe.types.records import Answer, BatchRun
from tests.serving.service_case import Live, settled, table_plan
from tests.support import factories

pytestmark = pytest.mark.serving

GUIDE = Path(__file__).parents[2] / "docs/api/http.md"
ROWS = np.arange(40, dtype=np.float32)[:, None]
BURST = 20
TRANSPORTS = pytest.mark.parametrize("by_reference", [True, False], ids=["default", "throughput-optimized"])


@pytest.fixture(scope="module")
def live(deployed, ports, test_fleet, tmp_path_factory):
    folder = tmp_path_factory.mktemp("handle")
    table = factories.table(n=480)
    write_predictions(folder / "predictions.npz", table)
    plan = table_plan(table, folder / "predictions.npz", test_fleet)
    access = Access(anyone=True, requests_per_s=0.001, burst=BURST)
    config = serve_config(plan, ledger_dir=str(folder / "ledger"), access=access, port=ports.http, grpc_port=ports.grpc)

    with deployed(yaml.safe_load(to_yaml(config))):
        yield Live(plan, table, f"http://127.0.0.1:{ports.http}", "", folder / "ledger")


@pytest.fixture(scope="module")
def preprocess_url(live):
    """Run the example of the guide as printed."""
    blocks = re.findall(r"```python\n(.*?)```", GUIDE.read_text(encoding="utf-8"), flags=re.DOTALL)
    (example,) = [block for block in blocks if "get_app_handle" in block]
    try:
        exec(example, {"APPLICATION": APPLICATION, "__name__": "__main__"})
        yield f"{live.url}/raw"
    finally:
        serve.delete("preprocess")


def handle(by_reference):
    return serve.get_app_handle(APPLICATION).options(_by_reference=by_reference)


def without_ids(body):
    return [{key: value for key, value in answer.items() if key != "id"} for answer in body["answers"]]


def ledger_lines(records, body):
    """Return the ledger's lines for the items of a response, without their ids and times.

    Only the answering tier's votes stay, since a tier escalates without awaiting its slower voters.
    """
    by_id = {record.query_id: record for record in records if isinstance(record, Answer)}
    lines = [by_id[answer["id"]] for answer in body["answers"]]
    return [line._replace(query_id="", arrival_s=0, done_s=0, votes=line.votes.split("|")[-1]) for line in lines]


def items_by_model(records):
    counts = Counter()
    for record in records:
        if isinstance(record, BatchRun):
            counts[record.member] += record.items
    return counts


def test_deployment_in_the_guide_gets_the_answers_and_ledger_lines_of_http(live, preprocess_url):
    body = {"items": [{"input": row} for row in ROWS.tolist()]}
    by_http = httpx.post(f"{live.url}/predict", json=body, timeout=60).json()
    by_handle = httpx.post(preprocess_url, json=(255 * ROWS).tolist(), timeout=60).json()

    offline = route(live.plan.cascade, live.table)
    assert [answer["class"] for answer in by_handle["answers"]] == offline.answer[: len(ROWS)].tolist()
    assert without_ids(by_handle) == without_ids(by_http)

    records = settled(live, 2 * len(ROWS))
    escalated = int(offline.tier[: len(ROWS)].sum())
    expected_items = {model: 2 * len(ROWS) for model in live.plan.cascade.tiers[0].members} | {"large": 2 * escalated}
    assert ledger_lines(records, by_handle) == ledger_lines(records, by_http)
    assert items_by_model(records) == expected_items

    families = text_string_to_metric_families(httpx.get(f"{live.url}/metrics").text)
    requests = [sample.value for family in families for sample in family.samples if sample.name == "coe_requests_total"]
    assert sum(requests) == 2 * len(ROWS)


def test_deployment_in_the_guide_catches_invalid_input(preprocess_url):
    response = httpx.post(preprocess_url, json=[[1, 2]], timeout=60)

    assert response.status_code == 422
    assert response.json() == {"errors": ["items[0].input: must have shape (1,), got (2,)"]}


@TRANSPORTS
def test_answers_and_errors_arrive_by_both_transports(live, by_reference):
    predict = handle(by_reference).predict

    answers = predict.remote(ROWS).result(timeout_s=60)["answers"]
    with pytest.raises(InvalidInput) as raised:
        predict.remote([[1, 2]]).result(timeout_s=60)

    assert [answer["class"] for answer in answers] == route(live.plan.cascade, live.table).answer[: len(ROWS)].tolist()
    assert raised.value.problems[0].where == "items[0].input"


def test_rate_limit_can_be_caught_by_every_caller(preprocess_url):
    """This uses up the limit of all handle calls, so it comes last."""
    responses = [httpx.post(preprocess_url, json=[[0]], timeout=60) for _ in range(BURST + 1)]

    assert responses[-1].status_code == 429
    assert responses[-1].json()["retry_after_s"] > 0
    for by_reference in (True, False):
        with pytest.raises(NotAnswered) as raised:
            handle(by_reference).predict.remote(ROWS).result(timeout_s=60)
        assert raised.value.status == 429
