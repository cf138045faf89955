"""The runner of the Open Inference Protocol: asks a real service, and reads what Triton and KServe may answer."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.errors import InvalidInput, Unavailable
from coe.io.data.tensor_bytes import decoded, encoded
from coe.members.base import make_runner
from coe.members.runners.endpoint_runner import EndpointRunner
from coe.types import Access, Member, Pool
from tests.serving.web_case import NAME, SHAPE, TABLE, Served, items, planned, served

CLASSES = ("c", "a", "b")
X = np.random.default_rng(0).normal(size=(20, 4)).astype(np.float32)
LOGITS = X[:, :3] * 3
PROBS = np.exp(LOGITS) / np.exp(LOGITS).sum(axis=1, keepdims=True)


@pytest.fixture(scope="module", params=[False, True], ids=["numbers", "texts"])
def service(request: pytest.FixtureRequest) -> Iterator[Served]:
    with served(Access(max_items=50), is_text=request.param) as running:
        running.is_text = request.param  # type: ignore[attr-defined]
        yield running


def test_a_cascade_can_be_a_member_of_another(service: Served) -> None:
    is_text = service.is_text  # type: ignore[attr-defined]
    member = Member(name="m", runner="triton", options={"url": f"{service.url}/v2/models/{NAME}"})
    shape: dict[str, Any] = {"input_shape": (1,), "input_dtype": "text"} if is_text else {"input_shape": SHAPE}
    pool = Pool(classes=TABLE.classes[::-1], members=(member,), **shape)
    runner = make_runner(member, pool, Path())
    runner.load()
    batch = np.array([[f"größe {row}"] for row in range(40)]) if is_text else items(40)
    found = runner.predict(batch).argmax(axis=1)
    runner.close()
    said = [pool.classes[n] for n in found]
    assert said == [TABLE.classes[n] for n in route(planned().cascade, TABLE).answer[:40]]


class Endpoint:
    """A server without the binary extension, whose model has these outputs."""

    def __init__(self, outputs: dict[str, np.ndarray], inputs: tuple[tuple[str, str, list[int]], ...]) -> None:
        self._outputs, self._inputs = outputs, inputs
        self.status = 200
        self.describes_outputs = True

    def __call__(self, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/v2":
            return httpx.Response(404)
        if request.url.path == "/v2/models/m":
            outputs = [
                {"name": n, "datatype": _datatype(v), "shape": [-1, *v.shape[1:]]} for n, v in self._outputs.items()
            ]
            inputs = [{"name": n, "datatype": d, "shape": s} for n, d, s in self._inputs]
            described = outputs if self.describes_outputs else []
            return httpx.Response(200, json={"name": "m", "inputs": inputs, "outputs": described})
        asked = json.loads(request.content)
        (tensor,) = asked["inputs"]
        rows = [
            int(np.flatnonzero(np.isclose(X[:, 0], row[0]))[0]) for row in np.reshape(tensor["data"], tensor["shape"])
        ]
        wanted = {output["name"]: self._outputs[output["name"]][rows] for output in asked["outputs"]}
        body = [
            {"name": name, "datatype": _datatype(values), "shape": values.shape, "data": values.ravel().tolist()}
            for name, values in wanted.items()
        ]
        return httpx.Response(self.status, json={"outputs": body} if self.status == 200 else {"error": "too busy"})


def _datatype(values: np.ndarray) -> str:
    return {"f": "FP32", "i": "INT64", "U": "BYTES"}[values.dtype.kind]


INPUT = (("x", "FP32", [-1, 4]),)


def asked(endpoint: Callable[[httpx.Request], httpx.Response], **options: Any) -> np.ndarray:
    member = Member(name="m", runner="endpoint", options={"url": "http://triton/v2/models/m", **options})
    pool = Pool(classes=CLASSES, input_shape=(4,), members=(member,))
    runner = EndpointRunner(member, pool, Path(), transport=httpx.MockTransport(endpoint))
    runner.load()
    return runner.predict(X)


@pytest.mark.parametrize(
    ("outputs", "options", "expected"),
    [
        ({"probs": PROBS}, {}, PROBS),
        ({"logits": LOGITS}, {}, PROBS),
        ({"probs": PROBS}, {"classes": ["a", "b", "c"]}, PROBS[:, [2, 0, 1]]),
        ({"label": np.array(CLASSES)[PROBS.argmax(axis=1)], "probs": PROBS}, {}, PROBS),
        ({"label": np.array(["a", "b", "c"])[PROBS.argmax(axis=1)], "probs": PROBS}, {"output": "label"},
         np.eye(3)[PROBS.argmax(axis=1)][:, [2, 0, 1]]),
        ({"class": PROBS.argmax(axis=1)}, {}, np.eye(3)[PROBS.argmax(axis=1)]),
        ({"class": PROBS.argmax(axis=1)}, {"classes": ["a", "b", "c"]}, np.eye(3)[PROBS.argmax(axis=1)][:, [2, 0, 1]]),
    ],
    ids=["probabilities", "logits", "named columns", "of several outputs", "labels", "numbers of classes", "named numbers"],
)  # fmt: skip
def test_outputs_become_probabilities_of_the_pools_classes(
    outputs: dict[str, np.ndarray], options: dict[str, Any], expected: np.ndarray
) -> None:
    assert asked(Endpoint(outputs, INPUT), **options) == pytest.approx(expected, abs=1e-5)


@pytest.mark.parametrize(
    ("endpoint", "options", "message"),
    [
        (Endpoint({"y": PROBS}, (("x", "FP32", [-1, 5]),)), {}, r"input 'x' must take .* \[-1, 4\], got FP32 \[-1, 5\]"),
        (Endpoint({"y": PROBS}, (("x", "BYTES", [-1, 1]),)), {}, "numbers of shape .*got BYTES"),
        (Endpoint({"y": PROBS}, (*INPUT, ("z", "FP32", [-1, 1]))), {}, "must have one input, the batch, got x, z"),
        (Endpoint({"y": PROBS[:, :2]}, INPUT), {}, r"must return numbers of shape \[-1, 3\].*got y FP32 \[-1, 2\]"),
        (Endpoint({"label": np.array(["a", "b", "c"])[PROBS.argmax(axis=1)], "y": PROBS}, INPUT), {}, r"classes: \[a, b, c\]"),
        (Endpoint({"y": PROBS}, INPUT), {"output": "z"}, "output: z cannot be read"),
        (Endpoint({"y": 1 + PROBS.argmax(axis=1)}, INPUT), {"classes": ["a", "b", "c"]}, "for the answers 0 to 2, got 3"),
        (Endpoint({"y": PROBS}, INPUT), {"url": "http://triton"}, "options: url: string should match"),
        (Endpoint({"y": PROBS}, INPUT), {"key": "COE_TEST_NOT_SET"}, "COE_TEST_NOT_SET is not set"),
    ],
)  # fmt: skip
def test_a_model_that_does_not_fit_is_refused(endpoint: Endpoint, options: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput, match=f"model 'm'.*{message}"):
        asked(endpoint, **options)


KSERVE = {"name": "m", "versions": None, "platform": "", "inputs": [], "outputs": []}
MLSERVER = {"name": "m", "versions": [], "platform": "", "inputs": [], "outputs": [], "parameters": {}}


@pytest.mark.parametrize("metadata", [KSERVE, MLSERVER], ids=["KServe 0.21", "MLServer 1.7"])
@pytest.mark.parametrize(
    ("stated", "sent"),
    [({}, ("input-0", "FP32")), ({"input": {"name": "x", "datatype": "FP64"}}, ("x", "FP64"))],
    ids=["as the items are", "as stated"],
)
def test_a_model_that_does_not_describe_itself_is_asked_all_the_same(
    metadata: dict[str, Any], stated: dict[str, Any], sent: tuple[str, str]
) -> None:
    """As recorded from both servers, whose replies have nulls, too."""

    def endpoint(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, json=metadata if request.url.path == "/v2/models/m" else {"extensions": []})
        body = json.loads(request.content)
        (tensor,) = body["inputs"]
        assert (tensor["name"], tensor["datatype"], "outputs" in body) == (*sent, False)
        answers = np.reshape(tensor["data"], tensor["shape"])[:, :3].argmax(axis=1).tolist()
        output = {"name": "output-0", "shape": [len(answers)], "datatype": "INT64", "parameters": None, "data": answers}
        return httpx.Response(200, json={"model_name": "m", "id": None, "parameters": None, "outputs": [output]})

    assert asked(endpoint, **stated).argmax(axis=1).tolist() == X[:, :3].argmax(axis=1).tolist()


def test_labels_from_tuned_thresholds_are_no_other_order() -> None:
    answers = (PROBS * [9, 3, 1]).argmax(axis=1)
    assert (answers != PROBS.argmax(axis=1)).any()

    endpoint = Endpoint({"label": np.array(CLASSES)[answers], "probs": PROBS}, INPUT)
    assert asked(endpoint) == pytest.approx(PROBS, abs=1e-5)


def test_a_stated_output_is_asked_for() -> None:
    endpoint = Endpoint({"predict": PROBS.argmax(axis=1), "predict_proba": PROBS}, ())
    endpoint.describes_outputs = False
    assert asked(endpoint, output="predict_proba") == pytest.approx(PROBS, abs=1e-5)


def test_numbers_of_16_bits_are_sent_and_read_in_binary() -> None:
    """BF16 is the upper half of an FP32; Triton takes and gives it in binary alone."""
    rounded = np.array([1.0, -2.5, 0.15625, 3.0], dtype=np.float32)  # these need no more than 8 bits
    assert encoded(rounded, "BF16") == b"".join(value.tobytes()[2:] for value in rounded)
    assert decoded(encoded(rounded, "BF16"), "BF16").tolist() == rounded.tolist()
    near = decoded(encoded(X.reshape(-1), "BF16"), "BF16")
    assert np.abs(near / X.reshape(-1) - 1).max() <= 2**-8

    def endpoint(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            described = {"inputs": [{"name": "x", "datatype": "BF16", "shape": [-1, 4]}],
                         "outputs": [{"name": "y", "datatype": "BF16", "shape": [-1, 3]}]}  # fmt: skip
            return httpx.Response(200, json={**described, "extensions": ["binary_tensor_data"]})
        start = int(request.headers["Inference-Header-Content-Length"])
        probs = np.eye(3)[decoded(request.content[start:], "BF16").reshape(-1, 4)[:, :3].argmax(axis=1)]
        data = encoded(probs.reshape(-1), "BF16")
        output = {"name": "y", "datatype": "BF16", "shape": probs.shape, "parameters": {"binary_data_size": len(data)}}
        text = json.dumps({"outputs": [output]}).encode()
        return httpx.Response(200, content=text + data, headers={"Inference-Header-Content-Length": str(len(text))})

    assert asked(endpoint).argmax(axis=1).tolist() == near.reshape(-1, 4)[:, :3].argmax(axis=1).tolist()


def test_an_endpoint_that_fails_is_quoted() -> None:
    endpoint = Endpoint({"y": PROBS}, INPUT)
    endpoint.status = 503
    with pytest.raises(
        Unavailable, match="model 'm': http://triton/v2/models/m/infer rejected the request: 503 .*too busy"
    ):
        asked(endpoint)
