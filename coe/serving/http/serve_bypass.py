"""A bypass around Ray Serve's request handling, for an ASGI application that runs in a replica.

uvicorn runs `ServeProtocol` in the replica. For each request, it chooses between `ServeBypass` and Serve.
"""

from __future__ import annotations

import asyncio
import logging
import os
from functools import cached_property
from typing import TYPE_CHECKING, ClassVar, Protocol

from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send

from coe.errors import Unavailable
from coe.io.web.request_context import SERVE_SENDS_ID
from coe.io.web.web_server import BODY_IS_WHOLE, TRUSTED_ENV, BufferedTransport
from coe.serving.cluster import private_api

if TYPE_CHECKING:
    from coe.serving.cluster.private_api import HttpToolsProtocol
else:
    try:
        from coe.serving.cluster.private_api import HttpToolsProtocol
    except Unavailable:
        HttpToolsProtocol = asyncio.Protocol  # the subclasses then fail their probe

log = logging.getLogger("coe.router")

SERVE_PATH_PREFIX = b"/-/"
"""The prefix of the paths that Serve answers itself."""


class MountedRoutes(Protocol):
    """Routes that need the prefix under which Serve mounted the application, and its event loop."""

    prefix: str
    loop: asyncio.AbstractEventLoop | None


class ServeBypass:
    """An ASGI wrapper that lets requests skip Serve's handling, which takes as much CPU time as the router.

    Serve still handles its own paths and the application's first request, which reveals the application's prefix and
    event loop. Serve's metrics do not count the other requests, but a stopping replica's web server waits for them.

    Args:
        app: The application.
        routes: The routes of the direct HTTP path. The first request enables them, unless proxies are trusted to
            report their clients' addresses.
    """

    def __init__(self, app: ASGIApp, routes: MountedRoutes | None = None) -> None:
        trusted_proxies = os.environ.get(TRUSTED_ENV, "")
        self._routes = None if trusted_proxies else routes
        self._app = app
        self._trusted_proxies = trusted_proxies

        self._root_path = ""
        self._url_prefix = b""
        self._loop: asyncio.AbstractEventLoop | None = None

    @cached_property
    def _app_with_proxy_headers(self) -> ASGIApp:
        """The application as uvicorn would wrap it."""
        app: ASGIApp = private_api.ProxyHeadersMiddleware(self._app, self._trusted_proxies)
        return app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request that came through Serve, and record where the application is mounted."""
        if scope["type"] == "http":
            self.mount(scope.get("root_path", ""), asyncio.get_running_loop())
            scope.setdefault("state", {})[SERVE_SENDS_ID] = True

        await self._app(scope, receive, send)

    def mount(self, root_path: str, loop: asyncio.AbstractEventLoop) -> None:
        """Let later requests below a prefix bypass Serve."""
        self._root_path = root_path
        self._url_prefix = root_path.encode() + b"/"
        self._loop = loop

        if self._routes is not None:
            self._routes.prefix = root_path
            self._routes.loop = loop

    def accepts(self, url: bytes, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether a request for this URL, on this event loop, can bypass Serve."""
        return loop is self._loop and url.startswith(self._url_prefix) and not url.startswith(SERVE_PATH_PREFIX)

    async def handle_directly(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request that bypasses Serve."""
        scope["root_path"] = self._root_path
        try:
            await self._app_with_proxy_headers(scope, receive, send)
        except ClientDisconnect:
            pass
        except Exception:
            log.exception("%s %s failed", scope["method"], scope["path"])  # Serve silences uvicorn's log
            raise


class BufferedProtocol(HttpToolsProtocol):
    """uvicorn's own protocol over a `BufferedTransport`."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """asyncio: a client has connected."""
        super().connection_made(BufferedTransport(transport, self.loop))  # type: ignore[arg-type]

    def on_message_complete(self) -> None:
        """httptools: the body has arrived."""
        super().on_message_complete()
        self.scope["state"][BODY_IS_WHOLE] = True


class ServeProtocol(BufferedProtocol):
    """The uvicorn protocol for Serve replicas.

    Attributes:
        bypass: The bypass of this process's application; None sends all requests through Serve.
    """

    bypass: ClassVar[ServeBypass | None] = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._serve_app = self.app

    def on_headers_complete(self) -> None:
        """Choose the application that uvicorn calls for this request."""
        bypass = self.bypass
        if bypass is not None and bypass.accepts(self.url, self.loop):
            self.app = bypass.handle_directly
        else:
            self.app = self._serve_app
            # Serve would run two tasks to detect a disconnect, but we finish a request even if its client has left.
            self.headers.append((b"x-request-disconnect-disabled", b"?1"))

        super().on_headers_complete()
