"""What a service must know to answer the clients of OpenAI's and Hugging Face's APIs. No plan depends on it."""

from __future__ import annotations

from typing import Annotated

from pydantic import BeforeValidator, Field

from coe.errors import did_you_mean
from coe.types.base import FrozenModel, PositiveCount

CATEGORIES = (
    "harassment",
    "harassment/threatening",
    "hate",
    "hate/threatening",
    "illicit",
    "illicit/violent",
    "self-harm",
    "self-harm/instructions",
    "self-harm/intent",
    "sexual",
    "sexual/minors",
    "violence",
    "violence/graphic",
)
"""The categories that OpenAI's schema requires in every moderation result."""
OTHER = "other"
"""The category of a label that flags a text, but matches none of OpenAI's."""

CategoriesByLabel = dict[str, tuple[str, ...]]


def _validate_map(value: object) -> CategoriesByLabel:
    if not isinstance(value, dict):
        raise ValueError("must map labels to categories, such as {toxic: harassment, spam: other}")
    return {str(label): _validate_categories(label, categories) for label, categories in value.items()}


def _validate_categories(label: object, value: object) -> tuple[str, ...]:
    if not value:
        raise ValueError(f"'{label}' needs a category; write `{OTHER}` if it should flag a text, or else remove it")

    known = (*CATEGORIES, OTHER)
    categories = tuple(value) if isinstance(value, list | tuple) else (value,)
    for category in categories:
        if category not in known:
            hint = did_you_mean(str(category), known) or f"the categories are: {', '.join(known)}"
            raise ValueError(f"'{label}' has the unknown category '{category}'; {hint}")
    return tuple(map(str, categories))


ModerationMap = Annotated[
    CategoriesByLabel, BeforeValidator(_validate_map, json_schema_input_type=dict[str, str | list[str]])
]


class ClientSettings(FrozenModel):
    """The key `moderation`, and the reference model's settings that a request may repeat.

    Attributes:
        moderation: The labels that flag a text, with their categories. None for the default.
        max_length: The tokens that the model reads at once; None if it has no known limit.
        hypothesis: A zero-shot model's template.
        descriptions: The words that it fills in, for each label that they differ from.
    """

    moderation: ModerationMap | None = None
    max_length: PositiveCount | None = None
    hypothesis: str | None = None
    descriptions: dict[str, str] = Field(default_factory=dict)
