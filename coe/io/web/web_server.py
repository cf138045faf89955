"""Settings of uvicorn and of Python's garbage collector for routers and gateways.

uvicorn writes the head of a response and its body one after the other, and uvloop sends each at once: two system calls and two
packets, each of which also wakes the proxy in front. A router's responses are short, so this is a good part of its work.
"""

from __future__ import annotations

import asyncio
import gc
import os
from typing import Any

ALLOCATIONS = 20_000
"""New objects between two collections of the youngest generation; more than a few hundred requests in flight need."""


class BufferedTransport:
    """A transport that combines all writes of one turn of the event loop. Otherwise it behaves like the original."""

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport = transport
        self._loop = loop
        self._held: list[bytes] = []

    def write(self, data: bytes) -> None:
        """Send the data together with other writes of this turn of the event loop."""
        if not self._held:
            self._loop.call_soon(self._send)
        self._held.append(data)

    def close(self) -> None:
        """Close after sending the buffered data."""
        self._send()
        self._transport.close()

    def _send(self) -> None:
        held, self._held = self._held, []
        if held and not self._transport.is_closing():
            self._transport.writelines(held)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


BODY_S = 30.0
"""Seconds in which a body must arrive: a slow sender occupies one of the connections."""
BODY_IS_WHOLE = "body_is_whole"
"""Key in a request's `state`, which is there once all of its body has arrived: then nobody has to watch the time."""


TRUSTED_ENV = "FORWARDED_ALLOW_IPS"
"""uvicorn's variable for the proxies whose `X-Forwarded-For` it trusts."""


def tune_process() -> None:
    """Configure this process and the uvicorn servers that it starts from now on, unless these have other settings.

    `X-Forwarded-For` is not trusted: Serve's proxy passes on any value, with which a client
    could pretend to be a new one each time and so avoid its rate limit.

    Garbage is collected less often: Python's 700 new objects are a handful of requests, and each collection visits all living
    ones. With 128 clients that took a tenth of the router's processor time.
    """
    os.environ.setdefault(TRUSTED_ENV, "")
    gc.set_threshold(ALLOCATIONS, *gc.get_threshold()[1:])
