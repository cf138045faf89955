"""The operator's pages: `/` the live page, `/live.json` its figures, `/report`, and `/metrics`.

All of them read the router's live totals, so their cost does not grow with the number of queries. The page is one file that loads
nothing from elsewhere. It contains no figures and so needs no token; where the service has tokens, it asks for one and sends it
along. A link cannot do that, so `/?page=report` fetches the report with the token and shows it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse, JSONResponse, Response

from coe.errors import InvalidInput
from coe.io.web.prometheus import CONTENT_TYPE
from coe.io.web.static_page import page
from coe.ledger.report.live.types import LiveView
from coe.ledger.report.types import Report
from coe.ledger.report.views.html import render_html
from coe.serving.http import protocol
from coe.serving.http.metrics import merged
from coe.serving.http.protocol import error_body, refused
from coe.serving.live_totals import LiveTotals

AllMetrics = Callable[[], Awaitable[Iterable[bytes]]]
FORMATS = ("json", "html")
"""Formats of `/report`."""
OWN_PORTS = range(30_000, 31_001)
"""Ports of which Ray Serve gives one to each router, behind the service's address."""


def mount(
    api: FastAPI,
    totals: Callable[[], LiveTotals],
    calls: Callable[[], Mapping[str, int]] = dict,
    all_metrics: AllMetrics | None = None,
) -> None:
    """Add the routes; `totals` gives the sums of the plan in service, `calls` the number of member calls by transport.

    all_metrics: gives the metrics of every router of the service; None where there is one.
    """
    html, policy = page("coe.serving.http")
    _, report_policy = page("coe.serving.http", allows_other_styles=True)
    headers = {"cache-control": "no-cache", "x-content-type-options": "nosniff"}

    async def live_page(request: Request) -> Response:
        """The live dashboard."""
        shows_report = request.query_params.get("page") == "report"
        rules = {"content-security-policy": report_policy if shows_report else policy}
        return HTMLResponse(html, headers=headers | rules)

    async def live_json(request: Request) -> Response:
        """The dashboard's data for the last minute, the last hour and the time since start."""
        body = (totals().own_view() if is_for_one(request) else totals().view()).model_dump_json()
        return Response(body, media_type="application/json", headers={"cache-control": "no-store"})

    async def metrics(request: Request) -> Response:
        """Prometheus metrics of all routers, or of a single router when scraped on its own port."""
        if all_metrics is None or is_for_one(request):
            text = totals().metrics(len(asyncio.all_tasks()), calls())
        else:
            text = merged(await all_metrics())
        return Response(text, headers={"content-type": CONTENT_TYPE})

    async def report(request: Request) -> Response:
        """The cost report since start, as JSON, or as HTML with `format=html` or if `Accept` lists HTML first."""
        default = "html" if _prefers_html(request.headers.get("accept", "")) else "json"
        wanted = request.query_params.get("format", default)
        if wanted not in FORMATS:
            mistake = refused("format", f"must be one of {', '.join(FORMATS)}", repr(wanted)[:60])
            return JSONResponse(error_body(mistake), status_code=422)
        try:
            result = totals().report()
        except InvalidInput as error:
            return JSONResponse(error_body(error), status_code=409)
        if wanted == "json":
            return Response(result.model_dump_json(), media_type="application/json")
        return HTMLResponse(await asyncio.to_thread(render_html, result))

    api.add_api_route("/", live_page, response_class=HTMLResponse)
    api.add_api_route("/live.json", live_json, response_model=LiveView)
    api.add_api_route("/metrics", metrics, responses=_text("Prometheus text format"))
    api.add_api_route(
        "/report",
        report,
        response_model=Report,
        responses={
            409: {
                "model": protocol.Refusal,
                "description": "No activity has been recorded yet",
            },
            422: {"model": protocol.Refusal, "description": "Invalid request"},
        },
        openapi_extra={
            "parameters": [{"name": "format", "in": "query", "required": False, "schema": {"enum": list(FORMATS)}}]
        },
    )


def _prefers_html(accept: str) -> bool:
    """True where HTML comes first among the types that a client accepts, as it does for browsers."""
    return accept.split(",")[0].split(";")[0].strip() in ("text/html", "application/xhtml+xml")


def _text(description: str) -> dict[int | str, dict[str, Any]]:
    return {200: {"description": description, "content": {"text/plain": {"schema": {"type": "string"}}}}}


def is_for_one(request: Request) -> bool:
    """True where a router was asked at its own port, and not at the service's address: who scrapes each router adds them up."""
    server = request.scope.get("server")
    port = None if server is None else server[1]
    return port in OWN_PORTS and request.headers.get("host", "").rpartition(":")[2] == str(port)
