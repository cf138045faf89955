"""Applies the rules of `coe.io.web.outgoing` to httpx, which otherwise has its own."""

from __future__ import annotations

import threading
from typing import Any

import httpx

from coe.io.web.outgoing import connect_timeout_s, proxy_for, tls_context


class OutgoingTransport(httpx.BaseTransport):
    """A transport that chooses the proxy for each server, also after a redirect.

    Args:
        options: Further arguments of `httpx.HTTPTransport`.
    """

    def __init__(self, **options: Any) -> None:
        self._options = options
        self._by_origin: dict[str, httpx.HTTPTransport] = {}
        self._lock = threading.Lock()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        timeouts_s = request.extensions["timeout"]
        request.extensions["timeout"] = timeouts_s | {"connect": connect_timeout_s(timeouts_s["connect"])}

        origin = f"{request.url.scheme}://{request.url.netloc.decode()}"
        with self._lock:
            if origin not in self._by_origin:
                self._by_origin[origin] = httpx.HTTPTransport(**connection_options(origin), **self._options)
        return self._by_origin[origin].handle_request(request)

    def close(self) -> None:
        for transport in list(self._by_origin.values()):
            transport.close()


def connection_options(url: str) -> dict[str, Any]:
    """Return the arguments of an httpx transport that connects only to the server of a URL."""
    if httpx.URL(url).scheme != "https":
        return {"verify": False}  # there is no certificate, and reading the authorities takes 30 ms

    tls = tls_context()
    if (proxy := proxy_for(url)) is None:
        return {"verify": tls}
    return {"verify": tls, "proxy": httpx.Proxy(proxy, ssl_context=tls if proxy.startswith("https:") else None)}
