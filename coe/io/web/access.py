"""Access control: every request gets an ID and is authenticated, limited and logged, whatever its protocol."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from coe.io.web.access_log import log_line
from coe.io.web.cross_origin import web_page_rejection
from coe.io.web.error_responses import Rejection, error_response
from coe.io.web.limits import ClientLimits, OverLimit
from coe.io.web.rate_limiter import RateLimiter
from coe.io.web.request_context import (
    SERVE_SENDS_ID,
    RequestContext,
    UniqueIds,
    choose_request_id,
    first_headers,
    path_of,
)
from coe.io.web.tokens import TokenList
from coe.types import Access

OPEN_PATHS = frozenset({"/", "/health", "/healthz", "/ping", "/readyz", "/v2/health/live", "/v2/health/ready"})
"""The paths without authentication or limits: health checks, and the dashboard's page, which contains no data."""
MONITORING_PATHS = frozenset({"/metrics", "/live.json", "/report", "/plan"})
"""The paths that describe the service. They cost nothing, so a client may read them after spending its budget."""


def guarded_path(method: str, path: str) -> str:
    """Return the path whose rules apply to a request. At `/`, the dashboard is open, but a POST asks for answers."""
    return "/predict" if (method, path) == ("POST", "/") else path


class AccessPolicy:
    """The authentication and the per-client limits of a service.

    Args:
        access: The settings.
        clock: Returns the time in seconds.
        count: Receives the token's name, the number of queries and their cost for each request, if the service has
            tokens. The cost is None if the router does not track it.

    Raises:
        InvalidInput: The token file cannot be read. A service does not start without its tokens.
    """

    def __init__(
        self, access: Access, clock: Callable[[], float], count: Callable[[str, int, float | None], None] | None = None
    ) -> None:
        self.is_local = access.is_local
        self._tokens = None if access.tokens is None else TokenList(access.tokens)
        self._count_queries = None if access.tokens is None else count

        rate_per_s = access.requests_per_s
        self._rate_limiter = None if rate_per_s is None else RateLimiter(rate_per_s, access.burst, clock)
        self._limits = ClientLimits(access)

    def admit(self, path: str, authorization: str | None, context: RequestContext) -> Rejection | None:
        """Authenticate a request and count it against its client's limits.

        If the service has tokens, `context.client` becomes the token's name.

        Returns:
            None if the request is admitted, and otherwise a rejection with status 401 or 429.
        """
        if path in OPEN_PATHS:
            return None

        if self._tokens is not None:
            client = self._tokens.client_name(authorization)
            if client is None:
                return _unauthorized(authorization)
            context.client = client

        wait_s = 0.0 if self._rate_limiter is None else self._rate_limiter.acquire(context.client)
        if wait_s > 0:
            message = f"rate limit exceeded for {context.client}; try again in {wait_s:.1f} s"
            return Rejection(429, message, {"Retry-After": str(math.ceil(wait_s))})

        if self._limits.are_set:
            try:
                self._limits.enter(context.client, is_free=path in MONITORING_PATHS)
            except OverLimit as error:
                return Rejection(429, str(error), {"Retry-After": str(error.retry_after_s)})

        context.needs_release = self._limits.are_set or self._count_queries is not None
        return None

    def release(self, context: RequestContext) -> None:
        """Charge a finished request to its client, and free its slot."""
        costs = getattr(context.answers, "spent", ())
        cost_usd = sum([cost.usd for cost in costs])

        if self._count_queries is not None and context.answers:
            self._count_queries(context.client, len(context.answers), cost_usd if costs else None)

        if context.needs_release and self._limits.are_set:
            self._limits.leave(context.client, cost_usd)


def _unauthorized(authorization: str | None) -> Rejection:
    challenge = 'Bearer realm="coe"'
    if authorization is not None:
        challenge += ', error="invalid_token"'

    message = "a valid bearer token is required: Authorization: Bearer TOKEN"
    return Rejection(401, message, {"WWW-Authenticate": challenge})


class AccessMiddleware:
    """ASGI middleware that applies an `AccessPolicy`.

    Handlers get the `RequestContext` as `request.state.context`, and responses carry the request's ID. The direct HTTP
    path, which does not use ASGI, calls `begin` and `end` itself.

    Args:
        app: The application to protect.
        policy: The policy to apply.
        log: Receives one line per request; None disables the access log.
        clock: Returns the time in seconds.
        accepts_uploads: Whether the application takes files in multipart forms.
    """

    def __init__(
        self,
        app: ASGIApp,
        *,
        policy: AccessPolicy,
        log: logging.Logger | None,
        clock: Callable[[], float],
        accepts_uploads: bool = False,
    ) -> None:
        self._app = app
        self._web_page_rejection = partial(web_page_rejection, accepts_uploads=accepts_uploads)
        self._policy = policy
        self._log = log
        self._clock = clock
        self._request_ids = UniqueIds()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request to the application, or reject it."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        headers = first_headers(scope)
        path = path_of(scope)
        guarded_as = guarded_path(scope["method"], path)
        context, rejection = self.begin(guarded_as, headers, scope.get("client"))
        if rejection is None and self._policy.is_local and guarded_as not in OPEN_PATHS:
            rejection = self._web_page_rejection(scope["method"], headers)

        handler = self._app
        if rejection is not None:
            handler = error_response(path, rejection.message, rejection.status, rejection.headers)

        state = scope.setdefault("state", {})
        state["context"] = context
        adds_id = SERVE_SENDS_ID not in state

        # Skip the wrapper around `send` if nothing depends on the response.
        if self._log is None and not adds_id and not context.needs_release:
            await handler(scope, receive, send)
            return

        status = 0

        async def send_and_record_status(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                if adds_id:
                    message["headers"] = [*message["headers"], (b"x-request-id", context.request_id.encode())]
            await send(message)

        try:
            await handler(scope, receive, send_and_record_status)
        except Exception:
            status = status or 500  # the outer layer sends this response
            raise
        finally:
            self.end(scope["method"], scope["path"], context, status)

    def begin(
        self, path: str, headers: Mapping[str, str], address: Sequence[Any] | None
    ) -> tuple[RequestContext, Rejection | None]:
        """Create the context of a new request, and apply the policy. Call `end` even if the request is rejected."""
        request_id = choose_request_id(headers.get("x-request-id"), next(self._request_ids))
        client = address[0] if address else "unknown"

        context = RequestContext(request_id, client, headers)
        if self._log is not None:
            context.started_s = self._clock()

        return context, self._policy.admit(path, headers.get("authorization"), context)

    def rejects_as_web_page(self, headers: Mapping[str, str]) -> bool:
        """Return whether a POST with these headers is rejected because a web page may have sent it."""
        return self._policy.is_local and self._web_page_rejection("POST", headers) is not None

    def end(self, method: str, path: str, context: RequestContext, status: int) -> None:
        """Release a finished request, and log it."""
        if context.needs_release:
            self._policy.release(context)
        if self._log is not None:
            self._log.info(log_line(method, path, context, status, self._clock() - context.started_s))
