"""Items that are rows of a table: the same record, whichever protocol it came by."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import jsonschema
import numpy as np
import orjson
import pytest
import tritonclient.grpc
import tritonclient.http
from hypothesis import given
from hypothesis import strategies as st

from coe.cascade.evaluate import route
from coe.deploy.up.load_test import drive
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet
from coe.io.data.records import RecordReader
from coe.io.web.request_context import UniqueIds
from coe.members.base import make_runner
from coe.members.runners.endpoint_runner import EndpointRunner
from coe.serving.batch_executor import BatchExecutor
from coe.serving.http.predict_api import parsed_items, predict_schema
from coe.serving.http.v2 import tensors as v2
from coe.serving.http.v2.messages import CLASSES
from coe.serving.http.v2.rpc import inference
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import ReplicaConnection
from coe.types import Access, Member
from coe.types.pool import Column
from tests.serving.web_case import NAME, TABLE, Served, planned, served
from tests.support import factories

COLUMNS = (
    Column(name="row", type="int64", example=1),
    Column(name="Air [K]", type="float64", has_gaps=True, example=300.5),
    Column(name="is_new", type="bool", example=True),
    Column(name="city", type="str", has_gaps=True, gaps=("", "NA"), example="Rome"),
    Column(name="since", type="date", example="2024-03-01"),
)
ROWS = 30
RECORDS: list[dict[str, Any]] = [
    {
        "row": row,
        "Air [K]": None if row % 5 == 2 else row / 3,
        "is_new": row % 2 == 0,
        "city": None if row % 7 == 3 else "Z\u00fcrich",
        "since": f"2024-03-{row + 1:02}",
    }
    for row in range(ROWS)
]
X = np.array([[orjson.dumps(record)] for record in RECORDS], dtype=object)
READER = RecordReader(COLUMNS)
MODEL = v2.ServedModel.of(planned(columns=COLUMNS))
EXPECTED = route(planned(columns=COLUMNS).cascade, TABLE).answer[:ROWS].tolist()


@pytest.fixture(scope="module")
def service() -> Iterator[Served]:
    with served(Access(max_items=50), columns=COLUMNS) as running:
        yield running


def test_predict_takes_rows_with_their_columns_in_any_order(service: Served) -> None:
    items = [{"input": dict(reversed(record.items()))} for record in RECORDS]
    told = httpx.post(f"{service.url}/predict", json={"items": items}).json()["answers"]
    assert [answer["class"] for answer in told] == EXPECTED
    data = DataSet(X, TABLE.labels[:ROWS], TABLE.items[:ROWS], TABLE.splits[:ROWS], columns=COLUMNS)
    assert [answer.answer for answer in drive(service.url, data, rate_per_s=300.0, seed=1).answers] == EXPECTED


def city_of(records: list[dict[str, Any]]) -> list[int]:
    """A function as a member."""
    return [int(record["city"] is None) for record in records]


def test_a_replica_gives_its_model_the_same_rows(tmp_path: Path) -> None:
    members = (Member(name="function", runner="callable", model=f"{__name__}:city_of"),)
    pool = factories.pool(classes=2, input_dtype="record", columns=COLUMNS).model_copy(update={"members": members})

    def load() -> Any:
        runner = make_runner(pool.members[0], pool, tmp_path)
        runner.load()
        return partial(BatchExecutor("node").run, runner)

    async def asked() -> Any:
        server = ReplicaServer("r1", "127.0.0.1", load)
        router = ReplicaConnection(await server.address("127.0.0.1"))
        reply = await router.predict(X.astype(np.bytes_))
        router.close()
        await server.close()
        return reply.probs

    assert asyncio.run(asked()).argmax(axis=1).tolist() == city_of(RECORDS)


def test_a_mistake_reaches_no_member(service: Served) -> None:
    before = service.router.asked
    for change, field, rule in (
        ({"city": 8}, "city", "must be a string"),
        ({"is_new": None}, "is_new", "must have a value, because this column has no missing values in the data"),
        ({"citty": "Rome"}, "citty", "is not a column of the data"),
    ):
        response = httpx.post(f"{service.url}/predict", json={"items": [{"input": RECORDS[0] | change}]})
        (error,) = response.json()["errors"]
        assert (response.status_code, error["field"]) == (422, f"items[0].input.{field}")
        assert rule in error["rule"]
    response = httpx.post(f"{service.url}/predict", json={"items": [{"input": [1, 2.5, True, "Rome", "2024-03-01"]}]})
    assert "must be an object with the columns row, Air [K], is_new" in response.text
    assert service.router.asked == before


DATATYPES = {"row": "INT64", "Air [K]": "FP64", "is_new": "BOOL", "city": "BYTES", "since": "BYTES"}


def columns_of(records: list[dict[str, Any]]) -> dict[str, list[Any]]:
    return {name: [record[name] for record in records] for name in DATATYPES}


def as_kserve(records: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """As KServe's `InferInput`s for a DataFrame: flat columns."""
    return [
        {"name": name, "datatype": DATATYPES[name], "shape": [len(records)], "data": cells}
        for name, cells in columns_of(records).items()
    ]


def as_mlserver(records: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """As MLServer's PandasCodec writes one: a second axis, and texts with gaps encoded once more."""
    tensors = []
    for tensor in as_kserve(records):
        tensor |= {"shape": [len(records), 1]}
        if tensor["datatype"] == "BYTES":
            is_whole = all(cell is not None for cell in tensor["data"])
            tensor["parameters"] = {"content_type": "str" if is_whole else "pd_json"}
            tensor["data"] = tensor["data"] if is_whole else [json.dumps(cell) for cell in tensor["data"]]
        tensors.append(tensor)
    return tensors


@pytest.mark.parametrize("write", [as_kserve, as_mlserver])
def test_a_tensor_for_each_column_is_the_same_table(write: Any) -> None:
    request = {"inputs": write(RECORDS), "parameters": {"content_type": "pd"}}
    asked = v2.parsed(json.dumps(request).encode(), None, MODEL, UniqueIds(), 50)
    assert [one[0] for one in asked.items.values()] == X[:, 0].tolist()
    described = jsonschema.Draft202012Validator(v2.request_schema(MODEL, 50))
    assert described.is_valid(request) or write is as_mlserver


@pytest.mark.parametrize("binary", [False, True])
def test_triton_sends_a_tensor_for_each_column(service: Served, binary: bool) -> None:
    whole = [record | {"Air [K]": record["row"] / 4, "city": record["city"] or ""} for record in RECORDS]
    with tritonclient.http.InferenceServerClient(service.address) as client:
        told = client.get_model_metadata(NAME)["inputs"]
        assert {column["name"]: column["datatype"] for column in told} == DATATYPES
        tensors = []
        for name, cells in columns_of(whole).items():
            tensor = tritonclient.http.InferInput(name, [ROWS, 1], DATATYPES[name])
            values = np.array(cells, dtype=object if DATATYPES[name] == "BYTES" else None)
            tensor.set_data_from_numpy(values[:, None], binary_data=binary)
            tensors.append(tensor)
        assert client.infer(NAME, tensors).as_numpy("answer").tolist() == EXPECTED


def test_grpc_has_the_same_columns() -> None:
    message = tritonclient.grpc.service_pb2.ModelInferRequest()
    fields = {"INT64": "int64_contents", "FP64": "fp64_contents", "BOOL": "bool_contents", "BYTES": "bytes_contents"}
    whole = [record for record in RECORDS if None not in record.values()]
    for name, cells in columns_of(whole).items():
        tensor = message.inputs.add(name=name, datatype=DATATYPES[name], shape=[len(whole), 1])
        values = [cell.encode() if isinstance(cell, str) else cell for cell in cells]
        getattr(tensor.contents, fields[DATATYPES[name]]).extend(values)
    ours = CLASSES["ModelInferRequest"].FromString(message.SerializeToString())
    found = [one[0] for one in inference(ours, MODEL, UniqueIds(), 50).items.values()]
    assert found == [orjson.dumps(record) for record in whole]


CELLS = st.one_of(st.none(), st.booleans(), st.integers(-(2**64), 2**64), st.floats(), st.text(max_size=3))


@given(st.dictionaries(st.sampled_from(["row", "Air [K]", "is_new", "city", "since", "other"]), CELLS))
def test_what_the_schema_allows_is_taken(change: dict[str, Any]) -> None:
    """The parser takes more, such as numbers as texts, and raises one kind of error."""
    body = {"items": [{"input": RECORDS[0] | change}]}
    finite = all(not isinstance(cell, float) or np.isfinite(cell) for cell in change.values())
    schema = predict_schema((1,), 5, columns=COLUMNS)
    described = finite and jsonschema.Draft202012Validator(schema).is_valid(body)
    if "since" in change:
        described = False  # schemas do not say what a date is
    text = json.dumps(body).encode()
    if not described:
        with suppress(InvalidInput):
            parsed_items(text, (1,), UniqueIds(), records=READER)
        return
    (found,) = parsed_items(text, (1,), UniqueIds(), records=READER).values()
    assert READER.record("item", orjson.loads(found[0].item())) == found[0]


# --- Members behind an endpoint ---------------------------------------------------------------------------------------


def endpoint_of(url: str, columns: tuple[Column, ...]) -> EndpointRunner:
    member = Member(name="far", runner="endpoint", options={"url": url})
    pool = factories.pool(classes=5, input_dtype="record", columns=columns).model_copy(update={"members": (member,)})
    return EndpointRunner(member, pool, Path())


def test_a_member_behind_an_endpoint_gets_the_same_rows(service: Served) -> None:
    runner = endpoint_of(f"{service.url}/v2/models/{NAME}", COLUMNS)
    runner.load()
    assert runner.predict(X).argmax(axis=1).tolist() == EXPECTED
    runner.close()


def test_an_endpoint_that_does_not_describe_itself_gets_a_data_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    """Read as MLServer's PandasCodec reads it."""
    found: list[dict[str, Any]] = []

    def mlserver(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, json={"name": "m", "inputs": [], "outputs": []})
        body = json.loads(request.content)
        assert body["parameters"] == {"content_type": "pd"}
        columns = {}
        for tensor in body["inputs"]:
            is_encoded = (tensor.get("parameters") or {}).get("content_type") == "pd_json"
            assert tensor["shape"] == [ROWS, 1]
            columns[tensor["name"]] = [json.loads(cell) if is_encoded else cell for cell in tensor["data"]]
        found.extend(dict(zip(columns, cells, strict=True)) for cells in zip(*columns.values(), strict=True))
        output = {"name": "predict", "shape": [ROWS, 1], "datatype": "INT64", "data": [1] * ROWS}
        return httpx.Response(200, json={"outputs": [output]})

    monkeypatch.setattr(httpx, "HTTPTransport", lambda **_: httpx.MockTransport(mlserver))
    runner = endpoint_of("http://far/v2/models/m", COLUMNS)
    runner.load()
    assert runner.predict(X).argmax(axis=1).tolist() == [1] * ROWS
    assert found == RECORDS


def test_a_model_of_one_tensor_gets_numbers_and_no_texts(monkeypatch: pytest.MonkeyPatch) -> None:
    def triton(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            inputs = [{"name": "x", "datatype": "FP32", "shape": [-1, 3]}]
            return httpx.Response(200, json={"name": "m", "inputs": inputs, "outputs": []})
        (tensor,) = json.loads(request.content)["inputs"]
        rows = np.array(tensor["data"], dtype=np.float64).reshape(tensor["shape"])
        output = {"name": "y", "shape": [ROWS], "datatype": "INT64", "data": np.isnan(rows[:, 1]).astype(int).tolist()}
        return httpx.Response(200, json={"outputs": [output]})

    monkeypatch.setattr(httpx, "HTTPTransport", lambda **_: httpx.MockTransport(triton))
    numbers = [{name: record[name] for name in ("row", "Air [K]", "is_new")} for record in RECORDS]
    runner = endpoint_of("http://far/v2/models/m", COLUMNS[:3])
    runner.load()
    answers = runner.predict(np.array([[orjson.dumps(record)] for record in numbers], dtype=object)).argmax(axis=1)
    assert answers.tolist() == [int(record["Air [K]"] is None) for record in RECORDS]
    with pytest.raises(
        InvalidInput, match="input 'x' takes all columns as numbers, but some are strings, got city, since"
    ):
        endpoint_of("http://far/v2/models/m", COLUMNS).load()
