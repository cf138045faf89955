"""The service's own JSON, under `/predict`, `/healthz`, `/readyz` and `/plan`.

    {"items": [{"id": "optional", "input": [[...]]}, ...]}        or, where items are texts:  "input": "..."
                                                                  rows of a table:  "input": {"age": 41, "city": null}
                                                                  several tensors:  "input": {"ids": [...], "mask": [...]}
    {"answers": [{"id", "answer", "class", "tier", "score", "degraded"}, ...]}

A picture is a file in base64 as "input", the whole body, or a part of a form (`image_items`).

A body with `inputs` instead of `items` is a request of Text Embeddings Inference (`hugging_face_api`).

`class` is the index of the answer in the pool's classes, `tier` the number of the tier that answered, from 1. Where all
members that replied abstained, `answer` is null and `class` is -2, as in tables and ledgers.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import repeat
from typing import Any, Literal

import numpy as np
import orjson
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, Response
from pydantic import Field

from coe.cascade.explanation import TierExplanation, explain_answer
from coe.errors import InvalidInput
from coe.io.data.records import RecordReader
from coe.io.web.request_context import UniqueIds
from coe.members.scores import has_scores
from coe.router.queries import Answers, Overloaded, Unanswered
from coe.serving.http import number_arrays, protocol
from coe.serving.http.hugging_face_api import InputsForm
from coe.serving.http.hugging_face_requests import BODY as TEI_BODY
from coe.serving.http.hugging_face_requests import Inputs, InputsReader, InvalidInputs, takes_inputs
from coe.serving.http.image_items import PictureReader, with_pictures
from coe.serving.http.label_answers import LabelFields, label_answers
from coe.serving.http.large_bodies import LARGE_BYTES
from coe.serving.http.model_scores import ScoreFields, scores_of
from coe.serving.http.parsed_items import PARTIAL, ParsedItems
from coe.serving.http.protocol import (
    Handler,
    ObjectKeys,
    Service,
    asked_timeout_s,
    check_count,
    check_finite,
    check_id,
    class_index,
    class_name,
    context_of,
    details,
    error_body,
    numbers,
    parsed_json,
    probabilities_of,
    record_item,
    refused,
    status_of,
    text_item,
    wants_details,
)
from coe.serving.http.request_codecs import JSON, Form, Reply, answer_lines, answered, overloaded
from coe.serving.http.tensor_items import tensors_item, tensors_schema
from coe.serving.http.top_classes import TOP_K, TopClass, requested_top_k, with_top_classes
from coe.serving.http.truncation import truncated_items
from coe.serving.http.uploads import form_boundary
from coe.types import Pool
from coe.types.label_sets import set_name
from coe.types.pool import Column, InputTensor
from coe.types.records import Answer

BODY = ObjectKeys(required=frozenset({"items"}))
ITEM = ObjectKeys(required=frozenset({"input"}), optional=frozenset({"id"}))
MAX_ITEMS = 1000

_BEGINS_AS_TEI = re.compile(rb'\s*+\{\s*+"(%s)"' % "|".join(sorted(TEI_BODY.known)).encode())
"""The two kinds of bodies have no key in common, so the first key tells them apart before any parsing."""


class PredictForm:
    """The `Form` of the service's own JSON."""

    def __init__(self, service: Service, fresh_ids: Iterator[str], request: Request) -> None:
        self._is_detailed, self._has_probabilities = wants_details(request), wants_details(request, "probabilities")
        self._top_k = requested_top_k(request)
        headers = context_of(request).headers
        self._timeout_s = asked_timeout_s(headers.get("x-request-timeout-ms"))

        pool = service.plan.pool
        self._pool = pool
        self._pictures = PictureReader.of(pool)
        self._boundary = form_boundary(headers.get("content-type", ""))
        self._tei_form = InputsForm(service, fresh_ids, request, "tei") if takes_inputs(pool) else None
        self.read = partial(
            _parse_request,
            tei=None if self._tei_form is None else self._tei_form.reader,
            input_shape=pool.input_shape,
            dtype=pool.input_dtype,
            tensors=pool.tensors,
            fresh_ids=fresh_ids,
            max_items=service.access.max_items,
            is_text=pool.is_text,
            records=service.records,
            pictures=self._pictures,
            boundary=self._boundary,
            is_partial=wants_details(request, "partial"),
        )

    def is_upload(self, body: bytes) -> bool:
        """Return whether a body is an image file or a form of them."""
        return self._pictures is not None and self._pictures.is_file(body)

    def has_many_images(self, body: bytes) -> bool:
        """Return whether checking or decoding a body's images would hold up other requests."""
        return self._pictures is not None and self._pictures.are_many(body, self._boundary)

    def for_question(self, question: ParsedItems | Inputs) -> Form[Any]:
        """Return the form of Text Embeddings Inference for a body with `inputs`, and otherwise this one."""
        return self._tei_form if self._tei_form is not None and isinstance(question, Inputs) else self

    def asked(self, question: ParsedItems) -> tuple[Mapping[str, np.ndarray], float]:
        """The items, and the seconds that the client waits."""
        return question, self._timeout_s

    def reply(self, question: ParsedItems, answers: Sequence[Answer | Unanswered]) -> Reply:
        """The answers in the order of the items; 503 where one of them has none."""
        content = response_body(
            question,
            answers,
            self._pool,
            details=self._is_detailed,
            probabilities=self._has_probabilities,
            top_k=self._top_k,
        )
        return 503 if Unanswered in map(type, answers) else 200, JSON + answer_lines(answers), orjson.dumps(content)

    @staticmethod
    def refusal(error: InvalidInput) -> Response:
        """The response to a mistake."""
        if isinstance(error, InvalidInputs):
            return InputsForm.refusal(error)
        return JSONResponse(error_body(error), status_code=status_of(error, 422))

    @staticmethod
    def overloaded(error: Overloaded) -> Response:
        """Return the response if the queues are full."""
        return overloaded(error)


class PredictApi:
    """Handlers of the service's own JSON protocol."""

    def __init__(self, service: Service, fresh_ids: Iterator[str]) -> None:
        self._service = service
        self._fresh_ids = fresh_ids

    async def predict(self, request: Request) -> Response:
        """Classify one or more items."""
        return await answered(request, self._service, self.form, PredictForm.refusal)

    def form(self, request: Request) -> PredictForm:
        """The form of a request with this head. Raises `InvalidInput`."""
        return PredictForm(self._service, self._fresh_ids, request)

    def fast_route(self, path: str) -> Handler | None:
        """The handler of `/predict`."""
        return self.predict if path == "/predict" else None

    async def healthz(self) -> Response:
        """Liveness: 200 while the router is processing its queues. Models may still be starting: see `readyz`."""
        is_alive = self._service.is_alive()
        return JSONResponse({"status": "ok" if is_alive else "broken"}, status_code=200 if is_alive else 500)

    async def readyz(self) -> Response:
        """Readiness: 200 once every tier has started, and while the first tier can answer; otherwise 503."""
        if missing := self._service.missing():
            return JSONResponse({"status": "not ready", "missing": missing}, status_code=503)
        return JSONResponse({"status": "ready", "missing": self._service.unavailable_tiers()})

    async def plan(self) -> Response:
        """The plan being served, without the models' options, which are private."""
        content = self._service.plan.model_dump_json(exclude={"pool": {"members": {"__all__": {"options"}}}})
        return Response(content, media_type="application/json")


def _parse_request(body: bytes, tei: InputsReader | None, **options: Any) -> Any:
    """Return the `ParsedItems` of a body with `items`, or else its `Inputs`. The options are those of `parsed_items`."""
    if tei is not None and _BEGINS_AS_TEI.match(body):
        return tei.validate(parsed_json(body))
    return parsed_items(body, **options)


def parsed_items(
    body: bytes,
    input_shape: Sequence[int],
    fresh_ids: Iterator[str],
    max_items: int = MAX_ITEMS,
    *,
    is_text: bool = False,
    records: RecordReader | None = None,
    pictures: PictureReader | None = None,
    boundary: bytes | None = None,
    is_partial: bool = False,
    dtype: str = "float32",
    tensors: Sequence[InputTensor] = (),
) -> ParsedItems:
    """Id -> `dtype` array of shape `input_shape`, or array (1,) of a text or record; items without an id get the next of
    `fresh_ids`. `boundary` is that of a multipart form. In a form, or if `is_partial`, an invalid input fails alone.

    Raises `InvalidInput` naming the field of the first mistake, `TooLarge` for more than `max_items`.
    """
    if pictures is not None and pictures.is_file(body):
        return ParsedItems({next(fresh_ids): item for item in pictures.file_items(body, boundary, max_items)})
    if len(body) > LARGE_BYTES:
        protocol.check_objects(body, max_items)

    are_numbers = not is_text and records is None and (pictures is None or pictures.shape is not None)
    fits_float64 = are_numbers and dtype != "int64"
    items = BODY.check("body", parsed_json(body, with_arrays=fits_float64))["items"]
    return validate_items(
        items,
        input_shape,
        fresh_ids,
        max_items,
        is_text=is_text,
        records=records,
        pictures=pictures,
        is_partial=is_partial,
        dtype=dtype,
        tensors=tensors,
    )


def validate_items(
    items: Any,
    input_shape: Sequence[int],
    fresh_ids: Iterator[str],
    max_items: int,
    *,
    is_text: bool,
    records: RecordReader | None,
    pictures: PictureReader | None,
    is_partial: bool = False,
    dtype: str = "float32",
    tensors: Sequence[InputTensor] = (),
) -> ParsedItems:
    """Validate the `items` of a parsed request body and return their arrays by id, as `parsed_items` describes."""
    if not isinstance(items, list) or not items:
        found = f"{len(items)} items" if isinstance(items, list) else type(items).__name__
        raise refused("items", f"must be a list of 1 to {max_items} items", found)
    check_count("items", len(items), max_items if pictures is None else pictures.max_items(max_items))

    results: dict[str, np.ndarray | InvalidInput] = {}
    shape = tuple(input_shape)
    for number, item in enumerate(items):
        where = f"items[{number}]"
        name = _validate_keys(where, item) or next(fresh_ids)
        if name in results:
            raise refused(f"{where}.id", "must be unique within a request", name)

        try:
            if tensors:
                results[name] = tensors_item(f"{where}.input", item["input"], tensors, dtype)
            else:
                results[name] = _parse_input(f"{where}.input", item["input"], shape, dtype, is_text, records, pictures)
        except InvalidInput as error:
            if not is_partial:
                raise
            results[name] = InvalidInput(error.problems)  # without the traceback, which holds the body
    return ParsedItems(results, is_partial=is_partial)


def _validate_keys(where: str, item: Any) -> str | None:
    """Check an item's keys, and return its id if it has one."""
    if type(item) is dict and item.keys() == ITEM.required:
        return None

    name: str | None = ITEM.check(where, item).get("id")
    if name is not None:
        check_id(f"{where}.id", name)
    return name


def _parse_input(
    where: str,
    value: Any,
    shape: tuple[int, ...],
    dtype: str,
    is_text: bool,
    records: RecordReader | None,
    pictures: PictureReader | None,
) -> np.ndarray:
    if records is not None:
        return record_item(where, value, records)
    if pictures is not None and pictures.takes(value):
        return pictures.item(where, value)
    if is_text:
        return text_item(where, value)
    if dtype == "float32" and (row := number_arrays.finite_floats(value)) is not None and row.shape == shape:
        return row

    array = numbers(where, value, dtype)
    if array.shape != shape:
        raise refused(where, f"must have shape {shape}", str(array.shape))
    check_finite(where, array)
    return array


def predict_schema(
    item_shape: Sequence[int],
    max_items: int,
    *,
    is_text: bool = False,
    columns: Sequence[Column] = (),
    ignored: Sequence[str] = (),
    dtype: str = "float32",
    tensors: Sequence[InputTensor] = (),
) -> protocol.JsonSchema:
    """JSON schema of the same body."""
    one = protocol.numbers_schema(item_shape, dtype)
    if columns:
        one = protocol.record_schema(columns, ignored)
    elif tensors:
        one = tensors_schema(tensors)
    elif is_text:
        one = {"anyOf": [protocol.TEXT, {"type": "array", "items": protocol.TEXT, "minItems": 1, "maxItems": 1}]}
    item = ITEM.schema({"id": protocol.ID, "input": one})
    return BODY.schema({"items": {"type": "array", "items": item, "minItems": 1, "maxItems": max_items}})


def response_body(
    items: ParsedItems,
    answers: Sequence[Answer | Unanswered],
    pool: Pool,
    *,
    details: bool,
    probabilities: bool,
    top_k: int | None = None,
) -> dict[str, Any]:
    """Return the body of a response, with each item's cost and class probabilities if they were requested."""
    classes = pool.classes
    content = answer_body(items, answers, classes)
    if has_scores(pool):
        content = with_model_scores(content, answers, pool)
    if pool.labels:
        content = with_labels(content, answers, pool)
        probabilities, top_k = False, None  # sets have no distribution; `label_scores` takes its place
    if details:
        content = with_details(content, answers, classes)
    if probabilities:
        content = with_probabilities(content, answers, classes)
    if top_k is not None:
        content = with_top_classes(content, answers, classes, top_k)

    entries = content["answers"]
    for position in truncated_items(answers):
        entries[position]["truncated"] = True
    content["answers"] = items.with_errors(content["answers"])
    return content


def answer_body(names: Iterable[str], answers: Sequence[Answer | Unanswered], classes: Sequence[str]) -> dict[str, Any]:
    """The JSON body of a response, items in the order of the request."""
    return {"answers": [*map(_answer, names, answers, repeat(classes))]}


def _answer(name: str, answer: Answer | Unanswered, classes: Sequence[str]) -> dict[str, Any]:
    if isinstance(answer, Unanswered):
        return {"id": name, "error": "no model answered", **protocol.cause_fields(answer.cause)}
    body = {
        "id": name,
        "answer": class_name(answer.answer, classes),
        "class": class_index(answer.answer, classes),
        "tier": answer.tier + 1,
        "score": answer.score,
        "degraded": answer.degraded,
    }
    if answer.degraded:
        body.update(protocol.cause_fields(answer.cause))
    return body | protocol.marks(answer) if answer.without or answer.borderline or answer.side else body


def with_details(
    content: Mapping[str, Any], answers: Sequence[Answer | Unanswered], classes: Sequence[str]
) -> dict[str, Any]:
    """The body of `/predict` with the cost of each item, and the tiers that explain its answer."""
    if not isinstance(answers, Answers):
        return dict(content)

    items = [dict(item) for item in content["answers"]]
    for item, spent in zip(items, answers.spent, strict=False):
        item |= details(spent)

    for item, answer in zip(items, answers, strict=True):
        if isinstance(answer, Answer) and answers.cascade is not None:
            item["tiers"] = [
                tier.as_json() for tier in explain_answer(answer, answers.cascade, classes, answers.outages)
            ]
    return {**content, "answers": items}


def with_probabilities(
    content: Mapping[str, Any], answers: Sequence[Answer | Unanswered], classes: Sequence[str]
) -> dict[str, Any]:
    """The body of `/predict` with the calibrated probability of every class; null for an item without."""
    named = [None if row is None else dict(zip(classes, row, strict=True)) for row in probabilities_of(answers)]
    items = [{**item, "probabilities": own} for item, own in zip(content["answers"], named, strict=True)]
    return {**content, "answers": items}


def with_model_scores(content: Mapping[str, Any], answers: Sequence[Answer | Unanswered], pool: Pool) -> dict[str, Any]:
    """Return the body of `/predict` with the model that answered each item, and its score."""
    scores = scores_of(answers, pool)
    items = [
        item if "error" in item else item | score._asdict()
        for item, score in zip(content["answers"], scores, strict=True)
    ]
    return {**content, "answers": items}


def with_labels(content: Mapping[str, Any], answers: Sequence[Answer | Unanswered], pool: Pool) -> dict[str, Any]:
    """Return the body of `/predict` with each item's set of labels, all labels' scores, and the model that gave them."""
    items = [
        item if result is None else item | result._asdict() | {"answer": set_name(result.labels)}
        for item, result in zip(content["answers"], label_answers(answers, pool), strict=True)
    ]
    return {**content, "answers": items}


# --- Models for the OpenAPI document ----------------------------------------------------------------------------------


class Prediction(protocol.Cost, ScoreFields, LabelFields):
    """The answer to one item."""

    id: str
    answer: str | None = Field(description="Class name; null if the models abstained.")
    class_: int = Field(alias="class", ge=-2, description="Class index; -2 if the models abstained.")
    tier: int = Field(ge=1, description="The tier that answered, starting at 1.")
    score: float
    degraded: bool = Field(description="A vote was missing.")
    without: list[str] | None = Field(None, description=protocol.WITHOUT_DESCRIPTION)
    borderline: bool | None = Field(None, description=protocol.BORDERLINE_DESCRIPTION)
    side: Literal["cascade", "reference"] | None = Field(None, description=protocol.SIDE_DESCRIPTION)
    tiers: list[TierExplanation] | None = Field(None, description="With `details`: each tier that the item reached.")
    cause: str | None = Field(None, description=protocol.CAUSE_DESCRIPTION)
    detail: str | None = Field(None, description=protocol.DETAIL_DESCRIPTION)
    truncated: bool | None = Field(None, description="Present if a model read only a part of the text.")
    probabilities: dict[str, float] | None = Field(
        None, description="Probability of each class, if requested; null if no tier answered as planned."
    )
    top: list[TopClass] | None = Field(
        None, description="The `top_k` most probable classes, in descending order; null if no tier answered as planned."
    )


class NoPrediction(protocol.Cost):
    """An item that no model answered, or an invalid item of a form or a partial request."""

    id: str
    error: str
    cause: str | None = Field(None, description=protocol.CAUSE_DESCRIPTION)
    detail: str | None = Field(None, description=protocol.DETAIL_DESCRIPTION)
    truncated: bool | None = None


class Predictions(protocol.JsonObject):
    """Answers in the order of the request."""

    answers: list[Prediction | NoPrediction]


class Health(protocol.JsonObject):
    """The state of the router."""

    status: str


class Ready(protocol.JsonObject):
    """Readiness of the service. `missing` lists the tiers that cannot answer, even if it is ready."""

    status: str
    missing: list[str]


def mount(api: FastAPI, service: Service) -> PredictApi:
    """Add the routes and their part of the OpenAPI document."""
    own, pool = PredictApi(service, UniqueIds()), service.plan.pool
    api.add_api_route(
        "/predict",
        own.predict,
        methods=["POST"],
        response_model=Predictions,
        responses={
            408: {"model": protocol.Refusal, "description": "Timed out reading the request body"},
            413: {"model": protocol.Refusal, "description": "Request body too large, or too many items"},
            415: {"model": protocol.Refusal, "description": "Compressed bodies are not supported"},
            422: {"model": protocol.Refusal, "description": "Invalid request"},
            503: {
                "model": protocol.Failure | Predictions,
                "description": "Overloaded, or some items were not answered",
                "headers": protocol.RETRY_AFTER,
            },
        },
        openapi_extra={
            "requestBody": with_pictures(
                protocol.json_body(
                    predict_schema(
                        pool.input_shape,
                        service.access.max_items,
                        is_text=pool.is_text,
                        columns=pool.columns,
                        ignored=pool.ignored_columns,
                        dtype=pool.input_dtype if pool.is_array else "float32",
                        tensors=pool.tensors,
                    )
                ),
                pool,
            ),
            "parameters": [
                protocol.header("X-Request-Timeout-Ms", protocol.TIMEOUT_MS),
                protocol.header("X-Coe-Details", protocol.DETAILS),
                protocol.in_query("details", protocol.DETAILS),
                protocol.header("X-Coe-Probabilities", protocol.PROBABILITIES),
                protocol.in_query("probabilities", protocol.PROBABILITIES),
                protocol.header("X-Coe-Top-K", TOP_K),
                protocol.in_query("top_k", TOP_K),
                protocol.header("X-Coe-Partial", PARTIAL),
                protocol.in_query("partial", PARTIAL),
                protocol.header("X-Coe-Test", protocol.TEST),
            ],
        },
    )
    broken = {"model": Health, "description": "The queues have stopped"}
    unready = {"model": Ready, "description": "A tier cannot reach its quorum"}
    api.add_api_route("/healthz", own.healthz, response_model=Health, responses={500: broken})
    api.add_api_route("/readyz", own.readyz, response_model=Ready, responses={503: unready})
    api.add_api_route("/plan", own.plan, response_model=dict[str, Any])
    return own
