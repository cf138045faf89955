"""Chat completions as streams: the usage in a stream, a stream as one reply, and a reply as a stream.

OpenAI's streams are server-sent events, each `data: ` with a JSON object and an empty line; the last is `data: [DONE]`.
https://platform.openai.com/docs/api-reference/chat-streaming
"""

from __future__ import annotations

import codecs
import re
import secrets
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from coe.io.llm.bodies import dumps, loads
from coe.io.llm.thinking import join_text_parts, strip_thinking

Json = Mapping[str, Any]

DONE = b"data: [DONE]\n\n"
LONGEST_ID = 40
"""Characters of a tool call's id that OpenAI takes."""
READ_BYTES = 2**23
"""Larger replies are forwarded without being read: they are files, not answers."""
PIECE_CHARS = 40
"""Characters of a reply's text in one chunk, where a whole reply is streamed."""
_EVENT_ENDS = re.compile(rb"(?:\r\n|\r(?!\n)|\n){2}")
_TOOL_ID = re.compile(rf"[A-Za-z0-9_-]{{1,{LONGEST_ID}}}")
"""The ids of tool calls that both OpenAI and Anthropic take."""


class ForwardedStream:
    """A provider's reply that is being sent to a client: each chunk is forwarded at once, and read afterwards."""

    def __init__(self, *, hides_usage: bool = False) -> None:
        """hides_usage: True where the client did not ask for the last chunk, which has only the usage."""
        self._hides_usage = hides_usage
        self._seen: list[bytes] = []
        self._seen_bytes = 0
        self._held = b""

    def feed(self, chunk: bytes) -> bytes:
        """The bytes to send after this chunk; unchanged, except that the usage may be left out."""
        self._seen_bytes += len(chunk)
        if self._seen_bytes <= READ_BYTES:
            self._seen.append(chunk)
        if not self._hides_usage:
            return chunk
        whole, self._held = whole_events(self._held + chunk)
        if b'"usage"' not in whole:
            return whole
        return b"".join(event + b"\n\n" for event in _EVENT_ENDS.split(whole) if event and not _is_usage_alone(event))

    def end(self) -> bytes:
        """The rest to send when the stream ends."""
        held, self._held = self._held, b""
        return held

    def events(self) -> list[dict[str, Any]]:
        """`objects_in` what was forwarded so far."""
        return [] if self._seen_bytes > READ_BYTES else objects_in(b"".join(self._seen))


def whole_events(stream: bytes) -> tuple[bytes, bytes]:
    """The complete events at the beginning of a stream, and the rest."""
    start = max(map(stream.rfind, (b"\n\n", b"\n\r", b"\r\r")))  # lines end with CR, LF or both
    if start < 0:
        return b"", stream
    end = start + 2 + stream.startswith(b"\r\n", start + 1)
    return stream[:end], stream[end:]


def objects_in(body: bytes) -> list[dict[str, Any]]:
    """The JSON objects of a reply: those of a stream's events, or the one of a whole body, if that can be read."""
    if not is_object(body):
        return list(events_in(body))
    try:
        return [loads(body)]
    except ValueError:
        return []


def is_object(body: bytes) -> bool:
    """True for a whole reply in JSON, also one that cannot be read. Empty lines before it keep a connection open."""
    return body.lstrip()[:1] == b"{"


def events_in(stream: bytes) -> Iterator[dict[str, Any]]:
    """The JSON objects of a stream of server-sent events. An event named `error`, and a damaged object, have the key `error`."""
    for event in _EVENT_ENDS.split(stream.removeprefix(codecs.BOM_UTF8)):
        data = _data_of(event)
        if isinstance(data, dict):
            yield data


def billed_in(events: Sequence[Json]) -> Json:
    """The last object of a reply that has the usage; {} where none has. In a stream of `/responses` it is one level deeper."""
    for event in reversed(events):
        for place in (event, event.get("response")):
            if isinstance(place, dict) and isinstance(place.get("usage"), dict):
                return place
    return {}


def assembled(events: Sequence[Json]) -> dict[str, Any] | None:
    """A stream's chunks as the reply without `stream`, its texts without thinking.

    None where there is no choice, where the stream did not end or has an error, and for pieces that cannot be joined.
    """
    try:
        choices = _choices(events)
        if any(each.get("error") for event in events for each in (event, *(event.get("choices") or ()))):
            return None
    except TypeError, AttributeError:
        return None
    if not choices or any(choice["finish_reason"] is None for choice in choices):
        return None
    first = next((event for event in events if event.get("id")), events[0])  # Azure begins with a chunk without names
    kept = {key: value for key, value in first.items() if key not in ("choices", "object", "usage")}
    reply = with_plain_texts({**kept, "object": "chat.completion", "choices": choices})
    return {**reply, "usage": usage} if (usage := billed_in(events).get("usage")) else reply


def _choices(events: Sequence[Json]) -> list[dict[str, Any]]:
    """The choices of a reply from its chunks. TypeError or AttributeError for pieces that cannot be joined."""
    choices: dict[int, dict[str, Any]] = {}
    for event in events:
        for choice in event.get("choices") or ():
            index = choice.get("index") or 0
            found = choices.setdefault(
                index, {"index": index, "message": {"role": "assistant", "content": None}, "finish_reason": None}
            )
            _add(found["message"], choice.get("delta") or {})
            found["finish_reason"] = choice.get("finish_reason") or found["finish_reason"]
    for found in choices.values():
        for call in found["message"].get("tool_calls") or ():
            del call["index"]
    return [choices[index] for index in sorted(choices)]


def with_plain_texts(reply: dict[str, Any]) -> dict[str, Any]:
    """A whole reply whose contents are texts without the model's thinking, which is not compared. The reply itself is changed."""
    for message in messages_in(reply):
        if message.get("content"):
            message["content"] = strip_thinking(message["content"])
    return reply


def messages_in(reply: Json, name: str = "message") -> Iterator[dict[str, Any]]:
    """The message of each choice in a whole reply; or, as `delta`, each part of one in a stream."""
    for choice in reply["choices"]:
        if isinstance(choice, dict) and isinstance(choice.get(name), dict):
            yield choice[name]


def as_openai_writes(reply: Json, taken_ids: Collection[str] = ()) -> Json:
    """A whole reply with what OpenAI's clients rely on, and other servers leave out or write otherwise.

    That is the place of each choice, the role, a text without space around it, an id for each tool call, and the reason for the
    end: many servers end a tool call with ``stop``, and agents then never run the tool. Clients send messages back later, and
    providers refuse ids there that are long, have other signs than `_` and `-`, or occur twice.

    taken_ids: those of the conversation's earlier tool calls.
    """
    choices, taken = [], set(taken_ids)
    for index, choice in enumerate(reply["choices"]):
        message = {**choice["message"], "role": "assistant"}
        calls, content = message.get("tool_calls"), message.get("content")
        if isinstance(content, str):
            message["content"] = content.strip() or (None if calls else "")
        if calls:
            message["tool_calls"] = [{"type": "function", **call, "id": _id_of(call, taken)} for call in calls]
        reason = "tool_calls" if calls else "stop"
        choices.append({**choice, "index": index, "message": message, "finish_reason": reason})
    return {**reply, "choices": choices}


def _id_of(call: Json, taken: set[str]) -> str:
    """The id of a tool call, or a new one; it is added to `taken`."""
    known = call.get("id")
    name = known if isinstance(known, str) and _TOOL_ID.fullmatch(known) and known not in taken else new_id("call")
    taken.add(name)
    return name


def new_id(prefix: str) -> str:
    """A random id, such as ``call_3f...``."""
    return f"{prefix}_{secrets.token_hex(12)}"


def as_stream(reply: Json, *, with_usage: bool) -> Iterator[bytes]:
    """A whole reply as the chunks of a stream. with_usage: the client asked for the last chunk."""
    head = {key: value for key, value in reply.items() if key not in ("choices", "usage", "object")}
    head["object"] = "chat.completion.chunk"
    if with_usage:
        head["usage"] = None
    for choice in reply["choices"]:
        for delta in _deltas(choice["message"]):
            yield _event({**head, "choices": [{"index": choice["index"], "delta": delta, "finish_reason": None}]})
        last = {"index": choice["index"], "delta": {}, "finish_reason": choice["finish_reason"]}
        yield _event({**head, "choices": [last]})
    if with_usage:
        yield _event({**head, "choices": [], "usage": reply.get("usage")})
    yield DONE


def _deltas(message: Json) -> Iterator[dict[str, Any]]:
    """A message in pieces: all short fields with the role, then its text, then each tool call."""
    text, calls = message.get("content"), message.get("tool_calls") or ()
    short = {key: value for key, value in message.items() if key not in ("content", "tool_calls")}
    yield {**short, "content": "" if isinstance(text, str) else None}
    for start in range(0, len(text) if isinstance(text, str) else 0, PIECE_CHARS):
        assert text is not None
        yield {"content": text[start : start + PIECE_CHARS]}
    for index, call in enumerate(calls):
        yield {"tool_calls": [{**call, "index": index}]}


def _add(message: dict[str, Any], delta: Json) -> None:
    """Add a piece to a message: texts and lists are extended, tool calls by their index, other fields are set."""
    for key, value in delta.items():
        if value is None:
            message.setdefault(key, None)
        elif key == "tool_calls":
            calls = message["tool_calls"] = message.get("tool_calls") or []
            for piece in value:
                add_call(calls, piece)
        elif key == "content":
            message[key] = (message.get(key) or "") + (join_text_parts(value) if isinstance(value, list) else value)
        elif isinstance(value, str | list) and key != "role":
            message[key] = message[key] + value if message.get(key) else value
        else:
            message[key] = value


def add_call(calls: list[dict[str, Any]], piece: Json) -> None:
    """Add a piece to the latest tool call with its index.

    Gemini gives every call the index 0: there a piece with a name and another id begins another call.
    """
    index, function = piece.get("index") or 0, piece.get("function", {})
    call = next((call for call in reversed(calls) if call["index"] == index), None)
    is_another = call is not None and function.get("name") and piece.get("id") not in (None, "", call.get("id"))
    if call is None or is_another:
        call = {"index": index}
        calls.append(call)
    for key, value in piece.items():
        if key == "function":
            written = call.setdefault("function", {"name": "", "arguments": ""})
            for name, text in value.items():
                is_object = name == "arguments" and isinstance(text, dict)  # some servers send no JSON text
                written[name] = (written.get(name) or "") + (dumps(text).decode() if is_object else text or "")
        elif key != "index" and value not in (None, ""):
            call[key] = value


def _event(data: Json) -> bytes:
    return b"data: " + dumps(data) + b"\n\n"


def _is_usage_alone(event: bytes) -> bool:
    """True for the chunk that `include_usage` adds: no choice, only the usage."""
    data = _data_of(event)
    return isinstance(data, dict) and data.get("choices") == [] and isinstance(data.get("usage"), dict)


def _data_of(event: bytes) -> Any:
    """The JSON value of one event; None where it has none."""
    fields = [line.partition(b":") for line in event.splitlines()]
    data = b"\n".join(value for name, _, value in fields if name == b"data")
    is_error = any(name == b"event" and value.strip() == b"error" for name, _, value in fields)
    try:
        found = loads(data)
    except ValueError:
        found = {"error": "the stream contains a malformed event"} if is_object(data) else None
    if is_error and not (isinstance(found, dict) and found.get("error")):
        return {"error": found or data.decode(errors="replace").strip() or "error"}
    return found
