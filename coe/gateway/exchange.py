"""One request and its response, in the web server's form (ASGI), without a framework in between."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, MutableMapping, Sequence
from typing import Any, Protocol
from urllib.parse import quote

from coe.gateway.access.clients import ACCOUNT, Refused
from coe.gateway.access.headers import ID, headers_for_provider
from coe.gateway.calls import JSON, Call
from coe.io.llm.bodies import Unreadable, dumps, for_model, object_in
from coe.io.web.http_client import Header
from coe.io.web.request_context import first_headers
from coe.io.web.web_server import BODY_IS_WHOLE, BODY_S

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]

SLOWEST_BYTES_PER_S = 100_000
"""A body may take a second more for each of these bytes."""
READER_S = 60.0
"""Seconds in which a client must take the next part of its response; a provider's connection waits for it."""
LOOKS_AFTER_S = 1.0
"""Seconds after which the gateway checks whether the client is still there; most requests are over before."""
BEGINNING_BYTES = 2_000
_AZURE = re.compile(r"/openai(?:/deployments/(?P<model>[^/]+)|/v1|(?=/responses\b))(?=/)")
"""What stands in place of `/v1` in the paths of Azure's clients, with the model's name."""
_ACCOUNT = frozenset(name.encode() for name in ACCOUNT)
RETRY_COUNT = "x-stainless-retry-count"
"""The header in which a client counts its own retries of a request."""


class Translation(Protocol):
    """The translation of a chat completion into the response of another protocol."""

    def whole(self, status: int, body: bytes) -> tuple[int, bytes]:
        """Status and body of a whole response."""

    def feed(self, chunk: bytes) -> bytes:
        """The next part of a stream."""

    def end(self) -> bytes:
        """The end of a stream."""


def _with_authorization(headers: dict[str, str]) -> dict[str, str]:
    """The headers with a key in the usual place, also where a client of Anthropic or Azure sends it in its own."""
    if "authorization" not in headers:
        for name in ("x-api-key", "api-key"):
            if key := headers.get(name):
                return {**headers, "authorization": f"Bearer {key}"}
    return headers


class Exchange:
    """A request, with methods to answer it."""

    def __init__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self.method: str = scope["method"]
        self.path: str = scope["path"].removeprefix(scope.get("root_path", ""))
        """Decoded: to be read here, never to be forwarded."""
        self.query: bytes = scope["query_string"]
        self._azure = _AZURE.match(self.path)
        if self._azure is not None:
            self.path = f"/v1{self.path[self._azure.end() :]}"
            self.query = b"&".join(each for each in self.query.split(b"&") if not each.startswith(b"api-version="))
        self.headers = _with_authorization(first_headers(scope))
        """With lower-case names; the first value where a header occurs twice."""
        self.status = 0
        """Status of the response; 0 before it has begun."""
        self.route = ""
        """The route that answers it, if one does."""
        self.client = ""
        """Name of the client."""
        self.client_is_gone = False
        self.more_headers: frozenset[bytes] = frozenset()
        """Names of headers that coe.yaml lets providers have."""
        self.calls: list[Call] = []
        """The calls made for the response, also those that are in flight or gave no reply."""
        self.request_id: str | None = None
        """The id to send with the response; None where the server in front does."""
        self.translation: Translation | None = None
        """Turns the response into another protocol's."""
        self.deployment = None if self._azure is None else self._azure["model"]
        """The model that the path of an Azure client names."""
        self.on_beginning: Callable[[bytes], None] | None = None
        """Gets the response's first bytes, as they grow to `BEGINNING_BYTES`, before the client does."""
        self._beginning = b""
        self._whole_body: bytes | None = None
        self._scope, self._receive, self._send = scope, receive, send
        self._timer: asyncio.TimerHandle | None = None
        self._watching: asyncio.Task[None] | None = None

    def headers_to_forward(self, *, with_account: bool, keeps_length: bool = False) -> list[Header]:
        """The request's headers that a provider needs, without the client's key.

        with_account: also those that name the account of the client's key.
        keeps_length: for an unchanged body.
        """
        also = self.more_headers | _ACCOUNT if with_account else self.more_headers
        return headers_for_provider(self._scope["headers"], also, keeps_length=keeps_length)

    @property
    def target(self) -> bytes:
        """Path and query below `/v1`, in their original encoding, for a provider."""
        path = self._scope.get("raw_path") or quote(self._scope["path"]).encode()
        path = path.partition(b"?")[0].removeprefix(quote(self._scope.get("root_path", "")).encode())
        path = path.removeprefix(b"/v1") if self._azure is None else quote(self.path.removeprefix("/v1")).encode()
        return path + (b"?" + self.query if self.query else b"")

    @property
    def retries(self) -> int:
        """The number of times that the client has tried this request before, by its own count."""
        counted = self.headers.get(RETRY_COUNT, "")
        return int(counted) if re.fullmatch("[0-9]{1,4}", counted) else 0

    @property
    def only_expensive(self) -> bool:
        """True where the client keeps this request from cheap models and judges. Raises `Refused` for what is no such wish."""
        only = self.headers.get("x-coe-only", "").strip().lower()
        if only not in ("", "expensive"):
            raise Refused(f"x-coe-only must be 'expensive', got {only[:100]}", 400, param="x-coe-only")
        return bool(only)

    async def chunks(self) -> AsyncIterator[bytes]:
        """The request's body as it arrives. Raises `Refused` where it comes too slowly."""
        loop, waited_s, size = asyncio.get_running_loop(), 0.0, 0
        while True:
            if BODY_IS_WHOLE in self._scope.get("state", ()):
                message = await self._receive()
            else:
                began_s = loop.time()
                try:
                    async with asyncio.timeout(BODY_S + size / SLOWEST_BYTES_PER_S - waited_s):
                        message = await self._receive()
                except TimeoutError:
                    raise Refused(f"the request body must arrive within {BODY_S:g} s, got {size} bytes", 408) from None
                waited_s += loop.time() - began_s  # but not the time that a provider takes to accept it
            if message["type"] == "http.disconnect":
                self.client_is_gone = True
                raise asyncio.CancelledError
            if body := message.get("body", b""):
                size += len(body)
                yield body
            if not message.get("more_body", False):
                return

    async def body(self, most_bytes: int) -> bytes:
        """The request's whole body. From now on this task is cancelled when the client disconnects. Raises `Refused`."""
        if self._whole_body is not None:
            return self._whole_body
        chunks, size = [], 0
        async for chunk in self.chunks():
            chunks.append(chunk)
            if (size := size + len(chunk)) > most_bytes:
                raise Refused(f"the request body exceeds the limit of {most_bytes} bytes (`max_body_bytes`)", 413)
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None
        self._timer = loop.call_later(LOOKS_AFTER_S, self._watch, task)
        self._whole_body = chunks[0] if len(chunks) == 1 else b"".join(chunks)
        if self.deployment:
            self._whole_body = _for_model(self._whole_body, self.deployment)
        return self._whole_body

    async def answer(self, status: int, headers: Sequence[Header], body: bytes) -> None:
        """Send a response with a whole body."""
        if self.translation is not None:
            (status, body), self.translation = self.translation.whole(status, body), None
            headers = as_json(headers)
        await self.begin(status, [*headers, (b"content-length", b"%d" % len(body))])
        await self.end(body)

    async def answer_json(self, data: Any, status: int = 200, headers: Sequence[Header] = ()) -> None:
        """Send a response in JSON."""
        await self.answer(status, [(b"content-type", b"application/json"), *headers], dumps(data))

    async def begin(self, status: int, headers: Sequence[Header]) -> None:
        """Send the head of a response."""
        self.status = status
        if self.request_id is not None:
            headers = [*headers, (ID, self.request_id.encode())]
        await self._put({"type": "http.response.start", "status": status, "headers": headers})

    async def add(self, chunk: bytes) -> None:
        """Send a part of its body."""
        if self.translation is not None:
            chunk = self.translation.feed(chunk)
        if chunk:
            await self._put({"type": "http.response.body", "body": chunk, "more_body": True})

    async def end(self, chunk: bytes = b"") -> None:
        """Send the last part."""
        if self.translation is not None:
            chunk = self.translation.feed(chunk) + self.translation.end()
        await self._put({"type": "http.response.body", "body": chunk})

    async def _put(self, message: MutableMapping[str, Any]) -> None:
        """Send a part of the response. A client that does not take it in time counts as gone."""
        task = asyncio.current_task()
        assert task is not None
        if self.on_beginning is not None and len(self._beginning) < BEGINNING_BYTES:
            self._beginning += message.get("body", b"")[:BEGINNING_BYTES]
            self.on_beginning(self._beginning)
        timer = asyncio.get_running_loop().call_later(READER_S, self._cancel, task)
        try:
            await self._send(message)
        finally:
            timer.cancel()

    def close(self) -> None:
        """Stop watching the client: the request is over."""
        if self._timer is not None:
            self._timer.cancel()
        if self._watching is not None:
            self._watching.cancel()

    def _watch(self, task: asyncio.Task[Any]) -> None:
        self._watching = asyncio.ensure_future(self._until_gone(task))

    async def _until_gone(self, task: asyncio.Task[Any]) -> None:
        while (await self._receive())["type"] != "http.disconnect":
            pass
        self._cancel(task)

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        """Stop answering a client that has gone."""
        self.client_is_gone = True
        task.cancel()


def as_json(headers: Sequence[Header]) -> list[Header]:
    """Headers for a body that has been written again as JSON."""
    return [JSON, *(header for header in headers if header[0] != JSON[0])]


def _for_model(body: bytes, model: str) -> bytes:
    """A request for the model that its path names; unchanged where it is no JSON object."""
    asked = object_in(body)
    is_object = bool(asked) or (bool(body) and not isinstance(asked, Unreadable))
    return for_model(asked, model) if is_object and asked.get("model") != model else body
