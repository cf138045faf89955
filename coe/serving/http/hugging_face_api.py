"""The routes and replies for clients of Hugging Face's Inference API and of Text Embeddings Inference (TEI).

Each item gets a list of ``{"label", "score"}``. Errors have TEI's statuses, and its body ``{"error", "error_type"}``.
`coe.serving.http.hugging_face_requests` reads the requests.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Self

import numpy as np
import orjson
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, Response

import coe
from coe.errors import InvalidInput
from coe.io.web.request_context import UniqueIds
from coe.members.served_labels import scored_labels
from coe.router.cold_start import ColdStart
from coe.router.queries import Answers, Overloaded, Unanswered
from coe.serving.http import protocol
from coe.serving.http.hugging_face_requests import Dialect, EmptyInputs, Inputs, InputsReader, NoSuchInputs
from coe.serving.http.image_items import PictureReader
from coe.serving.http.label_answers import LabelAnswer, label_answers
from coe.serving.http.protocol import Handler, Service
from coe.serving.http.request_codecs import JSON, Reply, answer_lines, answered
from coe.serving.http.truncation import truncated_items
from coe.types.records import Answer


class InputsForm:
    """The `Form` of a body with `inputs`."""

    def __init__(self, service: Service, fresh_ids: Iterator[str], request: Request, dialect: Dialect) -> None:
        self._pool = service.plan.pool
        self._images = PictureReader.of(self._pool)
        self._timeout_s = protocol.asked_timeout_s(protocol.context_of(request).headers.get("x-request-timeout-ms"))
        self.reader = InputsReader(
            self._pool, service.records, fresh_ids, service.access.max_items, dialect, service.clients
        )
        self.read = self.reader.read

    def is_upload(self, body: bytes) -> bool:
        """Return whether a body is an image file."""
        return self._images is not None and self._images.is_file(body)

    def has_many_images(self, body: bytes) -> bool:
        """Return whether a body may be a batch of images."""
        return self._images is not None and not self._images.is_file(body)

    def for_question(self, question: Inputs) -> Self:
        """Return this form, which answers all of its questions."""
        del question
        return self

    def asked(self, question: Inputs) -> tuple[Mapping[str, np.ndarray], float]:
        """Return the items, and the seconds that the client waits."""
        return question.items, self._timeout_s

    def reply(self, question: Inputs, answers: Sequence[Answer | Unanswered]) -> Reply:
        """Return each item's labels by descending score. Of classes, the cascade's answer comes first."""
        headers = JSON + answer_lines(answers)
        if not question.may_truncate and (truncated := truncated_items(answers)):
            message = f"inputs[{truncated[0]}]: has more tokens than the model reads; shorten it, or allow truncation"
            return 413, headers, orjson.dumps(_error(message, "Validation"))

        results = label_answers(answers, self._pool, as_logit=question.wants_logit)
        if None in results:
            may_retry = isinstance(answers, Answers) and answers.retry_after_s is not None
            status, error_type = (503, "Unhealthy") if may_retry else (424, "Backend")
            message = f"inputs[{results.index(None)}]: no model answered"
            return status, headers, orjson.dumps(_error(message, error_type))

        ranked = [self._ranked(result, question) for result in results if result is not None]
        return 200, headers, orjson.dumps(ranked if question.is_nested else ranked[0])

    def _ranked(self, result: LabelAnswer, question: Inputs) -> list[dict[str, Any]]:
        first = () if self._pool.labels else result.labels
        labels = sorted(result.label_scores, key=lambda label: (label not in first, -result.label_scores[label]))
        return [
            {"label": question.label_names.get(label, label), "score": result.label_scores[label]}
            for label in labels[: question.top_k]
        ]

    @staticmethod
    def refusal(error: InvalidInput) -> Response:
        """Return the response to an invalid request."""
        message = "; ".join(map(str, error.problems))
        if isinstance(error, EmptyInputs):
            return JSONResponse(_error(message, "Empty"), 400)

        status = 404 if isinstance(error, NoSuchInputs) else protocol.status_of(error, 422)
        return JSONResponse(_error(message, "Validation"), status)

    @staticmethod
    def overloaded(error: Overloaded) -> Response:
        """Return 429 if the queues are full, and 503 while a model starts, as Inference Endpoints do."""
        status, error_type = (503, "Unhealthy") if isinstance(error, ColdStart) else (429, "Overloaded")
        return JSONResponse(_error(str(error), error_type), status, protocol.rejection_headers(error))


def _error(message: str, error_type: str) -> dict[str, str]:
    return {"error": message, "error_type": error_type}


class HuggingFaceApi:
    """Handlers of the routes that only these clients use."""

    def __init__(self, service: Service, fresh_ids: Iterator[str]) -> None:
        self._service = service
        self._fresh_ids = fresh_ids

    async def classify(self, request: Request) -> Response:
        """Classify texts, pairs of texts or images, as Hugging Face's Inference API does."""
        return await answered(request, self._service, self.form, InputsForm.refusal)

    async def invoke(self, request: Request) -> Response:
        """Classify `inputs` like `/predict`, at the route that Text Embeddings Inference has for SageMaker."""
        form = partial(InputsForm, self._service, self._fresh_ids, dialect="tei")
        return await answered(request, self._service, form, InputsForm.refusal)

    def form(self, request: Request) -> InputsForm:
        """Return the form of a request with this head, or raise `InvalidInput`."""
        return InputsForm(self._service, self._fresh_ids, request, "inference_api")

    def fast_route(self, path: str) -> Handler | None:
        """Return the handler of the root. Under a route prefix, clients omit its slash."""
        return self.classify if path in ("/", "") else None

    async def health(self) -> Response:
        """Readiness for clients of Text Embeddings Inference: 200 under the same conditions as `/readyz`."""
        if self._service.missing():
            return JSONResponse(_error("unhealthy", "Unhealthy"), 503)
        return Response()

    async def info(self) -> Response:
        """Describe the model, with the fields that Text Embeddings Inference requires."""
        plan = self._service.plan
        labels = scored_labels(plan.pool)
        classifier = {
            "id2label": {str(number): label for number, label in enumerate(labels)},
            "label2id": {label: number for number, label in enumerate(labels)},
        }
        last_model = plan.pool.member(plan.cascade.tiers[-1].members[-1])
        max_length = self._service.clients.max_length or protocol.MAX_TEXT_CHARS
        return JSONResponse(
            {
                "model_id": plan.name,
                "model_sha": plan.short_fingerprint,
                "served_model_name": plan.name,
                "model_dtype": last_model.computes_in,
                "model_type": {"classifier": classifier},
                "max_concurrent_requests": protocol.ROUTER_QUEUE,
                "max_input_length": max_length,
                "max_batch_tokens": max_length * max(placement.batch_size for placement in plan.placements),
                "tokenization_workers": sum(placement.replicas for placement in plan.placements),
                "max_client_batch_size": self._service.access.max_items,
                "auto_truncate": not plan.pool.token_limits,
                "version": coe.__version__,
            }
        )


# --- Models for the OpenAPI document ----------------------------------------------------------------------------------


class LabelScore(protocol.JsonObject):
    """A label or class with its score."""

    label: str
    score: float


class InputsError(protocol.JsonObject):
    """An error in the format of Text Embeddings Inference."""

    error: str
    error_type: str | None = None


_ERRORS = {
    400: "Empty inputs",
    404: "A model that takes neither texts nor images",
    408: "Timed out reading the request body",
    413: "Request body or text too large, or too many items",
    415: "Compressed bodies are not supported",
    422: "Invalid request",
    424: "No model answered",
    429: "Overloaded",
    503: "A model is starting or unavailable",
}
_INPUTS = {"description": "A text, a pair of texts, a base64-encoded image, or a list of these."}


def mount(api: FastAPI, service: Service) -> HuggingFaceApi:
    """Add the routes and their part of the OpenAPI document."""
    own = HuggingFaceApi(service, UniqueIds())
    errors: protocol.Responses = {
        status: {"model": InputsError, "description": text} for status, text in _ERRORS.items()
    }
    body = {"type": "object", "properties": {"inputs": _INPUTS}, "required": ["inputs"]}
    for path, handler in (("/", own.classify), ("/invocations", own.invoke)):
        api.add_api_route(
            path,
            handler,
            methods=["POST"],
            response_model=list[LabelScore] | list[list[LabelScore]],
            responses=errors,
            openapi_extra={"requestBody": protocol.json_body(body)},
        )
    for path in ("/health", "/ping"):
        api.add_api_route(path, own.health, response_class=Response, responses={503: errors[503]})
    api.add_api_route("/info", own.info, response_model=dict[str, Any])
    return own
