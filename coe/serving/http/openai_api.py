"""The routes of OpenAI's protocol, under `/v1`: the cascade as a chat model, where its items are texts."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import numpy as np
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, Response
from pydantic import Field

from coe.errors import InvalidInput
from coe.router.queries import Overloaded
from coe.serving.http import chat, protocol
from coe.serving.http.protocol import (
    Service,
    answer_headers,
    asked_timeout_s,
    body_of,
    context_of,
    retry_after,
    spent_of,
    status_of,
    wants_details,
)
from coe.serving.http.v2 import tensors
from coe.types.records import Answer
from coe.web.access import openai_error


class OpenAIApi:
    """Handlers of OpenAI's protocol."""

    def __init__(self, service: Service, clock: Callable[[], float]) -> None:
        """clock: seconds since the Unix epoch."""
        self._service = service
        self._clock = clock
        self._since_s = clock()
        self._served = tensors.ServedCascade(lambda: service.plan)

    @property
    def _name(self) -> str:
        return self._service.plan.name

    async def models(self) -> Response:
        """The list of models, which has one entry."""
        entry = chat.model_entry(self._name, self._since_s)
        return self._no_texts() or JSONResponse({"object": "list", "data": [entry]})

    async def model(self, request: Request) -> Response:
        """The cascade, if that is its name."""
        if (absent := self._no_texts()) is not None:
            return absent
        if (name := request.path_params["name"]) != self._name:
            return _refused(f"only '{self._name}' is served here; asked for '{name}'", 404, "model", "model_not_found")
        return JSONResponse(chat.model_entry(self._name, self._since_s))

    async def complete(self, request: Request) -> Response:
        """Answer the one user message with the name of a class."""
        if (absent := self._no_texts()) is not None:
            return absent
        plan, context = self._service.plan, context_of(request)
        try:
            is_detailed = wants_details(request)
            timeout_s = asked_timeout_s(context.headers.get("x-request-timeout-ms"))
            body = await body_of(request, self._service)
            chat_request = await self._service.parser.parsed(chat.parsed, body, plan.name)
        except InvalidInput as error:
            return _mistake(error)
        item = np.array([chat_request.text])
        try:
            answers = await self._service.ask({context.request_id: item}, timeout_s)
        except Overloaded as refusal:
            return _refused(str(refusal), 503, code="overloaded", headers=retry_after(refusal.retry_after_s))
        context.answers = answers
        (answer,) = answers
        headers = answer_headers(answers)
        if not isinstance(answer, Answer):
            return _refused("no member answered", 503, code="unanswered", headers=headers)
        content = chat.completion(
            answer,
            chat_request,
            model=plan.name,
            fingerprint=self._served.now.version,
            request_id=context.request_id,
            classes=plan.pool.classes,
            now_s=self._clock(),
            spent=next(iter(spent_of(answers)), None),
            is_detailed=is_detailed,
        )
        return JSONResponse(content, headers=headers)

    def _no_texts(self) -> JSONResponse | None:
        """404 where items are no texts, so that there is no chat."""
        pool = self._service.plan.pool
        if pool.is_text:
            return None
        others = {"record": "rows of a table", "picture": "pictures"}
        items = others.get(pool.input_dtype, f"numbers of shape {list(pool.input_shape)}")
        message = f"the items of {self._name} are {items}, and chats are texts; ask at /predict or /v2"
        return _refused(message, 404, code="not_a_text_model")


def _refused(
    message: str, status: int, param: str | None = None, code: str | None = None, headers: dict[str, str] | None = None
) -> JSONResponse:
    return JSONResponse(openai_error(message, status, param, code), status_code=status, headers=headers)


def _mistake(error: InvalidInput) -> JSONResponse:
    """The response to a client's mistake: 404 for another model, 413 for a body or items above the limit, else 400."""
    status, code = status_of(error, 400), "invalid_value"
    if isinstance(error, chat.UnknownModel):
        status, code = 404, "model_not_found"
    elif isinstance(error, chat.Unsupported):
        code = "unsupported_value"
    elif status == 413:
        code = "too_large"
    return _refused("; ".join(str(p) for p in error.problems), status, error.problems[0].where, code)


# --- Models for the OpenAPI document ------------------------------------------------------------------------------------


class ErrorText(protocol.JsonObject):
    """Field and rule, in the form that OpenAI's clients read."""

    message: str
    type: str
    param: str | None
    code: str | None


class ChatError(protocol.JsonObject):
    """The reason why there is no completion."""

    error: ErrorText


class ModelEntry(protocol.JsonObject):
    """The cascade."""

    id: str
    object: str
    created: int = Field(description="Since when it is served, in seconds since 1970.")
    owned_by: str


class ModelList(protocol.JsonObject):
    """The list of models, which has one entry."""

    object: str
    data: list[ModelEntry]


class Message(protocol.JsonObject):
    """The answer."""

    role: str
    content: str | None = Field(description="Name of the class; null where the members abstained.")
    refusal: str | None = Field(description="That the members abstained.")


class Choice(protocol.JsonObject):
    """The only choice."""

    index: int
    message: Message
    logprobs: None
    finish_reason: str


class Usage(protocol.JsonObject):
    """Tokens of all calls of hosted models that the request caused."""

    prompt_tokens: int
    completion_tokens: int
    total_tokens: int


class Extension(protocol.Cost):
    """Details of the decision."""

    class_: int = Field(alias="class", ge=-2, description="Index of the class; -2 where the members abstained.")
    tier: int = Field(ge=1, description="Number of the tier that answered, from 1.")
    score: float
    agreed: int = Field(ge=0, description="Members that voted for the answer.")
    voted: int = Field(ge=0, description="Members that had voted for anything when it was given.")
    degraded: bool = Field(description="A vote was missing.")
    ignored: list[str] = Field(description="Parameters of the request that had no effect.")


class Completion(protocol.JsonObject):
    """A chat completion."""

    id: str
    object: str
    created: int
    model: str
    system_fingerprint: str = Field(description="Start of the plan's fingerprint.")
    choices: list[Choice]
    usage: Usage | None = Field(
        None, description="Absent where no hosted model was asked, or not all tokens are known."
    )
    coe: Extension


def mount(api: FastAPI, service: Service, clock: Callable[[], float] = time.time) -> None:
    """Add the routes and their part of the OpenAPI document."""
    own = OpenAIApi(service, clock)
    absent: dict[str, Any] = {"model": ChatError, "description": "Another model, or one whose items are no texts"}
    errors: protocol.Responses = {
        400: {"model": ChatError, "description": "A mistake in the request, or more than a cascade can do"},
        404: absent,
        408: {"model": ChatError, "description": "The body did not come to its end"},
        413: {"model": ChatError, "description": "Too many bytes"},
        415: {"model": ChatError, "description": "A compressed body"},
        503: {"model": ChatError, "description": "Overloaded, or nobody answered", "headers": protocol.RETRY_AFTER},
    }
    api.add_api_route("/v1/models", own.models, response_model=ModelList, responses={404: absent})
    api.add_api_route(
        "/v1/models/{name:path}",  # a name may contain slashes
        own.model,
        response_model=ModelEntry,
        responses={404: absent},
        openapi_extra={"parameters": [protocol.in_path("name")]},
    )
    api.add_api_route(
        "/v1/chat/completions",
        own.complete,
        methods=["POST"],
        response_model=Completion,
        responses=errors,
        openapi_extra={
            "requestBody": protocol.json_body(chat.request_schema(service.plan.name)),
            "parameters": [
                protocol.header("X-Request-Timeout-Ms", protocol.TIMEOUT_MS),
                protocol.header("X-Coe-Details", protocol.DETAILS),
                protocol.in_query("details", protocol.DETAILS),
            ],
        },
    )
