"""Routing and request handling for the direct HTTP path, whose connections `coe.serving.http.direct` manages.

That path takes only *plain* requests: HTTP/1.1 POSTs to a prediction route, with a moderate `Content-Length` and no
header that needs special handling.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple, Protocol
from urllib.parse import unquote

from starlette.requests import Request
from starlette.responses import Response

from coe.errors import InvalidInput, Problem
from coe.io.web.access import AccessMiddleware, guarded_path
from coe.io.web.error_responses import error_response
from coe.io.web.request_context import RequestContext
from coe.io.web.web_server import BODY_S
from coe.router.queries import Answers, AnswersCallback, Item, Overloaded, Submit
from coe.serving.http.byte_budget import SMALL_BYTES, Claim
from coe.serving.http.large_bodies import LARGE_BYTES
from coe.serving.http.protocol import Service, TooSlow, with_test_mark
from coe.serving.http.request_codecs import FAULT, Form, Forms, Reply
from coe.serving.http.truncation import MAX_CHARS_IN_EVENT_LOOP, reject_long_texts

log = logging.getLogger("coe.router")

MAX_CACHED_HEADS = 2048
"""Parsed heads are cached, because a client's requests usually differ only in their length."""

_PLAIN_HEAD = re.compile(
    r"POST (?P<path>/[\w./%+,:@~-]*)(?:\?(?P<query>[\w=&]*))? HTTP/1\.1(?P<headers>(?:\r\n[\w-]+: [ -~]*)+)", re.ASCII
)
_UNSUPPORTED_HEADERS = frozenset({"transfer-encoding", "content-encoding", "expect", "upgrade", "proxy-connection"})


class Connection(Protocol):
    """The part of a client's connection that a request uses."""

    client: tuple[str, int] | None

    def send(self, reply: Reply, request_id: str) -> None:
        """Write a response."""

    def finish_request(self) -> None:
        """Move on to the next request."""


class Head(NamedTuple):
    """A parsed request line and headers, with the codec for the route's body and response."""

    path: str
    headers: Mapping[str, str]
    body_bytes: int
    form: Form[Any]


class DirectRoutes:
    """Decides which requests take the direct path, and connects them to the router.

    Attributes:
        decodes_images: Whether images become arrays of pixels, so that even a small body may need much memory.
        prefix: The route prefix at which Ray Serve has mounted the application.
        loop: The application's event loop. `coe.serving.http.serve_bypass` sets it and `prefix` during the first
            request, and the direct path is unused until then.
        parse_head: A cached function that parses a request's head, or returns None if the request is not plain.
            Clear its cache when the plan changes.
    """

    def __init__(self, service: Service, submit: Submit, access: AccessMiddleware, forms: Forms) -> None:
        self._submit = submit
        self.access = access
        self.parser = service.parser
        self.budget = service.budget
        self.decodes_images = service.plan.pool.is_pixels
        self._service = service
        self._forms = forms

        self.prefix = ""
        self.loop: asyncio.AbstractEventLoop | None = None
        self.parse_head = lru_cache(MAX_CACHED_HEADS)(self._parse_head)

    def submit(
        self, items: Mapping[str, Item], timeout_s: float, headers: Mapping[str, str], on_answers: AnswersCallback
    ) -> None:
        """Pass a request's items to the router, unless a text is too long."""
        if (guard := self._service.length_guard) is not None:
            reject_long_texts(guard, items)
        self._submit(with_test_mark(items, headers), timeout_s, on_answers)

    def start_request(self, connection: Connection, raw_head: bytes) -> DirectRequest | None:
        """Start a request from its head, without the final blank line. Return None if it is not plain."""
        head = self.parse_head(raw_head)
        return None if head is None else DirectRequest(connection, self, head)

    def _parse_head(self, raw_head: bytes) -> Head | None:
        match = _PLAIN_HEAD.fullmatch(raw_head.decode("latin-1"))
        if match is None or not match["path"].startswith(self.prefix):
            return None

        fields = [line.partition(":") for line in match["headers"].split("\r\n")[1:]]
        headers = {name.lower(): value.strip() for name, _, value in fields}
        has_duplicates = len(headers) < len(fields)
        if has_duplicates or not self._are_plain(headers):
            return None

        path = unquote(match["path"].removeprefix(self.prefix))

        # The routes choose their codec from a Starlette request, but read only its query and headers.
        scope = {
            "type": "http",
            "query_string": (match["query"] or "").encode(),
            "state": {"context": RequestContext("", "", headers)},
        }
        try:
            form = self._forms(path, Request(scope))
        except InvalidInput:
            return None  # the ASGI application explains the error

        return None if form is None else Head(path, headers, int(headers["content-length"]), form)

    def _are_plain(self, headers: Mapping[str, str]) -> bool:
        length = headers.get("content-length", "")
        quick_bytes = LARGE_BYTES if self._service.length_guard is None else MAX_CHARS_IN_EVENT_LOOP
        max_length = min(quick_bytes, self._service.max_body_bytes)
        return (
            _UNSUPPORTED_HEADERS.isdisjoint(headers)
            and headers.get("connection", "keep-alive").lower() == "keep-alive"
            and length.isdigit()
            and 0 < int(length) <= max_length
            and not self.access.rejects_as_web_page(headers)
        )


class DirectRequest:
    """One plain request, from authentication to its response.

    Attributes:
        remaining_bytes: The number of body bytes that have not arrived yet.
        has_ended: Whether a response has been sent or the client has disconnected. After an early rejection, the
            body may still be arriving.
    """

    def __init__(self, connection: Connection, routes: DirectRoutes, head: Head) -> None:
        self._connection = connection
        self._routes = routes
        self._head = head
        self._form = head.form
        self._chunks: list[bytes] = []
        self.remaining_bytes = head.body_bytes
        self.has_ended = False
        self._claim = Claim(routes.budget) if routes.decodes_images else None

        self._context, rejection = routes.access.begin(guarded_path("POST", head.path), head.headers, connection.client)
        if rejection is not None:
            self._reject(error_response(head.path, rejection.message, rejection.status, rejection.headers))
        elif head.body_bytes > SMALL_BYTES:
            self._reserve(head.body_bytes)

    def _reserve(self, size_bytes: int) -> None:
        self._claim = Claim(self._routes.budget)
        try:
            self._claim.reserve(size_bytes)
        except Overloaded as error:
            self._send_error(error)

    def feed_body(self, chunk: bytes) -> None:
        """Receive a chunk of the body. After the last one, submit the request's items to the router."""
        self.remaining_bytes -= len(chunk)
        if not self.has_ended:
            self._chunks.append(chunk)
        if self.remaining_bytes:
            return

        if not self.has_ended:
            form = self._head.form
            body = b"".join(self._chunks)
            self._chunks = []

            if form.has_many_images(body):
                self._claim = self._claim or Claim(self._routes.budget)
                parsing = self._routes.parser.in_thread(form.read, body)
                parsing.add_done_callback(lambda _: self._submit(parsing.result))
            else:
                self._submit(form.read, body)
        else:
            self._connection.finish_request()

    def _submit(self, parse: Callable[..., Any], *args: bytes) -> None:
        """Submit the items that `parse` returns, or reject the request."""
        try:
            self._parsed_body = parse(*args)
            self._form = self._form.for_question(self._parsed_body)
            items, timeout_s = self._form.asked(self._parsed_body)
            if self._claim is not None:
                self._claim.hold_items(items.values())
            self._routes.submit(items, timeout_s, self._head.headers, self._send_answers)
        except Exception as error:
            self._send_error(error)

        # A rejected request gets no callback from the router, so it finishes here.
        if self.has_ended:
            self._connection.finish_request()

    def time_out(self) -> None:
        """Reject a request whose body arrives too slowly."""
        if not self.has_ended:
            received = f"{self._head.body_bytes - self.remaining_bytes} bytes"
            self._send_error(TooSlow(Problem("body", f"must arrive within {BODY_S:g} s", received)))

    def record_end(self, status: int) -> None:
        """Release what the request holds, and write its access log entry, once. Status 0 means a disconnect."""
        if not self.has_ended:
            self.has_ended = True
            if self._claim is not None:
                self._claim.release()
            self._routes.access.end("POST", self._routes.prefix + self._head.path, self._context, status)

    def _send_answers(self, answers: Answers | BaseException) -> None:
        if isinstance(answers, BaseException):
            self._send_error(answers)
        else:
            self._send_reply(answers)

        self._connection.finish_request()

    def _send_reply(self, answers: Answers) -> None:
        try:
            self._context.answers = answers
            reply = self._form.reply(self._parsed_body, answers)
            self._connection.send(reply, self._context.request_id)
            self.record_end(status=reply[0])
        except Exception as error:
            self._send_error(error)

    def _send_error(self, error: BaseException) -> None:
        if isinstance(error, InvalidInput):
            self._reject(self._form.refusal(error))
        elif isinstance(error, Overloaded):
            self._reject(self._form.overloaded(error))
        else:
            log.error("POST %s failed", self._head.path, exc_info=error)
            self._reject(error_response(self._head.path, FAULT, 500))

    def _reject(self, response: Response) -> None:
        header_lines = "".join(
            f"{name}: {value}\r\n" for name, value in response.headers.items() if name != "content-length"
        )
        self._connection.send((response.status_code, header_lines, bytes(response.body)), self._context.request_id)
        self.record_end(response.status_code)
