"""Reads a provider's error message to find out which rewrites would make it accept a request."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from coe.io.llm import rewrites
from coe.io.llm.rewrites import REASONING_EFFORTS, TOKEN_LIMITS, Json, Rule

REJECTION_STATUSES = frozenset({400, 422})
MAX_ERROR_BYTES = 20_000
"""The number of bytes of an error response that are searched."""

OPTIONAL_FIELDS = frozenset(
    {
        *("temperature", "top_p", "seed", "presence_penalty", "frequency_penalty", "reasoning_effort", "verbosity"),
        *("max_tokens", "max_completion_tokens", "parallel_tool_calls", "stream_options"),
        *("user", "metadata", "store", "service_tier", "safety_identifier"),
        *("prompt_cache_key", "prompt_cache_options", "prompt_cache_retention"),
    }
)
"""Fields that can be omitted without changing what the request asks for."""
ESSENTIAL_FIELDS = frozenset(
    {"tools", "tool_choice", "response_format", "stop", "n", "logprobs", "top_logprobs", "logit_bias"}
)
"""Fields that define the reply. They are omitted only if coe.yaml says so."""
ESSENTIAL_MESSAGE_FIELDS = frozenset({"role", "content", "tool_calls", "tool_call_id"})
ESSENTIAL_TOOL_FIELDS = frozenset(
    {"type", "function", "name", "description", "parameters", "properties", "required", "items", "enum"}
)

_REJECTED_FIELD_PATTERNS = (
    # pydantic: Mistral, vLLM
    r"loc['\"]: ?[\[(](?P<path>[^\])]+)[\])], ?['\"]msg['\"]: ?['\"](?:Extra inputs|extra fields)",
    # Groq, Cerebras
    r"(?:'(?P<at>messages[\w.]*)' : )?property '(?P<name>[\w.]+)' is unsupported",
    # Google
    r"Unknown name \"(?P<name>\w+)\"(?: at '(?P<at>[^']+)')?: Cannot find field",
    # OpenAI
    r"Unsupported (?:parameter|value): '(?P<name>[^']+)'(?: does| is not supported with this)",
    r"Unknown parameter: '(?P<name>[^']+)'",
    r"Unrecognized request arguments? supplied: (?P<names>\w+(?:, \w+)*)",
    r"Additional properties are not allowed \((?P<names>[^)]+) (?:was|were) unexpected\) - '(?P<at>[^']+)'",
    # xAI, LiteLLM
    r"[Aa]rgument not supported on this model: (?P<name>\w+)",
    r"does not support (?:the )?parameters?:? \W*(?P<names>\w+(?:', '\w+)*)",
    # Anthropic
    r"`(?P<name>\w+)` is deprecated",
    r"`\w+` and `(?P<name>\w+)` cannot both be specified",
    r"(?P<name>\w[\w.]*): Extra inputs are not permitted",
    # Fireworks
    r"Extra inputs are not permitted, field: '(?P<name>[\w.]+)'",
    # Servers written in Go or Rust
    r"unknown field [`'\"](?P<name>\w+)[`'\"]",
    # Bedrock
    r"extraneous key \[(?P<name>\w+)\] is not permitted",
)
"""How servers name a field that they reject: by its `path`, or by one `name` or several `names` below a parent `at`."""
_REJECTED_FIELD = tuple(re.compile(pattern) for pattern in _REJECTED_FIELD_PATTERNS)
_PARAM = re.compile(r"\"param\": ?\"(?P<name>[^\"]+)\"")
_UNSUPPORTED = re.compile(r"unsupported|not support|deprecated", re.IGNORECASE)
_TOO_HIGH = re.compile(
    r"too large|too high|less than or equal|(?:above|exceeds?|greater than) |> \d|maximum|valid range"
)
_EXPECTS_STRING = re.compile(r"(?:a |valid )string\b|\['str'\]|item type in content|unknown content type")
_MISSING_REASONING = re.compile(r"reasoning_content.*must be passed back|[Mm]issing .?reasoning_content")
_INVALID_TOOL_CALL_ID = re.compile(r"[Tt]ool call id was|tool_calls(?:\[\d+\]|\.\d+)\.id|tool_use\.id")
_SUPPORTED_VALUES = re.compile(r"[Ss]upported values|should be|expected one of|must be")
_IDENTIFIER = re.compile(r"[A-Za-z_]\w*")
_CAMEL_CASE_BOUNDARY = re.compile(r"(?<=[a-z])(?=[A-Z])")


def rules_for_rejection(sent: Json, body: bytes, *, is_translated: bool) -> Iterator[Rule]:
    """Yield every rule that an error response calls for.

    Args:
        sent: The rejected request.
        body: The body of the error response.
        is_translated: Whether the request was written for another model, whose token limit may be higher.
    """
    error = _error_text(body)

    for path in _rejected_paths(error):
        if rule := _rule_for_field(path, sent, error):
            yield rule

    if "effort" in error and sent.get("reasoning_effort") in REASONING_EFFORTS:
        yield (rewrites.MAP_REASONING_EFFORT, *_supported_efforts(error))

    for limit in TOKEN_LIMITS:
        if is_translated and limit in error and isinstance(sent.get(limit), int) and _TOO_HIGH.search(error):
            yield (rewrites.OMIT_HIGH_TOKEN_LIMIT, limit, str(sent[limit]))

    yield from _rules_for_messages(sent, error)


def rejected_essential_field(body: bytes) -> str | None:
    """Return the first of `ESSENTIAL_FIELDS` that an error response rejects, if any."""
    for path in _rejected_paths(_error_text(body)):
        if path[0] in ESSENTIAL_FIELDS:
            return path[0]
    return None


def _rule_for_field(path: tuple[str, ...], sent: Json, error: str) -> Rule | None:
    """Return the rule that avoids a rejected field, or None if the request needs the field."""
    field = _CAMEL_CASE_BOUNDARY.sub("_", path[0]).lower()
    subpath = path[1:]

    if subpath and field == "messages" and subpath[-1] not in ESSENTIAL_MESSAGE_FIELDS:
        return (rewrites.OMIT_MESSAGE_FIELD, *subpath)
    if subpath and field == "tools" and subpath[-1] not in ESSENTIAL_TOOL_FIELDS:
        return (rewrites.OMIT_TOOL_KEYWORD, subpath[-1])
    if field == "reasoning_effort" or subpath[-1:] == ("effort",):
        return (rewrites.MAP_REASONING_EFFORT, *_supported_efforts(error))
    if (not subpath or field == "prompt_cache_options") and field in OPTIONAL_FIELDS and field in sent:
        return (rewrites.RENAME_TOKEN_LIMIT if field in TOKEN_LIMITS else rewrites.OMIT_FIELD, field)
    return None


def _rules_for_messages(sent: Json, error: str) -> Iterator[Rule]:
    """Yield the rules for errors about the form of the messages."""
    messages = [message for message in sent.get("messages") or () if isinstance(message, Mapping)]

    if any(message.get("role") == "developer" for message in messages) and re.search("developer|role", error):
        yield (rewrites.DEVELOPER_AS_SYSTEM,)
    if any(isinstance(message.get("content"), list) for message in messages) and _EXPECTS_STRING.search(error):
        yield (rewrites.JOIN_CONTENT_PARTS,)
    if _MISSING_REASONING.search(error):
        yield (rewrites.ADD_REASONING_CONTENT,)
    if "missing a thought_signature" in error:
        yield (rewrites.SIGN_TOOL_CALLS,)
    if _INVALID_TOOL_CALL_ID.search(error):
        yield (rewrites.SHORTEN_TOOL_CALL_IDS,)


def _error_text(body: bytes) -> str:
    """Decode an error response and remove its escapes. A proxy may nest another server's JSON in its own."""
    return body[:MAX_ERROR_BYTES].decode(errors="replace").replace("\\u0027", "'").replace("\\", "")


def _rejected_paths(error: str) -> Iterator[tuple[str, ...]]:
    """Yield the path of each field that an error rejects, without list indices: ``("messages", "name")``."""
    matches = [match for pattern in _REJECTED_FIELD for match in pattern.finditer(error)]
    if not matches and _UNSUPPORTED.search(error):
        matches = list(_PARAM.finditer(error))

    for match in matches:
        groups = match.groupdict()
        parent = _IDENTIFIER.findall(groups.get("at") or "")
        if groups.get("names"):
            for name in _IDENTIFIER.findall(groups["names"]):
                yield (*parent, name)
            continue

        path = (*parent, *_IDENTIFIER.findall(groups.get("path") or groups["name"]))
        if path[:1] == ("body",):
            path = path[1:]
        if path:
            yield path


def _supported_efforts(error: str) -> list[str]:
    """Return the values of `reasoning_effort` that an error lists as supported."""
    match = _SUPPORTED_VALUES.search(error)
    if match is None:
        return []
    listed = error[match.end() :]
    return [effort for effort in REASONING_EFFORTS if re.search(rf"\b{effort}\b", listed)]
