"""A member behind an endpoint that speaks the Open Inference Protocol, version 2: Triton, KServe, MLServer, or `coe` itself.

    runner: endpoint
    options:
      url: http://triton:8000/v2/models/churn     # with /versions/3 behind it for one version
      output: probabilities                       # which of several outputs; by default the first that can be one
      input: {name: x, datatype: FP64}            # what it takes, where the endpoint does not say it, or says it wrongly
      classes: [bird, cat, dog]                   # names of its columns or answers 0, 1, 2, where the pool has another order
      key: CHURN_TOKEN                            # the environment variable that holds a bearer token

The model's inputs and outputs are read from the endpoint when the member is loaded. Many of KServe's and MLServer's models do not
say which they have, and take their only input by any name: then the items are sent as they are, and the output is found in the
reply. Rows of a table are sent as a tensor for each column, or as one of numbers where the model takes that.

The output is probabilities or logits, (items, classes), or the answers themselves, (items,), as names or numbers of classes.
It may also name its classes: as one output per class, or as JSON (`coe.members.runners.named_outputs`).
Tensors are sent in binary where the endpoint supports it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import numpy as np
from numpy.typing import NDArray
from pydantic import Field, ValidationError

from coe.errors import InvalidInput, Problem, Unavailable, model_location
from coe.io.data.labels import listed
from coe.io.data.records import as_numbers
from coe.io.data.tensor_bytes import DTYPES, decoded, encoded, is_fractional
from coe.io.web.api_keys import key_in_variable, quoted_reply
from coe.io.web.httpx_transport import OutgoingTransport
from coe.members.base import Batch, Runner
from coe.members.column_tensors import DATATYPES, TABLE, ColumnTensors
from coe.members.runners.output_reader import OutputReader
from coe.types import FrozenModel, Member, Pool, Positive, Probabilities

JSON_BYTES = "Inference-Header-Content-Length"
"""The header with the length of the JSON, after which the tensors begin."""
_LABEL_NAME = re.compile("label|class|predict", re.IGNORECASE)
"""Other BYTES outputs may be large, or no text."""


class StatedInput(FrozenModel):
    """The input of a model whose endpoint does not describe it. None: as the pool's items are."""

    name: str = "input-0"
    datatype: str | None = None
    shape: tuple[int, ...] | None = None


class EndpointOptions(FrozenModel):
    """The options of a member of this runner."""

    url: str = Field(pattern=r"^https?://[^/\s]+(/[^\s]*)?/v2/models/[^\s]+$")
    output: str | None = None
    input: StatedInput | None = None
    classes: tuple[str, ...] | None = None
    key: str | None = Field(default=None, pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")
    timeout_s: Positive = 60.0


class EndpointRunner(Runner):
    """Sends each batch as one request."""

    def __init__(
        self, member: Member, pool: Pool, base_dir: Path, *, transport: httpx.BaseTransport | None = None
    ) -> None:
        del base_dir  # the model has no local files
        self._where = model_location(member.name)
        if member.weights is not None or member.model:
            raise self._invalid("runner 'endpoint' takes no weights or code", member.weights or member.model)
        try:
            self._options = EndpointOptions.model_validate(member.options)
        except ValidationError as error:
            raise InvalidInput(
                Problem(
                    f"{self._where}: options: {'.'.join(str(part) for part in e['loc'])}",
                    e["msg"][:1].lower() + e["msg"][1:],
                    "" if "key" in str(e["loc"]) else repr(e["input"])[:80],
                    f"known: {', '.join(EndpointOptions.model_fields)}" if e["type"] == "extra_forbidden" else "",
                )
                for e in error.errors()
            ) from None
        self._url = self._options.url.rstrip("/").removesuffix("/infer")
        self._pool = pool
        self._transport = transport
        self._client: httpx.Client | None = None
        self._input: dict[str, Any] = {}
        self._columns: ColumnTensors | None = None
        """The inputs of a model that takes each column of a table as one."""
        self._output: dict[str, Any] | None = None
        """The output to ask for; None where only the replies say which there are."""
        self._label_output: str | None = None
        self._is_binary = False
        self._reader = OutputReader(member, pool, self._options.classes, accepts_logits=True)
        self.in_order = pool.classes

    def load(self) -> None:
        """Read the model's inputs and outputs from the endpoint; `InvalidInput` where they do not fit the pool."""
        headers = {}
        if self._options.key is not None:
            token = key_in_variable(self._options.key, f"{self._where}: key")
            if not token:
                remedy = "export it on every node that calls this model"
                raise self._invalid(f"{self._options.key} is not set", remedy=remedy)
            headers["Authorization"] = f"Bearer {token}"
        transport = self._transport or OutgoingTransport(retries=2)  # for connections, not for requests
        self._client = httpx.Client(headers=headers, timeout=self._options.timeout_s, transport=transport)
        model = self._json(self._sent("GET", self._url))
        described = model.get("inputs") or ()
        columns = self._pool.columns
        if not columns or self._options.input is not None or len(described) == 1 < len(columns):
            self._input = self._fitting_input(self._stated_inputs(described))
        else:
            self._columns = ColumnTensors(described, self._pool, self._where)
        outputs = model.get("outputs")
        self._output = self._fitting_output(outputs) if outputs and not self._class_outputs(outputs) else None
        if outputs and self._output is not None:
            self._label_output = self._labels_beside(self._output, outputs)
        server = self._client.get(self._url.partition("/v2/models/")[0] + "/v2")
        offered = self._json(server).get("extensions", ()) if server.is_success else ()
        self._is_binary = "binary_tensor_data" in offered

    def _stated_inputs(self, described: Sequence[dict[str, Any]] | None) -> Sequence[dict[str, Any]]:
        """The model's inputs: as the options state them, else as the endpoint describes them, else the pool's items."""
        stated = self._options.input
        if described and stated is None:
            return described
        stated = stated or StatedInput()
        datatype = stated.datatype or ("BYTES" if self._pool.is_text else "FP32")
        return [{"name": stated.name, "datatype": datatype, "shape": stated.shape or [-1, *self._shape]}]

    @property
    def _shape(self) -> tuple[int, ...]:
        """The shape of an item that is sent as one tensor: that of a row of a table is its numbers."""
        return (len(self._pool.columns),) if self._pool.is_record else self._pool.input_shape

    def _fitting_input(self, inputs: Sequence[dict[str, Any]]) -> dict[str, Any]:
        """The input to fill: its name, datatype and shape."""
        if len(inputs) != 1:
            raise self._invalid("the model must have one input, the batch", ", ".join(i["name"] for i in inputs))
        (found,) = inputs
        expected = [-1, *self._shape]
        shape = [int(n) for n in found["shape"]]
        is_text = found["datatype"] == "BYTES"
        fits = len(shape) == len(expected) and all(a in (-1, b) for a, b in zip(shape[1:], expected[1:], strict=True))
        is_known = is_text or found["datatype"] in DTYPES
        if texts := [column.name for column in self._pool.columns if column.type not in DATATYPES]:
            rule = f"input '{found['name']}' takes all columns as numbers, but some are strings"
            raise self._invalid(rule, listed(texts), "have the endpoint describe an input for each column")
        if not is_known or is_text != self._pool.is_text or not (fits or (is_text and shape == [-1])):
            wanted_type = "BYTES" if self._pool.is_text else "numbers"
            rule = f"input '{found['name']}' must take the pool's items, {wanted_type} of shape {expected}"
            raise self._invalid(rule, f"{found['datatype']} {shape}")
        return {**found, "shape": shape}

    def _fitting_output(self, outputs: Sequence[dict[str, Any]]) -> dict[str, Any]:
        """The output to read: one number per class, or else the answers."""
        if readable := self._readable(outputs):
            return readable[0]

        classes, named = len(self._pool.classes), self._options.output
        shown = ", ".join(f"{o['name']} {o['datatype']} {o['shape']}" for o in outputs)
        rule = f"the model must return numbers of shape [-1, {classes}], one per class, or answers of shape [-1]"
        raise self._invalid(rule, shown, f"output: {named} cannot be read" if named else "")

    def _readable(self, outputs: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the outputs that can be read alone, the most informative first."""
        classes = len(self._pool.classes)
        ranked = []
        for output in outputs:
            shape, datatype = [int(n) for n in output["shape"]], output["datatype"]
            if is_fractional(datatype) and len(shape) == 2 and shape[1] in (-1, classes):
                rank = 0
            elif (datatype == "BYTES" or "INT" in datatype) and shape[1:] in ([], [1]):
                rank = 1 if datatype == "BYTES" else 2
            else:
                continue
            ranked.append((rank, output))
        ranked.sort(key=lambda pair: pair[0])
        return [output for _, output in ranked if self._options.output in (None, output["name"])]

    def _labels_beside(self, chosen: dict[str, Any], outputs: Sequence[dict[str, Any]]) -> str | None:
        """Return the name of an output whose labels can confirm the assumed order of the chosen one's columns."""
        if self._options.classes is not None or not is_fractional(chosen["datatype"]):
            return None

        texts = (output["name"] for output in self._readable(outputs) if output["datatype"] == "BYTES")
        return next(filter(_LABEL_NAME.search, texts), None)

    def predict(self, batch: Batch) -> Probabilities:
        """The endpoint's probabilities, the softmax of its logits, or certainties for its answers."""
        result = self._answered(np.asarray(batch))
        probs = self._reader.read(result, len(batch))
        self.in_order = self._reader.in_order
        return probs

    def assumed_reading(self) -> str:
        """Return the first output that was read by position, and its reading."""
        return self._reader.assumed_reading

    def _class_outputs(self, outputs: Sequence[dict[str, Any]]) -> list[str]:
        """Return the outputs that each hold the probability of the class of their name, if only they can be read."""
        names = [
            output["name"]
            for output in outputs
            if is_fractional(output["datatype"])
            and list(output["shape"][1:]) in ([], [1])
            and self._reader.names.column_of(output["name"]) is not None
            and self._options.output in (None, output["name"])
        ]
        return names if self._reader.names.covers_classes(names) and not self._readable(outputs) else []

    def _by_item(self, output: dict[str, Any], values: NDArray[Any], count: int) -> Any:
        """Arrange an output's flat values as a function would have returned them."""
        classes = len(self._pool.classes)
        if is_fractional(output["datatype"]):
            if values.size != count * classes:
                raise self._invalid(f"must return {classes} numbers per item", str(values.shape))
            return values.reshape(count, classes).astype(np.result_type(values, np.float32))

        if values.size != count:
            raise self._invalid("must return one answer per item", str(values.shape))
        with suppress(ValueError, TypeError):  # MLServer sends a pipeline's outputs as JSON
            parsed = list(map(json.loads, values.tolist()))
            if all(map(self._reader.names.accepts, parsed)):
                return parsed
        return values if values.dtype.kind in "iu" else values.astype(np.str_)

    def _answered(self, items: NDArray[Any]) -> Any:
        """Send a batch, and return its outputs for the reader."""
        request, body = self._inputs(items)
        wanted = self._options.output if self._output is None else self._output["name"]
        if wanted is not None:
            form = {"parameters": {"binary_data": True}} if self._is_binary else {}
            request["outputs"] = [{"name": name, **form} for name in (wanted, self._label_output) if name is not None]
        text, headers = json.dumps(request).encode(), {"Content-Type": "application/json"}
        if body:
            headers = {"Content-Type": "application/octet-stream", JSON_BYTES: str(len(text))}
        return self._read(self._sent("POST", f"{self._url}/infer", content=text + body, headers=headers), len(items))

    def _inputs(self, items: NDArray[Any]) -> tuple[dict[str, Any], bytes]:
        """A request with the inputs for a batch, and the bytes that follow it."""
        if self._columns is not None:
            return {"parameters": TABLE, "inputs": self._columns.tensors(items)}, b""
        items = as_numbers(items) if self._pool.is_record else items
        datatype, flat = self._input["datatype"], items.reshape(-1)
        shape = [len(items), *items.shape[1:]][: len(self._input["shape"])]
        tensor: dict[str, Any] = {"name": self._input["name"], "datatype": datatype, "shape": shape}
        if self._is_binary:
            body = encoded(flat, datatype)
            return {"inputs": [{**tensor, "parameters": {"binary_data_size": len(body)}}]}, body
        values = (flat if datatype == "BYTES" else flat.astype(DTYPES[datatype])).tolist()
        return {"inputs": [{**tensor, "data": [None if value != value else value for value in values]}]}, b""

    def _read(self, response: httpx.Response, count: int) -> Any:
        """Return the requested output by item; without a request, the one that can be read."""
        end = int(response.headers.get(JSON_BYTES, len(response.content)))
        binary, values = response.content[end:], dict[str, NDArray[Any]]()
        try:
            outputs = json.loads(response.content[:end])["outputs"]
            for output in outputs:
                size = (output.get("parameters") or {}).get("binary_data_size") or 0
                given = decoded(binary[:size], output["datatype"]) if size else np.array(output["data"])
                values[output["name"]] = given.reshape(-1)
                binary = binary[size:]
            if self._output is None and (names := self._class_outputs(outputs)):
                return {name: values[name].reshape(count) for name in names}
            chosen = self._output or self._fitting_output(outputs)
            label_output = self._label_output if self._output else self._labels_beside(chosen, outputs)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            found = f"{type(error).__name__}: {error}"
            raise Unavailable(
                f"{self._where}: {self._url} sent a response that does not follow the protocol: {found}"
            ) from error
        if chosen["name"] not in values:
            raise Unavailable(f"{self._where}: {self._url} did not return the output '{chosen['name']}'")

        result = self._by_item(chosen, values[chosen["name"]], count)
        if label_output in values and len(values[label_output]) == count:
            self._reader.check_order(result, values[label_output])
        return result

    def _json(self, response: httpx.Response) -> dict[str, Any]:
        try:
            found = response.json()
        except ValueError:
            found = None
        if not isinstance(found, dict):
            raise self._invalid(
                f"{response.url} must implement the Open Inference Protocol",
                quoted_reply(response.text, response.request.headers, 100),
            )
        return found

    def _sent(self, method: str, url: str, **request: Any) -> httpx.Response:
        """The response to a request that succeeded; `Unavailable` with the endpoint's own message where it failed."""
        assert self._client is not None, "load() comes first"
        try:
            response = self._client.request(method, url, **request)
        except httpx.HTTPError as error:
            found = f"{type(error).__name__}: {error}"
            raise Unavailable(f"{self._where}: {url} is not responding: {found}") from error
        if not response.is_success:
            message = quoted_reply(response.text, response.request.headers, 300)
            raise Unavailable(f"{self._where}: {url} rejected the request: {response.status_code} {message}")
        return response

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(self._where, rule, found, remedy))

    def close(self) -> None:
        """Close connections."""
        if self._client is not None:
            self._client.close()
        self._client = None

    def memory_gib(self) -> float:
        """0: the model is elsewhere."""
        return 0.0
