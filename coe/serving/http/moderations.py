"""The bodies of OpenAI's `/v1/moderations`. The categories are the model's own labels."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from coe.members.threshold import class_and_threshold
from coe.serving.http import protocol
from coe.serving.http.label_answers import LabelAnswer, scored_labels, scoring_member
from coe.serving.http.protocol import ObjectKeys, checked_text, refused, shown
from coe.types import Pool

BODY = ObjectKeys(required=frozenset({"input"}), optional=frozenset({"model"}))
SCHEMA = BODY.schema(
    {
        "input": {"anyOf": [protocol.TEXT, {"type": "array", "minItems": 1}]},
        "model": {"type": "string", "description": "Has no effect."},
    }
)
NO_CATEGORIES = (
    "has no moderation categories: it must read single texts, and have `multi_label` or a model that names the class "
    "to flag, as in `threshold: {toxic: 0.5}`"
)


def categories_of(pool: Pool) -> tuple[str, ...]:
    """Return the labels that flag a text: all of a multi-label model, or else the class that has a threshold."""
    if pool.labels or scoring_member(pool) is not None:
        return scored_labels(pool)

    with_threshold = (member for member in pool.members if member.threshold is not None)
    return tuple(dict.fromkeys(pool.classes[class_and_threshold(member, pool)[0]] for member in with_threshold))


def parse_texts(body: bytes, max_items: int) -> list[str]:
    """Return the texts of a request. A list of content parts is one text, and a list of strings is several.

    Raises:
        InvalidInput: The body is invalid, or has an image.
    """
    given = BODY.check("body", protocol.parsed_json(body))["input"]
    if not isinstance(given, list) or not given:
        return [checked_text("input", given)]

    protocol.check_count("input", len(given), max_items)
    if not isinstance(given[0], dict):
        return [checked_text(f"input[{number}]", text) for number, text in enumerate(given)]

    for number, part in enumerate(given):
        if not isinstance(part, dict) or part.get("type") != "text":
            raise refused(f"input[{number}]", "must have the type 'text': this model reads no images", shown(part))
    texts = [checked_text(f"input[{number}].text", part.get("text")) for number, part in enumerate(given)]
    return [checked_text("input", "\n".join(texts))]


def moderation_result(answer: LabelAnswer, categories: tuple[str, ...]) -> dict[str, Any]:
    """Return the entry of `results` for one text."""
    flags = {category: category in answer.labels for category in categories}
    return {
        "flagged": any(flags.values()),
        "categories": flags,
        "category_scores": {category: answer.label_scores[category] for category in categories},
        "category_applied_input_types": {category: ["text"] for category in categories},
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
