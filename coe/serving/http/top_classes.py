"""The option `top_k`: an item's most probable classes, for models with too many classes to list them all."""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence
from typing import Any

from pydantic import Field
from starlette.requests import Request

from coe.router.queries import Unanswered
from coe.serving.http.protocol import JsonObject, JsonSchema, context_of, probabilities_of, refused
from coe.types.records import Answer

TOP_K: JsonSchema = {"type": "integer", "minimum": 1, "description": "Include this many of the most probable classes."}


class TopClass(JsonObject):
    """A class with its calibrated probability."""

    answer: str = Field(description="Class name.")
    class_: int = Field(alias="class", ge=0, description="Class index.")
    probability: float


def requested_top_k(request: Request) -> int | None:
    """Return the `top_k` of the query string, or else of the header `X-Coe-Top-K`; None if neither is given."""
    if request.scope["query_string"] and "top_k" in request.query_params:
        return validate_top_k("top_k", request.query_params["top_k"])
    return validate_top_k("x-coe-top-k", context_of(request).headers.get("x-coe-top-k"))


def validate_top_k(where: str, value: object) -> int | None:
    """Return a number of classes, or None for None.

    Raises:
        InvalidInput: The value is not a positive integer.
    """
    if value is None:
        return None

    try:
        top_k = int(str(value))
    except ValueError:
        top_k = 0

    if top_k < 1:
        raise refused(where, "must be a positive integer", repr(value))
    return top_k


def with_top_classes(
    content: Mapping[str, Any], answers: Sequence[Answer | Unanswered], classes: Sequence[str], top_k: int
) -> dict[str, Any]:
    """Return the body of `/predict` with the most probable classes of each answered item."""
    items = [
        item if "error" in item else item | {"top": _most_probable(probabilities, classes, top_k)}
        for item, probabilities in zip(content["answers"], probabilities_of(answers), strict=True)
    ]
    return {**content, "answers": items}


def _most_probable(
    probabilities: Sequence[float] | None, classes: Sequence[str], top_k: int
) -> list[dict[str, Any]] | None:
    if probabilities is None:
        return None

    indices = heapq.nlargest(top_k, range(len(classes)), key=probabilities.__getitem__)
    return [{"answer": classes[index], "class": index, "probability": probabilities[index]} for index in indices]
