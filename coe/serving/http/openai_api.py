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
from coe.io.web.error_responses import openai_error
from coe.members.scores import has_scores
from coe.members.served_labels import flagging_labels
from coe.router.queries import Overloaded
from coe.serving.http import chat, moderations, protocol
from coe.serving.http.label_answers import LabelFields, answer_names, label_answers
from coe.serving.http.model_scores import ScoreFields, scores_of
from coe.serving.http.protocol import (
    Service,
    answer_headers,
    asked_timeout_s,
    body_of,
    claim_of,
    context_of,
    rejection_headers,
    spent_of,
    status_of,
    wants_details,
)
from coe.serving.http.truncation import ask_within_limits, truncated_items
from coe.serving.http.v2 import tensors
from coe.types.records import Answer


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
        """List the models. The cascade is the only entry."""
        entry = chat.model_entry(self._name, self._since_s)
        return self._no_texts() or JSONResponse({"object": "list", "data": [entry]})

    async def model(self, request: Request) -> Response:
        """Retrieve the cascade by its model name."""
        if (absent := self._no_texts()) is not None:
            return absent
        if (name := request.path_params["name"]) != self._name:
            return _refused(f"only '{self._name}' is served here, got '{name}'", 404, "model", "model_not_found")
        return JSONResponse(chat.model_entry(self._name, self._since_s))

    async def complete(self, request: Request) -> Response:
        """Classify a single user message, and reply with the class name."""
        if (absent := self._no_texts()) is not None:
            return absent
        plan, context = self._service.plan, context_of(request)
        try:
            is_detailed = wants_details(request)
            timeout_s = asked_timeout_s(context.headers.get("x-request-timeout-ms"))
            body = await body_of(request, self._service)
            chat_request = await self._service.parser.parsed(chat.parsed, body, plan.name)
            items = {context.request_id: np.array([chat_request.text])}
            answers = await ask_within_limits(self._service, claim_of(request), items, timeout_s, context.headers)
        except InvalidInput as error:
            return _mistake(error)
        except Overloaded as refusal:
            return _refused(str(refusal), 503, code="overloaded", headers=rejection_headers(refusal))
        context.answers = answers
        (answer,) = answers
        headers = answer_headers(answers)
        if not isinstance(answer, Answer):
            return _refused("no model answered", 503, code="unanswered", headers=headers)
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
        if has_scores(plan.pool):
            content["coe"] |= scores_of(answers, plan.pool)[0]._asdict()
        if plan.pool.labels and (result := label_answers(answers, plan.pool)[0]) is not None:
            content["coe"] |= result._asdict()
            content["choices"][0]["message"]["content"] = answer_names(answers, plan.pool)[0]
        if truncated_items(answers):
            content["coe"]["truncated"] = True
        return JSONResponse(content, headers=headers)

    async def moderate(self, request: Request) -> Response:
        """Flag texts by the model's labels."""
        plan = self._service.plan
        context = context_of(request)
        flagging = flagging_labels(plan.pool, self._service.clients.moderation)
        if not flagging:
            message = f"{plan.name} {moderations.NO_CATEGORIES}"
            return _refused(message, 404, code="not_a_moderation_model")

        try:
            timeout_s = asked_timeout_s(context.headers.get("x-request-timeout-ms"))
            body = await body_of(request, self._service)
            texts = await self._service.parser.parsed(moderations.parse_texts, body, self._service.access.max_items)
            items = {f"{context.request_id}-{number}": np.array([text]) for number, text in enumerate(texts)}
            answers = await ask_within_limits(self._service, claim_of(request), items, timeout_s, context.headers)
        except InvalidInput as error:
            return _mistake(error)
        except Overloaded as error:
            return _refused(str(error), 503, code="overloaded", headers=rejection_headers(error))

        context.answers = answers
        headers = answer_headers(answers)
        results = [result for result in label_answers(answers, plan.pool) if result is not None]
        if len(results) < len(texts):
            return _refused("no model answered", 503, code="unanswered", headers=headers)

        categories = moderations.labels_by_category(flagging)
        entries = [moderations.moderation_result(result, categories) for result in results]
        for position in truncated_items(answers):
            entries[position]["truncated"] = True
        return JSONResponse({"id": f"modr-{context.request_id}", "model": plan.name, "results": entries}, 200, headers)

    def _no_texts(self) -> JSONResponse | None:
        """404 where items are no texts, so that there is no chat."""
        pool = self._service.plan.pool
        if pool.is_text:
            return None
        others = {"record": "table rows", "picture": "images"}
        items = others.get(pool.input_dtype, f"numbers of shape {list(pool.input_shape)}")
        message = f"{self._name} takes {items}, but chat completions carry text; use /predict or /v2"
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
    """An error in the format that OpenAI clients expect."""

    message: str
    type: str
    param: str | None
    code: str | None


class ChatError(protocol.JsonObject):
    """An error response."""

    error: ErrorText


class ModelEntry(protocol.JsonObject):
    """The cascade."""

    id: str
    object: str
    created: int = Field(description="Unix time at which serving started.")
    owned_by: str


class ModelList(protocol.JsonObject):
    """The list of models. The cascade is the only entry."""

    object: str
    data: list[ModelEntry]


class Message(protocol.JsonObject):
    """The answer."""

    role: str
    content: str | None = Field(description="Class name; null if the models abstained.")
    refusal: str | None = Field(description="Set if the models abstained.")


class Choice(protocol.JsonObject):
    """The only choice."""

    index: int
    message: Message
    logprobs: None
    finish_reason: str


class Usage(protocol.JsonObject):
    """Total token usage of the request's calls to hosted models."""

    prompt_tokens: int
    completion_tokens: int
    total_tokens: int


class Extension(protocol.Cost, ScoreFields, LabelFields):
    """Details of the decision."""

    class_: int = Field(alias="class", ge=-2, description="Class index; -2 if the models abstained.")
    tier: int = Field(ge=1, description="The tier that answered, starting at 1.")
    score: float
    agreed: int = Field(ge=0, description="Number of models that voted for the answer.")
    voted: int = Field(ge=0, description="Number of models that had voted when the answer was returned.")
    degraded: bool = Field(description="A vote was missing.")
    without: list[str] | None = Field(None, description=protocol.WITHOUT_DESCRIPTION)
    truncated: bool | None = Field(None, description="Present if a model read only a part of the text.")
    ignored: list[str] = Field(description="Request parameters that had no effect.")


class Completion(protocol.JsonObject):
    """A chat completion."""

    id: str
    object: str
    created: int
    model: str
    system_fingerprint: str = Field(description="Prefix of the plan's fingerprint.")
    choices: list[Choice]
    usage: Usage | None = Field(
        None, description="Absent if no hosted model was called, or if some token counts are unknown."
    )
    coe: Extension


def mount(api: FastAPI, service: Service, clock: Callable[[], float] = time.time) -> None:
    """Add the routes and their part of the OpenAPI document."""
    own = OpenAIApi(service, clock)
    absent: dict[str, Any] = {"model": ChatError, "description": "Unknown model, or a model that does not take text"}
    errors: protocol.Responses = {
        400: {"model": ChatError, "description": "Invalid or unsupported request"},
        404: absent,
        408: {"model": ChatError, "description": "Timed out reading the request body"},
        413: {"model": ChatError, "description": "Request body too large"},
        415: {"model": ChatError, "description": "Compressed bodies are not supported"},
        503: {"model": ChatError, "description": "Overloaded, or no model answered", "headers": protocol.RETRY_AFTER},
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
        "/v1/moderations",
        own.moderate,
        methods=["POST"],
        response_model=moderations.Moderation,
        responses=errors,
        openapi_extra={"requestBody": protocol.json_body(moderations.SCHEMA)},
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
