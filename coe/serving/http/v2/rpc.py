"""The Open Inference Protocol over gRPC: the same cascade, access policy and messages as under `/v2`. Independent of Ray.

Mistakes name their fields as in the protocol's JSON. Outputs are always raw, as with Triton.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import unquote

import grpc  # type: ignore[import-untyped]
import numpy as np

import coe
from coe.errors import InvalidInput
from coe.io.data import tensor_bytes
from coe.io.web.access import AccessPolicy
from coe.io.web.access_log import log_line
from coe.io.web.request_context import RequestContext, UniqueIds, choose_request_id
from coe.router.queries import Overloaded, TooMuchWork, Unanswered
from coe.serving.http.byte_budget import Claim
from coe.serving.http.protocol import (
    Service,
    TooLarge,
    answer_headers,
    asked_timeout_s,
    check_bytes,
    refused,
    rejection_headers,
)
from coe.serving.http.truncation import ask_within_limits, truncated_items
from coe.serving.http.v2 import binary, tensors
from coe.serving.http.v2.messages import CLASSES, SERVICE, Message, read
from coe.types.records import Answer

log = logging.getLogger("coe.router")

CODES = {
    400: grpc.StatusCode.INVALID_ARGUMENT,
    401: grpc.StatusCode.UNAUTHENTICATED,
    404: grpc.StatusCode.NOT_FOUND,
    413: grpc.StatusCode.RESOURCE_EXHAUSTED,
    429: grpc.StatusCode.RESOURCE_EXHAUSTED,
    500: grpc.StatusCode.INTERNAL,
    503: grpc.StatusCode.UNAVAILABLE,
}
"""HTTP status -> the corresponding status of gRPC."""
MAX_DETAILS = 2000
"""The most characters of details; they are sent in headers, whose size clients limit."""
CONTENTS = {
    "BYTES": "bytes_contents",
    "BOOL": "bool_contents",
    "FP32": "fp32_contents",
    "FP64": "fp64_contents",
    **dict.fromkeys(("INT8", "INT16", "INT32"), "int_contents"),
    **dict.fromkeys(("UINT8", "UINT16", "UINT32"), "uint_contents"),
    "INT64": "int64_contents",
    "UINT64": "uint64_contents",
}
"""Datatype -> the field with an input's values, where these are not raw."""
_TWINS = {"ServerLive": "/v2/health/live", "ServerReady": "/v2/health/ready"}
"""Methods that need no token, with the paths of the same function."""


class Failed(Exception):
    """A request failed: the corresponding HTTP status, the reason, and trailing metadata."""

    def __init__(self, status: int, message: str, trailing: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.trailing = dict(trailing or {})

    def __reduce__(self) -> tuple[type[Failed], tuple[int, str, dict[str, str]]]:
        """Pickling keeps all arguments."""
        return Failed, (self.status, str(self), self.trailing)


class V2Rpc:
    """Handlers of the Open Inference Protocol over gRPC."""

    def __init__(
        self, service: Service, policy: AccessPolicy, access_log: logging.Logger | None, clock: Callable[[], float]
    ) -> None:
        """access_log: gets a line per request; None for no access log."""
        self._service = service
        self._policy = policy
        self._log = access_log
        self._clock = clock
        self._fresh_ids = UniqueIds()
        self._models = tensors.ServedCascade(lambda: service.plan)

    async def respond(self, method: str, body: bytes, grpc_context: Any) -> Message:
        """The response to a request, with status and trailing metadata set on gRPC's context.

        A failure is a status and an empty message; nothing is raised, so that a client's mistake leaves no traceback in the log.
        """
        metadata = {key: value for key, value in grpc_context.invocation_metadata() if isinstance(value, str)}
        context = RequestContext(
            choose_request_id(metadata.get("x-request-id"), next(self._fresh_ids)), address_of(grpc_context.peer())
        )
        began_s, trailing = self._clock(), {"x-request-id": context.request_id}
        status, message = 200, CLASSES[f"{method}Response"]()
        try:
            self._let_in(method, metadata.get("authorization"), context)
            message, headers = await self._answered(method, body, metadata, context)
            trailing |= headers
        except Failed as failure:
            status = failure.status
            trailing |= failure.trailing
            grpc_context.set_code(CODES[status])
            grpc_context.set_details(str(failure)[:MAX_DETAILS])
        finally:
            self._policy.release(context)
        grpc_context.set_trailing_metadata([(key.lower(), value) for key, value in trailing.items()])
        if self._log is not None:
            self._log.info(log_line("GRPC", f"/{SERVICE}/{method}", context, status, self._clock() - began_s))
        return message

    def _let_in(self, method: str, authorization: str | None, context: RequestContext) -> None:
        rejection = self._policy.admit(_TWINS.get(method, "/v2"), authorization, context)
        if rejection is not None:
            raise Failed(rejection.status, rejection.message, rejection.headers)

    async def _answered(
        self, method: str, body: bytes, metadata: Mapping[str, str], context: RequestContext
    ) -> tuple[Message, dict[str, str]]:
        """A response, and trailing metadata. Raises `Failed`."""
        try:
            check_bytes(len(body), self._service.max_body_bytes)
            if method == "ModelInfer":
                return await self._infer(body, metadata, context)
            return self._told(method, read(f"{method}Request", body)), {}
        except (TooLarge, TooMuchWork) as error:
            raise Failed(413, _text(error)) from None
        except InvalidInput as error:
            raise Failed(400, _text(error)) from None
        except Failed:
            raise
        except Exception:
            log.exception("internal error in %s", method)
            raise Failed(500, "internal error; see the service log") from None

    def _told(self, method: str, request: Message) -> Message:
        """Information about the service and its model."""
        model = self._models.now
        if method == "ServerLive":
            return CLASSES["ServerLiveResponse"](live=self._service.is_alive())
        if method == "ServerReady":
            return CLASSES["ServerReadyResponse"](ready=not self._service.missing())
        if method == "ServerMetadata":
            return CLASSES["ServerMetadataResponse"](name="coe", version=coe.__version__)
        _check_known(model, request.name, request.version)
        if method == "ModelReady":
            return CLASSES["ModelReadyResponse"](ready=not self._service.missing())
        return CLASSES["ModelMetadataResponse"](**model.metadata)

    async def _infer(
        self, body: bytes, metadata: Mapping[str, str], context: RequestContext
    ) -> tuple[Message, dict[str, str]]:
        model = self._models.now
        header_s = asked_timeout_s(metadata.get("x-request-timeout-ms"))
        claim = Claim(self._service.budget)
        try:
            claim.reserve(len(body))
            max_items = self._service.access.max_items
            request = await self._service.parser.parsed(parsed, body, model, self._fresh_ids, max_items)
            timeout_s = min(request.timeout_s, header_s)
            answers = await ask_within_limits(self._service, claim, request.items, timeout_s, metadata)
        except Overloaded as refusal:
            raise Failed(503, str(refusal), rejection_headers(refusal)) from None
        finally:
            claim.release()

        context.answers = answers
        if not all(isinstance(answer, Answer) for answer in answers):
            raise Failed(503, tensors.unanswered(answers), answer_headers(answers))
        return response(request, answers, model), answer_headers(answers)


def _check_known(model: tensors.ServedModel, name: str, version: str) -> None:
    """Raise `Failed` (404) for a model or version that is not served here."""
    if (name, version or model.version) != (model.name, model.version):
        raise Failed(404, tensors.unknown(model, name, version or model.version))


def _text(error: InvalidInput) -> str:
    return "; ".join(str(p) for p in error.problems)


def address_of(peer: str) -> str:
    """The address in gRPC's name of a peer, such as ``ipv4:192.0.2.7:51234`` or ``ipv6:%5B::1%5D:51234``."""
    kind, _, rest = peer.partition(":")
    if kind not in ("ipv4", "ipv6") or not rest:
        return "unknown"
    return unquote(rest).rpartition(":")[0].strip("[]")


def parsed(body: bytes, model: tensors.ServedModel, fresh_ids: Iterator[str], max_items: int) -> tensors.Inference:
    """A `ModelInferRequest` from its bytes. Raises as `inference`, and `Failed` where it is for another model."""
    request = read("ModelInferRequest", body)
    _check_known(model, request.model_name, request.model_version)
    return inference(request, model, fresh_ids, max_items)


def inference(
    request: Message, model: tensors.ServedModel, fresh_ids: Iterator[str], max_items: int
) -> tensors.Inference:
    """A parsed `ModelInferRequest`. Raises `InvalidInput` and `TooLarge`, as `v2.parsed`."""
    data: dict[str, Any] = {"inputs": [_tensor(tensor, model.is_picture) for tensor in request.inputs]}
    if request.raw_input_contents:
        for tensor, values in zip(data["inputs"], _raw(request, model.is_picture), strict=True):
            tensor["data"] = values
    if request.id:
        data["id"] = request.id
    data["parameters"] = _parameters(request.parameters)
    data["outputs"] = [{"name": o.name, "parameters": _parameters(o.parameters)} for o in request.outputs]
    return tensors.understood(data, b"", False, model, fresh_ids, max_items)


def _tensor(tensor: Message, are_files: bool) -> dict[str, Any]:
    """An input in the form of the JSON, with the values of its contents."""
    found = {"name": tensor.name, "datatype": tensor.datatype, "shape": list(tensor.shape)}
    if tensor.HasField("contents"):
        kind = CONTENTS.get(tensor.datatype, "fp32_contents")
        for field, _ in tensor.contents.ListFields():
            if field.name != kind:
                raise refused("inputs[0].contents", f"may only use the field {kind}", field.name)
        values = getattr(tensor.contents, kind)
        if tensor.datatype == "BYTES":
            found["data"] = list(values) if are_files else _decoded(values)
        else:
            found["data"] = np.array(values)
    if tensor.parameters:
        found["parameters"] = _parameters(tensor.parameters)
    return found


def _decoded(values: Iterable[bytes]) -> list[str]:
    try:
        return [value.decode() for value in values]
    except UnicodeDecodeError as error:
        raise refused("inputs[0].contents", "must contain UTF-8 strings", str(error)) from None


def _raw(request: Message, are_files: bool) -> list[np.ndarray | list[str] | list[bytes]]:
    """The values of the inputs from raw bytes; all must have these."""
    raws, inputs = request.raw_input_contents, request.inputs
    if len(raws) != len(inputs) or any(tensor.HasField("contents") for tensor in inputs):
        found = f"{len(raws)} for {len(inputs)} inputs"
        raise refused(
            "raw_input_contents", "must contain the bytes of every input, and the inputs must not have contents", found
        )
    return [
        _raw_values(f"raw_input_contents[{number}]", raw, tensor.datatype, are_files)
        for number, (raw, tensor) in enumerate(zip(raws, inputs, strict=True))
    ]


def _raw_values(where: str, raw: bytes, datatype: str, are_files: bool) -> np.ndarray | list[str] | list[bytes]:
    if datatype == "BYTES":
        return binary.elements(where, raw) if are_files else binary.texts(where, raw)
    if datatype not in tensor_bytes.DTYPES:
        return np.empty(0)  # the datatype is refused next
    return binary.numbers(where, raw, datatype, len(raw) // len(tensor_bytes.encoded([0], datatype)))


def _parameters(parameters: Mapping[str, Message]) -> dict[str, Any]:
    """Parameters in the form of the JSON, without those that choose between JSON and bytes: all outputs are raw here."""
    found = {}
    for key, value in parameters.items():
        if key in (
            "binary_data",
            "binary_data_size",
            "binary_data_output",
        ):  # KServe's client sends the size of raw inputs
            continue
        chosen = value.WhichOneof("parameter_choice")
        found[key] = None if chosen is None else getattr(value, chosen)
    return found


def response(request: tensors.Inference, answers: Sequence[Answer | Unanswered], model: tensors.ServedModel) -> Message:
    """The `ModelInferResponse`."""
    message = CLASSES["ModelInferResponse"](
        model_name=model.name, model_version=model.version, id=request.request_id or ""
    )
    if truncated := truncated_items(answers):
        message.parameters["truncated"].int64_param = len(truncated)
    for name in request.outputs:
        datatype, shape, values = tensors.output(name, answers, model)
        message.outputs.add(name=name, datatype=datatype, shape=shape)
        message.raw_output_contents.append(tensor_bytes.encoded(values, datatype))
    return message


class V2Methods:
    """The methods that a gRPC server calls; a base class for classes with a `V2Rpc`."""

    _rpc: V2Rpc

    async def ServerLive(self, request: bytes, grpc_context: Any) -> Message:  # noqa: N802
        """True in the response while the router runs."""
        return await self._rpc.respond("ServerLive", request, grpc_context)

    async def ServerReady(self, request: bytes, grpc_context: Any) -> Message:  # noqa: N802
        """True in the response while every tier can form its quorum."""
        return await self._rpc.respond("ServerReady", request, grpc_context)

    async def ServerMetadata(self, request: bytes, grpc_context: Any) -> Message:  # noqa: N802
        """Name, version and extensions of the server."""
        return await self._rpc.respond("ServerMetadata", request, grpc_context)

    async def ModelReady(self, request: bytes, grpc_context: Any) -> Message:  # noqa: N802
        """True in the response while every tier of the cascade can form its quorum."""
        return await self._rpc.respond("ModelReady", request, grpc_context)

    async def ModelMetadata(self, request: bytes, grpc_context: Any) -> Message:  # noqa: N802
        """Inputs and outputs of the cascade."""
        return await self._rpc.respond("ModelMetadata", request, grpc_context)

    async def ModelInfer(self, request: bytes, grpc_context: Any) -> Message:  # noqa: N802
        """Answer the items of one tensor."""
        return await self._rpc.respond("ModelInfer", request, grpc_context)
