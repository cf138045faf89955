"""The HTTP client of the gateway and of load tests: aiohttp, with errors that say whether a request may be billed.

It follows no redirects, keeps no cookies and decodes nothing. It takes the proxy from `coe.io.web.outgoing`, since
aiohttp would also read ``.netrc``, and add the operator's credentials to clients' requests.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterable, AsyncIterator, Sequence
from contextlib import suppress
from weakref import WeakSet

import aiohttp
from yarl import URL

from coe.io.web.outgoing import connect_timeout_s, proxy_for, tls_context

Header = tuple[bytes, bytes]

IDLE_S = 50.0
"""The time after which an idle connection is closed. Most servers and load balancers close theirs after 60 s."""
MAX_HEADER_BYTES = 2**16

# The messages of `ConnectionLost` for which the server is not to blame.
NO_FILE = "no connection: this process has reached its limit of open files (ulimit -n)"
NO_PORT = "no connection: this machine has run out of ephemeral ports for that address (net.ipv4.ip_local_port_range)"
_OWN_FAULTS = {errno.EMFILE: NO_FILE, errno.ENFILE: NO_FILE, errno.EADDRNOTAVAIL: NO_PORT}

_FAILURES = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError)


class ConnectionLost(Exception):
    """There is no response, or only a part of one.

    Attributes:
        may_have_arrived: Whether the server may have read the request, and so may bill it.
    """

    def __init__(self, says: str, *, may_have_arrived: bool = True) -> None:
        super().__init__(says)
        self.may_have_arrived = may_have_arrived


class TimedOut(ConnectionLost):
    """The server sent nothing for too long."""


class Response:
    """A response whose head has arrived. Its methods raise `ConnectionLost`. Read it to its end, or `close` it."""

    def __init__(self, response: aiohttp.ClientResponse, timeout_s: float) -> None:
        self.status = response.status
        self._response = response
        self._timeout_s = timeout_s

    @property
    def headers(self) -> list[Header]:
        """The headers, with their names in lowercase."""
        return [(name.lower(), value) for name, value in self._response.raw_headers]

    async def next_chunk(self) -> bytes:
        """Return the next piece of the body as it arrives, which is empty after the last."""
        try:
            return await self._response.content.readany()
        except _FAILURES as error:
            if received := _received_before(error, self._response.content):
                return received
            raise _broken_exchange(error, self._timeout_s) from None

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while chunk := await self.next_chunk():
            yield chunk

    async def read(self) -> bytes:
        """Return the rest of the body."""
        try:
            return await self._response.content.read()
        except _FAILURES as error:
            raise _broken_exchange(error, self._timeout_s) from None

    def close(self) -> None:
        """Drop the rest of the body, if there is any. The server then sees that its client has left."""
        self._response.close()


class HttpConnectionPool:
    """The connections to one server, one for each request in flight.

    Args:
        origin: Such as ``https://api.openai.com``. A path in it is ignored.
        idle_s: The time after which an idle connection is closed.
    """

    def __init__(self, origin: str, idle_s: float = IDLE_S) -> None:
        url = URL(origin)
        if url.scheme not in ("http", "https") or not url.host:
            raise ValueError(f"{origin!r} is not an http or https URL")

        self._origin = url.origin()
        self._idle_s = idle_s
        self._proxy = URL(proxy) if (proxy := proxy_for(origin)) else None
        self._has_connected = False
        self._session: aiohttp.ClientSession | None = None
        self._unfinished: WeakSet[aiohttp.ClientResponse] = WeakSet()
        self._closing: asyncio.Task[None] | None = None

    async def request(
        self,
        method: bytes,
        target: bytes,
        headers: Sequence[Header],
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        timeout_s: float,
    ) -> Response:
        """Send a request, and return when the head of its response has arrived. A POST is never repeated.

        Args:
            method: Such as ``POST``.
            target: The path and query, which are sent as they are.
            headers: The headers without ``host``. They may have ``content-length`` for a body that is iterated over.
            body: The body, or its pieces as they arrive.
            timeout_s: The longest time without data, before the response and within it.

        Raises:
            ConnectionLost: There is no response.
        """
        if self._session is None or self._session.closed:
            self._session = self._open_session()
        session = self._session

        connect_s = connect_timeout_s(timeout_s)
        deadline = asyncio.timeout(connect_s + timeout_s)  # `sock_read` starts only after the upload
        upload = None if isinstance(body, bytes) else _Upload(body, deadline, timeout_s)
        try:
            async with deadline:
                response = await session.request(
                    method.decode(),
                    URL(f"{self._origin}{target.decode('latin-1')}", encoded=True),
                    headers=[(name.decode(), value.decode(errors="replace")) for name, value in headers],
                    data=upload or body or None,
                    allow_redirects=False,
                    proxy=self._proxy,
                    timeout=aiohttp.ClientTimeout(connect=connect_s, sock_read=timeout_s),
                )
        except aiohttp.ConnectionTimeoutError:
            raise TimedOut(f"no connection within {connect_s:g} s", may_have_arrived=False) from None
        except (aiohttp.ClientConnectorError, aiohttp.ClientHttpProxyError) as error:
            raise ConnectionLost(self._why_unconnected(error), may_have_arrived=False) from None
        except _FAILURES as error:
            if upload is not None and upload.error is not None:
                raise upload.error from None
            raise _broken_exchange(error, timeout_s) from None

        if session.closed:  # just after the head arrived
            response.close()
        elif not response.content.is_eof():
            self._unfinished.add(response)

        self._has_connected = True
        return Response(response, timeout_s)

    async def close(self) -> None:
        """Close all connections, even those in use. Their readers get what has arrived, and then `ConnectionLost`."""
        for response in list(self._unfinished):  # closing the session would not wake their readers
            response.close()
        if self._session is not None:
            await self._session.close()

    def close_soon(self) -> None:
        """Begin to close all connections, without waiting."""
        if self._session is not None:
            self._closing = asyncio.create_task(self.close())

    def _open_session(self) -> aiohttp.ClientSession:
        """Create the session, which needs the event loop of its requests."""
        tls = tls_context() if self._origin.scheme == "https" else True
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=self._idle_s, ssl=tls),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers={"accept-encoding": "identity"},
            skip_auto_headers=("accept", "content-type", "user-agent"),
            auto_decompress=False,
            max_field_size=MAX_HEADER_BYTES,
        )

    def _why_unconnected(self, error: aiohttp.ClientConnectorError | aiohttp.ClientHttpProxyError) -> str:
        proxy = f"the proxy {self._proxy and self._proxy.host}"
        if isinstance(error, aiohttp.ClientHttpProxyError):
            return f"no connection: {proxy} rejected the connection: {error.status} {error.message}"
        if isinstance(error, aiohttp.ClientProxyConnectionError):
            return f"no connection: {proxy} cannot be reached: {error.os_error}"

        cause = error.os_error
        is_unusable_address = cause.errno == errno.EADDRNOTAVAIL and not self._has_connected
        if cause.errno in _OWN_FAULTS and not is_unusable_address:
            return _OWN_FAULTS[cause.errno]
        return f"no connection: {cause.strerror or cause}"


class _Upload:
    """A request body that is still arriving. Each of its pieces postpones the deadline of the response.

    Attributes:
        error: What the body's source has raised, which aiohttp would report as a fault of the connection.
    """

    def __init__(self, body: AsyncIterable[bytes], deadline: asyncio.Timeout, timeout_s: float) -> None:
        self.error: BaseException | None = None
        self._body = body
        self._deadline = deadline
        self._timeout_s = timeout_s

    async def __aiter__(self) -> AsyncIterator[bytes]:
        try:
            async for chunk in self._body:
                self._expire_in(self._timeout_s)
                yield chunk
        except (Exception, asyncio.CancelledError) as error:
            task = asyncio.current_task()
            if task is not None and not task.cancelling():  # aiohttp cancels the upload if the connection breaks
                self.error = error
                self._expire_in(0.0)
            raise

    def _expire_in(self, seconds: float) -> None:
        with suppress(RuntimeError):  # the server has responded early
            self._deadline.reschedule(asyncio.get_running_loop().time() + seconds)


def _received_before(error: Exception, content: aiohttp.StreamReader) -> bytes:
    """Return the data that a broken response still holds. aiohttp hands out none of it while the error is set."""
    content.set_exception(None)  # type: ignore[arg-type]
    try:
        return content.read_nowait()
    finally:
        content.set_exception(error)


def _broken_exchange(error: Exception, timeout_s: float) -> ConnectionLost:
    if isinstance(error, TimeoutError):
        return TimedOut(f"no data received for {timeout_s:g} s")
    if isinstance(error, aiohttp.ClientResponseError | aiohttp.http.HttpProcessingError):
        return ConnectionLost(f"invalid HTTP response: {error.message}")
    return ConnectionLost("the connection was closed")
