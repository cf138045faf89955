"""The connections of a gateway without a proxy: a limit on their number, and a deadline for each request head.

`GuardedConnection` wraps the protocol that uvicorn would use, so it relies only on the interfaces of asyncio and ASGI.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any, ClassVar

import orjson
import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send

from coe.gateway.capacity import CODE, FULL
from coe.io.web.error_responses import openai_error
from coe.io.web.web_server import BufferedTransport

KEEP_ALIVE_S = 90
"""The time for which an idle connection stays open. A load balancer, such as AWS's with 60 s, must close it first."""
HEAD_S = 30.0
"""The time for a whole request head, from its first byte or from the start of the connection."""
LINGER_S = 1.0
"""The time for which a refused connection stays open. Closed with a request unread, it would lose the refusal."""

_CONNECTION = "connection"
"""The key of the connection in a request's `state`."""


def server_config(app: ASGIApp, takes: Callable[[int], bool], **settings: Any) -> uvicorn.Config:
    """Return the config of a server whose connections are guarded. `takes` says whether it may have so many."""

    async def counting_requests(scope: Scope, receive: Receive, send: Send) -> None:
        connection = scope.get("state", {}).get(_CONNECTION)
        if connection is None:
            await app(scope, receive, send)
            return

        connection.begin_request()
        try:
            await app(scope, receive, send)
        finally:
            connection.end_request()

    stock = uvicorn.Config(counting_requests, **settings)
    stock.load()

    attributes = {"stock_protocol": stock.http_protocol_class, "takes": staticmethod(takes), "open": set()}
    protocol = type("GatewayConnection", (GuardedConnection,), attributes)
    return uvicorn.Config(counting_requests, http=protocol, timeout_keep_alive=KEEP_ALIVE_S, **settings)


class GuardedConnection(asyncio.Protocol):
    """One client's connection. The arguments are those of uvicorn's protocols."""

    stock_protocol: ClassVar[Callable[..., asyncio.Protocol]]
    takes: ClassVar[Callable[[int], bool]]
    open: ClassVar[set[GuardedConnection]]

    def __init__(self, *, app_state: dict[str, Any], **arguments: Any) -> None:
        self.inner = type(self).stock_protocol(app_state={**app_state, _CONNECTION: self}, **arguments)
        self._loop = asyncio.get_running_loop()
        self._head_due_s = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._requests = 0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Pass the connection on, or refuse it if there are too many."""
        self._transport = transport
        if not type(self).takes(len(self.open) + 1):
            self._refuse()
            return

        self.open.add(self)
        self._expect_head()
        self.inner.connection_made(_InnerTransport(self, transport, self._loop))  # type: ignore[arg-type]

    def data_received(self, data: bytes) -> None:
        """Pass data on. Between requests, it starts the next head."""
        if not self._requests and self._head_due_s == math.inf:
            self._expect_head()
        self.inner.data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Free the connection's place."""
        self.open.discard(self)
        if self._timer is not None:
            self._timer.cancel()
        self.inner.connection_lost(exc)

    def eof_received(self) -> bool | None:
        """Pass the event on."""
        return self.inner.eof_received()

    def pause_writing(self) -> None:
        """Pass the event on."""
        self.inner.pause_writing()

    def resume_writing(self) -> None:
        """Pass the event on."""
        self.inner.resume_writing()

    def begin_request(self) -> None:
        """Note that a head is complete."""
        self._requests += 1
        self._head_due_s = math.inf

    def end_request(self) -> None:
        """Note that the application is done with a request."""
        self._requests -= 1

    def _expect_head(self) -> None:
        self._head_due_s = self._loop.time() + HEAD_S
        if self._timer is None:  # one timer serves many requests, which costs less than one for each
            self._timer = self._loop.call_later(HEAD_S, self._check_head)

    def _check_head(self) -> None:
        self._timer = None
        remaining_s = self._head_due_s - self._loop.time()
        if remaining_s <= 0:
            self._transport.close()
        elif remaining_s < math.inf:
            self._timer = self._loop.call_later(remaining_s, self._check_head)

    def _refuse(self) -> None:
        body = orjson.dumps(openai_error(FULL, 503, code=CODE))
        self._transport.set_protocol(asyncio.Protocol())  # which drops what it reads
        self._transport.write(
            b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\n"
            b"content-type: application/json\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body)
        )
        self._loop.call_later(LINGER_S, self._transport.close)


class _InnerTransport(BufferedTransport):
    """The transport that the inner protocol sees. An upgrade to WebSocket replaces that protocol, and not the guard."""

    def __init__(self, guard: GuardedConnection, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(transport, loop)
        self._guard = guard

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self._guard.inner = protocol
