"""Anthropic's protocol (`POST /v1/messages`), translated into chat completions and back, so that its clients use the same routes.

A server that speaks this protocol itself gets requests as they came, and its replies are passed on unchanged. They are read as
chat completions, too, to be compared.

https://platform.claude.com/docs/en/api/messages
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from coe.cost.tokens import TIME_OUTS
from coe.gateway.access.clients import Refused
from coe.gateway.protocols.base import Json, Protocol, event, unknown_fields, untranslatable
from coe.gateway.routes.answers import is_whole
from coe.io.llm.bodies import dumps, loads
from coe.io.llm.streams import add_call, assembled, events_in, is_object, new_id, objects_in, whole_events
from coe.io.llm.thinking import join_text_parts

LETTERS_PER_TOKEN, LETTERS_OF_A_PICTURE = 4, 6_000
SAME = ("temperature", "top_p", "stream")
"""Fields that both protocols have."""
TRANSLATED = ("model", "messages", "system", "max_tokens", "stop_sequences", "output_config", "tools", "tool_choice")
LEFT_OUT = ("thinking", "top_k", "cache_control", "metadata", "service_tier", "speed", "context_management")
"""Fields that only say how a Claude model works."""
OF_OUTPUT_CONFIG = ("effort", "format")
OF_TOOLS = ("type", "name", "description", "input_schema", "strict", "cache_control", "eager_input_streaming")
THOUGHTS = ("thinking", "redacted_thinking")
TOOL_CHOICES = {"auto": "auto", "any": "required", "none": "none"}
STOP_REASONS = {"length": "max_tokens", "model_length": "model_context_window_exceeded", "content_filter": "refusal"}
"""Why a chat completion is incomplete -> Anthropic's name for it. Any other such reason is an error."""
REASONS = {theirs: ours for ours, theirs in STOP_REASONS.items()} | {"end_turn": "stop", "tool_use": "tool_calls"}
ERRORS = {
    400: "invalid_request_error",
    401: "authentication_error",
    403: "permission_error",
    404: "not_found_error",
    413: "request_too_large",
    429: "rate_limit_error",
    529: "overloaded_error",
}
"""HTTP status -> Anthropic's name of the error; `api_error` for any other."""
BAD_GATEWAY = 502
PATH_INDEPENDENT_STATUSES = frozenset({401, 413, 429, *TIME_OUTS})
"""Errors that say nothing about whether a server implements this protocol."""
_MESSAGE_BEGINS = re.compile(rb'message_start|"type"\s*:\s*"message"')
_STREAM_UNDECIDED = re.compile(rb"\s+\Z|\s*(?:[a-z]{1,5}\Z|:|event:|data:[^\n]*\Z|\{[^}]*\Z)")
"""The beginning of a reply that may yet become a message: a keep-alive, a named event, or an incomplete line."""
_BILLING_LINE = re.compile(r"\Ax-anthropic-billing-header:.*\n*")
"""The first line of Claude Code's system prompt. It changes with every request, and only Anthropic's prompt cache ignores it."""


class Messages(Protocol):
    """The adapter for Anthropic's protocol."""

    path = "/messages"

    def as_chat(self, request: Json) -> dict[str, Any]:
        try:
            chat: dict[str, Any] = {"model": request.get("model"), "messages": list(_messages(request))}
            chat |= {key: request[key] for key in SAME if key in request}
            if "max_tokens" in request:
                chat["max_completion_tokens"] = request["max_tokens"]
            if request.get("stop_sequences"):
                chat["stop"] = request["stop_sequences"]
            if request.get("stream"):
                chat["stream_options"] = {"include_usage": True}
            output = request.get("output_config") or {}
            if output.get("effort"):
                chat["reasoning_effort"] = output["effort"]
            if wanted := output.get("format"):
                schema = {"name": "reply", "schema": wanted["schema"], "strict": True}
                chat["response_format"] = {"type": "json_schema", "json_schema": schema}
            return _unknown(request) | chat | _tools(request)
        except (KeyError, TypeError, AttributeError) as error:
            why = f"messages: does not match the Anthropic Messages API ({error})"
            raise Refused(why, 400, param="messages") from None

    def reason_against(self, request: Json, *, is_native: bool) -> str:
        tools, thinking = request.get("tools") or (), request.get("thinking") or {}
        if unknown := [*_unknown(request), *(key for tool in tools for key in unknown_fields(tool, OF_TOOLS))]:
            return f"have the field {min(unknown)[:40]}"
        if not is_native:
            return ""
        if tools and thinking.get("type") == "enabled":  # a turn that begins without thinking goes on without it
            return "have tools and a thinking budget"
        if request.get("stop_sequences"):  # a chat completion does not say whether one has ended it
            return "have stop sequences"
        if request.get("speed") == "fast":
            return "ask for fast mode"
        edits = (request.get("context_management") or {}).get("edits") or ()
        if not all(edit["type"].startswith("clear_") for edit in edits):
            return "ask for compaction"
        return "end with a prefilled reply" if request["messages"][-1]["role"] == "assistant" else ""

    def translation(self, request: Json) -> MessageTranslation:
        return MessageTranslation(request.get("stop_sequences") or ())


MESSAGES = Messages()


# --- Requests ---------------------------------------------------------------------------------------------------------------


def estimated_tokens(request: Json) -> int:
    """About how many tokens a request has, for models whose servers do not count them."""
    return 1 + _letters([request.get(key) for key in ("system", "messages", "tools")]) // LETTERS_PER_TOKEN


def _letters(value: Any) -> int:
    """The letters of all texts in a value; a picture or a file counts as `LETTERS_OF_A_PICTURE`."""
    if isinstance(value, str):
        return len(value)
    if isinstance(value, Mapping):
        if value.get("type") in ("image", "document"):
            return LETTERS_OF_A_PICTURE
        return sum(len(key) + _letters(each) for key, each in value.items())
    return sum(map(_letters, value)) if isinstance(value, list) else 1


def _unknown(request: Json) -> dict[str, Any]:
    output = unknown_fields(request.get("output_config") or {}, OF_OUTPUT_CONFIG)
    return unknown_fields(request, (*SAME, *TRANSLATED, *LEFT_OUT)) | ({"output_config": output} if output else {})


def _tools(request: Json) -> dict[str, Any]:
    if request.get("mcp_servers"):
        raise untranslatable("a server", "mcp_servers")
    tools = []
    for tool in request.get("tools") or ():
        if (tool.get("type") or "custom") != "custom":
            raise untranslatable(tool["type"], "tools")
        function = {"name": tool["name"], "description": tool.get("description"), "parameters": tool["input_schema"]}
        function["strict"] = tool.get("strict")
        tools.append({"type": "function", "function": {key: v for key, v in function.items() if v is not None}})
    if not tools:
        return {}
    found: dict[str, Any] = {"tools": tools}
    if choice := request.get("tool_choice"):
        named = {"type": "function", "function": {"name": choice.get("name")}}
        found["tool_choice"] = named if choice["type"] == "tool" else TOOL_CHOICES[choice["type"]]
        if choice.get("disable_parallel_tool_use"):
            found["parallel_tool_calls"] = False
    return found


def _messages(request: Json) -> Iterator[dict[str, Any]]:
    if system := _BILLING_LINE.sub("", _text(_parts(request.get("system")))):
        yield {"role": "system", "content": system}
    for message in request["messages"]:
        role, content = message["role"], message["content"]
        if isinstance(content, str):
            yield {"role": role, "content": content}
        elif role != "assistant":
            yield from _of_user(role, content)
        elif others := [block["type"] for block in content if block["type"] not in ("text", "tool_use", *THOUGHTS)]:
            raise untranslatable(others[0], "messages")
        else:
            yield _of_assistant(content)


def _of_user(role: str, blocks: Sequence[Json]) -> Iterator[dict[str, Any]]:
    """The results of tools, then all else. A tool's message takes no images, so these follow in the user's."""
    parts: list[dict[str, Any]] = []
    for block in blocks:
        if block["type"] != "tool_result":
            parts += _parts([block])
            continue
        result, name = _parts(block.get("content")), block["tool_use_id"]
        text = _text(result)
        if images := [part for part in result if part["type"] != "text"]:
            text = text or "The result is an image, which follows."
            parts += [{"type": "text", "text": f"From the tool call {name}:"}, *images]
        yield {"role": "tool", "tool_call_id": name, "content": f"Error: {text}" if block.get("is_error") else text}
    if parts:
        yield {"role": role, "content": _text(parts) if all(part["type"] == "text" for part in parts) else parts}


def _of_assistant(blocks: Sequence[Json]) -> dict[str, Any]:
    calls = [
        {
            "id": block["id"],
            "type": "function",
            "function": {"name": block["name"], "arguments": dumps(block["input"]).decode()},
        }
        for block in blocks
        if block["type"] == "tool_use"
    ]
    message = {"role": "assistant", "content": _text(blocks)}
    return {**message, "content": message["content"] or None, "tool_calls": calls} if calls else message


def _text(parts: Sequence[Json]) -> str:
    return "\n".join(part["text"] for part in parts if part["type"] == "text")


def _parts(content: str | Sequence[Json] | None) -> list[dict[str, Any]]:
    """Blocks as the parts of a message's content."""
    if isinstance(content, str):
        return [{"type": "text", "text": content}]
    parts: list[dict[str, Any]] = []
    for block in content or ():
        source = block.get("source") or {}
        if block["type"] == "text":
            parts.append({"type": "text", "text": block["text"]})
        elif block["type"] == "image" and source["type"] in ("url", "base64"):
            url = source["url"] if source["type"] == "url" else f"data:{source['media_type']};base64,{source['data']}"
            parts.append({"type": "image_url", "image_url": {"url": url}})
        else:
            raise untranslatable(block["type"], "messages")
    return parts


# --- Replies of servers that speak this protocol ----------------------------------------------------------------------------


def as_completion(message: Json) -> dict[str, Any]:
    """A message as a chat completion. Reasons for its end that are unknown here are kept, and mark it as incomplete."""
    reason = message.get("stop_reason")
    choice = {
        "index": 0,
        "message": _of_assistant(message["content"]),
        "finish_reason": REASONS.get(reason or "", reason),
    }
    return {"id": message.get("id"), "model": message.get("model"), "object": "chat.completion", "choices": [choice]}


def message_in(events: Sequence[Json]) -> dict[str, Any] | None:
    """The message of a stream; None where that has not reached its end, so that its usage is incomplete."""
    message, blocks, pieces = dict[str, Any](), dict[int, dict[str, Any]](), dict[int, list[str]]()
    for each in events:
        kind, delta = each.get("type"), each.get("delta") or {}
        if kind == "message_start":
            message = dict(each["message"])
        elif kind == "content_block_start":
            blocks[each["index"]], pieces[each["index"]] = dict(each["content_block"]), []
        elif kind == "content_block_delta":
            pieces[each["index"]].append(delta.get("text") or delta.get("partial_json") or "")
        elif kind == "message_delta":
            usage = {**(message.get("usage") or {}), **unknown_fields(each.get("usage") or {}, ())}
            message |= {"stop_reason": delta.get("stop_reason"), "usage": usage}
    for index, block in blocks.items():
        written = "".join(pieces[index])
        if block["type"] == "tool_use" and written:
            block["input"] = _arguments(written)
        elif block["type"] == "text":
            block["text"] += written
    return {**message, "content": list(blocks.values())} if message.get("stop_reason") else None


def is_own_error(body: bytes) -> bool:
    """True for an error in Anthropic's form: its server speaks this protocol."""
    return any(found.get("type") == "error" for found in objects_in(body))


def is_foreign_error(status: int, body: bytes) -> bool:
    """Return whether an error status may mean that the server lacks this protocol's path."""
    return status != 200 and status not in PATH_INDEPENDENT_STATUSES and not is_own_error(body)


def begins_message(body: bytes) -> bool:
    """Return whether a body, or the first chunk of a stream, is a message in this protocol."""
    return _MESSAGE_BEGINS.search(body) is not None


def may_begin_message(first_chunk: bytes) -> bool:
    """Return whether a stream that begins with this chunk may still turn out to be in this protocol."""
    return _STREAM_UNDECIDED.match(first_chunk) is not None


# --- Responses to clients ---------------------------------------------------------------------------------------------------


class _Failed(Exception):
    """A chat completion has ended in a way that only an error expresses."""


class MessageTranslation:
    """The response to one request: from a chat completion to Anthropic's form."""

    def __init__(self, stop_sequences: Sequence[str] = ()) -> None:
        self._stop_sequences = stop_sequences
        self._held = b""
        self._has_begun = self._has_failed = self._is_in_text = False
        self._blocks = 0
        self._calls: list[dict[str, Any]] = []
        self._refusal = False
        self._ended: Json = {}
        self._usage: Json = {}

    def whole(self, status: int, body: bytes) -> tuple[int, bytes]:
        """Status and body of a whole response. An error never has status 200, which clients take for a message."""
        found = _reply_in(body)
        if found.get("type") == "message":
            return status, body
        if status == 200 and found.get("choices") and not found.get("error"):
            try:
                return status, dumps(self._message(found))
            except _Failed as failure:
                found = {"message": str(failure)}
            except LookupError, TypeError, AttributeError:
                found = {"message": "the model's reply is not a chat completion"}
        status = BAD_GATEWAY if status == 200 else status
        return status, body if found.get("type") == "error" else dumps(
            {"type": "error", "error": _error(status, found)}
        )

    def feed(self, chunk: bytes) -> bytes:
        """The events for the next part of a stream."""
        self._held += chunk
        if not self._has_begun and is_object(self._held):  # the server has ignored `stream`
            return b""
        events, self._held = whole_events(self._held)
        out = b"".join(part for each in events_in(events) for part in self._translated(each))
        return out or (event("ping") if self._has_begun and not self._has_failed else b"")

    def end(self) -> bytes:
        """The last events. A tool's input is sent whole: only then is it sure which pieces belong to it."""
        out = [*self._translated(_as_chunk(_reply_in(self._held)))] if is_object(self._held) else []
        if self._has_failed:
            return b"".join(out)
        try:
            if not self._ended:
                raise _Failed("the model's stream ended prematurely")
            ended = self._end(self._ended, self._calls, is_refusal=self._refusal)
        except _Failed as failure:
            return b"".join([*out, event("error", error=_error(BAD_GATEWAY, {"message": str(failure)}))])
        if self._is_in_text:
            out.append(event("content_block_stop", index=self._blocks))
        for index, call in enumerate(self._calls, self._blocks + self._is_in_text):
            written = {"type": "input_json_delta", "partial_json": call["function"]["arguments"] or "{}"}
            out.append(event("content_block_start", index=index, content_block={**_tool_use(call), "input": {}}))
            out += [event("content_block_delta", index=index, delta=written), event("content_block_stop", index=index)]
        return b"".join([*out, event("message_delta", delta=ended, usage=_usage(self._usage)), event("message_stop")])

    def _translated(self, chunk: Json) -> Iterator[bytes]:
        """The events for one chunk; none after an error."""
        choices = chunk.get("choices") or ()
        if self._has_failed:
            return
        if error := next(filter(None, (each.get("error") for each in (chunk, *choices))), None):
            self._has_failed = True
            yield event("error", error=_error(BAD_GATEWAY, {"error": error}))
            return
        self._usage = chunk.get("usage") or self._usage
        if not self._has_begun and (chunk.get("id") or choices):
            self._has_begun = True
            yield event("message_start", message=_head(chunk) | {"usage": _usage({})})
        for choice in choices:
            delta = choice.get("delta") or {}
            self._refusal |= bool(delta.get("refusal"))
            if text := _said(delta):
                if not self._is_in_text:
                    self._is_in_text = True
                    yield event("content_block_start", index=self._blocks, content_block={"type": "text", "text": ""})
                yield event("content_block_delta", index=self._blocks, delta={"type": "text_delta", "text": text})
            for piece in delta.get("tool_calls") or ():
                add_call(self._calls, piece)
            self._ended = choice if choice.get("finish_reason") else self._ended

    def _message(self, reply: Json) -> dict[str, Any]:
        """A chat completion as Anthropic's message."""
        choice = reply["choices"][0]
        said, calls = _said(choice["message"]), choice["message"].get("tool_calls") or ()
        ended = self._end(choice, calls, is_refusal=bool(choice["message"].get("refusal")))
        blocks = [*([{"type": "text", "text": said}] if said else []), *map(_tool_use, calls)]
        message = _head(reply) | ended | {"content": blocks, "usage": _usage(reply.get("usage") or {})}
        return {**message, "coe": reply["coe"]} if "coe" in reply else message

    def _end(self, choice: Json, calls: Sequence[Json], *, is_refusal: bool) -> dict[str, str | None]:
        """`stop_reason` and `stop_sequence`. Raises `_Failed`."""
        reason, sequence = str(choice.get("finish_reason")).lower(), choice.get("stop_reason")  # the latter is vLLM's
        if is_refusal or reason in STOP_REASONS or reason in STOP_REASONS.values():
            return {"stop_reason": "refusal" if is_refusal else STOP_REASONS.get(reason, reason), "stop_sequence": None}
        if not is_whole({"choices": [choice]}):
            raise _Failed(f"the model did not finish its reply (finish_reason: {reason[:40]})")
        if any(_arguments(call["function"].get("arguments")) is None for call in calls):
            raise _Failed("the model called a tool with arguments that are not a JSON object")
        if not calls and sequence in self._stop_sequences:
            return {"stop_reason": "stop_sequence", "stop_sequence": sequence}
        return {"stop_reason": "tool_use" if calls else "end_turn", "stop_sequence": None}


def _reply_in(body: bytes) -> Json:
    """The object in a whole body, which may be a stream that nobody asked for; empty where there is none."""
    objects = objects_in(body.strip().removeprefix(b"[").removesuffix(b"]"))  # Gemini's errors are lists
    if objects and not is_object(body) and "choices" in objects[0]:
        return assembled(objects) or objects[-1] | {"choices": None}
    return objects[0] if objects else {}


def _as_chunk(reply: Json) -> Json:
    """A whole reply as the only chunk of a stream."""
    choices = []
    for choice in reply.get("choices") or ():
        calls = [{**call, "index": index} for index, call in enumerate(choice["message"].get("tool_calls") or ())]
        delta = {**choice["message"], "tool_calls": calls}
        choices.append({**choice, "delta": delta, "finish_reason": choice.get("finish_reason") or "stop"})
    return {**reply, "choices": choices}


def _said(message: Json) -> str:
    """The text of a message or of a piece of one, or its refusal."""
    content = message.get("content") or ""
    return f"{join_text_parts(content) if isinstance(content, list) else content}{message.get('refusal') or ''}"


def _arguments(written: Any) -> Json | None:
    """The arguments of a tool call; None where they are no whole JSON object."""
    try:
        found = loads(written or "{}") if isinstance(written, str | None) else written
    except ValueError:
        return None
    return found if isinstance(found, dict) else None


def _tool_use(call: Json) -> dict[str, Any]:
    name, written = call["function"]["name"], _arguments(call["function"].get("arguments"))
    return {"type": "tool_use", "id": call.get("id") or new_id("toolu"), "name": name, "input": written or {}}


def _head(reply: Json) -> dict[str, Any]:
    """A message without content."""
    names = {
        "id": reply.get("id") or new_id("msg"),
        "type": "message",
        "role": "assistant",
        "model": reply.get("model"),
    }
    return {**names, "content": [], "stop_reason": None, "stop_sequence": None}


def _usage(usage: Json) -> dict[str, int]:
    """The tokens. Anthropic counts those from a cache apart."""
    cached = (usage.get("prompt_tokens_details") or {}).get("cached_tokens") or 0
    return {
        "input_tokens": (usage.get("prompt_tokens") or 0) - cached,
        "cache_read_input_tokens": cached,
        "output_tokens": usage.get("completion_tokens") or 0,
    }


def _error(status: int, found: Json) -> dict[str, Any]:
    error = found.get("error")
    message = error.get("message") if isinstance(error, Mapping) else error or found.get("message")
    return {"type": ERRORS.get(status, "api_error"), "message": str(message or f"HTTP {status}")}
