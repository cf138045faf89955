"""Access to the service: id, token, rate limit and access log of every request, before any protocol handles it."""

from __future__ import annotations

import hashlib
import hmac
import itertools
import json
import logging
import math
import re
import secrets
import sys
import time
import uuid
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from coe.errors import InvalidInput
from coe.storage import files
from coe.types import Access, BearerToken, BearerTokens
from coe.types.access import Only, Role
from coe.types.records import Answer
from coe.web.limits import CLIENTS_KEPT, ClientLimits, OverLimit

log = logging.getLogger("coe.router")

ID_IS_SENT = "id_is_sent"
"""Key in the `state` of requests whose id Ray Serve puts into the response."""
OPEN_PATHS = frozenset({"/", "/healthz", "/readyz", "/v2/health/live", "/v2/health/ready"})
"""Paths that need no token and have no limits: health checks of load balancers, and the live page, which contains no figures."""


class AccessMiddleware:
    """ASGI middleware. Handlers find the request's `RequestContext` as `request.state.context`; responses carry its id."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        policy: AccessPolicy,
        log: logging.Logger | None,
        clock: Callable[[], float],
    ) -> None:
        """log: gets one line per request; None for no access log."""
        self._fresh_ids = FreshIds()
        self._app = app
        self._policy = policy
        self._log = log
        self._clock = clock

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request on, or refuse it."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        headers, path = first_headers(scope), path_of(scope)
        context, rejection = self.begin(path, headers, scope.get("client"))
        state = scope.setdefault("state", {})
        state["context"], sends_id, status = context, ID_IS_SENT not in state, 0

        async def sending(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                if sends_id:
                    message["headers"] = [*message["headers"], (b"x-request-id", context.request_id.encode())]
            await send(message)

        if rejection is None and self._policy.is_local and path not in OPEN_PATHS:
            rejection = web_page_rejection(scope["method"], headers)
        answering = self._app
        if rejection is not None:
            answering = error_response(path, rejection.message, rejection.status, rejection.headers)
        if self._log is None and not sends_id and not context.has_place:
            await answering(scope, receive, send)
            return
        try:
            await answering(scope, receive, sending)
        except Exception:
            status = status or 500  # which the outer layer sends
            raise
        finally:
            self.end(scope["method"], scope["path"], context, status)

    def begin(
        self, path: str, headers: Mapping[str, str], address: Sequence[Any] | None
    ) -> tuple[RequestContext, Rejection | None]:
        """The context of a new request, and its rejection for its token or its client's limits. Call `end` in both cases."""
        name = request_id(headers.get("x-request-id"), next(self._fresh_ids))
        context = RequestContext(name, address[0] if address else "unknown", headers)
        if self._log is not None:
            context.began_s = self._clock()
        return context, self._policy.rejection(path, headers.get("authorization"), context)

    def is_from_a_web_page(self, headers: Mapping[str, str]) -> bool:
        """True for a POST that is refused since a web page may have sent it."""
        return self._policy.is_local and web_page_rejection("POST", headers) is not None

    def end(self, method: str, path: str, context: RequestContext, status: int) -> None:
        """Count a request as over, and log it."""
        if context.has_place:
            self._policy.leave(context)
        if self._log is not None:
            self._log.info(log_line(method, path, context, status, self._clock() - context.began_s))


@dataclass
class RequestContext:
    """One request: its id, its client, and the outcome of its items."""

    request_id: str
    client: str
    headers: Mapping[str, str] = field(default_factory=dict)
    """With lower-case names."""
    answers: Sequence[Answer | Exception] = ()
    """The answers, item by item."""
    has_place: bool = False
    """True where its end counts, for its client's limits or bill."""
    began_s: float = 0.0

    @property
    def tiers(self) -> Counter[int]:
        """Number of a tier, from 1 -> items that it answered."""
        return Counter(a.tier + 1 for a in self.answers if isinstance(a, Answer))

    @property
    def degraded(self) -> int:
        """Items that lacked a vote, and items without an answer."""
        return sum(isinstance(a, Exception) or a.degraded for a in self.answers)


@dataclass(frozen=True)
class Rejection:
    """A refused request: HTTP status, message and headers."""

    status: int
    message: str
    headers: dict[str, str]


class AccessPolicy:
    """Authentication and rate limits of a service."""

    def __init__(
        self, access: Access, clock: Callable[[], float], count: Callable[[str, int], None] | None = None
    ) -> None:
        """count: gets the name of the token and the number of queries of each request, where there are tokens.

        Raises `InvalidInput` where the file of tokens cannot be read: a service does not start without its tokens.
        """
        self._count = None if access.tokens is None else count
        self._tokens = None if access.tokens is None else TokenList(access.tokens)
        self.is_local = access.is_local
        rate = access.requests_per_s
        self._limiter = None if rate is None else RateLimiter(rate, access.burst, clock)
        self._limits = ClientLimits(access)

    def rejection(self, path: str, authorization: str | None, context: RequestContext) -> Rejection | None:
        """401 or 429 for a request that is refused; None accepts it, under its token's name where there are tokens."""
        if path in OPEN_PATHS:
            return None
        if self._tokens is not None:
            owner = self._tokens.owner(authorization)
            if owner is None:
                challenge = 'Bearer realm="coe"' + ("" if authorization is None else ', error="invalid_token"')
                message = "a valid bearer token is required: Authorization: Bearer TOKEN"
                return Rejection(401, message, {"WWW-Authenticate": challenge})
            context.client = owner
        wait_s = 0.0 if self._limiter is None else self._limiter.wait_s(context.client)
        if wait_s > 0:
            message = f"rate limit exceeded for {context.client}; try again in {wait_s:.1f} s"
            return Rejection(429, message, {"Retry-After": str(math.ceil(wait_s))})
        if self._limits.are_set:
            try:
                self._limits.enter(context.client)
            except OverLimit as limit:
                return Rejection(429, str(limit), {"Retry-After": str(limit.retry_after_s)})
        context.has_place = self._limits.are_set or self._count is not None
        return None

    def leave(self, context: RequestContext) -> None:
        """A request has ended that `rejection` had accepted."""
        if self._count is not None and context.answers:
            self._count(context.client, len(context.answers))
        if context.has_place and self._limits.are_set:
            self._limits.leave(context.client, sum([spent.usd for spent in getattr(context.answers, "spent", ())]))


# --- Tokens -----------------------------------------------------------------------------------------------------------

TOKEN_BYTES = 32
TOKEN_PREFIX = "coe_"
"""Distinguishes a token, even a revoked one, from a provider's key, so that it is never sent to a provider."""


def new_token() -> str:
    """A random token of 256 bits, safe in URLs and headers."""
    return TOKEN_PREFIX + secrets.token_urlsafe(TOKEN_BYTES)


def hashed(name: str, token: str, role: Role | None = None, only: Only | None = None) -> BearerToken:
    """The hash of a token, in the form that the file of tokens has."""
    return BearerToken(name=name, sha256=hashlib.sha256(token.encode()).hexdigest(), role=role, only=only)


class TokenList:
    """The tokens in a file, read again whenever the file changes.

    A file that has become unreadable is reported in the log, and the tokens read last stay valid, so that a mistake while editing
    does not lock clients out. To revoke a token, remove its line.
    """

    def __init__(self, path: str | Path) -> None:
        """Raises `InvalidInput` where the file is missing or wrong: a service does not start without its tokens."""
        self._path = Path(path)
        self._seen = self._stamp()
        self._tokens = files.read(self._path, BearerTokens).tokens
        self._revoked: set[str] = set()
        """Hashes of tokens that were valid since this list was read first."""

    def owner(self, authorization: str | None) -> str | None:
        """Name of the client whose token an `Authorization` header carries; None for no or no known token."""
        entry = self.entry(authorization)
        return None if entry is None else entry.name

    def entry(self, authorization: str | None) -> BearerToken | None:
        """The entry of the token that an `Authorization` header carries; None for no or no known token."""
        scheme, _, token = (authorization or "").partition(" ")
        if scheme.lower() != "bearer":
            return None
        self._refresh()
        digest = _digest(token)
        found = None
        for entry in self._tokens:  # all of them, so that the time does not depend on the match
            if hmac.compare_digest(entry.sha256, digest):
                found = entry
        return found

    def was_revoked(self, token: str) -> bool:
        """True for a token that was valid and is not: it may lack our prefix, and is nobody's key of a provider."""
        return bool(self._revoked) and _digest(token) in self._revoked

    def _refresh(self) -> None:
        stamp = self._stamp()
        if stamp == self._seen:
            return
        self._seen = stamp
        before = {entry.sha256 for entry in self._tokens}
        try:
            self._tokens = files.read(self._path, BearerTokens).tokens
        except InvalidInput as error:
            log.error("cannot reload the tokens, so the previous ones remain valid: %s", error)
        self._revoked = (self._revoked | before) - {entry.sha256 for entry in self._tokens}

    def _stamp(self) -> tuple[int, ...]:
        """Values that change with the file; empty where there is none."""
        try:
            status = self._path.stat()
        except OSError:
            return ()
        return status.st_mtime_ns, status.st_size, status.st_ino


def _digest(token: str) -> str:
    """The hash by which a token is known."""
    return hashlib.sha256(token.strip().encode("utf-8", "surrogateescape")).hexdigest()


# --- Rate limits ------------------------------------------------------------------------------------------------------


class RateLimiter:
    """A token bucket per client: `rate_per_s` requests on average, up to `burst` at once after a pause.

    Beyond `CLIENTS_KEPT` clients, those with the oldest requests are forgotten.
    """

    def __init__(self, rate_per_s: float, burst: int, clock: Callable[[], float]) -> None:
        self._rate_per_s = rate_per_s
        self._burst = burst
        self._clock = clock
        self._left: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def wait_s(self, client: str) -> float:
        """0, after taking one request, or the seconds until this client may ask again."""
        now = self._clock()
        left, since_s = self._left.get(client, (float(self._burst), now))
        left = min(self._burst, left + (now - since_s) * self._rate_per_s)
        wait_s = 0.0 if left >= 1 else (1 - left) / self._rate_per_s
        self._left[client] = (left - 1 if wait_s == 0 else left), now
        self._left.move_to_end(client)
        if len(self._left) > CLIENTS_KEPT:
            self._left.popitem(last=False)
        return wait_s


# --- Web pages of others ----------------------------------------------------------------------------------------------

LOCAL_HOST = re.compile(r"(localhost|[\w.-]+\.localhost|127(\.\d+){3}|\[::1\])(:\d+)?", re.IGNORECASE)
"""The header `Host` of requests to a service on the client's own machine."""
FORMS = ("text/plain", "multipart/form-data")
"""Content types in which a page's form can send JSON to any address."""


def web_page_rejection(method: str, headers: Mapping[str, str]) -> Rejection | None:
    """403 or 415 for a request that a web page may have sent; None accepts it.

    headers: with lower-case names.

    Browsers name the page's origin in all requests that could change something, and say of all others whether they come from
    elsewhere. A page whose own name leads to this machine (DNS rebinding) has the right origin, and is recognised by that name.
    """
    host = headers.get("host", "localhost")
    if not LOCAL_HOST.fullmatch(host):
        message = "without tokens, this service accepts only requests to localhost"
        return Rejection(403, f"{message}, got the host {host[:100]}", {})
    origin, site = headers.get("origin"), headers.get("sec-fetch-site", "none")
    if site not in ("none", "same-origin") or (origin is not None and origin.partition("://")[2] != host):
        return Rejection(403, "cross-origin requests are not allowed", {})
    is_form = headers.get("content-type", "").partition(";")[0].strip().lower() in FORMS
    if is_form and method not in ("GET", "HEAD") and "authorization" not in headers:  # which no form can send
        return Rejection(415, "send JSON as Content-Type: application/json", {})
    return None


def is_browsers(headers: Mapping[str, str]) -> bool:
    """True for a request that a browser sent, and not a program. headers: with lower-case names."""
    return "origin" in headers or "sec-fetch-mode" in headers or headers.get("user-agent", "").startswith("Mozilla/")


# --- Request ids and the access log -----------------------------------------------------------------------------------


class FreshIds(Iterator[str]):
    """An iterator of ids that are unique, and fast to make. A copy in another process gives others."""

    def __init__(self) -> None:
        self._start = uuid.uuid4().hex[:12]
        self._numbers = itertools.count()

    def __next__(self) -> str:
        """The next id."""
        return f"{self._start}-{next(self._numbers)}"

    def __reduce__(self) -> tuple[type[FreshIds], tuple[()]]:
        """Pickled as a new one."""
        return FreshIds, ()


def path_of(scope: Scope) -> str:
    """The path of a request below the application's own."""
    path: str = scope["path"]
    return path.removeprefix(scope.get("root_path", ""))


_GOOD_ID = re.compile(r"[A-Za-z0-9._:-]{1,128}")


def first_headers(scope: Scope) -> dict[str, str]:
    """A request's headers with lower-case names; the first value where a header occurs twice."""
    return {name.decode("latin-1"): value.decode("latin-1") for name, value in reversed(scope["headers"])}


def request_id(wanted: str | None, fresh: str) -> str:
    """The client's `x-request-id`, or `fresh` where it sent none or one that is unsuitable for a log or a header."""
    return wanted if wanted is not None and _GOOD_ID.fullmatch(wanted) else fresh


def access_logger() -> logging.Logger:
    """A logger that writes each line unchanged to standard error, where Ray collects it."""
    log = logging.getLogger("coe.access")
    if not log.handlers:
        handler = logging.StreamHandler(sys.__stderr__)  # in a replica, Serve replaces sys.stderr with its own log
        handler.setFormatter(logging.Formatter("%(message)s"))
        log.addHandler(handler)
        log.propagate = False
    log.setLevel(logging.INFO)
    return log


LOGGED_CHARS = 200
"""Characters of a path in the access log: strangers, too, choose it."""


def log_line(method: str, path: str, context: RequestContext, status: int, seconds: float) -> str:
    """One line of the access log. Status 0: the connection ended without a response."""
    return json.dumps(
        {
            "time": round(time.time(), 3),
            "request_id": context.request_id,
            "client": context.client,
            "method": method,
            "path": path[:LOGGED_CHARS],
            "status": status,
            "items": len(context.answers),
            "tiers": {str(tier): count for tier, count in sorted(context.tiers.items())},
            "degraded": context.degraded,
            "seconds": round(seconds, 6),
        }
    )


# --- Errors -----------------------------------------------------------------------------------------------------------

OPENAI_PREFIX = "/v1/"
_TYPES = {401: "authentication_error", 429: "rate_limit_error"}


def error_response(path: str, message: str, status: int, headers: Mapping[str, str] | None = None) -> JSONResponse:
    """An error response: OpenAI's object under `/v1`, one text elsewhere."""
    body = openai_error(message, status) if path.startswith(OPENAI_PREFIX) else {"error": message}
    return JSONResponse(body, status_code=status, headers=headers)


def openai_error(message: str, status: int, param: str | None = None, code: str | None = None) -> dict[str, Any]:
    """OpenAI's error object. param: the invalid field."""
    kind = _TYPES.get(status, "server_error" if status >= 500 else "invalid_request_error")
    return {"error": {"message": message, "type": kind, "param": param, "code": code}}
