"""OpenAI's chat completions: a request as a text to classify, and the answer as a completion. Independent of the web framework.

The supported chat is one user message: its text is the item. A request with instructions, with earlier turns, or with a parameter
that would change the answer is refused, instead of ignoring these: the members' own prompts and sampling are part of the plan,
and its promise of accuracy holds for those alone. Parameters that only affect the sampling of one model, or name the user, are
accepted and listed in the response as ignored. One that is null is as if it was absent.

https://platform.openai.com/docs/api-reference/chat
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from jsonschema import Draft202012Validator

from coe.errors import InvalidInput, Problem
from coe.router.queries import QueryCost
from coe.serving.http import protocol
from coe.serving.http.protocol import (
    checked_text,
    class_index,
    class_name,
    details,
    parsed_json,
    refused,
    shown,
    tokens,
)
from coe.types.records import Answer

JsonSchema = dict[str, Any]

MAX_LABEL_CHARS = 512
NO_ANSWER = "none of the models answered with a valid class"


class Unsupported(InvalidInput):
    """A feature of the protocol that a cascade does not have."""


class UnknownModel(InvalidInput):
    """The request names another model than the one that is served."""


@dataclass(frozen=True)
class Chat:
    """A parsed request: the item, and the parameters that have no effect."""

    text: str
    ignored: tuple[str, ...]


@dataclass(frozen=True)
class _Ignored:
    """A parameter without effect here, and the values that OpenAI allows."""

    schema: JsonSchema
    rule: str
    usual: tuple[Any, ...] = ()
    """The values to show where one may send any; none shows the schema."""

    def allows(self, value: Any) -> bool:
        return bool(Draft202012Validator(self.schema).is_valid(value))


@dataclass(frozen=True)
class _Fixed:
    """A parameter whose supported values change nothing."""

    values: tuple[Any, ...]
    reason: str


def _number(low: float, high: float) -> _Ignored:
    return _Ignored({"type": "number", "minimum": low, "maximum": high}, f"must be a number from {low:g} to {high:g}")


def _count(low: int, high: int) -> _Ignored:
    return _Ignored({"type": "integer", "minimum": low, "maximum": high}, f"must be an integer from {low} to {high}")


_LABEL = _Ignored(
    {"type": "string", "maxLength": MAX_LABEL_CHARS}, f"must be a string of at most {MAX_LABEL_CHARS} characters"
)
_TEXTS = _Ignored({"type": "object", "additionalProperties": {"type": "string"}}, "must be an object of strings")

IGNORED: Mapping[str, _Ignored] = {
    "temperature": _number(0, 2),
    "top_p": _number(0, 1),
    "presence_penalty": _number(-2, 2),
    "frequency_penalty": _number(-2, 2),
    "seed": _count(-(2**63), 2**63 - 1),
    "max_tokens": _count(1, 2**31 - 1),
    "max_completion_tokens": _count(1, 2**31 - 1),
    "user": _LABEL,
    "safety_identifier": _LABEL,
    "prompt_cache_key": _LABEL,
    "prompt_cache_retention": _LABEL,
    "reasoning_effort": _LABEL,
    "verbosity": _LABEL,
    "service_tier": replace(_LABEL, usual=("auto", "default")),
    "store": _Ignored({"type": "boolean"}, "must be true or false", usual=(False,)),
    "stop": _Ignored(
        {"anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}]},
        "must be a string or a list of strings",
        usual=([],),
    ),
    "metadata": _TEXTS,
}
"""Parameters for the sampling, effort and length of one model's output, for its provider and for the user: the answer remains the
name of a class."""

_NO_TOOLS = "the models answer with a class and do not call tools"
_ONE_ANSWER = "a cascade returns one answer"
FIXED: Mapping[str, _Fixed] = {
    "stream": _Fixed((False,), "the answer is returned in one piece once the models agree"),
    "n": _Fixed((1,), _ONE_ANSWER),
    "tools": _Fixed(([],), _NO_TOOLS),
    "tool_choice": _Fixed(("none", "auto"), _NO_TOOLS),
    "parallel_tool_calls": _Fixed((False, True), _NO_TOOLS),
    "functions": _Fixed(([],), _NO_TOOLS),
    "function_call": _Fixed(("none", "auto"), _NO_TOOLS),
    "response_format": _Fixed(({"type": "text"},), "the content is a class name"),
    "modalities": _Fixed((["text"],), "the content is a class name"),
    "logprobs": _Fixed((False,), "the models vote, and the score is in the field 'coe'"),
    "top_logprobs": _Fixed((0,), "the models vote, and the score is in the field 'coe'"),
    "logit_bias": _Fixed(({},), "the plan determines how the models are called"),
}
_KNOWN = {"model", "messages", *IGNORED, *FIXED}


def parsed(body: bytes, model: str) -> Chat:
    """A request from its body.

    model: the name under which the cascade is served.

    Raises `InvalidInput` naming the field of the first mistake: `Unsupported` for features that a cascade does not have,
    `UnknownModel` for another model.
    """
    data = parsed_json(body)
    if not isinstance(data, dict):
        raise refused("body", "must be an object", type(data).__name__)
    for key in ("model", "messages"):
        if key not in data:
            raise refused(key, "is required", ", ".join(data))
    if not isinstance(data["model"], str):
        raise refused("model", "must be a string", shown(data["model"]))
    if data["model"] != model:
        raise UnknownModel(Problem("model", f"only '{model}' is served here", shown(data["model"])))
    text = _text(data["messages"])
    ignored = []
    for key, value in data.items():
        if key in ("model", "messages") or value is None:
            continue
        if key not in _KNOWN:
            known = ", ".join(sorted(_KNOWN))
            raise _unsupported(key, f"is not supported; known: {known}")
        if _is_ignored(key, value):
            ignored.append(key)
    return Chat(text, tuple(sorted(ignored)))


def _is_ignored(key: str, value: Any) -> bool:
    """True for a parameter without effect, False for one with a supported value; `InvalidInput` for others."""
    if key in IGNORED:
        if not IGNORED[key].allows(value):
            raise refused(key, IGNORED[key].rule, shown(value))
        return True
    fixed = FIXED[key]
    if not any(type(value) is type(each) and value == each for each in fixed.values):
        allowed = " or ".join(shown(each) for each in fixed.values)
        raise _unsupported(key, f"must be {allowed} or omitted: {fixed.reason}", shown(value))
    return False


def _text(messages: Any) -> str:
    """The text of the one user message."""
    if not isinstance(messages, list) or not messages:
        raise refused("messages", "must be a list of one message", shown(messages))
    for number, message in enumerate(messages):
        if not isinstance(message, dict) or not isinstance(message.get("role"), str):
            raise refused(f"messages[{number}]", "must be an object with a 'role'", shown(message))
        if message["role"] != "user":
            rule = "must be 'user': the plan sets the models' instructions, and earlier turns are not supported"
            raise _unsupported(f"messages[{number}].role", rule, shown(message["role"]))
    if len(messages) > 1:
        rule = "must be a single user message: earlier turns are not supported"
        raise _unsupported("messages", rule, f"{len(messages)} messages")
    (message,) = messages
    for key, value in message.items():
        if key not in ("role", "content") and value is not None:
            raise _unsupported(f"messages[0].{key}", "is not supported: an item consists of text only", shown(value))
    content, where = message.get("content"), "messages[0].content"
    if isinstance(content, list):
        content, where = _of_parts(content), f"{where}[0].text"
    return checked_text(where, content)


def _of_parts(parts: list[Any]) -> Any:
    """The content of the one text part."""
    where = "messages[0].content"
    for number, part in enumerate(parts):
        if not isinstance(part, dict) or not isinstance(part.get("type"), str):
            raise refused(f"{where}[{number}]", "must be an object with a 'type'", shown(part))
        if part["type"] != "text":
            raise _unsupported(f"{where}[{number}].type", "must be 'text'", shown(part["type"]))
    if len(parts) != 1:
        raise _unsupported(where, "must be a string or a list of one text part", f"{len(parts)} parts")
    (part,) = parts
    if set(part) != {"type", "text"}:
        raise refused(f"{where}[0]", "must have the keys 'type' and 'text' and no others", ", ".join(part))
    return part["text"]


def _unsupported(where: str, rule: str, found: str = "") -> Unsupported:
    return Unsupported(refused(where, rule, found).problems)


def completion(
    answer: Answer,
    chat: Chat,
    *,
    model: str,
    fingerprint: str,
    request_id: str,
    classes: Sequence[str],
    now_s: float,
    spent: QueryCost | None = None,
    is_detailed: bool = False,
) -> dict[str, Any]:
    """The body of a response. Where all members that replied abstained, the message is a refusal.

    spent: cost of the request's calls, where known.   is_detailed: include it in the body.

    It has `usage` where hosted models were asked and the tokens of every one of their calls are known. Calls that are no longer
    needed end after the answer; then there is no `usage`.
    """
    counts = None if spent is None else tokens(spent)
    content = class_name(answer.answer, classes)
    message = {"role": "assistant", "content": content, "refusal": NO_ANSWER if content is None else None}
    return {
        "id": f"chatcmpl-{request_id}",
        "object": "chat.completion",
        "created": int(now_s),
        "model": model,
        "system_fingerprint": fingerprint,
        "choices": [{"index": 0, "message": message, "logprobs": None, "finish_reason": "stop"}],
        **({} if counts is None else {"usage": {**counts, "total_tokens": sum(counts.values())}}),
        "coe": {
            "class": class_index(answer.answer, classes),
            "tier": answer.tier + 1,
            "score": answer.score,
            "agreed": answer.agreed,
            "voted": answer.voted,
            "degraded": answer.degraded,
            **protocol.marks(answer),
            "ignored": list(chat.ignored),
            **({} if spent is None or not is_detailed else details(spent)),
        },
    }


def model_entry(name: str, created_s: float) -> dict[str, Any]:
    """The cascade as an entry of `GET /v1/models`. created_s: the start of its service."""
    return {"id": name, "object": "model", "created": int(created_s), "owned_by": "coe"}


def request_schema(model: str) -> JsonSchema:
    """JSON schema of a request: the rules above once more, for the OpenAPI document."""
    text = protocol.TEXT
    part = {
        "type": "object",
        "properties": {"type": {"const": "text"}, "text": text},
        "required": ["type", "text"],
        "additionalProperties": False,
    }
    message = {
        "type": "object",
        "properties": {
            "role": {"const": "user"},
            "content": {"anyOf": [text, {"type": "array", "items": part, "minItems": 1, "maxItems": 1}]},
        },
        "required": ["role", "content"],
        "additionalProperties": False,
    }
    properties: JsonSchema = {
        "model": {"const": model},
        "messages": {"type": "array", "items": message, "minItems": 1, "maxItems": 1},
    }
    for name, entry in IGNORED.items():
        values: JsonSchema = (
            {"enum": [*entry.usual, None]} if entry.usual else {"anyOf": [entry.schema, {"type": "null"}]}
        )
        properties[name] = {**values, "description": "Has no effect."}
    for name, fixed in FIXED.items():
        properties[name] = {"enum": [*fixed.values, None], "description": fixed.reason[:1].upper() + fixed.reason[1:]}
    return {
        "type": "object",
        "properties": properties,
        "required": ["model", "messages"],
        "additionalProperties": False,
    }
