"""The routes of the Open Inference Protocol V2, under `/v2`: the cascade as a model."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Self

import numpy as np
import orjson
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, Response
from pydantic import Field

import coe
from coe.errors import InvalidInput
from coe.io.web.request_context import UniqueIds
from coe.router.queries import Overloaded, Unanswered
from coe.serving.http import protocol
from coe.serving.http.protocol import (
    Handler,
    Service,
    asked_timeout_s,
    context_of,
    status_of,
)
from coe.serving.http.request_codecs import JSON, Reply, answer_lines, answered, overloaded
from coe.serving.http.v2 import binary, tensors
from coe.types.records import Answer

FRAMING = binary.HEADER.lower()


class V2Form:
    """The `Form` of an inference."""

    def __init__(
        self, model: tensors.ServedModel, fresh_ids: Iterator[str], max_items: int, headers: Mapping[str, str]
    ) -> None:
        self._model, self._timeout_s = model, asked_timeout_s(headers.get("x-request-timeout-ms"))
        self.read = partial(
            tensors.parsed, header=headers.get(FRAMING), model=model, fresh_ids=fresh_ids, max_items=max_items
        )

    def is_upload(self, body: bytes) -> bool:
        """Return False, because even a binary tensor begins with JSON."""
        del body
        return False

    def has_many_images(self, body: bytes) -> bool:
        """Return False, because the tensors of a small body are parsed in a fraction of a second."""
        del body
        return False

    def for_question(self, question: tensors.Inference) -> Self:
        """Return this form, which answers all of its questions."""
        del question
        return self

    def asked(self, question: tensors.Inference) -> tuple[Mapping[str, np.ndarray], float]:
        """The items, and the seconds that the client waits."""
        return question.items, min(question.timeout_s, self._timeout_s)

    def reply(self, question: tensors.Inference, answers: Sequence[Answer | Unanswered]) -> Reply:
        """The answers as tensors; 503 where an item has none."""
        lines = answer_lines(answers)
        if Unanswered in map(type, answers):
            return 503, JSON + lines, orjson.dumps({"error": tensors.unanswered(answers)})
        content, json_bytes = tensors.inference_body(question, answers, self._model)
        if json_bytes is None:
            return 200, JSON + lines, content
        return 200, f"content-type: application/octet-stream\r\n{FRAMING}: {json_bytes}\r\n{lines}", content

    @staticmethod
    def refusal(error: InvalidInput) -> Response:
        """The response to a mistake."""
        return JSONResponse(tensors.v2_error_body(error), status_code=status_of(error, 400))

    @staticmethod
    def overloaded(error: Overloaded) -> Response:
        """Return the response if the queues are full."""
        return overloaded(error)


class V2Api:
    """Handlers of the Open Inference Protocol over HTTP. Mistakes get 400, as the protocol has it."""

    def __init__(self, service: Service, fresh_ids: Iterator[str]) -> None:
        self._service = service
        self._fresh_ids = fresh_ids
        self._served = tensors.ServedCascade(lambda: service.plan)

    @property
    def _model(self) -> tensors.ServedModel:
        """The model of the cascade in service."""
        return self._served.now

    async def server(self) -> Response:
        """Server metadata: name, version and protocol extensions."""
        return JSONResponse({"name": "coe", "version": coe.__version__, "extensions": ["binary_tensor_data"]})

    async def live(self) -> Response:
        """Liveness: 200 while the router is running."""
        is_alive = self._service.is_alive()
        return JSONResponse({"live": is_alive}, status_code=200 if is_alive else 400)

    async def ready(self) -> Response:
        """Readiness: 200 under the same conditions as `/readyz`."""
        missing = self._service.missing()
        return JSONResponse({"ready": not missing, "missing": missing}, status_code=400 if missing else 200)

    async def model(self, request: Request) -> Response:
        """Model metadata: the inputs and outputs of the cascade."""
        return self._unknown(request) or JSONResponse(self._model.metadata)

    async def model_ready(self, request: Request) -> Response:
        """Model readiness: 200 under the same conditions as `/readyz`."""
        missing = self._service.missing()
        body = {"name": self._model.name, "ready": not missing, "missing": missing}
        return self._unknown(request) or JSONResponse(body, status_code=400 if missing else 200)

    async def infer(self, request: Request) -> Response:
        """Run inference on the items in the input tensors."""
        return self._unknown(request) or await self._inferred(request)

    def fast_route(self, path: str) -> Handler | None:
        """The handler for a path that names the model and no version, as clients' requests do."""
        return self._inferred if path == f"/v2/models/{self._model.name}/infer" else None

    async def _inferred(self, request: Request) -> Response:
        return await answered(request, self._service, self.form, V2Form.refusal)

    def form(self, request: Request) -> V2Form:
        """The form of a request with this head. Raises `InvalidInput`."""
        return V2Form(self._model, self._fresh_ids, self._service.access.max_items, context_of(request).headers)

    def _unknown(self, request: Request) -> JSONResponse | None:
        """404 for a model or version that is not served here."""
        name, version = request.path_params["name"], request.path_params.get("version", self._model.version)
        if (name, version) == (self._model.name, self._model.version):
            return None
        return JSONResponse({"error": tensors.unknown(self._model, name, version)}, status_code=404)


# --- Models for the OpenAPI document ----------------------------------------------------------------------------------


class V2Refusal(protocol.JsonObject):
    """The protocol's error message, with the validation errors by field."""

    error: str
    errors: list[protocol.FieldError] = Field(default_factory=list)


class V2Live(protocol.JsonObject):
    """The state of the router."""

    live: bool


class V2Ready(protocol.JsonObject):
    """Readiness of the service: ready if every tier can reach its quorum."""

    ready: bool
    missing: list[str]


class V2ModelReady(V2Ready):
    """Readiness of the cascade: ready if every tier can reach its quorum."""

    name: str


class V2Server(protocol.JsonObject):
    """The name, version and extensions of the server."""

    name: str
    version: str
    extensions: list[str]


class V2TensorMetadata(protocol.JsonObject):
    """One tensor of a model; -1 is the number of items."""

    name: str
    datatype: str
    shape: list[int]


class V2Model(protocol.JsonObject):
    """The cascade as a model."""

    name: str
    versions: list[str]
    platform: str
    inputs: list[V2TensorMetadata]
    outputs: list[V2TensorMetadata]


class V2OutputParameters(protocol.JsonObject):
    """Parameters of an output that is sent as binary data after the JSON."""

    binary_data_size: int


class V2Output(protocol.JsonObject):
    """An output tensor with one element per item. `data` is absent if the output is sent as binary data."""

    name: str
    datatype: str
    shape: list[int]
    data: list[bool | int | float | str] | None = None
    parameters: V2OutputParameters | None = None


class V2Response(protocol.JsonObject):
    """The requested outputs."""

    model_name: str
    model_version: str
    id: str | None = None
    parameters: dict[str, int] | None = Field(None, description="`truncated` counts the texts that a model has cut.")
    outputs: list[V2Output]


def mount(api: FastAPI, service: Service) -> V2Api:
    """Add the routes and their part of the OpenAPI document."""
    own = V2Api(service, UniqueIds())
    mistake: protocol.Responses = {
        400: {"model": V2Refusal, "description": "Invalid request"},
        404: {"model": protocol.Failure, "description": "Unknown model or version"},
    }
    inference: protocol.Responses = {
        **mistake,
        200: {"content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}},
        408: {"model": V2Refusal, "description": "Timed out reading the request body"},
        413: {"model": V2Refusal, "description": "Request body too large, or too many items"},
        415: {"model": V2Refusal, "description": "Compressed bodies are not supported"},
        503: {
            "model": protocol.Failure,
            "description": "Overloaded, or some items were not answered",
            "headers": protocol.RETRY_AFTER,
        },
    }
    model = tensors.ServedModel.of(service.plan)
    body = protocol.json_body(tensors.request_schema(model, service.access.max_items))
    body["content"]["application/octet-stream"] = {"schema": {"type": "string", "format": "binary"}}
    framing = [protocol.header(binary.HEADER, {"type": "integer", "minimum": 1})]
    timeout = [protocol.header("X-Request-Timeout-Ms", protocol.TIMEOUT_MS)]
    down: protocol.Responses = {400: {"model": V2Live, "description": "The queues have stopped"}}
    unready: protocol.Responses = {400: {"model": V2Ready, "description": "A tier cannot reach its quorum"}}
    not_ready: protocol.Responses = {
        **mistake,
        400: {"model": V2ModelReady, "description": "A tier cannot reach its quorum"},
    }
    api.add_api_route("/v2", own.server, response_model=V2Server)
    api.add_api_route("/v2/health/live", own.live, response_model=V2Live, responses=down)
    api.add_api_route("/v2/health/ready", own.ready, response_model=V2Ready, responses=unready)
    for path, named in (
        ("/v2/models/{name:path}/versions/{version}", ["name", "version"]),  # first: a name may contain slashes
        ("/v2/models/{name:path}", ["name"]),
    ):
        parameters = [protocol.in_path(name) for name in named]
        unknown: protocol.Responses = {404: mistake[404]}
        api.add_api_route(
            f"{path}/infer",
            own.infer,
            methods=["POST"],
            response_model=V2Response,
            responses=inference,
            openapi_extra={"requestBody": body, "parameters": parameters + framing + timeout},
        )
        extra = {"parameters": parameters}
        ready_at = f"{path}/ready"
        api.add_api_route(
            ready_at, own.model_ready, response_model=V2ModelReady, responses=not_ready, openapi_extra=extra
        )
        api.add_api_route(path, own.model, response_model=V2Model, responses=unknown, openapi_extra=extra)
    return own
