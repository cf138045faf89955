"""Protection of a service on localhost, which has no tokens, from web pages and from forwarded requests.

All functions expect headers with lowercase names.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache

from coe.io.web.error_responses import Rejection

LOCAL_HOST = re.compile(r"(localhost|[\w.-]+\.localhost|127(\.\d+){3}|\[::1\])(:\d+)?", re.IGNORECASE)
"""Matches the `Host` header of a request to the client's own machine."""

MULTIPART = "multipart/form-data"
FORM_CONTENT_TYPES = ("text/plain", MULTIPART)
"""The content types with which an HTML form can send JSON to any URL."""

_ALLOW_REMOTE = "add `tokens` or `anyone: true` to `service.access`"
_LOOPBACK = re.compile(r"(::ffff:)?127(\.\d+){3}|::1|")


def web_page_rejection(method: str, headers: Mapping[str, str], *, accepts_uploads: bool = False) -> Rejection | None:
    """Return a rejection with status 403 or 415 if a web page or a proxy may have sent the request, or else None.

    With `accepts_uploads`, programs may send multipart forms.
    """
    # A proxy on this machine would make every remote client look local.
    if "forwarded" in headers or _is_remote(headers.get("x-forwarded-for", "")):
        return Rejection(403, f"without tokens, this service accepts no forwarded requests; {_ALLOW_REMOTE}", {})

    # A page whose domain resolves to this machine (DNS rebinding) has the right origin, but the wrong host.
    host = headers.get("host", "localhost")
    if not LOCAL_HOST.fullmatch(host):
        message = "without tokens, this service accepts only requests to localhost"
        return Rejection(403, f"{message}, got the host {host[:100]}", {})

    # Browsers send `Origin` with every request that could change something, and `Sec-Fetch-Site` with the others.
    origin = headers.get("origin")
    is_cross_origin = origin is not None and origin.partition("://")[2] != host
    is_cross_site = headers.get("sec-fetch-site", "none") not in ("none", "same-origin")
    if is_cross_origin or is_cross_site:
        return Rejection(403, "cross-origin requests are not allowed", {})

    content_type = headers.get("content-type", "").partition(";")[0].strip().lower()
    if accepts_uploads and content_type == MULTIPART and not is_from_browser(headers):
        return None

    # A form cannot send an `Authorization` header.
    if content_type in FORM_CONTENT_TYPES and method not in ("GET", "HEAD") and "authorization" not in headers:
        return Rejection(415, "send JSON as Content-Type: application/json", {})

    return None


@lru_cache(maxsize=64)
def _is_remote(forwarded_for: str) -> bool:
    """Return whether `X-Forwarded-For` names another machine. Ray Serve's own HAProxy adds the local address."""
    return not all(_LOOPBACK.fullmatch(address.strip()) for address in forwarded_for.split(","))


def is_from_browser(headers: Mapping[str, str]) -> bool:
    """Return whether a browser sent the request, rather than a program."""
    return "origin" in headers or "sec-fetch-mode" in headers or headers.get("user-agent", "").startswith("Mozilla/")
