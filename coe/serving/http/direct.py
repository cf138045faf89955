"""The direct HTTP path: requests travel from the socket to the router and back through callbacks.

This avoids the CPU time of asyncio tasks, ASGI and a web framework. It handles only *plain* requests: an HTTP/1.1 POST
to a prediction route, with a moderate `Content-Length`. Any other request on the same connection is left to uvicorn
and the ASGI application. Both paths apply the same rules to authentication, bodies and responses.
"""

from __future__ import annotations

import asyncio
import math
import time
from functools import lru_cache
from http.client import responses
from typing import TYPE_CHECKING, ClassVar

from coe.io.web.web_server import BODY_S
from coe.router.queries import CLIENT_IS_GONE
from coe.serving.http.serve_bypass import ServeProtocol

if TYPE_CHECKING:  # `coe check` probes this protocol, and should not import FastAPI for that
    from coe.serving.http.direct_routes import DirectRequest, DirectRoutes
    from coe.serving.http.request_codecs import Reply

MAX_HEAD_BYTES = 4096
_END_OF_HEAD = b"\r\n\r\n"
_STATUS_LINES = {status: f"HTTP/1.1 {status} {responses.get(status, '')}\r\n".encode() for status in range(100, 600)}


class DirectProtocol(ServeProtocol):
    """A uvicorn protocol that answers plain requests itself, one at a time.

    Attributes:
        routes: The routes of this process's application; None disables the direct path.
        deadline: The time after which newer versions of uvicorn want the connection closed.
    """

    routes: ClassVar[DirectRoutes | None] = None
    deadline: float = math.inf

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._unbuffered_transport = transport
        self._is_closing = transport.is_closing

        self._request: DirectRequest | None = None
        self._pipelined = b""  # requests that the client sent without waiting for the current response
        self._uvicorn_is_reading = False
        self._close_after_response = False

        self._last_activity_s = 0.0  # when the direct path last received a head or sent a response
        self._timeout_timer: asyncio.TimerHandle | None = None

    def data_received(self, data: bytes) -> None:  # type: ignore[override]  # transports pass only bytes
        CLIENT_IS_GONE.set(self._is_closing)  # uvicorn's tasks inherit it

        body_start = 0
        if self._request is None:
            head_end = data.find(_END_OF_HEAD, 0, MAX_HEAD_BYTES)
            if head_end > 0:
                self._request = self._start_request(data[:head_end])
            if self._request is None:
                super().data_received(data)
                return
            body_start = head_end + len(_END_OF_HEAD)

        request = self._request
        body_end = body_start + request.remaining_bytes
        if len(data) > body_end:
            self._pipelined += data[body_end:]
            self.flow.pause_reading()

        if request.remaining_bytes:
            request.feed_body(data[body_start:body_end])

    def send(self, reply: Reply, request_id: str) -> None:
        """Write a response, unless the client has disconnected."""
        if self._unbuffered_transport.is_closing():
            return

        status, header_lines, body = reply
        default_headers = _format_headers(*self.server_state.default_headers)
        headers = f"{header_lines}x-request-id: {request_id}\r\ncontent-length: {len(body)}\r\n".encode("latin-1")
        end_of_head = b"connection: close\r\n\r\n" if self._close_after_response else b"\r\n"

        # An error can be sent while the previous response is still buffered, and must not overtake it.
        transport = self._unbuffered_transport if status == 200 else self.transport
        transport.write(b"".join((_STATUS_LINES[status], default_headers, headers, end_of_head, body)))

    def finish_request(self) -> None:
        """Move on to the next request, after the current one has been read and answered."""
        self._request = None
        self._last_activity_s = time.monotonic()

        if self._close_after_response:
            self.transport.close()
        elif self._pipelined and not self._unbuffered_transport.is_closing():
            pipelined = self._pipelined
            self._pipelined = b""
            self.flow.resume_reading()
            super().data_received(pipelined)

    def on_message_begin(self) -> None:
        self._uvicorn_is_reading = True
        super().on_message_begin()

    def on_message_complete(self) -> None:
        self._uvicorn_is_reading = False
        super().on_message_complete()

    def shutdown(self) -> None:
        """Close the connection once the request in flight has been answered."""
        self._close_after_response = True
        if self._request is None:
            super().shutdown()

    def connection_lost(self, exc: Exception | None) -> None:
        """Abandon an incomplete request. A complete one still runs, and counts as lost."""
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        if self._request is not None and self._request.remaining_bytes:
            self._request.record_end(status=0)

        super().connection_lost(exc)

    def _start_request(self, head: bytes) -> DirectRequest | None:
        """Start a request on the direct path, or return None to leave it to uvicorn."""
        routes = self.routes
        if routes is None or routes.loop is not self.loop or self._uvicorn_is_busy() or self.flow.write_paused:
            return None

        self._last_activity_s = time.monotonic()
        if self._last_activity_s >= self.deadline:
            return None

        request = routes.start_request(self, head)
        if request is None:
            return None

        # Replace uvicorn's timer for each request by one timer for the whole connection, which costs less.
        if self.timeout_keep_alive_task is not None:
            self._unset_keepalive_if_required()
        if self._timeout_timer is None:
            self._schedule_timeout_check()
        return request

    def _uvicorn_is_busy(self) -> bool:
        return self._uvicorn_is_reading or (self.cycle is not None and not self.cycle.response_complete)

    def _schedule_timeout_check(self) -> None:
        interval_s = min(BODY_S, self.timeout_keep_alive) / 4
        self._timeout_timer = self.loop.call_later(interval_s, self._check_timeouts)

    def _check_timeouts(self) -> None:
        """Close the connection if it has been idle for too long, or if a body arrives too slowly."""
        self._timeout_timer = None
        if self._uvicorn_is_busy() or self.timeout_keep_alive_task is not None:
            return  # uvicorn's own timeouts apply

        waited_s = time.monotonic() - self._last_activity_s
        if self._request is None and waited_s > self.timeout_keep_alive:
            self.transport.close()
        elif self._request is not None and self._request.remaining_bytes and waited_s > BODY_S:
            self._close_after_response = True
            self._request.time_out()
            self.transport.close()
        else:
            self._schedule_timeout_check()


@lru_cache(1)
def _format_headers(*headers: tuple[bytes, bytes]) -> bytes:
    return b"".join(b"%s: %s\r\n" % header for header in headers)
