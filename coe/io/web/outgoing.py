"""The rules of all requests to models, services and files: the proxy, the trusted certificates and the time to connect.

`coe.io.web.http_client` applies them to aiohttp, and `coe.io.web.httpx_transport` to httpx.
"""

from __future__ import annotations

import os
import ssl
from ipaddress import ip_address
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import certifi

from coe.errors import InvalidInput, Problem

MAX_CONNECT_S = 10.0


def connect_timeout_s(timeout_s: float | None) -> float:
    """Return the time to wait for a connection, given the longest time without data."""
    return MAX_CONNECT_S if timeout_s is None else min(MAX_CONNECT_S, timeout_s)


def proxy_for(url: str) -> str | None:
    """Return the proxy for a URL from ``HTTPS_PROXY`` or ``ALL_PROXY``, or None to connect directly.

    Plain HTTP never takes a proxy, which could read its keys and inputs. Nor does a request to this machine.

    Raises:
        InvalidInput: The proxy speaks another protocol than HTTP.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    if parts.scheme != "https" or _is_this_machine(host) or proxy_bypass(f"{host}:{parts.port or 443}"):
        return None

    proxies = getproxies()
    kind = "https" if "https" in proxies else "all"
    if kind not in proxies:
        return None

    scheme, _, address = proxies[kind].rpartition("://")
    if scheme.lower() not in ("", "http", "https"):
        remedy = f"set HTTPS_PROXY to an HTTP proxy, or connect directly with NO_PROXY={host}"
        raise InvalidInput(Problem(f"{kind.upper()}_PROXY", "must be an HTTP proxy", scheme, remedy))
    return f"{scheme.lower() or 'http'}://{address}"


def tls_context() -> ssl.SSLContext:
    """Return a context that trusts the authorities of OpenSSL's settings, and Mozilla's unless the user names some."""
    context = ssl.create_default_context()
    if not (os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")):
        context.load_verify_locations(certifi.where())  # slim containers and Python's macOS installer have none

    # Like curl, accept a private authority whose certificate states no key usage.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _is_this_machine(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
