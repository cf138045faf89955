"""Requests and replies from common logs: OpenAI-style JSON lines, LiteLLM's spend logs and logging payloads, Langfuse's exports.

    calls = read_log(json.loads(line) for line in file)

An entry may have a request and its reply under names such as ``request`` and ``response``; a request with its reply beside the
messages; or a conversation that ends with the assistant's message. Other fields are ignored.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from coe.cost.tokens import TokenUsage
from coe.errors import InvalidInput, Problem
from coe.gateway.routes.answers import Json
from coe.gateway.routes.comparable import COMPARABLE_FIELDS
from coe.io.data.times import MIN_EPOCH_S, parse_timestamp

_REQUESTS = ("request", "proxy_server_request", "request_body", "body")
_REPLIES = ("response", "reply", "completion", "response_body", "output")
_TIMES = ("startTime", "start_time", "timestamp", "created_at", "created", "time")
_CHARGES = ("response_cost", "spend", "totalCost", "total_cost")
_MESSAGES = ("messages", "input")
_OPTIONS = ("model_parameters", "modelParameters")
_TOKENS = ("usageDetails", "usage_details", "usage")
"""Langfuse's counts: `input`, `output` and `total`, or more for parts with a price of their own."""


@dataclass(frozen=True, slots=True)
class LoggedCall:
    """One request and its reply."""

    request: Json
    reply: Json
    at_s: float | None = None
    """Seconds since the Unix epoch; None where the log has no time."""
    usage: TokenUsage | None = None
    usd: float | None = None
    """The cost according to the log."""


def read_log(entries: Iterable[Any]) -> list[LoggedCall]:
    """The calls in a log, in its order; entries without both request and reply are left out.

    Raises `InvalidInput` where there is not one call.
    """
    found_in = list(entries)
    found = [_call(entry) for entry in found_in]
    calls = [call for call in found if call is not None]
    if not calls:
        remedy = 'log both, as {"request": {...}, "response": {...}}; in LiteLLM, set store_prompts_in_spend_logs: true'
        if any(isinstance(entry, Mapping) and "custom_id" in entry for entry in found_in):
            remedy = "a batch job keeps requests and replies in separate files: pass both"
        raise InvalidInput(
            Problem("log", "must contain requests with their replies", f"{len(found)} incomplete entries", remedy)
        )
    return calls


def _call(entry: Any) -> LoggedCall | None:
    """One entry; None where it lacks the request or the reply."""
    if not isinstance(entry, Mapping):
        return None
    request = _first(entry, _REQUESTS)
    request = request.get("body", request) if isinstance(request, Mapping) else None
    if not isinstance(request, Mapping) or not request.get("messages"):
        options = _first(entry, _OPTIONS)
        own = {**(options if isinstance(options, Mapping) else {}), **entry, "messages": _first(entry, _MESSAGES)}
        own.setdefault("model", entry.get("provided_model_name"))
        request = {key: own[key] for key in own if key in COMPARABLE_FIELDS and own[key] is not None}
    messages, reply = request.get("messages"), _first(entry, _REPLIES)
    if not isinstance(messages, list) or not messages or not all(isinstance(m, Mapping) for m in messages):
        return None
    if reply is None and messages[-1].get("role") == "assistant":
        request, reply = {**request, "messages": messages[:-1]}, messages[-1]
    reply = reply.get("body", reply) if isinstance(reply, Mapping) else reply
    if isinstance(reply, str):
        reply = {"role": "assistant", "content": reply}
    if isinstance(reply, Mapping) and "choices" not in reply and ("content" in reply or "tool_calls" in reply):
        reply = {"choices": [{"message": reply}]}
    if not isinstance(reply, Mapping) or not reply.get("choices"):
        return None
    charged = next((entry[key] for key in _CHARGES if isinstance(entry.get(key), int | float)), None)
    return LoggedCall(request, reply, _time_s(entry, reply), _usage(entry, reply), charged)


def _first(entry: Json, keys: Iterable[str]) -> Any:
    """The first of these fields that is not empty."""
    return next((value for key in keys if (value := _json(entry.get(key)))), None)


def _json(value: Any) -> Any:
    """The content of a field; some logs store objects as JSON texts."""
    if isinstance(value, str) and value[:1] in ("{", "["):
        try:
            return json.loads(value)
        except ValueError, RecursionError:
            return value
    return value


def _time_s(entry: Json, reply: Json) -> float | None:
    """The time of the call, from a number or a date."""
    found = (_seconds(value) for value in (*(entry.get(key) for key in _TIMES), reply.get("created")))
    return next((at_s for at_s in found if at_s is not None), None)


def _seconds(value: Any) -> float | None:
    """Return a timestamp in seconds, or None. A number that is too small for a Unix time counts from any start."""
    if isinstance(value, int | float) and 0 < value < MIN_EPOCH_S:
        return float(value)
    return None if value is None else parse_timestamp(value)


def _usage(entry: Json, reply: Json) -> TokenUsage | None:
    """The tokens, from the reply or from the entry."""
    counts = _first(entry, _TOKENS)
    if isinstance(counts, Mapping) and {"input", "output"} <= set(counts) <= {"input", "output", "total", "unit"}:
        counts = {"prompt_tokens": counts["input"], "completion_tokens": counts["output"]}
    found = map(TokenUsage.if_known, (reply.get("usage"), counts, entry))
    return next((usage for usage in found if usage is not None), None)
