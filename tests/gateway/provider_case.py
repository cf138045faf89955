"""A provider of language models that says what a test wants, fails as a test wants, and counts the tokens that it bills."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from coe.io.llm.streams import as_stream
from tests.support.threaded_server import listening

App = Callable[[Any, Any, Any], Awaitable[None]]
Message = Mapping[str, Any]


@dataclass(frozen=True)
class Received:
    """A request as it arrived."""

    method: str
    path: str
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        """Its body."""
        return json.loads(self.body)


@dataclass
class Provider:
    """An ASGI application. Every model answers with its own text or message, and uses 10 prompt and 5 completion tokens.

    faults: what happens to the next requests, in this order: a status, "hang", "cut" (half a reply), "page" (HTML with status
    200), "error" (with status 200), "cut stream" (after the first chunk), "stream" (though nobody asked for one) or "ok".
    pauses_s: how long a model thinks.
    """

    answers: dict[str, str | Message | Callable[[list[Message]], Message]] = field(default_factory=dict)
    """By model; a function gets the request's messages."""
    faults: list[int | str] = field(default_factory=list)
    pauses_s: dict[str, float] = field(default_factory=dict)
    keys: set[str] | None = None
    """Those that are accepted; None for any."""
    seen: list[Received] = field(default_factory=list)
    billed: Counter[str] = field(default_factory=Counter)
    """Model -> calls that used tokens."""
    messages: dict[str, Any] | None = None
    """Its reply in Anthropic's protocol; None where it does not speak that."""
    unknown_path: tuple[int, Message | str] | None = None
    """The status and body with which it answers Anthropic's paths if it does not speak that; by default a 404."""
    refuses: set[str] = field(default_factory=set)
    """Fields of a request that are an error."""
    refused_by: dict[str, set[str]] = field(default_factory=dict)
    """The same for one model."""

    def models(self) -> list[str]:
        """Of all chat completions, in the order in which they came."""
        return [request.json["model"] for request in self.seen if request.path == "/v1/chat/completions"]

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request."""
        body = await body_of(receive)
        headers = {name.decode(): value.decode("latin-1") for name, value in scope["headers"]}
        self.seen.append(Received(scope["method"], scope["path"], headers, body))
        key = headers.get("authorization", "").removeprefix("Bearer ")
        if self.keys is not None and key not in self.keys:
            await respond(send, 401, error(f"Incorrect API key provided: {key[:4]}***", "invalid_api_key"))
            return
        fault = self.faults.pop(0) if self.faults else "ok"
        if isinstance(fault, int):
            await respond(send, fault, error("The server is not in the mood", "mood"), {"x-from": "provider"})
        elif fault == "hang":
            await asyncio.sleep(30)
        elif fault == "page":
            await respond(send, 200, "<html>Welcome to the proxy</html>", {"content-type": "text/html"})
        elif fault == "error":
            await respond(send, 200, error("Provider returned error", "502"))
        elif scope["path"].startswith("/v1/messages") and self.unknown_path is not None:
            await respond(send, *self.unknown_path)
        elif scope["path"] == "/v1/messages" and self.messages is None:
            await respond(send, 404, error("Invalid URL (POST /v1/messages)", None))
        elif scope["path"] == "/v1/messages":
            await self._say(json.loads(body), send)
        elif scope["path"] == "/v1/chat/completions":
            await self._complete(json.loads(body), send, fault)
        else:
            await respond(send, 200, {"path": scope["path"], "bytes": len(body), "usage": {"prompt_tokens": 3}})

    async def _say(self, asked: Message, send: Any) -> None:
        """Answer in Anthropic's protocol."""
        assert self.messages is not None
        if not asked.get("stream"):
            await respond(send, 200, self.messages)
            return
        blocks, usage = self.messages["content"], self.messages["usage"]
        events: list[Message] = [
            {"type": "message_start", "message": {**self.messages, "content": [], "stop_reason": None}}
        ]
        for index, block in enumerate(blocks):
            kind, key = {"thinking": ("thinking_delta", "thinking"), "text": ("text_delta", "text")}[block["type"]]
            events += [
                {"type": "content_block_start", "index": index, "content_block": {**block, key: ""}},
                {"type": "content_block_delta", "index": index, "delta": {"type": kind, key: block[key]}},
                {"type": "content_block_stop", "index": index},
            ]
        ended = {"stop_reason": self.messages["stop_reason"], "stop_sequence": None}
        events += [{"type": "message_delta", "delta": ended, "usage": usage}, {"type": "message_stop"}]
        await begin(send, 200, {"content-type": "text/event-stream"})
        for event in events:
            text = f"event: {event['type']}\ndata: {json.dumps(event)}\n\n"
            await send({"type": "http.response.body", "body": text.encode(), "more_body": True})
        await send({"type": "http.response.body", "body": b""})

    async def _complete(self, asked: Message, send: Any, fault: str) -> None:
        model = asked["model"]
        if wrong := sorted((self.refuses | self.refused_by.get(model, set())) & set(asked)):
            await respond(send, 400, error(f"Unrecognized request argument supplied: {wrong[0]}", None))
            return
        if not isinstance(asked.get("messages"), list):
            await respond(send, 400, error("Missing required parameter: 'messages'.", "missing_required_parameter"))
            return
        await asyncio.sleep(self.pauses_s.get(model, 0.0))
        self.billed[model] += 1
        answer = self.answers.get(model, f"I am {model}.")
        reply = completion(model, answer(asked["messages"]) if callable(answer) else answer, number=len(self.seen))
        if not asked.get("stream") and fault != "stream":
            text = json.dumps(reply)
            if fault == "cut":
                await begin(send, 200, {"content-length": str(len(text))})
                await send({"type": "http.response.body", "body": text[:40].encode(), "more_body": True})
                raise ConnectionError("cut, as the test wants")
            await respond(send, 200, reply)
            return
        await begin(send, 200, {"content-type": "text/event-stream"})
        with_usage = bool((asked.get("stream_options") or {}).get("include_usage"))
        for chunk in as_stream(reply, with_usage=with_usage):
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
            await asyncio.sleep(0)
            if fault == "cut stream":
                raise ConnectionError("cut, as the test wants")
        await send({"type": "http.response.body", "body": b""})


def completion(model: str, answer: str | Message, number: int = 1) -> dict[str, Any]:
    """A chat completion. answer: its text, or its message."""
    message = {"content": answer} if isinstance(answer, str) else dict(answer)
    reason = "tool_calls" if message.get("tool_calls") else "stop"
    return {
        "id": f"chatcmpl-{model}-{number}",
        "object": "chat.completion",
        "created": 1_700_000_000,
        "model": f"{model}-2026",
        "choices": [
            {"index": 0, "message": {"role": "assistant", "content": None, **message}, "finish_reason": reason}
        ],
        "usage": {"prompt_tokens": 10, "completion_tokens": 5, "total_tokens": 15},
    }


def error(message: str, code: str | None) -> dict[str, Any]:
    """An error in OpenAI's form."""
    return {"error": {"message": message, "type": "invalid_request_error", "param": None, "code": code}}


async def begin(send: Any, status: int, headers: Mapping[str, str]) -> None:
    """Send the head of a response."""
    pairs = [(name.encode(), value.encode()) for name, value in {"x-request-id": "req-1", **headers}.items()]
    await send({"type": "http.response.start", "status": status, "headers": pairs})


async def body_of(receive: Any) -> bytes:
    """The whole body of an ASGI request."""
    body = b""
    while True:
        message = await receive()
        body += message.get("body", b"")
        if not message.get("more_body"):
            return body


async def respond(send: Any, status: int, body: Message | str, headers: Mapping[str, str] | None = None) -> None:
    """Send a whole response."""
    text = (body if isinstance(body, str) else json.dumps(body)).encode()
    await begin(send, status, {"content-type": "application/json", "content-length": str(len(text)), **(headers or {})})
    await send({"type": "http.response.body", "body": text})


@contextmanager
def running(app: App, port: int = 0) -> Iterator[str]:
    """An ASGI application behind uvicorn, in a thread: its URL. port: 0 for a free one."""
    with listening(app, port) as address:
        yield f"http://{address}"
