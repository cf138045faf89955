"""The cost of a call of a hosted model: `TokenUsage`, the tokens its provider bills, times the model's price."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import astuple, dataclass
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from coe.errors import InvalidInput, Problem
from coe.types import FloatArray, TokenPrice
from coe.types.hardware import PerToken

PER_MILLION = 1_000_000
MAX_TOKENS = 2**53
"""The largest count of one call that is read; larger ones are mistakes, and no float holds them."""
TIME_OUTS = frozenset({408, 504, 524})
"""HTTP statuses of a time-out between client and model: the model may still have answered, and its provider may bill that."""

LISTED_TIERS = (None, "auto", "default", "standard", "on_demand")
"""Service tiers at the list price, as replies name them; `on_demand` is Groq's."""
LISTED_PLACES = (None, "", "global", "not_available")
"""Values of Anthropic's `inference_geo` at the list price."""
OWN_ITERATIONS = ("message", "compaction")
"""Entries of Anthropic's `usage.iterations` that the requested model has run."""
FREE_TOOLS = frozenset(
    {"function_call", "custom_tool_call", "computer_call", "local_shell_call", "apply_patch_call", "mcp_call"}
)
"""Calls in the output of `/responses` that the provider does not run itself, so they cost nothing but tokens."""
EXTRAS = frozenset(
    {"audio_tokens", "ephemeral_12h_input_tokens", "ttl_12h_tokens", "web_search_requests",
     "google_maps_grounding_requests", "num_sources_used", "num_search_queries"}
)  # fmt: skip
"""Counts in a usage that have a price of their own: sound, writes to a 12-hour cache (Anthropic, OpenAI), searches (Anthropic,
Gemini, xAI, Perplexity). Pictures in a prompt cost what text does."""
HOUR_WRITE_FACTOR = 2.0
"""Anthropic's price for writing a token to the one-hour cache, as a multiple of a prompt token's in the same tier."""
DRAWN = frozenset({"image_tokens", "video_tokens"})
"""Such counts in a completion."""
SEARCH_MODELS = re.compile(r"-search-(preview|api)")
"""Names of OpenAI's models that search the web for every chat completion; their streams do not say so beside the usage."""


@dataclass(frozen=True, slots=True)
class TokenUsage:
    """The tokens of one call, as its provider bills them.

    Some are counted twice, because they have a price of their own: `cached_tokens` and `cache_written_tokens` are part of
    `prompt_tokens`, `reasoning_tokens` of `completion_tokens`.
    """

    prompt_tokens: int = 0
    completion_tokens: int = 0
    cached_tokens: int = 0
    """Prompt tokens that the provider read from its cache."""
    cache_written_tokens: int = 0
    """Prompt tokens that it wrote to its cache; some providers charge extra for them."""
    reasoning_tokens: int = 0
    hour_written_tokens: int = 0
    """The part of `cache_written_tokens` that went to Anthropic's one-hour cache."""

    @classmethod
    def from_openai(cls, usage: Mapping[str, Any]) -> TokenUsage:
        """Read the `usage` object of a reply: OpenAI's (chat completions, responses, embeddings), or Anthropic's own.

        Providers and gateways disagree on what includes what. Where the parts do not fit into their whole, or `total_tokens`
        is more than prompt and completion, the missing tokens are added: Gemini, for one, reports reasoning only in the total.
        Raises `ValueError` for an object without prompt tokens, and for anything that is not a count.
        """
        if steps := _objects(usage.get("iterations")):  # Anthropic's own counts leave out those of a compaction
            parts = [cls.from_openai(step) for step in steps if step.get("type") == "compaction"]
            parts.append(cls.from_openai({**usage, "iterations": None}))
            return cls(*map(sum, zip(*map(astuple, parts), strict=True)))
        prompt = _count(usage, "prompt_tokens", "input_tokens")
        if prompt is None:
            raise ValueError("usage has no prompt_tokens")
        completion = _count(usage, "completion_tokens", "output_tokens") or 0
        prompt_details = _details(usage, "prompt_tokens_details", "input_tokens_details")
        cached = _count(prompt_details, "cached_tokens")
        if cached is None:
            cached = _count(usage, "cache_read_input_tokens", "prompt_cache_hit_tokens") or 0
        written = _count(prompt_details, "cache_write_tokens", "cache_creation_tokens")
        if written is None:
            written = _count(usage, "cache_creation_input_tokens") or 0
        hour_written = _nested_count(usage, "ephemeral_1h_input_tokens")
        written = max(written, hour_written)
        reasoning = (
            _count(_details(usage, "completion_tokens_details", "output_tokens_details"), "reasoning_tokens") or 0
        )
        # Anthropic's own `input_tokens` are those that no cache had; `prompt_tokens`, as gateways write it, mostly has all
        is_anthropic = usage.get("prompt_tokens") is None and not prompt_details
        if is_anthropic or cached + written > prompt:
            prompt += cached + written
        if reasoning > completion:
            completion += reasoning
        uncounted = max(0, (_count(usage, "total_tokens") or 0) - prompt - completion)
        return cls(prompt, completion + uncounted, cached, written, max(reasoning, uncounted), hour_written)

    @classmethod
    def if_known(cls, usage: object) -> TokenUsage | None:
        """As `from_openai`; None where there is no such object, or it cannot be read."""
        try:
            return cls.from_openai(usage) if isinstance(usage, Mapping) else None
        except ValueError, OverflowError:
            return None


def has_list_price(reply: Mapping[str, Any]) -> bool:
    """True where tokens at the list price of its `service_tier` are all that a reply costs.

    The provider's tools, such as web search, have prices of their own. So have sound and drawn pictures, what is written to a
    cache for 12 hours, Anthropic's fast mode and data residency, and other models that a call has consulted.
    """
    kinds = [str(item.get("type")) for item in _objects(reply.get("output"))]
    has_tools = any(kind.endswith("_call") and kind not in FREE_TOOLS for kind in kinds)
    usage = reply.get("usage")
    written = (
        _details(usage, "completion_tokens_details", "output_tokens_details") if isinstance(usage, Mapping) else {}
    )
    has_extras = _counts_any(usage, EXTRAS) or _counts_any(written, DRAWN)
    told = usage if isinstance(usage, Mapping) else {}
    is_usual = told.get("speed") in (None, "standard") and told.get("inference_geo") in LISTED_PLACES
    is_alone = all(step.get("type") in OWN_ITERATIONS for step in _objects(told.get("iterations")))
    return is_usual and is_alone and not has_tools and not has_extras and not _has_searched(reply)


def service_tier(reply: Mapping[str, Any]) -> str | None:
    """The service tier that a reply names, such as ``flex``; None for the standard one."""
    tier = reply.get("service_tier") or _details(reply, "usage").get("service_tier")
    return None if tier in LISTED_TIERS else str(tier)


def _has_searched(reply: Mapping[str, Any]) -> bool:
    """True for a chat completion, or a part of its stream, with results of a web search."""
    messages = [choice.get(key) for choice in _objects(reply.get("choices")) for key in ("message", "delta")]
    notes = [note for message in _objects(messages) for note in _objects(message.get("annotations"))]
    is_cited = any(note.get("type") == "url_citation" for note in notes)
    return is_cited or bool(reply.get("citations")) or bool(SEARCH_MODELS.search(str(reply.get("model"))))


def _objects(values: object) -> list[Mapping[str, Any]]:
    """The objects of a list; none for anything else."""
    return [value for value in values if isinstance(value, Mapping)] if isinstance(values, list) else []


def _counts_any(usage: object, keys: frozenset[str]) -> bool:
    """True where one of these counts is above 0, anywhere in the usage."""
    if not isinstance(usage, Mapping):
        return False
    return any(_counts_any(value, keys) or (key in keys and bool(value)) for key, value in usage.items())


def call_usd(price: TokenPrice, usage: TokenUsage) -> float:
    """Dollars of one call."""
    counts = (
        usage.prompt_tokens,
        usage.completion_tokens,
        usage.cached_tokens,
        usage.cache_written_tokens,
        usage.reasoning_tokens,
        usage.hour_written_tokens,
    )
    per_million = _usd_per_million(_for_prompt(price, usage.prompt_tokens))
    usd = sum(count * each for count, each in zip(counts, per_million, strict=True))
    return usd / PER_MILLION + price.usd_per_call


def known_usd(price: TokenPrice | None, usage: TokenUsage | None, tier: str | None = None) -> float | None:
    """Dollars of one call; None where its tokens are unknown, or any price that it needs. tier: see `service_tier`."""
    if price is None or usage is None or missing_price(price, usage, tier):
        return None
    return call_usd(tier_price(price, usage.prompt_tokens, tier) or price, usage)


def missing_price(price: TokenPrice, usage: TokenUsage, tier: str | None = None) -> str:
    """The key that a price lacks for a call; empty where it lacks none."""
    if not price.is_by_token:
        return ""
    of_tier = tier_price(price, usage.prompt_tokens, tier)
    if of_tier is None:
        return "usd_for_service_tiers"
    rates = _for_prompt(of_tier, usage.prompt_tokens)
    if usage.cached_tokens and rates.usd_per_million_cached_tokens is None:
        return "usd_per_million_cached_tokens"
    if usage.cache_written_tokens > usage.hour_written_tokens and rates.usd_per_million_cache_written_tokens is None:
        return "usd_per_million_cache_written_tokens"
    return ""


def tier_price(price: TokenPrice, prompt_tokens: int, tier: str | None) -> TokenPrice | None:
    """The price in a service tier; None where there is none, or none for a prompt so long that the standard price changes."""
    if tier is None:
        return price
    above = getattr(_for_prompt(price, prompt_tokens), "above_prompt_tokens", 0)
    fitting = [
        each
        for each in price.usd_for_service_tiers
        if each.tier == tier and above <= each.above_prompt_tokens < max(1, prompt_tokens)
    ]
    if not fitting:
        return None
    rates = max(fitting, key=lambda each: each.above_prompt_tokens)
    return TokenPrice(**rates.model_dump(include=set(PerToken.model_fields)), usd_per_call=price.usd_per_call)


def _for_prompt(price: TokenPrice, prompt_tokens: int) -> PerToken:
    """The prices of tokens for a prompt of this length."""
    longer = [tier for tier in price.usd_for_long_prompts if prompt_tokens > tier.above_prompt_tokens]
    return longer[-1] if longer else price


def calls_usd(price: TokenPrice, tokens: ArrayLike) -> FloatArray:
    """Dollars of many calls at once: (..., k) token counts give (...) dollars.

    The columns are those of `TokenUsage`, in its order; the last may be left out, so (..., 2) is prompt and completion. Raises
    `InvalidInput` for negative counts.
    """
    counts = np.asarray(tokens, dtype=np.float64)
    if not np.all(counts >= 0):  # catches NaN too
        raise InvalidInput(Problem("token counts", "must be >= 0", f"{np.min(counts):g}"))
    usd = counts @ np.array(_usd_per_million(price)[: counts.shape[-1]])
    for tier in price.usd_for_long_prompts:
        longer = counts @ np.array(_usd_per_million(tier)[: counts.shape[-1]])
        usd = np.where(counts[..., 0] > tier.above_prompt_tokens, longer, usd)
    return np.asarray(usd / PER_MILLION + price.usd_per_call, dtype=np.float64)


def _usd_per_million(price: PerToken) -> tuple[float, ...]:
    """Dollars per million tokens for each count of `TokenUsage`.

    A cached token is a prompt token as well, so its entry is the difference between the two prices. A price that the list does
    not give is that of any other prompt or completion token.
    """
    prompt, completion = price.usd_per_million_prompt_tokens, price.usd_per_million_completion_tokens
    special = (
        (price.usd_per_million_cached_tokens, prompt),
        (price.usd_per_million_cache_written_tokens, prompt),
        (price.usd_per_million_reasoning_tokens, completion),
    )
    cached, written, reasoning = (0.0 if own is None else own - usual for own, usual in special)
    hour_written = (HOUR_WRITE_FACTOR - 1) * prompt - written
    return (prompt, completion, cached, written, reasoning, hour_written)


def _details(usage: Mapping[str, Any], *keys: str) -> Mapping[str, Any]:
    """The first of these objects that is there; an empty one where there is none."""
    return next((usage[key] for key in keys if isinstance(usage.get(key), Mapping)), {})


def _nested_count(usage: Mapping[str, Any], key: str) -> int:
    """Return a count at any depth of a usage, or 0. Proxies put Anthropic's details in places of their own."""
    nested = (_nested_count(value, key) for value in usage.values() if isinstance(value, Mapping))
    return _count(usage, key) or max(nested, default=0)


def _count(usage: Mapping[str, Any], *keys: str) -> int | None:
    """The first of these counts that is there; `ValueError` where it is none."""
    for key in keys:
        value = usage.get(key)
        if value is not None:
            is_number = isinstance(value, int | float) and not isinstance(value, bool)
            if not is_number or not 0 <= value <= MAX_TOKENS or value != int(value):
                raise ValueError(f"usage.{key} must be a count, got {value!r}")
            return int(value)
    return None
