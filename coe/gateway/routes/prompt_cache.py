"""The prompt cache that the expensive model would have if it answered every request of a task.

A prompt has three parts, in this order: the *head* that all requests share (tools, system prompt, examples), the *history* that
the conversation's previous request had, and what is *new*. A cache holds prefixes, so cached tokens fill these parts in order.
`CacheUse` learns how far they reach while the task is in shadow mode, when the model does answer everything. Once cheap models
answer, it gives the tokens that would have been cached: the model's real cache is colder then.

Caches expire, so requests after a pause are learnt apart. Only `Conversations` knows of pauses, in one process's memory; where a
conversation's previous request went to another process, the mean of all such requests applies.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from coe.cost.tokens import TokenUsage, call_usd
from coe.io.llm.bodies import dumps
from coe.types import TokenPrice

REMEMBERED = 1_000
"""The approximate number of recent requests from which `CacheUse` learns."""
PAUSE_S = 300.0
"""Seconds after which Anthropic's cache expires by default, and OpenAI's begins to."""
MAX_CONVERSATIONS = 20_000


class PromptParts(NamedTuple):
    """The shares of a prompt's length that are its head and its history."""

    head: float = 0.0
    history: float = 0.0
    is_paused: bool = False
    """True where the conversation's previous request is known to be older than `PAUSE_S`."""

    def tokens(self, usage: TokenUsage) -> tuple[float, float, float]:
        """The tokens of head, history and the new part."""
        total = usage.prompt_tokens
        return total * self.head, total * self.history, total * max(0.0, 1 - self.head - self.history)


def fingerprints(messages: Sequence[Mapping[str, Any]], written: Sequence[bytes] | None = None) -> tuple[str, str]:
    """Fingerprints of a conversation's previous request and of this one, without system prompts. written: each message's JSON."""
    digest, previous = hashlib.sha1(usedforsecurity=False), ""
    for message, text in zip(messages, written or map(dumps, messages), strict=True):
        if message.get("role") == "assistant":
            previous = digest.hexdigest()
        if message.get("role") not in ("system", "developer"):
            digest.update(text)
    return previous, digest.hexdigest()


class Conversations:
    """The latest conversations, as fingerprints."""

    def __init__(self) -> None:
        self._latest_s: OrderedDict[str, float] = OrderedDict()

    def parts_of(self, request: Mapping[str, Any], examples: int, now_s: float) -> PromptParts:
        """The parts of a chat completion's prompt. examples: the assistant's messages that every request of its task has."""
        written = [dumps(message) for message in request["messages"]]
        previous, own = fingerprints(request["messages"], written)
        is_paused = now_s - self._latest_s.pop(previous, now_s) > PAUSE_S
        self._latest_s[own] = now_s
        if len(self._latest_s) > MAX_CONVERSATIONS:
            self._latest_s.popitem(last=False)
        return PromptParts(*_shares(request, [*map(len, written)], examples), is_paused)


def _shares(request: Mapping[str, Any], sizes: Sequence[int], examples: int) -> tuple[float, float]:
    """The shares of head and history. sizes: of the messages."""
    messages = request["messages"]
    roles = [message.get("role") for message in messages]
    replies = [number for number, role in enumerate(roles) if role == "assistant"]
    system = next((number for number, role in enumerate(roles) if role not in ("system", "developer")), len(roles))
    head_end = replies[examples - 1] + 1 if 0 < examples <= len(replies) else system
    history_end = replies[-1] if len(replies) > examples else head_end
    tools = len(dumps(request.get("tools") or ()))
    total = tools + sum(sizes)
    return (tools + sum(sizes[:head_end])) / total, sum(sizes[head_end:history_end]) / total


@dataclass(slots=True)
class CacheUse:
    """Moving sums of tokens in the expensive model's calls for one task."""

    head: float = 0.0
    history: float = 0.0
    new: float = 0.0
    cached: float = 0.0
    written: float = 0.0
    hour_written: float = 0.0
    """The part of `written` that went to the one-hour cache."""

    @property
    def is_used(self) -> bool:
        """True where the task's requests read or write a cache."""
        return bool(self.cached or self.written)

    def learn(self, parts: PromptParts, usage: TokenUsage) -> None:
        """Add a call from shadow mode. Those before the first cache hit are forgotten then: they have only warmed the cache."""
        kept = 0.0 if usage.cached_tokens and not self.cached and not parts.is_paused else 1 - 1 / REMEMBERED
        head, history, new = parts.tokens(usage)
        self.head, self.history, self.new = (
            kept * self.head + head,
            kept * self.history + history,
            kept * self.new + new,
        )
        self.cached = kept * self.cached + usage.cached_tokens
        self.written = kept * self.written + usage.cache_written_tokens
        self.hour_written = kept * self.hour_written + usage.hour_written_tokens

    def notice(self, parts: PromptParts, usage: TokenUsage) -> None:
        """Take note of a call made while cheap models answer.

        If it uses a cache that shadow mode has not seen, a perfect cache is assumed, which claims the least saving.
        """
        if not self.is_used and (usage.cached_tokens or usage.cache_written_tokens):
            self.head, self.history, self.new = parts.tokens(usage)
            self.history = self.history or 1.0
            self.cached = max(self.head + self.history, usage.cached_tokens)
            self.written = self.new if usage.cache_written_tokens else 0.0
            self.hour_written = self.written * _hour_share(usage)

    @property
    def hit_rates(self) -> tuple[float, ...]:
        """The shares of head, history and the new part that are read from the cache."""
        left, rates = self.cached, []
        for tokens in (self.head, self.history, self.new):
            rates.append(min(1.0, left / tokens) if tokens else float(left > 0))
            left = max(0.0, left - tokens)
        return tuple(rates)

    def warm(self, parts: PromptParts, usage: TokenUsage) -> TokenUsage:
        """A call's tokens with the cache reads and writes of a model that answers every request."""
        cached = round(sum(rate * tokens for rate, tokens in zip(self.hit_rates, parts.tokens(usage), strict=True)))
        missed = self.head + self.history + self.new - self.cached
        written = round((usage.prompt_tokens - cached) * min(1.0, self.written / missed)) if missed > 0 else 0
        return _with_cache(usage, cached, written, self.hour_written / self.written if self.written else 0.0)

    def postponed_share(self, price: TokenPrice, usage: TokenUsage) -> float:
        """The share of a call's price that a cheap reply only postpones, if the conversation reaches the expensive model later.

        That model then pays in full for the tokens that it would have read from its cache.
        """
        return self.hit_rates[1] * cold_share(price, usage, usage.prompt_tokens)


def cold_share(price: TokenPrice, usage: TokenUsage, warm_tokens: int) -> float:
    """The share of a call's price that it would not have cost with the first `warm_tokens` of its prompt in the cache."""
    cached = max(usage.cached_tokens, min(warm_tokens, usage.prompt_tokens))
    written = min(usage.cache_written_tokens, usage.prompt_tokens - cached)
    usd = call_usd(price, usage)
    return 1 - call_usd(price, _with_cache(usage, cached, written, _hour_share(usage))) / usd if usd else 0.0


def _with_cache(usage: TokenUsage, cached: int, written: int, hour_share: float) -> TokenUsage:
    hour_written = round(hour_share * written)
    return replace(usage, cached_tokens=cached, cache_written_tokens=written, hour_written_tokens=hour_written)


def _hour_share(usage: TokenUsage) -> float:
    """Return the share of a call's cache writes that went to the one-hour cache."""
    return usage.hour_written_tokens / max(1, usage.cache_written_tokens)
