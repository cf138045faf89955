"""Tests whether our subclasses of uvicorn's protocol work with the installed uvicorn, whatever its version.

Ray Serve builds the server of a replica, so no public API lets requests skip its handling. The probe sends requests
along every path over one pair of sockets, and takes a few milliseconds.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

import uvicorn
from starlette.types import Receive, Scope, Send

from coe.io.web.web_server import tune_process
from coe.serving.cluster import private_api
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.http.serve_bypass import ServeBypass, ServeProtocol
from coe.utils.event_loop import outside_event_loop

log = logging.getLogger("coe.router")

TIMEOUT_S = 5.0

_BODY = b"item"
_POST = b"POST /predict HTTP/1.1\r\nhost: probe\r\ncontent-length: 4\r\n\r\n" + _BODY
_GET = b"GET /page HTTP/1.1\r\nhost: probe\r\n\r\n"
_GET_FROM_SERVE = b"GET /-/healthz HTTP/1.1\r\nhost: probe\r\n\r\n"


def has_fast_path(protocol: type[ServeProtocol]) -> bool:
    """Return whether replicas can use a protocol, which depends on the internals of both Ray and uvicorn."""
    return uses_private_apis() and passes_probe(protocol)  # type: ignore[arg-type]  # a class is hashable


def tune_web_server(protocol: type[ServeProtocol]) -> None:
    """Configure a replica's process, and make the server that Ray Serve starts in it use a protocol if it can."""
    tune_process()
    if has_fast_path(protocol):
        private_api.set_default_http_protocol(protocol)
    elif uses_private_apis():
        log.warning("coe's fast HTTP path does not work with uvicorn %s, so it is off", uvicorn.__version__)


@cache
@outside_event_loop
def passes_probe(protocol: type[ServeProtocol]) -> bool:
    """Return whether a protocol can be installed, and answers each kind of request on the right path."""
    try:
        if "auto" not in private_api.HTTP_PROTOCOLS:
            return False
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            return runner.run(asyncio.wait_for(_probe(protocol), TIMEOUT_S))
    except Exception:  # a changed internal can fail in any way
        log.debug("the probe of uvicorn has failed", exc_info=True)
        return False


async def _probe(protocol: type[ServeProtocol]) -> bool:
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda *_: None)  # the connection then closes, which fails the probe

    routes = _Routes(loop)
    bypass = ServeBypass(partial(_reply_with, b"bypass"))
    bypass.mount("", loop)
    probed = type("Probed", (protocol,), {"bypass": bypass, "routes": routes})

    serve_app = partial(_reply_with, b"serve")
    config = uvicorn.Config(serve_app, interface="asgi3", ws="none", lifespan="off", log_config=None, access_log=False)
    config.load()
    connection = probed(config=config, server_state=uvicorn.Server(config).server_state, app_state={})

    server_end, client_end = socket.socketpair()
    transport, _ = await loop.connect_accepted_socket(lambda: connection, server_end)
    reader, writer = await asyncio.open_connection(sock=client_end)

    async def ask(*requests: bytes) -> list[bytes]:
        writer.write(b"".join(requests))
        return [await _read_body(reader) for _ in requests]

    try:
        fast = b"direct" if hasattr(protocol, "routes") else b"bypass"
        replies = [await ask(_POST), await ask(_GET), await ask(_GET_FROM_SERVE), await ask(_POST, _GET)]

        connection.shutdown()
        is_closed = await reader.read() == b""
        return is_closed and replies == [[fast + _BODY], [b"bypass"], [b"serve"], [fast + _BODY, b"bypass"]]
    finally:
        writer.close()
        transport.close()


async def _reply_with(path: bytes, _scope: Scope, receive: Receive, send: Send) -> None:
    body = path + (await receive())["body"]
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(body))]})
    await send({"type": "http.response.body", "body": body})


async def _read_body(reader: asyncio.StreamReader) -> bytes:
    head = await reader.readuntil(b"\r\n\r\n")
    length = head.partition(b"content-length: ")[2].partition(b"\r\n")[0]
    return await reader.readexactly(int(length))


@dataclass
class _Routes:
    """Takes every POST on the direct path."""

    loop: asyncio.AbstractEventLoop

    def start_request(self, connection: Any, head: bytes) -> _Request | None:
        return _Request(connection) if head.startswith(b"POST") else None


@dataclass
class _Request:
    connection: Any
    remaining_bytes: int = len(_BODY)

    def feed_body(self, chunk: bytes) -> None:
        self.remaining_bytes -= len(chunk)
        self.connection.send((200, "", b"direct" + chunk), "probe")
        self.connection.finish_request()
