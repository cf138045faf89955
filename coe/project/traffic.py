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
    """Expected traffic for self-hosted LLMs. Omitted keys come from the gateway's records, or are assumed."""

    prompt_tokens: TokenCount | None = None
    """Mean prompt length."""
    completion_tokens: TokenCount | None = None
    """Mean completion length, including reasoning."""
    lengths: str | None = None
    """CSV file of requests with the columns `prompt_tokens` and `completion_tokens`."""
    escalated: Part | None = None
    """Share of requests that the expensive model still answers after shadow mode, such as 30%."""
    reserve: Part = 0.0
    """Share of all requests that a self-hosted expensive model keeps capacity for. A route that returns to shadow mode
    sends it the full load."""
    hosted_latency: Annotated[float, BeforeValidator(seconds)] | None = None
    """Part of the latency SLO reserved for a hosted model; defaults to half."""
