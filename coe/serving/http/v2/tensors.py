"""The Open Inference Protocol, version 2 (REST): tensors as items, and answers as tensors. Independent of the web framework.

The cascade is the model. It has one input, `input` (FP32, [-1, *item shape]; BYTES, [-1, 1], for texts and pictures), or one for
each column of a table (`v2_columns`). Each of its outputs has one element per item: `label` (BYTES, the class's name), `answer`
(INT64, its index), `score` (FP32), `tier` (INT32) and `degraded` (BOOL). Where all members that replied abstained, the label is
empty and the index -2. `probabilities` (FP32, [-1, classes]) comes only where a request names it; an item without calibrated ones
has zeros. An only input is taken by any name, since some clients give it their own, and numbers of other types are converted to
FP32.

The request parameter `timeout` is in microseconds, as in Triton. `priority` has no effect, as with Triton's models without
priorities, and neither has MLServer's `content_type` where it says what the tensor is anyway. Other features of the protocol are
refused, never ignored.

https://github.com/open-inference/open-inference-protocol, and Triton's extension_binary_data.md
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import orjson

from coe.errors import InvalidInput
from coe.io.data.records import RecordReader
from coe.io.data.tensor_bytes import DTYPES, encoded
from coe.members.column_tensors import ENCODED
from coe.members.scores import has_scores
from coe.router.queries import Unanswered
from coe.serving.http.image_items import PictureReader
from coe.serving.http.label_answers import answer_names, label_answers
from coe.serving.http.model_scores import scores_of
from coe.serving.http.protocol import (
    ID,
    JsonSchema,
    ObjectKeys,
    check_count,
    check_finite,
    check_id,
    class_index,
    class_name,
    error_body,
    numbers,
    parsed_json,
    probabilities_of,
    refused,
    shown,
    text_item,
)
from coe.serving.http.truncation import truncated_items
from coe.serving.http.v2 import binary as v2_binary
from coe.serving.http.v2.columns import column_tensors, rows_of
from coe.types import Plan, Pool
from coe.types.records import Answer

INPUT = "input"
REQUEST = ObjectKeys(required=frozenset({"inputs"}), optional=frozenset({"id", "model_name", "parameters", "outputs"}))
REQUEST_PARAMETERS = ObjectKeys(optional=frozenset({"timeout", "priority", "binary_data_output", "content_type"}))
TENSOR = ObjectKeys(required=frozenset({"name", "shape", "datatype"}), optional=frozenset({"data", "parameters"}))
TENSOR_PARAMETERS = ObjectKeys(optional=frozenset({"binary_data_size", "content_type"}))
OUTPUT = ObjectKeys(required=frozenset({"name"}), optional=frozenset({"parameters"}))
OUTPUT_PARAMETERS = ObjectKeys(optional=frozenset({"binary_data", "content_type"}))
CONTENT_TYPES = ("np", "pd", "str", "datetime")
"""MLServer's names for tensors whose values are the items themselves; in `base64`, for one, they are encoded once more."""
NUMBERS = ("FP32", *(datatype for datatype in DTYPES if datatype not in ("FP32", "BOOL")))

Column = Callable[[Answer, Sequence[str]], object]

OUTPUTS: Mapping[str, tuple[str, Column]] = {
    "label": ("BYTES", lambda answer, classes: class_name(answer.answer, classes) or ""),
    "answer": ("INT64", lambda answer, classes: class_index(answer.answer, classes)),
    "score": ("FP32", lambda answer, _: float(np.float32(answer.score))),
    "tier": ("INT32", lambda answer, _: answer.tier + 1),
    "degraded": ("BOOL", lambda answer, _: answer.degraded),
}
"""Output -> its datatype, and a function that gets it from an answer."""
SCORE_OUTPUTS = {"model": "BYTES", "model_score": "FP64"}
"""Further outputs if a model has a threshold: the model that answered, and its score, which is NaN if it has none."""
PROBABILITIES = "probabilities"
"""An output for requests that name it: a row of calibrated probabilities for each item."""


@dataclass(frozen=True)
class ServedModel:
    """The cascade in the form of the protocol's model."""

    name: str
    version: str
    item_shape: tuple[int, ...]
    classes: tuple[str, ...]
    is_text: bool = False
    records: RecordReader | None = None
    """The reader of items that are rows of a table."""
    is_picture: bool = False
    scored_pool: Pool | None = None
    """The models, if one of them has a threshold."""
    label_pool: Pool | None = None
    """The models, if they are multi-label."""
    dtype: str = "float32"
    """The pool's `input_dtype`."""

    @property
    def outputs(self) -> dict[str, str]:
        """The datatype of each output that is returned by default."""
        datatypes = {name: datatype for name, (datatype, _) in OUTPUTS.items()}
        return datatypes if self.scored_pool is None else datatypes | SCORE_OUTPUTS

    @property
    def takes_bytes(self) -> bool:
        """True where an item is one element of a BYTES tensor: a text, or the file of a picture."""
        return self.is_text or self.is_picture

    @property
    def datatypes(self) -> tuple[str, ...]:
        """Datatypes that the input may have; the first is its own."""
        if self.takes_bytes:
            return ("BYTES",)
        return tuple(dict.fromkeys((self.dtype.upper(), *NUMBERS))) if self.dtype.upper() in NUMBERS else NUMBERS

    @classmethod
    def of(cls, plan: Plan) -> ServedModel:
        """The model of a plan, named after the service; its version is the start of the plan's fingerprint."""
        pool = plan.pool
        records = RecordReader(pool.columns, pool.ignored_columns) if pool.columns else None
        version = plan.short_fingerprint
        scored_pool = pool if has_scores(pool) else None
        label_pool = pool if pool.labels else None
        return cls(
            plan.name,
            version,
            pool.input_shape,
            pool.classes,
            pool.is_text,
            records,
            pool.is_picture,
            scored_pool,
            label_pool,
            pool.input_dtype,
        )

    @property
    def inputs(self) -> list[dict[str, Any]]:
        """Name, datatype and shape of each input."""
        if self.records is not None:
            return column_tensors(self.records)
        return [{"name": INPUT, "datatype": self.datatypes[0], "shape": [-1, *self.item_shape]}]

    @property
    def metadata(self) -> dict[str, Any]:
        """The body of `GET /v2/models/NAME`."""
        return {
            "name": self.name,
            "versions": [self.version],
            "platform": "coe_cascade",
            "inputs": self.inputs,
            "outputs": [{"name": name, "datatype": datatype, "shape": [-1]} for name, datatype in self.outputs.items()],
        }


class ServedCascade:
    """The model of the cascade in service, which changes with the plan."""

    def __init__(self, plan: Callable[[], Plan]) -> None:
        self._plan = plan
        self._known: tuple[Plan, ServedModel] = (plan(), ServedModel.of(plan()))

    @property
    def now(self) -> ServedModel:
        """The model of the plan in service."""
        plan = self._plan()
        if self._known[0] is not plan:
            self._known = plan, ServedModel.of(plan)
        return self._known[1]


@dataclass(frozen=True)
class Inference:
    """A parsed request: items by id, its timeout, and the requested outputs, each binary or not."""

    request_id: str | None
    items: dict[str, np.ndarray]
    timeout_s: float
    outputs: dict[str, bool]


def parsed(body: bytes, header: str | None, model: ServedModel, fresh_ids: Iterator[str], max_items: int) -> Inference:
    """A request from its body and its `Inference-Header-Content-Length`.

    Raises `InvalidInput` naming the field of the first mistake, `TooLarge` for more than `max_items`.
    """
    text, binary = v2_binary.split(body, header)
    fits_float64 = not model.takes_bytes and model.records is None and model.dtype != "int64"
    request = parsed_json(text, with_arrays=fits_float64)
    return understood(request, binary, header is not None, model, fresh_ids, max_items)


def understood(
    request: Any, binary: bytes, is_framed: bool, model: ServedModel, fresh_ids: Iterator[str], max_items: int
) -> Inference:
    """A request from its JSON value, whose tensors may have arrays as `data`, and the bytes after it.

    is_framed: True where the header gives the length of the JSON. Raises as `parsed`.
    """
    data = REQUEST.check("body", request)
    request_id = data.get("id")
    if request_id == "":
        request_id = None
    if request_id is not None:
        check_id("id", request_id)
    if data.get("model_name", model.name) != model.name:
        raise refused("model_name", f"must be {model.name}, as in the path", shown(data["model_name"]))
    parameters = _parameters(REQUEST_PARAMETERS, "parameters", data)
    all_binary = _flag("parameters.binary_data_output", parameters.get("binary_data_output", False))
    priority = parameters.get("priority", 0)
    if type(priority) is not int or priority < 0:
        raise refused("parameters.priority", "must be a non-negative integer", shown(priority))
    batch = _batch(data["inputs"], binary, is_framed, model, max_items)
    names = [next(fresh_ids) for _ in batch] if request_id is None else _ids(request_id, len(batch))
    return Inference(
        request_id,
        dict(zip(names, batch, strict=True)),
        _timeout_s(parameters.get("timeout")),
        _wanted(data.get("outputs"), all_binary, model),
    )


def _parameters(
    known: ObjectKeys, where: str, owner: dict[str, Any], content_types: Sequence[str] = CONTENT_TYPES
) -> dict[str, Any]:
    """The `parameters` of a request or tensor."""
    parameters = known.check(where, owner.get("parameters", {}))
    if parameters.get("content_type", "np") not in content_types:
        rule = f"must be one of {', '.join(content_types)}: values are not decoded"
        raise refused(f"{where}.content_type", rule, shown(parameters["content_type"]))
    return parameters


def _ids(request_id: str, count: int) -> list[str]:
    """Ids of a request's items for the ledger."""
    return [request_id] if count == 1 else [f"{request_id}.{row}" for row in range(count)]


def _batch(
    inputs: Any, binary: bytes, is_framed: bool, model: ServedModel, max_items: int
) -> np.ndarray | list[np.ndarray]:
    """(items, *item shape) numbers; of texts and records a list of arrays (1,), since one would have the width of the longest."""
    if model.records is not None:
        return _of_columns(inputs, binary, is_framed, model.records, max_items)
    if not isinstance(inputs, list) or len(inputs) != 1:
        found = f"{len(inputs)} tensors" if isinstance(inputs, list) else type(inputs).__name__
        raise refused("inputs", f"must be a list with the single tensor '{INPUT}'", found)
    where = "inputs[0]"
    tensor = TENSOR.check(where, inputs[0])
    if not isinstance(tensor["name"], str):
        raise refused(f"{where}.name", "must be a string", shown(tensor["name"]))
    if tensor["datatype"] not in model.datatypes:
        others = "" if model.takes_bytes else " or another numeric type"
        raise refused(f"{where}.datatype", f"must be {model.datatypes[0]}{others}", shown(tensor["datatype"]))
    shape = _shape(f"{where}.shape", tensor["shape"], model, max_items)
    content_types = (*CONTENT_TYPES, ENCODED) if model.is_picture else CONTENT_TYPES
    parameters = _parameters(TENSOR_PARAMETERS, f"{where}.parameters", tensor, content_types)
    if "binary_data_size" in parameters:
        field = _binary_field(where, tensor, parameters["binary_data_size"], binary, is_framed)
        if model.takes_bytes:
            read = v2_binary.elements if model.is_picture else v2_binary.texts
            return _bytes_items(where, read(field, binary), shape[0], model)
        array = numbers(where, v2_binary.numbers(field, binary, tensor["datatype"], math.prod(shape)), model.dtype)
    else:
        data = _json_data(where, tensor, binary)
        if model.takes_bytes:
            return _bytes_items(where, data, shape[0], model)
        array = _json_values(where, data, shape, model.dtype)
    check_finite(f"{where}.data", array)
    return array.reshape(shape)


def _of_columns(inputs: Any, binary: bytes, is_framed: bool, records: RecordReader, max_items: int) -> list[np.ndarray]:
    """Records from a tensor for each column."""
    if not isinstance(inputs, list) or not inputs:
        names = ", ".join(column.name for column in records.columns[:12])
        raise refused("inputs", f"must be a list with a tensor for each of the columns {names}", type(inputs).__name__)
    tensors = []
    for number, tensor in enumerate(inputs):
        where = f"inputs[{number}]"
        tensors.append(TENSOR.check(where, tensor))
        _parameters(TENSOR_PARAMETERS, f"{where}.parameters", tensors[-1], (*CONTENT_TYPES, ENCODED))
    return rows_of(tensors, binary, is_framed, records, max_items)


def _shape(where: str, shape: Any, model: ServedModel, max_items: int) -> tuple[int, ...]:
    expected = [-1, *model.item_shape]
    is_list = isinstance(shape, list) and all(type(n) is int for n in shape)
    fits = is_list and (
        shape[1:] == expected[1:] or (model.takes_bytes and len(shape) == 1)
    )  # many write texts as [items]
    if not fits or not shape or shape[0] < 1:
        raise refused(where, f"must be {expected} with at least one item", shown(shape))
    check_count(where, shape[0], max_items)
    return tuple(shape)


def _bytes_items(where: str, data: Any, count: int, model: ServedModel) -> list[np.ndarray]:
    """The texts or pictures of `data`, flat or nested as the shape."""
    if not isinstance(data, list) or len(data) != count:
        found = f"{len(data)} values" if isinstance(data, list) else type(data).__name__
        raise refused(f"{where}.data", f"must contain values for shape [{count}, 1], flat or nested", found)
    item = PictureReader().item if model.is_picture else text_item
    return [item(f"{where}.data[{row}]", value) for row, value in enumerate(data)]


def _binary_field(where: str, tensor: dict[str, Any], size: Any, binary: bytes, is_framed: bool) -> str:
    """The field for the bytes after the JSON, after checking that they have the length that it gives."""
    field = f"{where}.parameters.binary_data_size"
    if not is_framed:
        raise refused(field, f"needs the header {v2_binary.HEADER}")
    if "data" in tensor:
        raise refused(f"{where}.data", "must not be combined with binary_data_size")
    if type(size) is not int or size != len(binary):
        raise refused(field, f"must equal the {len(binary)} bytes that follow the JSON", shown(size))
    return field


def _json_data(where: str, tensor: dict[str, Any], binary: bytes) -> Any:
    """The content of `data`."""
    if "data" not in tensor:
        raise refused(where, "must have the key 'data', or the parameter 'binary_data_size' with binary data")
    if binary:
        raise refused("body", "must end after the JSON, because no tensor is binary", f"{len(binary)} extra bytes")
    return tensor["data"]


def _json_values(where: str, data: Any, shape: tuple[int, ...], dtype: str) -> np.ndarray:
    """Return the numbers of `data`, flat or nested as the shape."""
    array = numbers(f"{where}.data", data, dtype)
    if array.shape not in (shape, (math.prod(shape),)):
        raise refused(f"{where}.data", f"must contain values for shape {list(shape)}, flat or nested", str(array.shape))
    return array


def _timeout_s(timeout: Any) -> float:
    if timeout is None:
        return math.inf
    if type(timeout) is not int or not 0 < timeout < 2**63:
        raise refused("parameters.timeout", "must be a positive integer, in microseconds", shown(timeout))
    return timeout / 1e6


def _wanted(outputs: Any, all_binary: bool, model: ServedModel) -> dict[str, bool]:
    """Output -> True where it is wanted in binary; all outputs where none is named."""
    if outputs is None or outputs == []:
        return dict.fromkeys(model.outputs, all_binary)
    if not isinstance(outputs, list):
        raise refused("outputs", "must be a list of tensors", type(outputs).__name__)
    wanted: dict[str, bool] = {}
    for number, output in enumerate(outputs):
        where = f"outputs[{number}]"
        entry = OUTPUT.check(where, output)
        name = entry["name"]
        if not isinstance(name, str) or name not in (*model.outputs, PROBABILITIES):
            raise refused(f"{where}.name", f"must be one of {', '.join((*model.outputs, PROBABILITIES))}", shown(name))
        if name in wanted:
            raise refused(f"{where}.name", "must be unique", shown(name))
        parameters = _parameters(OUTPUT_PARAMETERS, f"{where}.parameters", entry)
        wanted[name] = _flag(f"{where}.parameters.binary_data", parameters.get("binary_data", all_binary))
    return wanted


def _flag(where: str, value: Any) -> bool:
    if not isinstance(value, bool):
        raise refused(where, "must be true or false", shown(value))
    return value


def request_schema(model: ServedModel, max_items: int) -> JsonSchema:
    """JSON schema of a request; `data` has as many values as `shape` says, flat or nested."""
    most, tensors = 1 + len(model.item_shape), len(model.inputs)
    name: JsonSchema = {"const": INPUT, "description": "Any other name is also accepted."}
    datatype: JsonSchema = {"const": model.datatypes[0], "description": "Any numeric type is accepted."}
    if model.records is not None:
        name = {"enum": [column["name"] for column in model.inputs], "description": "One tensor per column."}
        datatype = {"enum": sorted({column["datatype"] for column in model.inputs})}
    shape: JsonSchema = {
        "type": "array",
        "minItems": 1 if model.takes_bytes or model.records else most,
        "maxItems": most,
    }
    content_type = {"enum": [*CONTENT_TYPES], "description": "Has no effect."}
    shape["prefixItems"] = [
        {"type": "integer", "minimum": 1, "maximum": max_items},
        *({"const": n} for n in model.item_shape),
    ]
    tensor = TENSOR.schema(
        {
            "name": name,
            "shape": shape,
            "datatype": datatype,
            "parameters": TENSOR_PARAMETERS.schema(
                {"binary_data_size": {"type": "integer", "minimum": 1}, "content_type": content_type}
            ),
            "data": {
                "type": "array",
                "description": "Values, either flat in row-major order or nested according to the shape.",
            },
        }
    )
    output_parameters = OUTPUT_PARAMETERS.schema({"binary_data": {"type": "boolean"}, "content_type": content_type})
    output = OUTPUT.schema({"name": {"enum": [*model.outputs, PROBABILITIES]}, "parameters": output_parameters})
    parameters = REQUEST_PARAMETERS.schema(
        {
            "timeout": {"type": "integer", "minimum": 1, "description": "Microseconds."},
            "priority": {"type": "integer", "minimum": 0, "description": "Has no effect."},
            "binary_data_output": {"type": "boolean"},
            "content_type": content_type,
        }
    )
    return REQUEST.schema(
        {
            "id": ID,
            "model_name": {"const": model.name},
            "parameters": parameters,
            "inputs": {"type": "array", "items": tensor, "minItems": 1, "maxItems": tensors},
            "outputs": {"type": "array", "items": output},
        }
    )


def output(
    name: str, answers: Sequence[Answer | Unanswered], model: ServedModel
) -> tuple[str, list[int], list[object]]:
    """Datatype, shape and flat values of an output. Every item has an answer."""
    if model.label_pool is not None and name == "label":
        return "BYTES", [len(answers)], [text or "" for text in answer_names(answers, model.label_pool)]
    if model.label_pool is not None and name == PROBABILITIES:
        labels = model.label_pool.labels
        results = label_answers(answers, model.label_pool)
        flat: list[object] = [result.label_scores[label] if result else 0.0 for result in results for label in labels]
        return "FP32", [len(answers), len(labels)], flat
    if name == PROBABILITIES:
        unknown = [0.0] * len(model.classes)
        rows = [row or unknown for row in probabilities_of(answers)]
        return "FP32", [len(rows), len(unknown)], [value for row in rows for value in row]
    if name in SCORE_OUTPUTS and model.scored_pool is not None:
        scores = scores_of(answers, model.scored_pool)
        names: list[object] = [score.model or "" for score in scores]
        values: list[object] = [math.nan if score.model_score is None else score.model_score for score in scores]
        return SCORE_OUTPUTS[name], [len(answers)], names if name == "model" else values
    datatype, column = OUTPUTS[name]
    return datatype, [len(answers)], [column(a, model.classes) for a in answers if isinstance(a, Answer)]


def inference_body(
    inference: Inference, answers: Sequence[Answer | Unanswered], model: ServedModel
) -> tuple[bytes, int | None]:
    """The body of a response, and the length of its JSON where binary tensors follow."""
    tensors, binary = [], []
    for name, is_binary in inference.outputs.items():
        datatype, shape, values = output(name, answers, model)
        tensor: dict[str, Any] = {"name": name, "datatype": datatype, "shape": shape}
        if is_binary:
            binary.append(encoded(values, datatype))
            tensor["parameters"] = {"binary_data_size": len(binary[-1])}
        else:
            tensor["data"] = values
        tensors.append(tensor)
    content: dict[str, Any] = {"model_name": model.name, "model_version": model.version, "outputs": tensors}
    if inference.request_id is not None:
        content["id"] = inference.request_id
    if truncated := truncated_items(answers):
        content["parameters"] = {"truncated": len(truncated)}
    text = orjson.dumps(content)
    return b"".join([text, *binary]), len(text) if binary else None


def unknown(model: ServedModel, name: str, version: str) -> str:
    """The error message for a request for another model or version."""
    return f"only model {model.name}, version {model.version}, is served here; got {name}, version {version}"


def unanswered(answers: Sequence[object]) -> str:
    """The error message for a request with an item that got no answer."""
    rows = [str(row) for row, a in enumerate(answers) if not isinstance(a, Answer)]
    return f"{len(rows)} of {len(answers)} items were not answered by any model: rows {', '.join(rows)}"


def v2_error_body(error: InvalidInput) -> dict[str, Any]:
    """The protocol's `error`, one text, and our list of fields and rules."""
    return {"error": "; ".join(str(p) for p in error.problems), **error_body(error)}
