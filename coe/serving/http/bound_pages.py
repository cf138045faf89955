"""The pages of a cascade that is bound in the user's application, whose ingress passes on the requests for them."""

from __future__ import annotations

from collections.abc import Mapping

import httpx
from starlette.responses import Response
from starlette.types import ASGIApp

from coe.io.web.error_responses import error_response

PAGES = ("", "live.json", "report", "metrics", "plan", "healthz", "readyz")
_FORWARDED_HEADERS = ("accept", "authorization")


async def fetch_page(api: ASGIApp, page: str, query: str, headers: Mapping[str, str]) -> Response:
    """Return the response of a router's web application to a GET request for one of `PAGES`."""
    if page not in PAGES:
        return error_response("/", f"no such page; there are {', '.join(filter(None, PAGES))} and the dashboard", 404)

    forwarded = {
        name.encode(): value.encode("latin-1", "replace")  # httpx takes only ASCII as text
        for name, value in headers.items()
        if name.lower() in _FORWARDED_HEADERS
    }

    # The user's ingress decides which hosts and origins may call it.
    request = httpx.Request("GET", f"http://localhost/{page}", params=httpx.QueryParams(query), headers=forwarded)

    reply = await httpx.ASGITransport(api).handle_async_request(request)
    return Response(await reply.aread(), reply.status_code, dict(reply.headers))
