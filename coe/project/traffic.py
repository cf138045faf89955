"""The `traffic` of a `coe.yaml`: the requests for which language-model servers are planned."""

from __future__ import annotations

from typing import Annotated

from pydantic import BeforeValidator, Field

from coe.project.quantities import increase, seconds
from coe.types import FrozenModel


def _part(value: object) -> object:
    return increase(value) if isinstance(value, str) else value


Part = Annotated[float, Field(ge=0, le=1), BeforeValidator(_part)]
TokenCount = Annotated[int, Field(ge=1, le=10_000_000)]


class Traffic(FrozenModel):
    """The requests for which servers are planned. Whatever is left out comes from the gateway's records, or is assumed."""

    prompt_tokens: TokenCount | None = None
    """The mean length of a prompt."""
    completion_tokens: TokenCount | None = None
    """The mean length of a reply, reasoning included."""
    lengths: str | None = None
    """A CSV file of requests with the columns prompt_tokens and completion_tokens."""
    escalated: Part | None = None
    """The share of requests that the expensive model still answers once a route saves, such as 30%."""
    reserve: Part = 0.0
    """The share of all requests that an expensive model of your own can carry even then. A route that falls back sends all."""
    hosted_latency: Annotated[float, BeforeValidator(seconds)] | None = None
    """The part of the promised time that is left to a hosted model; by default half."""
