"""OpenAI's Responses API (`POST /v1/responses`), translated into chat completions and back.

The expensive model always gets these requests as they came, and so do cheap models in the same account: the provider then stores
their replies, so that a follow-up to a reply's id works through any gateway process, and after a restart. Other cheap models get
chat completions, and their replies are sent only where the client has asked for nothing to be stored.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

from coe.gateway.access.clients import Refused
from coe.gateway.protocols.base import Json, Protocol, event, unknown_fields, untranslatable
from coe.gateway.routes.comparable import other_cache_option
from coe.io.llm.streams import new_id

SAME = ("temperature", "top_p", "parallel_tool_calls", "user", "safety_identifier", "prompt_cache_key", "service_tier")
"""Fields that both protocols have."""
TRANSLATED = ("model", "input", "instructions", "max_output_tokens", "reasoning", "text", "tools", "tool_choice")
LEFT_OUT = (
    *("stream", "stream_options", "store", "metadata", "include", "truncation", "max_tool_calls"),
    *("prompt_cache_options", "prompt_cache_retention"),
)
"""Fields that do not say which reply is wanted."""
STATEFUL = ("previous_response_id", "conversation", "prompt", "background")
"""Fields that refer to state at the provider."""
OF_TEXT = ("format", "verbosity")
OF_REASONING = ("effort", "summary", "generate_summary", "context")
OF_TOOLS = ("name", "description", "parameters", "strict")
INCOMPLETE = {"max_output_tokens": "length", "content_filter": "content_filter"}
"""Why a response is incomplete -> the `finish_reason` of a chat completion."""
ENDS = ("response.completed", "response.incomplete", "response.failed")
"""The events that end a stream; each has the whole response."""


class Responses(Protocol):
    """The adapter for the Responses API."""

    path = "/responses"

    def as_chat(self, request: Json) -> dict[str, Any]:
        if field := next((name for name in STATEFUL if request.get(name)), None):
            raise untranslatable("provider-side state", field)
        try:
            chat: dict[str, Any] = {"model": request.get("model"), "messages": _messages(request)}
            text, choice = request.get("text") or {}, request.get("tool_choice")
            if isinstance(choice, dict):
                if choice["type"] != "function":
                    raise untranslatable(choice["type"], "tool_choice")
                choice = {"type": "function", "function": {"name": choice["name"]}}
            tools = [_tool(tool) for tool in request.get("tools") or ()]
            chat |= {key: request.get(key) for key in SAME} | {
                "max_completion_tokens": request.get("max_output_tokens"),
                "reasoning_effort": (request.get("reasoning") or {}).get("effort"),
                "verbosity": text.get("verbosity"),
                "response_format": _format(text.get("format") or {"type": "text"}),
                "tools": tools or None,
                "tool_choice": choice if tools else None,
                "parallel_tool_calls": request.get("parallel_tool_calls") if tools else None,
            }
            return unknown_fields(chat, ())
        except (KeyError, TypeError, AttributeError) as error:
            raise Refused(f"input: does not match the Responses API ({error})", 400, param="input") from None

    def reason_against(self, request: Json, *, is_native: bool) -> str:  # noqa: ARG002
        unknown = [
            *unknown_fields(request, (*SAME, *TRANSLATED, *LEFT_OUT, *STATEFUL)),
            *unknown_fields(request.get("text") or {}, OF_TEXT),
            *unknown_fields(request.get("reasoning") or {}, OF_REASONING),
            *(key for tool in request.get("tools") or () for key in unknown_fields(tool, ("type", *OF_TOOLS))),
        ]
        if unknown:
            return f"have the field {min(unknown)[:40]}"
        if option := other_cache_option(request):
            return f"have the field prompt_cache_options.{option[:40]}"
        is_plain = set(request.get("include") or ()) <= {"reasoning.encrypted_content"}
        return "" if is_plain else "ask for more than the reply (include)"


RESPONSES = Responses()


def is_stored(request: Json) -> bool:
    """True where the client may refer to the reply by its id later, as it may by default."""
    return request.get("store") is not False


# --- Requests ---------------------------------------------------------------------------------------------------------------


def for_cheap_model(request: Json) -> dict[str, Any]:
    """Return a request without the cache and context settings that only the newest models accept."""
    fields = {key: value for key, value in request.items() if key != "prompt_cache_options"}
    if fields.get("reasoning"):
        fields["reasoning"] = unknown_fields(fields["reasoning"], ("context",))
    if isinstance(fields.get("input"), list):
        fields["input"] = [_without_breakpoints(item) for item in fields["input"]]
    return fields


def _without_breakpoints(item: Json) -> Json:
    for key in ("content", "output"):
        if isinstance(item.get(key), list):
            parts = [{name: part[name] for name in part if name != "prompt_cache_breakpoint"} for part in item[key]]
            item = {**item, key: parts}
    return item


def _messages(request: Json) -> list[dict[str, Any]]:
    messages = [{"role": "system", "content": request["instructions"]}] if request.get("instructions") else []
    given = request["input"]
    for item in [{"role": "user", "content": given}] if isinstance(given, str) else given:
        kind = item.get("type") or ("message" if "role" in item else "item_reference")
        if kind == "message":
            messages.append({"role": item["role"], "content": _content(item["content"])})
        elif kind == "function_call":
            if not messages or messages[-1]["role"] != "assistant":
                messages.append({"role": "assistant", "content": None})
            messages[-1].setdefault("tool_calls", []).append(_call(item))
        elif kind == "function_call_output":
            messages.append({"role": "tool", "tool_call_id": item["call_id"], "content": _content(item["output"])})
        elif kind != "reasoning":
            raise untranslatable(kind, "input")
    return messages


def _content(content: str | Sequence[Json]) -> str:
    if isinstance(content, str):
        return content
    if others := [part["type"] for part in content if part["type"] not in ("input_text", "output_text", "refusal")]:
        raise untranslatable(others[0], "input")
    return "\n".join(part["refusal" if part["type"] == "refusal" else "text"] for part in content)


def _call(item: Json) -> dict[str, Any]:
    function = {"name": item["name"], "arguments": item["arguments"]}
    return {"id": item["call_id"], "type": "function", "function": function}


def _tool(tool: Json) -> dict[str, Any]:
    if tool["type"] != "function":
        raise untranslatable(tool["type"], "tools")
    return {"type": "function", "function": {key: tool[key] for key in OF_TOOLS if tool.get(key) is not None}}


def _format(wanted: Json) -> Json | None:
    if wanted["type"] == "json_schema":
        return {"type": "json_schema", "json_schema": unknown_fields(wanted, ("type",))}
    if wanted["type"] not in ("text", "json_object"):
        raise untranslatable(wanted["type"], "text")
    return None if wanted["type"] == "text" else wanted


# --- Replies ----------------------------------------------------------------------------------------------------------------


def as_completion(response: Json) -> dict[str, Any]:
    """A response as a chat completion. One that is not completed has a `finish_reason` that says so."""
    parts = [part for item in response["output"] if item["type"] == "message" for part in item["content"]]
    calls = [_call(item) for item in response["output"] if item["type"] == "function_call"]
    message = {
        "role": "assistant",
        "content": "".join(part.get("text") or "" for part in parts) or None,
        "refusal": "".join(part.get("refusal") or "" for part in parts) or None,
        **({"tool_calls": calls} if calls else {}),
    }
    reason = INCOMPLETE.get((response.get("incomplete_details") or {}).get("reason", ""), "error")
    if response.get("status") == "completed":
        reason = "tool_calls" if calls else "stop"
    choice = {"index": 0, "message": message, "finish_reason": reason}
    return {"id": response.get("id"), "model": response.get("model"), "object": "chat.completion", "choices": [choice]}


def as_response(reply: Json, request: Json) -> dict[str, Any]:
    """A whole chat completion as the response to a request, whose settings it repeats."""
    message, usage = reply["choices"][0]["message"], reply.get("usage") or {}
    output: list[Json] = []
    if message.get("content"):
        part = {"type": "output_text", "text": message["content"], "annotations": [], "logprobs": []}
        output.append({"type": "message", "id": new_id("msg"), "role": "assistant", "content": [part]})
    for call in message.get("tool_calls") or ():
        function = {"name": call["function"]["name"], "arguments": call["function"].get("arguments") or "{}"}
        output.append({"type": "function_call", "id": new_id("fc"), "call_id": call["id"], **function})
    prompt, completion = usage.get("prompt_tokens") or 0, usage.get("completion_tokens") or 0
    cached = (usage.get("prompt_tokens_details") or {}).get("cached_tokens") or 0
    reasoning = (usage.get("completion_tokens_details") or {}).get("reasoning_tokens") or 0
    return {
        "id": reply["id"],
        "object": "response",
        "created_at": reply.get("created") or 0,
        **{"parallel_tool_calls": True, "tool_choice": "auto", "tools": [], "error": None, "incomplete_details": None},
        **unknown_fields(request, ("input", "stream", "stream_options", "include")),
        "model": reply.get("model"),
        "status": "completed",
        "output": [{**item, "status": "completed"} for item in output],
        "usage": {
            "input_tokens": prompt,
            "input_tokens_details": {"cached_tokens": cached, "cache_write_tokens": 0},
            "output_tokens": completion,
            "output_tokens_details": {"reasoning_tokens": reasoning},
            "total_tokens": prompt + completion,
        },
    }


def as_events(response: Json) -> Iterator[bytes]:
    """A completed response as a stream."""
    numbers = itertools.count()

    def numbered(name: str, /, **fields: Any) -> bytes:
        return event(f"response.{name}", sequence_number=next(numbers), **fields)

    begun: Json = {**response, "status": "in_progress", "output": [], "usage": None}
    yield from (numbered("created", response=begun), numbered("in_progress", response=begun))
    for index, item in enumerate(response["output"]):
        at = {"item_id": item.get("id"), "output_index": index}
        emptied: dict[str, Json] = {"message": {"content": []}, "function_call": {"arguments": ""}}
        added = {**item, **emptied[item["type"]], "status": "in_progress"} if item["type"] in emptied else item
        yield numbered("output_item.added", output_index=index, item=added)
        if item["type"] == "function_call":
            yield numbered("function_call_arguments.delta", **at, delta=item["arguments"])
            yield numbered("function_call_arguments.done", **at, name=item["name"], arguments=item["arguments"])
        for number, part in enumerate(item["content"] if item["type"] == "message" else ()):
            yield numbered("content_part.added", **at, content_index=number, part={**part, "text": ""})
            yield numbered("output_text.delta", **at, content_index=number, delta=part["text"], logprobs=[])
            yield numbered("output_text.done", **at, content_index=number, text=part["text"], logprobs=[])
            yield numbered("content_part.done", **at, content_index=number, part=part)
        yield numbered("output_item.done", output_index=index, item=item)
    yield numbered("completed", response=response)
