"""A provider that bills prompt caches by OpenAI's and Anthropic's published rules, and keeps its own bill.

    /openai/v1/chat/completions, /openai/v1/responses   the longest known prefix of 1,024 tokens or more is read, in steps of 128
    /anthropic/v1/messages                              prefixes that end at a mark are written for a quarter more, and found up
                                                        to 20 blocks before a mark; for twice the price if the request's
                                                        own mark has a `ttl` of 1h

Each model has a cache of its own, whose entries expire five minutes after their last use. The caller advances the clock. A token
is four letters. Replies of the Responses API are stored unless `store` is false.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import orjson

from coe.gateway.protocols.responses import as_events
from coe.io.llm.streams import as_stream

Json = dict[str, Any]
PRICES = {
    "claude-opus-4-5": (5, 25, 0.5, 6.25),
    "claude-sonnet-4-6": (3, 15, 0.3, 3.75),
    "gpt-5.5": (5, 30, 0.5, 0),
    "gpt-5.4-mini": (0.75, 4.5, 0.075, 0),
    "gpt-5.4-nano": (0.2, 1.25, 0.02, 0),
}
"""Dollars per million tokens: prompt, reply, read from the cache, written to it."""
MIN_TOKENS, STEP_TOKENS, LOOKBACK_BLOCKS, TTL_S = 1024, 128, 20, 300.0
PATHS = {
    "chat": "/openai/v1/chat/completions",
    "responses": "/openai/v1/responses",
    "messages": "/anthropic/v1/messages",
}


class Prompt(NamedTuple):
    """A request as a model sees it. first: the user's first message.   results: the results of tools so far."""

    model: str
    first: str
    results: int


class Reply(NamedTuple):
    """A text, or the call of a tool."""

    text: str = ""
    tool: str = ""
    arguments: Mapping[str, Any] = {}


@dataclass
class CachingProvider:
    """An ASGI application; `answer` is the same without HTTP."""

    reply_to: Callable[[Prompt], Reply]
    now_s: float = 0.0
    usd: float = 0.0
    calls: list[tuple[str, str]] = field(default_factory=list)
    """Path and model of each."""
    stored: dict[str, tuple[Json, list[Json]]] = field(default_factory=dict)
    """Id -> a response, and the items up to its end."""
    _expires_s: dict[bytes, float] = field(default_factory=dict)
    _numbers: itertools.count[int] = field(default_factory=itertools.count)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request."""
        raw, more = b"", True
        while more:
            message = await receive()
            raw, more = raw + message.get("body", b""), message.get("more_body", False)
        request, kind = orjson.loads(raw or b"{}"), b"application/json"
        reply = self.answer(scope["path"], request)
        body = orjson.dumps(reply or {"error": {"message": "not found"}})
        if reply and request.get("stream"):
            events = as_events(reply) if "output" in reply else as_stream(reply, with_usage=True)
            body, kind = b"".join(events), b"text/event-stream"
        await send(
            {"type": "http.response.start", "status": 200 if reply else 404, "headers": [(b"content-type", kind)]}
        )
        await send({"type": "http.response.body", "body": body})

    def answer(self, path: str, request: Json) -> Json | None:
        """The whole reply; None for an unknown path or id."""
        self.calls.append((path, request.get("model", "")))
        answers = {PATHS["chat"]: self._chat, PATHS["responses"]: self._response, PATHS["messages"]: self._message}
        if path in answers:
            return answers[path](request)
        return self.stored.get(path.rpartition("/")[2], (None,))[0]

    def _chat(self, request: Json) -> Json:
        model, messages = request["model"], request["messages"]
        first = next(message["content"] for message in messages if message["role"] == "user")
        reply = self.reply_to(Prompt(model, first, sum(message["role"] == "tool" for message in messages)))
        prompt, cached, written = self._automatic(model, [*request.get("tools", ()), *messages], reply)
        call = {"id": self._id("call"), "type": "function", "function": _function(reply)}
        message = {"role": "assistant", "content": reply.text or None, **({"tool_calls": [call]} if reply.tool else {})}
        choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if reply.tool else "stop"}
        usage = {
            "prompt_tokens": prompt,
            "completion_tokens": written,
            "prompt_tokens_details": {"cached_tokens": cached},
        }
        return {
            "id": self._id("chatcmpl"),
            "object": "chat.completion",
            "model": model,
            "choices": [choice],
            "usage": usage,
        }

    def _response(self, request: Json) -> Json | None:
        model, items, before = request["model"], request["input"], request.get("previous_response_id")
        if before is not None and before not in self.stored:
            return None
        items = [{"role": "user", "content": items}] if isinstance(items, str) else items
        items = [*(self.stored[before][1] if before else ()), *items]
        reply = self.reply_to(Prompt(model, items[0]["content"], sum("output" in item for item in items)))
        blocks = [*request.get("tools", ()), {"text": request.get("instructions")}, *items]
        prompt, cached, written = self._automatic(model, blocks, reply)
        part = {"type": "output_text", "text": reply.text, "annotations": []}
        item: Json = {"type": "message", "id": self._id("msg"), "role": "assistant", "content": [part]}
        if reply.tool:
            item = {"type": "function_call", "id": self._id("fc"), "call_id": self._id("call"), **_function(reply)}
        usage = {"input_tokens": prompt, "output_tokens": written, "input_tokens_details": {"cached_tokens": cached}}
        response = {"id": self._id("resp"), "object": "response", "model": model, "status": "completed"}
        whole = {**response, "output": [item], "usage": usage}
        if request.get("store") is not False:
            self.stored[response["id"]] = whole, [*items, item]
        return whole

    def _message(self, request: Json) -> Json:
        model, turns = request["model"], [_blocks(message["content"]) for message in request["messages"]]
        results = sum(block["type"] == "tool_result" for turn in turns for block in turn)
        reply = self.reply_to(Prompt(model, turns[0][0]["text"], results))
        system = [block for block in _blocks(request.get("system", [])) if not block["text"].startswith("x-anthropic-")]
        blocks = [*request.get("tools", ()), *system, *itertools.chain(*turns)]
        prefixes = _prefixes(model, blocks)
        marks = [n for n, block in enumerate(blocks) if "cache_control" in block]
        marks = [n for n in marks + [len(blocks) - 1] * ("cache_control" in request) if prefixes[n][1] >= MIN_TOKENS]
        read = self._read([each for n in marks for each in prefixes[max(0, n - LOOKBACK_BLOCKS) : n + 1]])
        written = max((prefixes[n][1] for n in marks), default=0) - read
        self._write([prefixes[n] for n in marks])
        counts = (prefixes[-1][1] - read - written, _tokens(reply), read, written)
        self._charge(model, counts)
        hour_written = written if request.get("cache_control", {}).get("ttl") == "1h" else 0
        prompt_usd, _, _, written_usd = PRICES[model]
        self.usd += hour_written * (2 * prompt_usd - written_usd) / 1e6
        block: Json = {"type": "text", "text": reply.text}
        if reply.tool:
            block = {"type": "tool_use", "id": self._id("toolu"), "name": reply.tool, "input": reply.arguments}
        names = ("input_tokens", "output_tokens", "cache_read_input_tokens", "cache_creation_input_tokens")
        message = {"id": self._id("msg"), "type": "message", "role": "assistant", "model": model, "content": [block]}
        reason = "tool_use" if reply.tool else "end_turn"
        by_lifetime = {"ephemeral_5m_input_tokens": written - hour_written, "ephemeral_1h_input_tokens": hour_written}
        usage = {**dict(zip(names, counts, strict=True)), "cache_creation": by_lifetime}
        return {**message, "stop_reason": reason, "usage": usage}

    def _automatic(self, model: str, blocks: Sequence[Json], reply: Reply) -> tuple[int, int, int]:
        """Charge a call with OpenAI's cache. Returns its prompt, cached and reply tokens."""
        prefixes = _prefixes(model, blocks)
        cached = self._read([prefix for prefix in prefixes if prefix[1] >= MIN_TOKENS]) // STEP_TOKENS * STEP_TOKENS
        self._write(prefixes)
        self._charge(model, (prefixes[-1][1] - cached, _tokens(reply), cached, 0))
        return prefixes[-1][1], cached, _tokens(reply)

    def _read(self, prefixes: Sequence[tuple[bytes, int]]) -> int:
        return max((tokens for name, tokens in prefixes if self._expires_s.get(name, 0.0) > self.now_s), default=0)

    def _write(self, prefixes: Sequence[tuple[bytes, int]]) -> None:
        self._expires_s.update((name, self.now_s + TTL_S) for name, _ in prefixes)

    def _charge(self, model: str, counts: Sequence[int]) -> None:
        self.usd += sum(count * usd for count, usd in zip(counts, PRICES[model], strict=True)) / 1e6

    def _id(self, prefix: str) -> str:
        return f"{prefix}_{next(self._numbers):024}"


def _prefixes(model: str, blocks: Sequence[Json]) -> list[tuple[bytes, int]]:
    """For each block the fingerprint of all blocks up to it, and their tokens."""
    digest, tokens, found = hashlib.sha1(model.encode(), usedforsecurity=False), 0, []
    for block in blocks:
        text = orjson.dumps({key: value for key, value in block.items() if key != "cache_control"})
        digest.update(text)
        tokens += len(text) // 4
        found.append((digest.digest(), tokens))
    return found


def _blocks(content: str | list[Json]) -> list[Json]:
    return [{"type": "text", "text": content}] if isinstance(content, str) else content


def _function(reply: Reply) -> Json:
    return {"name": reply.tool, "arguments": orjson.dumps(reply.arguments).decode()}


def _tokens(reply: Reply) -> int:
    return 10 + len(reply.text + _function(reply)["arguments"]) // 4
