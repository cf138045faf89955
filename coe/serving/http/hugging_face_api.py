"""The classification requests of Hugging Face's Inference API and of Text Embeddings Inference (TEI).

Both send ``{"inputs": ...}``, and get lists of ``{"label", "score"}``. They differ in the reply to a single text: the
Inference API, at ``POST /``, nests it in another list, and TEI, at ``POST /predict``, does not.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import orjson
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, Response

from coe.data.records import RecordReader
from coe.errors import InvalidInput
from coe.router.queries import Unanswered
from coe.serving.http import protocol
from coe.serving.http.image_items import PictureReader
from coe.serving.http.label_answers import LabelAnswer, label_answers
from coe.serving.http.protocol import ObjectKeys, Service, refused, shown
from coe.serving.http.request_codecs import JSON, Reply, answer_lines, answered
from coe.serving.http.top_classes import validate_top_k
from coe.serving.http.truncation import TOO_LONG, rejected_items, truncated_items
from coe.types import Pool
from coe.types.records import Answer
from coe.web.request_context import UniqueIds

BODY = ObjectKeys(
    required=frozenset({"inputs"}),
    optional=frozenset({"parameters", "options", "truncate", "truncation_direction", "raw_scores"}),
)
PARAMETERS = ObjectKeys(optional=frozenset({"top_k", "function_to_apply", "truncation", "return_all_scores"}))
PAIR = ObjectKeys(required=frozenset({"text"}), optional=frozenset({"text_pair"}))
IMAGE_TOP_K = 5
"""The default of the image classification pipeline."""


class InvalidInputs(InvalidInput):
    """A body with `inputs` is invalid. Its error has TEI's format, also on a route that has another one."""


class TooManyInputs(InvalidInputs, protocol.TooLarge):
    """A body with `inputs` exceeds a limit."""


@dataclass(frozen=True)
class Inputs:
    """A parsed request.

    Attributes:
        items: The inputs by id.
        is_nested: Whether the reply is a list with one list per item, instead of the only item's list.
        top_k: The most labels per item; None for all.
        may_truncate: Whether the client accepts an answer for a part of its text.
    """

    items: Mapping[str, np.ndarray]
    is_nested: bool
    top_k: int | None = None
    may_truncate: bool = True


@dataclass(frozen=True)
class InputsReader:
    """Reads the bodies of one route. It can be pickled, so that large ones are parsed in another process."""

    pool: Pool
    records: RecordReader | None
    fresh_ids: Iterator[str]
    max_items: int
    nests_single_text: bool

    def read(self, body: bytes) -> Inputs:
        """Parse a body of JSON, or an image file."""
        images = PictureReader.of(self.pool)
        if images is not None and images.is_file(body):
            self._check_service()
            return Inputs({next(self.fresh_ids): images.item("body", body)}, is_nested=False, top_k=IMAGE_TOP_K)
        return self.validate(protocol.parsed_json(body))

    def validate(self, content: Any) -> Inputs:
        """Validate a parsed body, or raise `InvalidInputs`."""
        try:
            return self._validate(content)
        except InvalidInput as error:
            kind = TooManyInputs if isinstance(error, protocol.TooLarge) else InvalidInputs
            raise kind(error.problems) from None

    def _validate(self, content: Any) -> Inputs:
        self._check_service()
        body = BODY.check("body", content)
        parameters = PARAMETERS.check("parameters", body.get("parameters", {}))
        self._check_options(body, parameters)

        inputs = body["inputs"]
        images = PictureReader.of(self.pool)
        is_batch = isinstance(inputs, list) and not self._is_one_item(inputs)
        values = inputs if is_batch else [inputs]
        if not values:
            raise refused("inputs", "must not be empty")
        protocol.check_count("inputs", len(values), images.max_items(self.max_items) if images else self.max_items)

        read_item = self._text_item if images is None else images.item
        items = {
            next(self.fresh_ids): read_item(f"inputs[{number}]" if is_batch else "inputs", value)
            for number, value in enumerate(values)
        }
        is_nested = is_batch or (self.nests_single_text and images is None and isinstance(inputs, str))
        top_k = validate_top_k("parameters.top_k", parameters.get("top_k", None if images is None else IMAGE_TOP_K))
        may_truncate = body.get("truncate", parameters.get("truncation")) is not False
        return Inputs(items, is_nested, top_k, may_truncate)

    def _is_one_item(self, inputs: list[Any]) -> bool:
        """Return whether a list is one text or one pair, as TEI reads a list of strings."""
        if self.nests_single_text or not all(isinstance(value, str) for value in inputs):
            return False
        if len(inputs) > 2:
            raise refused("inputs", "must be a text, a pair of texts, or a batch such as [[text], [text]]")
        return bool(inputs)

    def _text_item(self, where: str, value: Any) -> np.ndarray:
        if isinstance(value, dict):
            pair = PAIR.check(where, value)
            value = [pair[key] for key in ("text", "text_pair") if key in pair]

        if self.records is None:
            if isinstance(value, list) and len(value) == 2:
                raise refused(where, "is a pair, but this model reads one text; write a batch as [[text], [text]]")
            return protocol.text_item(where, value)

        names = self._text_columns
        texts = value if isinstance(value, list) else [value]
        if len(texts) != len(names):
            raise refused(where, f"must have {len(names)} texts: {', '.join(names)}", shown(value))
        record = {name: protocol.checked_text(where, text) for name, text in zip(names, texts, strict=True)}
        return protocol.record_item(where, record, self.records)

    @property
    def _text_columns(self) -> tuple[str, ...]:
        """The columns of a pair in the order in which a transformer reads them, which need not be the table's."""
        names = tuple(column.name for column in self.pool.columns)
        orders = (member.columns for member in reversed(self.pool.members) if member.runner == "transformers")
        return next((order for order in orders if set(order) == set(names)), names)

    def _check_service(self) -> None:
        pool = self.pool
        has_texts = pool.is_text or [column.type for column in pool.columns] in (["str"], ["str", "str"])
        if not has_texts and PictureReader.of(pool) is None:
            raise refused("body", "must have the key 'items' and go to /predict: `inputs` is for texts and images")
        if any(member.score is not None for member in pool.members):
            raise refused("body", "must have the key 'items' and go to /predict: the model has one score, not labels")

    def _check_options(self, body: Mapping[str, Any], parameters: Mapping[str, Any]) -> None:
        """Reject the options that would change the certified scores."""
        if body.get("raw_scores"):
            raise refused("raw_scores", "must be false: a cascade returns no logits")
        if str(body.get("truncation_direction", "right")).lower() != "right":
            raise refused("truncation_direction", "cannot be chosen per request", shown(body["truncation_direction"]))

        function = "sigmoid" if self.pool.labels else "softmax"
        if parameters.get("function_to_apply", function) != function:
            rule = f"must be {function} for this model"
            raise refused("parameters.function_to_apply", rule, shown(parameters["function_to_apply"]))


def inputs_reply(request: Inputs, answers: Sequence[Answer | Unanswered], pool: Pool) -> Reply:
    """Return each item's labels by descending score. Of classes, the cascade's answer comes first."""
    headers = JSON + answer_lines(answers)
    too_long = rejected_items(answers, pool) if request.may_truncate else truncated_items(answers)
    if too_long:
        return 413, headers, orjson.dumps(_error(f"inputs[{too_long[0]}]: {TOO_LONG}", "Validation"))

    results = label_answers(answers, pool)
    if None in results:
        position = results.index(None)
        status, kind = (503, "Unhealthy") if isinstance(answers[position], Unanswered) else (424, "Backend")
        return status, headers, orjson.dumps(_error(f"inputs[{position}]: no model answered", kind))

    ranked = [_ranked(result, pool)[: request.top_k] for result in results if result is not None]
    return 200, headers, orjson.dumps(ranked if request.is_nested else ranked[0])


def _ranked(result: LabelAnswer, pool: Pool) -> list[dict[str, Any]]:
    first = () if pool.labels else result.labels
    labels = sorted(result.label_scores, key=lambda label: (label not in first, -result.label_scores[label]))
    return [{"label": label, "score": result.label_scores[label]} for label in labels]


def _error(message: str, error_type: str) -> dict[str, str]:
    return {"error": message, "error_type": error_type}


class InferenceForm:
    """The `Form` of ``POST /``."""

    def __init__(self, service: Service, fresh_ids: Iterator[str], request: Request) -> None:
        self._pool = service.plan.pool
        self._images = PictureReader.of(self._pool)
        self._timeout_s = protocol.asked_timeout_s(protocol.context_of(request).headers.get("x-request-timeout-ms"))
        reader = InputsReader(self._pool, service.records, fresh_ids, service.access.max_items, nests_single_text=True)
        self.read = reader.read

    def is_upload(self, body: bytes) -> bool:
        """Return whether a body is an image file."""
        return self._images is not None and self._images.is_file(body)

    def has_many_images(self, body: bytes) -> bool:
        """Return whether a body may be a batch of images."""
        return self._images is not None and not self._images.is_file(body)

    def asked(self, question: Inputs) -> tuple[Mapping[str, np.ndarray], float]:
        """Return the items, and the seconds that the client waits."""
        return question.items, self._timeout_s

    def reply(self, question: Inputs, answers: Sequence[Answer | Unanswered]) -> Reply:
        """Return the response with the answers."""
        return inputs_reply(question, answers, self._pool)

    @staticmethod
    def refusal(error: InvalidInput) -> Response:
        """Return the response to an invalid request."""
        message = "; ".join(map(str, error.problems))
        return JSONResponse(_error(message, "Validation"), status_code=protocol.status_of(error, 422))


class LabelScore(protocol.JsonObject):
    """A label or class with its score."""

    label: str
    score: float


class InputsError(protocol.JsonObject):
    """An error in the format of Text Embeddings Inference."""

    error: str
    error_type: str | None = None


def mount(api: FastAPI, service: Service) -> None:
    """Add ``POST /`` and its part of the OpenAPI document."""
    form = partial(InferenceForm, service, UniqueIds())

    async def classify(request: Request) -> Response:
        """Classify texts, pairs of texts or images, as Hugging Face's Inference API does."""
        return await answered(request, service, form, InferenceForm.refusal)

    errors = {
        408: "Timed out reading the request body",
        413: "Request body or text too large",
        415: "Compressed bodies are not supported",
        422: "Invalid request, or a model that takes neither texts nor images",
        424: "The models abstained",
        503: "Overloaded, or no model answered",
    }
    inputs = {"description": "A text, a pair of texts, a base64-encoded image, or a list of these."}
    api.add_api_route(
        "/",
        classify,
        methods=["POST"],
        response_model=list[LabelScore] | list[list[LabelScore]],
        responses={status: {"model": InputsError, "description": text} for status, text in errors.items()},
        openapi_extra={
            "requestBody": protocol.json_body(
                {"type": "object", "properties": {"inputs": inputs}, "required": ["inputs"]}
            )
        },
    )
