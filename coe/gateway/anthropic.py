"""Anthropic's protocol (`POST /v1/messages`), translated into chat completions and back, so that its clients use the same routes.

    chat = as_chat(request)                 # the request as OpenAI's clients would write it
    exchange.translation = Translation()    # turns the response, whole or a stream, into Anthropic's form

A server that speaks this protocol itself gets requests as they came, and its replies are passed on unchanged. They are read as
chat completions, too, to be compared.

https://platform.claude.com/docs/en/api/messages
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import orjson

from coe.gateway.access.clients import Refused
from coe.llm.dialect import plain_text
from coe.llm.streams import add_call, events_in, whole_events

Json = Mapping[str, Any]

LETTERS_PER_TOKEN, LETTERS_OF_A_PICTURE = 4, 6_000
SAME = ("temperature", "top_p", "stream")
"""Fields that both protocols have."""
TOOL_CHOICES = {"auto": "auto", "any": "required", "none": "none"}
STOP_REASONS = {"length": "max_tokens", "tool_calls": "tool_use", "content_filter": "refusal"}
"""OpenAI's reason for the end -> Anthropic's; any other is `end_turn`."""
REASONS = {theirs: ours for ours, theirs in STOP_REASONS.items()}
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


# --- Requests ---------------------------------------------------------------------------------------------------------------


def as_chat(request: Json) -> dict[str, Any]:
    """A request as a chat completion.

    Raises `Refused` for what chat completions do not have, such as Anthropic's own tools. Left out is what only says how a Claude
    model works: `thinking`, `top_k`, marks for the prompt cache.
    """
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
        return chat | _tools(request)
    except (KeyError, TypeError, AttributeError) as error:
        raise _refused(f"is not as Anthropic's protocol writes it ({error})", "messages") from None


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


def _tools(request: Json) -> dict[str, Any]:
    if request.get("mcp_servers"):
        raise _refused("takes a model of Anthropic", "mcp_servers")
    tools = []
    for tool in request.get("tools") or ():
        if tool.get("type", "custom") != "custom":
            raise _refused(f"{tool['type']} is known to Anthropic's models alone", "tools")
        function = {"name": tool["name"], "description": tool.get("description"), "parameters": tool["input_schema"]}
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
    if system := request.get("system"):
        yield {"role": "system", "content": _joined(system)}
    for message in request["messages"]:
        role, content = message["role"], message["content"]
        if isinstance(content, str):
            yield {"role": role, "content": content}
        elif role == "assistant":
            yield _of_assistant(content)
        else:
            results = [block for block in content if block["type"] == "tool_result"]
            for block in results:
                yield {"role": "tool", "tool_call_id": block["tool_use_id"], "content": _joined(block.get("content"))}
            if parts := [_part(block) for block in content if block["type"] != "tool_result"]:
                is_text = all(part["type"] == "text" for part in parts)
                yield {"role": role, "content": "\n".join(part["text"] for part in parts) if is_text else parts}


def _of_assistant(blocks: Sequence[Json]) -> dict[str, Any]:
    texts = [block["text"] for block in blocks if block["type"] == "text"]
    calls = [
        {
            "id": block["id"],
            "type": "function",
            "function": {"name": block["name"], "arguments": orjson.dumps(block["input"]).decode()},
        }
        for block in blocks
        if block["type"] == "tool_use"
    ]
    message: dict[str, Any] = {"role": "assistant", "content": "\n".join(texts) or None}
    return {**message, "tool_calls": calls} if calls else {**message, "content": "\n".join(texts)}


def _joined(content: str | Sequence[Json] | None) -> str:
    """The text of a system prompt or of a tool's result."""
    if isinstance(content, str):
        return content
    return "\n".join(_part(block, only_text=True)["text"] for block in content or ())


def _part(block: Json, *, only_text: bool = False) -> dict[str, Any]:
    """A block of a message as a part of its content."""
    if block["type"] == "text":
        return {"type": "text", "text": block["text"]}
    if block["type"] != "image" or only_text:
        raise _refused(f"{block['type']} has no counterpart in chat completions here", "messages")
    source = block["source"]
    url = source["url"] if source["type"] == "url" else f"data:{source['media_type']};base64,{source['data']}"
    return {"type": "image_url", "image_url": {"url": url}}


def _refused(why: str, param: str) -> Refused:
    return Refused(f"{param}: {why}", 400, param=param)


# --- Responses --------------------------------------------------------------------------------------------------------------


class Translation:
    """The response to one request: from chat completions to Anthropic's form."""

    def __init__(self) -> None:
        self._held = b""
        self._is_theirs = False
        """True for a stream that is in Anthropic's form already."""
        self._head: Json | None = None
        self._blocks = 0
        self._is_in_text = False
        self._calls: list[dict[str, Any]] = []
        self._reason: str | None = None
        self._usage: Json = {}

    def whole(self, status: int, body: bytes) -> bytes:
        """A whole response."""
        try:
            found = orjson.loads(body)
        except ValueError:
            found = {}
        if isinstance(found, list):  # Gemini's errors
            found = found[0] if found else {}
        if found.get("type") in ("message", "error"):
            return body
        if status == 200 and found.get("choices"):
            return orjson.dumps(as_message(found))
        return orjson.dumps(_error(status if status != 200 else 500, found))

    def feed(self, chunk: bytes) -> bytes:
        """The events for the next part of a stream."""
        if self._is_theirs or (self._head is None and (self._held + chunk).startswith(b"event: message_start")):
            held, self._held, self._is_theirs = self._held, b"", True
            return held + chunk
        events, self._held = whole_events(self._held + chunk)
        out = b"".join(part for event in events_in(events) for part in self._translated(event))
        return out or (_event("ping") if self._head else b"")

    def end(self) -> bytes:
        """The last events. A tool's input is sent whole: only then is it sure which pieces belong to it."""
        if self._head is None:
            return b""
        out = [*self._end_text()]
        for call in self._calls:
            name, arguments = call["function"]["name"], call["function"]["arguments"]
            start = {"type": "tool_use", "id": call.get("id") or f"toolu_{self._blocks}", "name": name, "input": {}}
            out += self._block(start, {"type": "input_json_delta", "partial_json": arguments or "{}"})
        reason = "tool_calls" if self._calls else self._reason
        ended = {"stop_reason": STOP_REASONS.get(reason or "", "end_turn"), "stop_sequence": None}
        out += [_event("message_delta", delta=ended, usage=_usage(self._usage)), _event("message_stop")]
        return b"".join(out)

    def _translated(self, chunk: Json) -> Iterator[bytes]:
        """The events for one chunk."""
        if error := chunk.get("error"):
            yield _event("error", **_error(500, {"error": error}))
            return
        self._usage = chunk.get("usage") or self._usage
        if self._head is None and chunk.get("id"):
            self._head = chunk
            yield _event("message_start", message=_message(chunk, [], None, {}))
        for choice in chunk.get("choices") or ():
            delta = choice.get("delta") or {}
            if text := plain_text(delta.get("content")):
                if not self._is_in_text:
                    self._is_in_text = True
                    yield _event("content_block_start", index=self._blocks, content_block={"type": "text", "text": ""})
                yield _event("content_block_delta", index=self._blocks, delta={"type": "text_delta", "text": text})
            for piece in delta.get("tool_calls") or ():
                add_call(self._calls, piece)
            self._reason = choice.get("finish_reason") or self._reason

    def _end_text(self) -> Iterator[bytes]:
        if self._is_in_text:
            yield _event("content_block_stop", index=self._blocks)
            self._blocks += 1

    def _block(self, start: Json, delta: Json) -> Iterator[bytes]:
        yield _event("content_block_start", index=self._blocks, content_block=start)
        yield _event("content_block_delta", index=self._blocks, delta=delta)
        yield _event("content_block_stop", index=self._blocks)
        self._blocks += 1


def as_completion(message: Json) -> dict[str, Any]:
    """A message of Anthropic's protocol as a chat completion."""
    reason = message.get("stop_reason")
    choice = {
        "index": 0,
        "message": _of_assistant(message["content"]),
        "finish_reason": reason and REASONS.get(reason, "stop"),
    }
    kept = {"id": message.get("id"), "model": message.get("model"), "usage": message.get("usage")}
    return {**kept, "object": "chat.completion", "choices": [choice]}


def as_chat_events(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The events of a stream; those of Anthropic's protocol as one chunk of a chat completion, where they can be read."""
    if not events or events[0].get("type") != "message_start":
        return events
    try:
        return [_as_chunk(events)]
    except (KeyError, ValueError, TypeError, AttributeError):
        return events


def _as_chunk(events: Sequence[Json]) -> dict[str, Any]:
    message, blocks = dict(events[0]["message"]), dict[int, dict[str, Any]]()
    for event in events:
        delta = event.get("delta") or {}
        if event["type"] == "content_block_start":
            blocks[event["index"]] = {**event["content_block"], "written": ""}
        elif event["type"] == "content_block_delta":
            blocks[event["index"]]["written"] += delta.get("text") or delta.get("partial_json") or ""
        elif event["type"] == "message_delta":
            usage = {key: value for key, value in (event.get("usage") or {}).items() if value is not None}
            message |= {"stop_reason": delta.get("stop_reason"), "usage": {**message["usage"], **usage}}
    for block in blocks.values():
        if block["type"] == "tool_use":
            block["input"] = orjson.loads(block["written"] or "{}")
        elif block["type"] == "text":
            block["text"] = block["written"]
    whole = as_completion({**message, "content": list(blocks.values())})
    (choice,) = whole["choices"]
    said = choice.pop("message")
    calls = [{**call, "index": index} for index, call in enumerate(said.get("tool_calls") or ())]
    return {**whole, "choices": [{**choice, "delta": {**said, **({"tool_calls": calls} if calls else {})}}]}


def as_message(reply: Json) -> dict[str, Any]:
    """A chat completion as Anthropic's message."""
    choice = reply["choices"][0]
    said, calls = plain_text(choice["message"].get("content")), choice["message"].get("tool_calls") or ()
    blocks: list[Json] = [{"type": "text", "text": said}] if said else []
    for call in calls:
        function = call["function"]
        written = orjson.loads(function.get("arguments") or "{}")
        blocks.append({"type": "tool_use", "id": call["id"], "name": function["name"], "input": written})
    reason = "tool_calls" if calls else choice.get("finish_reason")
    message = _message(reply, blocks, STOP_REASONS.get(reason, "end_turn"), reply.get("usage") or {})
    return {**message, "coe": reply["coe"]} if "coe" in reply else message


def _message(reply: Json, blocks: Sequence[Json], reason: str | None, usage: Json) -> dict[str, Any]:
    return {
        "id": reply.get("id"),
        "type": "message",
        "role": "assistant",
        "model": reply.get("model"),
        "content": blocks,
        "stop_reason": reason,
        "stop_sequence": None,
        "usage": _usage(usage),
    }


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
    said = {"type": ERRORS.get(status, "api_error"), "message": str(message or f"HTTP {status}")}
    return {"type": "error", "error": said}


def _event(name: str, **fields: Any) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name.encode(), orjson.dumps({"type": name, **fields}))
