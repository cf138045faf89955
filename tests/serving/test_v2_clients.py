"""The Open Inference Protocol with the clients of KServe and MLServer: requests recorded from KServe 0.21 and MLServer 1.7.1."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import httpx
import numpy as np
import pytest

from coe.serving.http.v2 import tensors
from coe.serving.http.v2.messages import CLASSES
from coe.serving.http.v2.rpc import parsed
from tests.serving.web_case import NAME, Served, item, planned, served

ITEM = np.array([item(3)], dtype=np.float32)
FLAT = {"name": "input", "shape": [1, 2, 2], "data": ITEM.ravel().tolist()}
NP = {"content_type": "np"}
KSERVE = {"id": "045bd979-317c-48e9-bfa4-dd86ad959b32", "model_name": NAME}


@pytest.fixture(scope="module")
def service() -> Iterator[Served]:
    with served() as running:
        yield running


@pytest.fixture(scope="module")
def texts() -> Iterator[Served]:
    with served(is_text=True) as running:
        yield running


def answer(service: Served, body: bytes | dict[str, Any], **headers: str) -> Any:
    """The label of one item."""
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    named = {key.replace("_", "-"): value for key, value in headers.items()}
    response = httpx.post(f"{service.url}/v2/models/{NAME}/infer", content=content, headers=named)
    assert response.status_code == 200, response.text
    return response.json()["outputs"][0]["data"]


@pytest.fixture(scope="module")
def expected(service: Served) -> Any:
    """The answer of the service's own protocol."""
    response = httpx.post(f"{service.url}/predict", json={"items": [{"input": item(3)}]})
    return [response.json()["answers"][0]["answer"]]


@pytest.mark.parametrize(
    "body",
    [
        {**KSERVE, "inputs": [{**FLAT, "datatype": "FP64"}]},
        {"inputs": [{**FLAT, "datatype": "FP64", "parameters": NP}]},
        {"parameters": NP, "inputs": [{**FLAT, "name": "input-1", "datatype": "FP32", "parameters": NP}]},
        {"id": None, "parameters": None, "outputs": None, "inputs": [{**FLAT, "datatype": "FP32", "parameters": None}]},
        {"id": "", "parameters": {"priority": 2}, "inputs": [{**FLAT, "datatype": "FP32"}]},
    ],
    ids=["KServe", "MLServer's input codec", "MLServer's request codec", "nulls", "an empty id and Triton's priority"],
)
def test_requests_of_other_clients_are_answered(service: Served, expected: Any, body: dict[str, Any]) -> None:
    assert answer(service, body) == expected


@pytest.mark.parametrize("datatype", ["FP32", "FP64", "FP16"])
def test_kserve_in_binary(service: Served, expected: Any, datatype: str) -> None:
    data = ITEM.astype({"FP32": "<f4", "FP64": "<f8", "FP16": "<f2"}[datatype]).tobytes()
    tensor = {"name": "input", "shape": [1, 2, 2], "datatype": datatype, "parameters": {"binary_data_size": len(data)}}
    head = json.dumps({**KSERVE, "inputs": [tensor]}).encode()
    assert answer(service, head + data, Inference_Header_Content_Length=str(len(head))) == expected


@pytest.mark.parametrize("shape", [[1], [1, 1]])
def test_texts_may_be_a_list(texts: Served, expected: Any, shape: list[int]) -> None:
    tensor = {"name": "input", "shape": shape, "datatype": "BYTES", "parameters": {"content_type": "str"}}
    assert answer(texts, {"inputs": [{**tensor, "data": ["hello 3"]}]}) == expected


@pytest.mark.parametrize("is_raw", [True, False], ids=["raw", "listed"])
@pytest.mark.parametrize(
    ("datatype", "dtype", "contents"),
    [("FP32", "<f4", "fp32_contents"), ("FP64", "<f8", "fp64_contents"), ("INT32", "<i4", "int_contents"),
     ("INT64", "<i8", "int64_contents")],
)  # fmt: skip
def test_kserve_over_grpc(datatype: str, dtype: str, contents: str, is_raw: bool) -> None:
    """Its client writes the size of raw tensors into their parameters."""
    values = np.array([3, 0, 5, -1], dtype=dtype)
    request = CLASSES["ModelInferRequest"](model_name=NAME)
    tensor = request.inputs.add(name="input", datatype=datatype, shape=[1, 2, 2])
    if is_raw:
        tensor.parameters["binary_data_size"].int64_param = values.nbytes
        request.raw_input_contents.append(values.tobytes())
    else:
        getattr(tensor.contents, contents).extend(values.tolist())
    found = parsed(request.SerializeToString(), tensors.ServedModel.of(planned()), iter(["a"]), 5)
    assert found.items["a"].tolist() == [[3.0, 0.0], [5.0, -1.0]]
    assert found.items["a"].dtype == np.float32
