"""Calls with Python values, compared with the same requests over HTTP. No Ray."""

from __future__ import annotations

import asyncio
import io
import json
import logging
import pickle
import time

import httpx
import numpy as np
import pandas as pd
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from PIL import Image

from coe.errors import InvalidInput, NotAnswered
from coe.io.storage import files
from coe.io.web.access import AccessPolicy
from coe.io.web.tokens import token_entry
from coe.router.queries import Overloaded
from coe.serving.http.handle_api import HandleApi
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.serving.tracing import TracedHandleApi
from coe.types import Access, BearerTokens
from coe.types.pool import Column
from coe.types.records import Answer
from tests.serving.web_case import FakeRouter, item, items, planned

COLUMNS = (
    Column(name="age", type="int64"),
    Column(name="income", type="float64", has_gaps=True),
    Column(name="since", type="datetime64[us]", has_gaps=True),
)
ROWS = [{"age": 41, "income": None, "since": "2024-03-01"}, {"age": 7, "income": 1.5, "since": None}]
FRAME = pd.DataFrame({"since": pd.to_datetime(["2024-03-01", None]), "age": [41, 7], "income": [np.nan, 1.5]})
NUMPY_ROWS = [
    {"age": np.int64(41), "income": pd.NA, "since": np.datetime64("2024-03-01T00:00:00.000000000")},
    {"age": np.uint8(7), "income": np.float32(1.5), "since": np.datetime64("NaT", "ns")},
]
NUMBERS = [item(0), item(1)]
TEXTS = ["question 3", "Frage 4 ü"]


class Endpoints:
    """One service, reachable by a handle call and over HTTP."""

    def __init__(self, plan=None, access=None, *, has_models=True):
        plan = plan or planned()
        access = access or Access(anyone=True)
        self.router = FakeRouter(plan)
        self.queued = []
        self.team_queries = []
        self.service = Service(plan, access, self.router.ask if has_models else self._enqueue, lambda: True, list)
        self.policy = AccessPolicy(access, time.monotonic, lambda *counted: self.team_queries.append(counted))
        self.api = HandleApi(self.service, self.policy, logging.getLogger("handle-test"), time.monotonic)

    async def _enqueue(self, queries, _timeout_s):
        self.queued.append([(array.dtype, array.tolist()) for array in queries.values()])
        return [Answer(name, 0.0, 0.0, 0, 1, 1.0, False) for name in queries]

    def call(self, *args, **options):
        return self._run(self.api.predict(*args, **options))

    def post(self, query="", **request):
        transport = httpx.ASGITransport(application(self.service))
        return self._run(httpx.AsyncClient(transport=transport).post(f"http://localhost/predict{query}", **request))

    def _run(self, request):
        async def run():
            try:
                return await request
            finally:
                await self.router.stop()

        return asyncio.run(run())


def body_of(inputs):
    return {"items": [{"input": value} for value in inputs]}


@pytest.mark.parametrize(
    ("kind", "argument", "inputs"),
    [
        pytest.param({}, NUMBERS, NUMBERS, id="lists"),
        pytest.param({}, items(2), NUMBERS, id="array"),
        pytest.param({}, tuple(items(2).astype(np.float64)), NUMBERS, id="tuple-of-arrays"),
        pytest.param({}, body_of(items(2)), NUMBERS, id="body-with-arrays"),
        pytest.param({}, body_of(NUMBERS)["items"], NUMBERS, id="items-of-a-body"),
        pytest.param({"is_text": True}, TEXTS, TEXTS, id="texts"),
        pytest.param({"is_text": True}, np.array(TEXTS)[:, None], TEXTS, id="column-of-texts"),
        pytest.param({"is_text": True}, pd.Series(TEXTS, index=[5, 3]), TEXTS, id="series"),
        pytest.param({"columns": COLUMNS}, ROWS, ROWS, id="rows"),
        pytest.param({"columns": COLUMNS}, NUMPY_ROWS, ROWS, id="rows-of-numpy-values"),
        pytest.param({"columns": COLUMNS}, FRAME, ROWS, id="dataframe"),
        pytest.param({"columns": COLUMNS}, [row for _, row in FRAME.iterrows()], ROWS, id="rows-of-a-dataframe"),
        pytest.param(
            {"columns": (Column(name="input", type="str"),)}, [{"input": "a"}], [{"input": "a"}], id="column-input"
        ),
    ],
)
def test_models_get_the_same_items_as_over_http(kind, argument, inputs):
    endpoints = Endpoints(planned(**kind), has_models=False)

    endpoints.call(argument)
    endpoints.post(json=body_of(inputs))

    by_handle, by_http = endpoints.queued
    assert by_handle == by_http


@pytest.mark.parametrize(
    "inputs", [{"input_dtype": "picture", "input_shape": (1,)}, {"is_pixels": True, "input_shape": (3, 2, 2)}]
)
def test_image_files_are_passed_as_bytes(inputs):
    plan = planned().model_copy(update={"pool": planned().pool.model_copy(update=inputs)})
    endpoints = Endpoints(plan, has_models=False)
    file = io.BytesIO()
    Image.new("RGB", (2, 2), (255, 0, 51)).save(file, "PNG")

    endpoints.call([file.getvalue()])
    endpoints.post(content=file.getvalue())

    by_handle, by_http = endpoints.queued
    assert by_handle == by_http


def test_response_is_the_body_of_http():
    body = {"items": [{"id": f"row-{row}", "input": item(row)} for row in range(30)]}

    by_handle = Endpoints().call(body, probabilities=True)

    assert by_handle == Endpoints().post("?probabilities=1", json=body).json()


def test_details_and_timeout_are_honored():
    endpoints = Endpoints()

    (answer,) = endpoints.call([item(0)], details=True, timeout_s=5)["answers"]

    assert answer["usd"] > 0
    assert endpoints.router.waited_s == [5.0]


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        pytest.param({}, body_of([]), id="no-items"),
        pytest.param({}, body_of([[1, 2]]), id="shape"),
        pytest.param({}, body_of([[[1, 2], [3, float("nan")]]]), id="nan"),
        pytest.param({}, body_of([item(0)] * 4), id="too-many"),
        pytest.param({}, {"items": [item(0)]}, id="bare-input-in-a-body"),
        pytest.param({}, {"items": [{"input": item(0), "label": 1}]}, id="unknown-key"),
        pytest.param({}, {"items": [{"id": "a", "input": item(0)}] * 2}, id="same-id"),
        pytest.param({}, {"inputs": []}, id="no-key-items"),
        pytest.param({"is_text": True}, body_of([""]), id="empty-text"),
        pytest.param({"columns": COLUMNS}, body_of([{"age": 1, "income": float("inf")}]), id="infinite-cell"),
        pytest.param({"columns": COLUMNS}, body_of([{"age": 1, "incom": 2}]), id="unknown-column"),
    ],
)
def test_invalid_call_has_the_problems_of_http(kind, body):
    endpoints = Endpoints(planned(**kind), Access(anyone=True, max_items=3))

    with pytest.raises(InvalidInput) as raised:
        endpoints.call(body)

    problems = [{"field": p.where, "rule": p.rule, "found": p.found} for p in raised.value.problems]
    assert problems == endpoints.post(content=json.dumps(body)).json()["errors"]
    assert endpoints.router.asked == 0


@pytest.mark.parametrize("kind", [{}, {"is_text": True}, {"columns": COLUMNS}], ids=["numbers", "texts", "rows"])
@pytest.mark.parametrize(
    "argument", ["one text", None, np.float32(1), [object()], [b"bytes"], {1: 2}, [{1: 2}], [{"input": 1, 2: 3}]]
)
def test_values_that_are_no_items_are_invalid(kind, argument):
    with pytest.raises(InvalidInput):
        Endpoints(planned(**kind)).call(argument)


@pytest.mark.parametrize("timeout_s", [0, float("nan"), "1", True])
def test_timeout_must_be_a_positive_number(timeout_s):
    with pytest.raises(InvalidInput, match="timeout_s"):
        Endpoints().call(NUMBERS, timeout_s=timeout_s)


def test_overload_reaches_the_caller_with_its_retry_time():
    endpoints = Endpoints()
    endpoints.router.fault = Overloaded(2.5)

    with pytest.raises(NotAnswered) as raised:
        endpoints.call(NUMBERS)

    error = pickle.loads(pickle.dumps(raised.value))
    assert error.status == 503
    assert error.retry_after_s == 2.5


def test_unanswered_items_raise_with_the_answers():
    endpoints = Endpoints()
    endpoints.router.down = set(planned().cascade.members)

    with pytest.raises(NotAnswered) as raised:
        endpoints.call([{"id": "a", "input": item(0)}])

    (answer,) = raised.value.answers
    assert answer.pop("detail").startswith("Cause: large raised")
    assert answer == {"id": "a", "error": "no model answered", "cause": "model_failed:large"}


def test_token_is_required_and_names_the_team(tmp_path, caplog):
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("anna", "secret"),)))
    endpoints = Endpoints(access=Access(tokens=str(tmp_path / "tokens.yaml")))
    caplog.set_level(logging.INFO, "handle-test")

    for token in (None, "wrong"):
        with pytest.raises(InvalidInput, match="token"):
            endpoints.call(NUMBERS, token=token)
    endpoints.call(NUMBERS, token="secret")

    lines = [json.loads(record.message) for record in caplog.records]
    assert [(line["client"], line["status"]) for line in lines] == [("cluster", 401), ("cluster", 401), ("anna", 200)]
    assert [(team, queries) for team, queries, _ in endpoints.team_queries] == [("anna", 2)]


def test_rate_limit_applies_without_tokens():
    endpoints = Endpoints(access=Access(requests_per_s=0.001, burst=1))
    endpoints.call(NUMBERS)

    with pytest.raises(NotAnswered) as raised:
        endpoints.call(NUMBERS)

    assert raised.value.status == 429
    assert raised.value.retry_after_s > 900


def test_invalid_call_frees_its_place_among_the_requests_in_flight():
    endpoints = Endpoints(access=Access(requests_at_once=1))

    with pytest.raises(InvalidInput):
        endpoints.call([])

    assert len(endpoints.call(NUMBERS)["answers"]) == 2


def test_traced_call_has_a_span_without_inputs():
    exporter = InMemorySpanExporter()
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    endpoints = Endpoints()
    tracer = provider.get_tracer("coe")
    endpoints.api = TracedHandleApi(endpoints.service, endpoints.policy, None, time.monotonic, tracer=tracer)

    with pytest.raises(InvalidInput, match="private"):
        endpoints.call(["private"])

    (span,) = exporter.get_finished_spans()
    assert span.name == "predict"
    assert "private" not in span.to_json()


@pytest.mark.parametrize("is_test", [True, False])
def test_a_call_can_be_marked_as_test_traffic(is_test):
    endpoints = Endpoints()
    endpoints.call(NUMBERS, test=is_test)

    assert endpoints.router.test_requests == is_test
