"""The way to a server past a company's proxy, where ``HTTPS_PROXY`` names one: a tunnel, through which the proxy sees nothing."""

from __future__ import annotations

import asyncio
import base64
import socket
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

MAX_BYTES = 2**16


def proxy_of(host: str) -> SplitResult | None:
    """The proxy for HTTPS to a host; None where there is none, or `NO_PROXY` names the host."""
    named = getproxies().get("https")
    if not named or proxy_bypass(host):
        return None
    return urlsplit(named if "://" in named else f"http://{named}")


async def tunnel(proxy: SplitResult, host: str, port: int) -> socket.socket:
    """A connection to a server through a proxy, for TLS to begin on. Raises `OSError` with the reason where there is none."""
    where = f"the proxy {proxy.hostname}"
    if proxy.scheme != "http" or not proxy.hostname:
        raise OSError(f"HTTPS_PROXY must have the form http://proxy:3128, but begins with {proxy.scheme}://")
    try:
        found = await asyncio.to_thread(socket.create_connection, (proxy.hostname, proxy.port or 80), 10.0)
    except OSError as error:
        raise OSError(f"{where} cannot be reached: {error}") from None
    found.setblocking(False)
    try:
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(found, _request(proxy, f"[{host}]:{port}" if ":" in host else f"{host}:{port}"))
        reply = b""
        while b"\r\n\r\n" not in reply:
            part = await loop.sock_recv(found, MAX_BYTES)
            if not part or len(reply) > MAX_BYTES:
                raise OSError(f"{where} sent an invalid response")
            reply += part
        _, _, status = reply.partition(b"\r\n")[0].partition(b" ")
        if not status.startswith(b"2"):
            raise OSError(f"{where} rejected the connection: {status.decode('latin-1')[:100]}")
    except BaseException:
        found.close()
        raise
    return found


def _request(proxy: SplitResult, server: str) -> bytes:
    lines = [f"CONNECT {server} HTTP/1.1", f"Host: {server}"]
    if proxy.username is not None:
        user = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(user.encode()).decode()}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1")
