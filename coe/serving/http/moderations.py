"""The bodies of OpenAI's `/v1/moderations`. A result has OpenAI's categories, and the labels that flag a text."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from pydantic import Field

from coe.serving.http import protocol
from coe.serving.http.label_answers import LabelAnswer
from coe.serving.http.protocol import ObjectKeys, checked_text, refused, shown
from coe.types.clients import CATEGORIES, CategoriesByLabel

BODY = ObjectKeys(required=frozenset({"input"}), optional=frozenset({"model"}))
SCHEMA = BODY.schema(
    {
        "input": {"anyOf": [protocol.TEXT | {"minLength": 0}, {"type": "array", "minItems": 1}]},
        "model": {"type": "string", "description": "Has no effect."},
    }
)
NO_CATEGORIES = (
    "has no labels that flag a text: it must read single texts, and name them in coe.yaml, as in "
    "`moderation: {toxic: harassment}`"
)


def parse_texts(body: bytes, max_items: int) -> list[str]:
    """Return the texts of a request. A list of content parts is one text, and a list of strings is several.

    Raises:
        InvalidInput: The body is invalid, or has an image.
    """
    given = BODY.check("body", protocol.parsed_json(body))["input"]
    if not isinstance(given, list) or not given:
        return [_text("input", given)]

    protocol.check_count("input", len(given), max_items)
    if not isinstance(given[0], dict):
        return [_text(f"input[{number}]", text) for number, text in enumerate(given)]

    for number, part in enumerate(given):
        if not isinstance(part, dict) or part.get("type") != "text":
            raise refused(f"input[{number}]", "must have the type 'text': this model reads no images", shown(part))
    texts = [_text(f"input[{number}].text", part.get("text")) for number, part in enumerate(given)]
    return [checked_text("input", "\n".join(texts))]


def _text(where: str, value: Any) -> str:
    """Validate a text. Models take no empty one, so it is scored as a space instead of failing its batch."""
    return checked_text(where, " " if value == "" else value)


def labels_by_category(flagging: CategoriesByLabel) -> dict[str, list[str]]:
    """Return the keys of a result with the labels that set each: the flagging labels, then OpenAI's categories."""
    return {
        key: [label for label, categories in flagging.items() if key == label or key in categories]
        for key in (*flagging, *CATEGORIES)
    }


def moderation_result(answer: LabelAnswer, categories: Mapping[str, Sequence[str]]) -> dict[str, Any]:
    """Return the entry of `results` for one text, given `labels_by_category`."""
    flags = {}
    scores = {}
    for category, labels in categories.items():
        flags[category] = any(label in answer.labels for label in labels)
        scores[category] = max((answer.label_scores[label] for label in labels), default=0.0)

    return {
        "flagged": any(flags.values()),
        "categories": flags,
        "category_scores": scores,
        "category_applied_input_types": {key: ["text"] if labels else [] for key, labels in categories.items()},
    }


class ModerationResult(protocol.JsonObject):
    """The categories of one text."""

    flagged: bool
    categories: dict[str, bool]
    category_scores: dict[str, float]
    category_applied_input_types: dict[str, list[str]]
    truncated: bool | None = Field(None, description="Present if a model read only a part of the text.")


class Moderation(protocol.JsonObject):
    """The results in the order of the request."""

    id: str
    model: str
    results: list[ModerationResult]
