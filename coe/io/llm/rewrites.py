"""The rewrites that adapt a chat completion request to a provider's quirks.

Each rewrite is identified by a `Rule`, which can be stored and shared. No rewrite modifies the request that it gets.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

Json = Mapping[str, Any]
Rule = tuple[str, ...]
"""The name of a rewrite followed by its arguments, such as ``("no field", "seed")``."""

# The names of the rules. They are stored in files, so they must not change.
OMIT_FIELD = "no field"
OMIT_MESSAGE_FIELD = "no field in messages"
OMIT_TOOL_KEYWORD = "no field in tools"
RENAME_TOKEN_LIMIT = "other limit"
OMIT_HIGH_TOKEN_LIMIT = "limit below"
MAP_REASONING_EFFORT = "efforts"
DEVELOPER_AS_SYSTEM = "no developer"
JOIN_CONTENT_PARTS = "no lists"
ADD_REASONING_CONTENT = "reasoning"
SIGN_TOOL_CALLS = "signature"
SHORTEN_TOOL_CALL_IDS = "short ids"

TOKEN_LIMITS = {"max_tokens": "max_completion_tokens", "max_completion_tokens": "max_tokens"}
"""Each name of the output token limit -> the other one."""
REASONING_EFFORTS = ("none", "minimal", "low", "medium", "high", "xhigh", "max")
"""The values of `reasoning_effort`, in ascending order."""
PLACEHOLDER_SIGNATURE = {"google": {"thought_signature": "skip_thought_signature_validator"}}
"""The signature that Google's documentation prescribes for tool calls that another model has made."""


class Rewrite(NamedTuple):
    """One change to requests."""

    description: str
    """A sentence for the log, without its subject, which is the model's name."""
    apply: Callable[[Json], Json]


def rewrite_for(rule: Rule) -> Rewrite:
    """Return the rewrite that a rule identifies.

    Raises:
        LookupError: If the rule is unknown.
        TypeError: If it has the wrong number of arguments.
    """
    return _REWRITES[rule[0]](*rule[1:])


# --- Top-level fields ---


def _omit_field(name: str) -> Rewrite:
    return Rewrite(f"does not accept `{name}`: it is omitted", lambda request: _without_key(request, name))


def _rename_token_limit(name: str) -> Rewrite:
    other_name = TOKEN_LIMITS[name]

    def apply(request: Json) -> Json:
        return {other_name if key == name else key: value for key, value in request.items()}

    return Rewrite(f"does not accept `{name}`: it is sent as `{other_name}`", apply)


def _omit_high_token_limit(name: str, rejected_value: str) -> Rewrite:
    """Omit a token limit that the model could not reach anyway."""

    def apply(request: Json) -> Json:
        value = request.get(name)
        is_too_high = isinstance(value, int) and value >= int(rejected_value)
        return _without_key(request, name) if is_too_high else request

    description = f"does not accept a `{name}` of {rejected_value}: values above the model's own limit are omitted"
    return Rewrite(description, apply)


def _map_reasoning_effort(*supported: str) -> Rewrite:
    """Use the nearest supported effort, and the higher one in a tie. If none is supported, omit the field."""
    if not supported:
        return _omit_field("reasoning_effort")

    def apply(request: Json) -> Json:
        requested = request.get("reasoning_effort")
        if requested not in REASONING_EFFORTS or requested in supported:
            return request
        rank = REASONING_EFFORTS.index(requested)
        nearest = min(reversed(supported), key=lambda effort: abs(REASONING_EFFORTS.index(effort) - rank))
        return {**request, "reasoning_effort": nearest}

    description = f"accepts a `reasoning_effort` of {', '.join(supported)}: other values are mapped to the nearest one"
    return Rewrite(description, apply)


def _without_key(mapping: Json, name: str) -> Json:
    return {key: value for key, value in mapping.items() if key != name}


# --- Tools ---


def _omit_tool_keyword(keyword: str) -> Rewrite:
    """Omit a schema keyword such as `strict`. Replies are still validated against the complete schema."""

    def apply(request: Json) -> Json:
        if "tools" not in request:
            return request
        return {**request, "tools": _without_keyword(request["tools"], keyword)}

    return Rewrite(f"does not accept `{keyword}` in tools: it is omitted", apply)


def _without_keyword(schema: Any, keyword: str, *, is_properties: bool = False) -> Any:
    """Remove a keyword at any depth. The keys of `properties` are argument names, not keywords, so they stay."""
    if isinstance(schema, list):
        return [_without_keyword(item, keyword) for item in schema]
    if not isinstance(schema, Mapping):
        return schema
    return {
        key: _without_keyword(value, keyword, is_properties=key == "properties")
        for key, value in schema.items()
        if is_properties or key != keyword
    }


# --- Messages ---


def _message_rewrite(description: str, rewrite_message: Callable[[Json], Json]) -> Rewrite:
    """Return a rewrite that applies a function to every message."""

    def apply(request: Json) -> Json:
        return {**request, "messages": [rewrite_message(message) for message in request["messages"]]}

    return Rewrite(description, apply)


def _omit_message_field(*path: str) -> Rewrite:
    description = f"does not accept `{path[-1]}` in messages: it is omitted"
    return _message_rewrite(description, lambda message: _without_path(message, path))


def _without_path(value: Any, path: Sequence[str]) -> Any:
    """Remove the field at a path. Parents that do not exist are skipped, because pydantic adds type names to paths."""
    if isinstance(value, list):
        return [_without_path(item, path) for item in value]
    if not isinstance(value, Mapping):
        return value

    for depth, parent in enumerate(path[:-1]):
        if parent in value:
            return {**value, parent: _without_path(value[parent], path[depth + 1 :])}
    return _without_key(value, path[-1])


def _with_system_role(message: Json) -> Json:
    return {**message, "role": "system"} if message.get("role") == "developer" else message


def _with_text_content(message: Json) -> Json:
    parts = message.get("content")
    if not isinstance(parts, list) or not all(isinstance(part, Mapping) and "text" in part for part in parts):
        return message
    return {**message, "content": "\n".join(str(part["text"]) for part in parts)}


def with_reasoning_content(message: Json) -> Json:
    """Return an assistant message with an empty `reasoning_content` if it has none. Other messages are unchanged."""
    if message.get("role", "assistant") != "assistant":
        return message
    return {"reasoning_content": "", **message}


def with_signature(message: Json) -> Json:
    """Return a message with a placeholder signature on its first tool call, if that has none."""
    calls = message.get("tool_calls")
    if not calls:
        return message
    return {**message, "tool_calls": [{"extra_content": PLACEHOLDER_SIGNATURE, **calls[0]}, *calls[1:]]}


def _with_short_ids(message: Json) -> Json:
    if "tool_call_id" in message:
        return {**message, "tool_call_id": _short_id(message["tool_call_id"])}
    if not message.get("tool_calls"):
        return message
    return {**message, "tool_calls": [{**call, "id": _short_id(call.get("id"))} for call in message["tool_calls"]]}


def _short_id(call_id: object) -> str:
    """Return nine letters and digits, which every server accepts. A call and its result get the same ones."""
    return hashlib.sha256(str(call_id).encode()).hexdigest()[:9]


_REWRITES: Mapping[str, Callable[..., Rewrite]] = {
    OMIT_FIELD: _omit_field,
    OMIT_MESSAGE_FIELD: _omit_message_field,
    OMIT_TOOL_KEYWORD: _omit_tool_keyword,
    RENAME_TOKEN_LIMIT: _rename_token_limit,
    OMIT_HIGH_TOKEN_LIMIT: _omit_high_token_limit,
    MAP_REASONING_EFFORT: _map_reasoning_effort,
    DEVELOPER_AS_SYSTEM: lambda: _message_rewrite(
        "does not accept `developer` messages: they are sent as `system`", _with_system_role
    ),
    JOIN_CONTENT_PARTS: lambda: _message_rewrite(
        "does not accept lists as content: their text parts are joined", _with_text_content
    ),
    ADD_REASONING_CONTENT: lambda: _message_rewrite(
        "requires `reasoning_content` in assistant messages: an empty one is sent", with_reasoning_content
    ),
    SIGN_TOOL_CALLS: lambda: _message_rewrite(
        "requires a signature on tool calls: they are marked as coming from another model", with_signature
    ),
    SHORTEN_TOOL_CALL_IDS: lambda: _message_rewrite(
        "accepts only short tool call IDs: they are shortened", _with_short_ids
    ),
}
"""Name of a rule -> the function that builds its rewrite from the rule's arguments."""
