"""The headers that are forwarded, in both directions; the operator's key never is."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import orjson

from coe.io.web.error_responses import openai_error
from coe.io.web.http_client import Header

ID, PROVIDERS_ID = b"x-request-id", b"x-provider-request-id"
"""The header with the id of a request here, and the one with that of the provider, which its support asks for."""
STOP: Header = (b"x-should-retry", b"false")
"""The header that keeps a client from trying again."""
_SENT = frozenset(
    {
        b"accept",
        b"anthropic-beta",
        b"anthropic-version",
        b"content-encoding",
        b"content-type",
        b"idempotency-key",
        b"openai-beta",
        b"range",
        b"user-agent",
    }
)
"""What a provider needs of a client's request. All else stays here: cookies, proxies' notes on users, keys of other services."""

_FOR_BROWSERS = frozenset(
    {
        b"access-control-allow-credentials",
        b"access-control-allow-headers",
        b"access-control-allow-methods",
        b"access-control-allow-origin",
        b"access-control-allow-private-network",
        b"access-control-expose-headers",
        b"access-control-max-age",
        b"clear-site-data",
        b"cross-origin-embedder-policy",
        b"cross-origin-opener-policy",
        b"cross-origin-resource-policy",
        b"nel",
        b"report-to",
        b"reporting-endpoints",
        b"set-cookie",
        b"strict-transport-security",
        b"timing-allow-origin",
    }
)
"""Headers of a provider's reply that hold for web pages at its own address. At ours they would open the gateway to any page."""
_HOP_BY_HOP = frozenset(
    {
        b"connection",
        b"keep-alive",
        b"proxy-authenticate",
        b"proxy-authorization",
        b"proxy-connection",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
    }
)
_NOT_ANSWERED = _HOP_BY_HOP | _FOR_BROWSERS | {b"date", b"server", b"alt-svc"}
"""Headers that our own web server sets, or that only hold for the provider's."""


def headers_for_provider(headers: Iterable[Header], also: Collection[bytes], *, keeps_length: bool) -> list[Header]:
    """The headers of a client's request that its provider gets.

    also: further names.
    keeps_length: the body is not changed.
    """
    return [
        header
        for header in headers
        if header[0] in _SENT or header[0] in also or (keeps_length and header[0] == b"content-length")
    ]


def forwarded_headers(headers: Sequence[Header], *, keeps_length: bool = False) -> list[Header]:
    """A provider's response headers, without those that do not hold for ours, and with its request id under another name.

    keeps_length: the body is not changed.
    """
    return [
        (PROVIDERS_ID if name == ID else name, value)
        for name, value in headers
        if name not in _NOT_ANSWERED and (keeps_length or name != b"content-length")
    ]


def without_key(status: int, body: bytes, key: str, model: str) -> bytes:
    """A provider's error for a client that must not learn the operator's key, or a part of it.

    Providers repeat the key that they refuse, with its middle left out.
    """
    if status != 401:
        return body.replace(key.encode("latin-1"), b"***")
    message = f"The provider of {model} rejected the gateway's API key. Contact the gateway's operator."
    return orjson.dumps(openai_error(message, status, code="invalid_api_key"))
