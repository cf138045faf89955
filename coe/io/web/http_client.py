"""An HTTP/1.1 client for gateways and load tests: kept-open connections, and responses that can be read as they arrive.

    pool = HttpConnectionPool("https://api.openai.com")
    response = await pool.request(b"POST", b"/v1/chat/completions", headers, body, timeout_s=600)
    async for chunk in response:
        ...

It parses with httptools, as uvicorn does, and goes through the proxy that ``HTTPS_PROXY`` names. It follows no redirects, keeps
no cookies and decodes nothing.
"""

from __future__ import annotations

import asyncio
import errno
import ssl
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Sequence
from typing import Any
from urllib.parse import urlsplit

import httptools

from coe.io.web.http_tunnel import proxy_of, tunnel

Header = tuple[bytes, bytes]

CONNECT_S = 10.0
IDLE_S = 50.0
"""Seconds after which an idle connection is not used again; most servers and load balancers close theirs after 60 s or later."""
BUFFERED_BYTES = 2**18
"""The most bytes of a response that wait to be read; beyond that its server has to wait."""
NO_FILE = "no connection: this process has reached its limit of open files (ulimit -n)"
NO_PORT = "no connection: this machine has run out of ephemeral ports for that address (net.ipv4.ip_local_port_range)"
"""The texts of `ConnectionLost` where the server is not to blame."""


class ConnectionLost(Exception):
    """There is no response, or only a part of one.

    may_have_arrived: the server may have read the request, and so may bill it.
    """

    def __init__(self, says: str, *, may_have_arrived: bool = True) -> None:
        super().__init__(says)
        self.may_have_arrived = may_have_arrived


class TimedOut(ConnectionLost):
    """The server sent nothing for too long."""


class Response:
    """A response whose head has arrived. Iterate over its body or `read` it whole; then its connection is free again.

    `close` drops the rest; always call it, since it does nothing after the end.
    """

    def __init__(self, connection: _Connection) -> None:
        self.status = 0
        self.headers: list[Header] = []
        """Names in lower case."""
        self.is_complete = False
        """True when all of it has arrived, read or not."""
        self._connection = connection
        self._chunks: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._lost: ConnectionLost | None = None
        self._news: asyncio.Future[None] | None = None

    async def next_chunk(self) -> bytes:
        """The next piece of the body as it arrives, empty after the last. Raises `ConnectionLost` where the connection breaks."""
        while not self._chunks:
            if self.is_complete:
                return b""
            await self.changed()
        chunk = self._chunks.popleft()
        self._waiting_bytes -= len(chunk)
        if not self._waiting_bytes and not self.is_complete:
            self._connection.read_on()
        return chunk

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """The rest of the body, piece by piece."""
        while chunk := await self.next_chunk():
            yield chunk

    async def read(self) -> bytes:
        """The rest of the body in one piece."""
        while not self.is_complete:
            self._connection.read_on()
            await self.changed()
        return self._chunks.popleft() if len(self._chunks) == 1 else b"".join(self._chunks)

    def close(self) -> None:
        """Drop the rest; the server sees that its client has disconnected."""
        if not self.is_complete and self._lost is None:
            self._connection.end(ConnectionLost("canceled"))

    async def changed(self) -> None:
        """Wait until more has arrived. Raises `ConnectionLost` where the connection is closed."""
        if self._lost is None:
            self._news = asyncio.get_running_loop().create_future()
            await self._news
        if self._lost is not None:
            raise self._lost

    def add(self, chunk: bytes) -> bool:
        """Add a piece of the body. False where the buffer is full."""
        self._chunks.append(chunk)
        self._waiting_bytes += len(chunk)
        self.tell()
        return self._waiting_bytes <= BUFFERED_BYTES

    def tell(self, lost: ConnectionLost | None = None) -> None:
        """Wake the reader. lost: an error to raise there."""
        self._lost = lost
        if self._news is not None and not self._news.done():
            self._news.set_result(None)


class HttpConnectionPool:
    """Connections to one server (scheme, host and port), one for each request in flight."""

    def __init__(self, origin: str, idle_s: float = IDLE_S) -> None:
        """origin: such as `https://api.openai.com`; a path in it is ignored. idle_s: for servers that close theirs early."""
        url = urlsplit(origin)
        if url.scheme not in ("http", "https") or not url.hostname:
            raise ValueError(f"{origin!r} is not an http or https URL")
        self._tls = ssl.create_default_context() if url.scheme == "https" else None
        self._host, self._port = url.hostname, url.port or (443 if self._tls else 80)
        self._host_header = url.netloc.rpartition("@")[2].encode()
        self._idle_s = idle_s
        self._proxy = proxy_of(self._host) if self._tls else None
        self._idle: deque[_Connection] = deque()
        self._open: set[_Connection] = set()

    async def request(
        self,
        method: bytes,
        target: bytes,
        headers: Sequence[Header],
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        timeout_s: float,
    ) -> Response:
        """Send a request and return when the head of its response has arrived.

        headers: without `host`, `connection` and `accept-encoding`; `content-length` only for a body that is iterated over.
        timeout_s: the longest time without data, before the response and within it.

        Raises `ConnectionLost`. A request is sent once: retries are up to the caller.
        """
        lines = [b"%b %b HTTP/1.1\r\nhost: %b\r\naccept-encoding: identity\r\n" % (method, target, self._host_header)]
        lines += [b"%b: %b\r\n" % header for header in headers]
        has_reply_body = method != b"HEAD"
        if not isinstance(body, bytes):
            is_chunked = all(name != b"content-length" for name, _ in headers)
            lines.append(b"transfer-encoding: chunked\r\n\r\n" if is_chunked else b"\r\n")
            head = b"".join(lines)
            return await self.send(
                head, body, is_chunked=is_chunked, has_reply_body=has_reply_body, timeout_s=timeout_s
            )
        if body or method == b"POST":
            lines += (b"content-length: %d\r\n\r\n" % len(body), body)
        else:
            lines.append(b"\r\n")
        return await self.send(b"".join(lines), has_reply_body=has_reply_body, timeout_s=timeout_s)

    async def send(
        self,
        request: bytes,
        rest: AsyncIterable[bytes] | None = None,
        *,
        is_chunked: bool = False,
        has_reply_body: bool = True,
        timeout_s: float,
    ) -> Response:
        """Send a request as it is, and return when the head of its response has arrived. `request` does more for its caller.

        rest: the body, where it is still arriving.   has_reply_body: False for HEAD.
        """
        connection = self._reusable() or await self._connect(min(CONNECT_S, timeout_s))
        response = connection.begin(request, timeout_s, has_body=has_reply_body)
        try:
            if rest is not None:
                await connection.upload(rest, is_chunked=is_chunked)
            while not response.status:
                await response.changed()
        except BaseException:
            response.close()
            raise
        return response

    def close(self) -> None:
        """Close all connections, even those in use."""
        for connection in list(self._open):
            connection.end(ConnectionLost("closed by its client"))

    def freed(self, connection: _Connection) -> None:
        """Keep a connection whose response is complete for the next request; close those that a peak has left behind."""
        while self._idle and connection.heard_s - self._idle[0].heard_s > self._idle_s:
            self._idle.popleft().end(None)
        self._idle.append(connection)

    def gone(self, connection: _Connection) -> None:
        """Forget a closed connection."""
        self._open.discard(connection)

    def _reusable(self) -> _Connection | None:
        """The connection that was used last, if it is still usable."""
        now_s = asyncio.get_running_loop().time()
        while self._idle:
            connection = self._idle.pop()
            if connection.is_open and now_s - connection.heard_s < self._idle_s:
                return connection
            connection.end(None)
        return None

    async def _connect(self, timeout_s: float) -> _Connection:
        loop = asyncio.get_running_loop()
        name = self._host if self._tls else None
        try:
            async with asyncio.timeout(timeout_s):
                where: dict[str, Any] = {"host": self._host, "port": self._port}
                if self._proxy is not None:
                    where = {"sock": await tunnel(self._proxy, self._host, self._port)}
                _, connection = await loop.create_connection(
                    lambda: _Connection(self, loop), **where, ssl=self._tls, server_hostname=name
                )
        except TimeoutError:
            raise TimedOut(f"no connection within {timeout_s:g} s", may_have_arrived=False) from None
        except OSError as error:  # or an untrusted certificate
            says = f"no connection: {error.strerror or error}"
            if error.errno in (errno.EMFILE, errno.ENFILE):
                says = NO_FILE
            elif error.errno == errno.EADDRNOTAVAIL and self._open:  # otherwise an address that cannot be used at all
                says = NO_PORT
            raise ConnectionLost(says, may_have_arrived=False) from None
        self._open.add(connection)
        return connection


class _Connection(asyncio.Protocol):
    """One connection. It carries one request at a time, and parses the response into a `Response`."""

    _transport: asyncio.Transport
    _response: Response
    _parser: Any

    def __init__(self, pool: HttpConnectionPool, loop: asyncio.AbstractEventLoop) -> None:
        self.is_open = False
        self.heard_s = 0.0
        """The time of the last data, by the loop's clock."""
        self._pool = pool
        self._loop = loop
        self._headers: list[Header] = []
        self._is_busy = self._has_body = self._is_paused = False
        self._is_uploading = False
        """True until the whole request has been written; the rest of it would be taken for the next one."""
        self._can_write: asyncio.Future[None] | None = None
        self._timeout_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, data: bytes, timeout_s: float, *, has_body: bool) -> Response:
        """Send a request; the response is filled as data arrives. has_body: False for the response to HEAD."""
        self._parser = httptools.HttpResponseParser(self)
        self._response = response = Response(self)
        self._headers, self._is_busy, self._has_body = [], True, has_body
        self.heard_s, self._timeout_s = self._loop.time(), timeout_s
        self._timer = self._loop.call_later(timeout_s, self._look_at_clock)
        self._transport.write(data)
        return response

    async def upload(self, body: AsyncIterable[bytes], *, is_chunked: bool) -> None:
        """Send a body as it arrives; stop where the response comes before its end."""
        self._is_uploading = True
        async for chunk in body:
            if not self._is_busy or self._response.status:
                return
            if chunk:
                self._transport.write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if is_chunked else chunk)
                self.heard_s = self._loop.time()
            if self._can_write is not None:
                await self._can_write
        if is_chunked and self._is_busy:
            self._transport.write(b"0\r\n\r\n")
        self._is_uploading = False

    def read_on(self) -> None:
        """Resume reading after the buffered data has been used."""
        if self._is_paused:
            self._is_paused = False
            self.heard_s = self._loop.time()
            self._transport.resume_reading()

    def end(self, why: ConnectionLost | None) -> None:
        """Close the connection. why: the error for the reader of a response; None where there is none."""
        if self._timer is not None:
            self._timer.cancel()
        if self.is_open:
            self.is_open = False
            self._pool.gone(self)
            self._transport.abort()
        if self._is_busy:
            self._is_busy = False
            self._response.tell(why)
        self.resume_writing()

    def _look_at_clock(self) -> None:
        """End the request where the server has sent nothing for too long, unless it waits for us to read."""
        now_s = self._loop.time()
        if self._is_paused:
            self.heard_s = now_s
        left_s = self.heard_s + self._timeout_s - now_s
        if left_s > 0:
            self._timer = self._loop.call_later(left_s, self._look_at_clock)
        else:
            self.end(TimedOut(f"no data received for {self._timeout_s:g} s"))

    # --- Called by the event loop ---------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """asyncio: the connection is open."""
        self._transport = transport  # type: ignore[assignment]
        self.is_open = True

    def data_received(self, data: bytes) -> None:
        """asyncio: a part of a response."""
        self.heard_s = self._loop.time()
        if not self._is_busy:  # no request is in flight: the data would be taken for the next response
            self.end(None)
            return
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.end(ConnectionLost(f"invalid HTTP response: {error}"))

    def connection_lost(self, error: Exception | None) -> None:
        """asyncio: the connection is closed."""
        lengths = (b"content-length", b"transfer-encoding")
        if self._is_busy and self._response.status and not any(name in lengths for name, _ in self._headers):
            self._complete()  # a body without a length ends with its connection
        self.end(ConnectionLost(f"the connection was closed{f': {error}' if error else ''}"))

    def pause_writing(self) -> None:
        """asyncio: the send buffer is full."""
        self._can_write = self._loop.create_future()

    def resume_writing(self) -> None:
        """asyncio: the send buffer has room again."""
        if self._can_write is not None and not self._can_write.done():
            self._can_write.set_result(None)
        self._can_write = None

    # --- Called by the parser -------------------------------------------------------------------------------------------

    def on_header(self, name: bytes, value: bytes) -> None:
        """httptools: one header."""
        self._headers.append((name.lower(), value))

    def on_headers_complete(self) -> None:
        """httptools: the end of the head."""
        status = self._parser.get_status_code()
        if status < 200:  # such as 103 Early Hints: the final response follows
            self._headers = []
            return
        self._response.status, self._response.headers = status, self._headers
        if self._has_body:
            self._response.tell()
        else:
            self._complete()
            self.end(None)

    def on_body(self, body: bytes) -> None:
        """httptools: a piece of the body."""
        if not self._response.add(body) and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()

    def on_message_complete(self) -> None:
        """httptools: the end of the response."""
        if not self._is_busy or not self._response.status:
            return
        self._complete()
        if self._parser.should_keep_alive() and self.is_open and not self._is_uploading:
            self.read_on()
            self._pool.freed(self)
        else:
            self.end(None)

    def _complete(self) -> None:
        self._is_busy = False
        if self._timer is not None:
            self._timer.cancel()
        self._response.is_complete = True
        self._response.tell()
