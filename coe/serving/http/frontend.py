"""A router's interfaces for clients: HTTP, gRPC and Serve handles, with one access policy and optional tracing."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from fastapi import FastAPI, Response

from coe.io.web.access import AccessPolicy
from coe.io.web.access_log import access_logger
from coe.router.queries import Submit
from coe.serving.http.direct import DirectProtocol
from coe.serving.http.handle_api import HandleApi
from coe.serving.http.live_page import AllMetrics
from coe.serving.http.protocol import Service
from coe.serving.http.protocol_probe import tune_web_server
from coe.serving.http.serve_bypass import ServeBypass
from coe.serving.http.v2.rpc import V2Rpc
from coe.serving.http.web import application
from coe.serving.live_totals import LiveTotals
from coe.types import Plan

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer


class Frontend:
    """Turns the requests of all protocols into calls to one service.

    Args:
        service: The state and functions that the protocols share.
        count_queries: Adds queries and their cost to a team's share of the bill.
        all_metrics: Returns the metrics of every router; None if there can be only one.
        tracer: Creates a span for each request; None disables tracing.

    Attributes:
        rpc: The API for gRPC.
        handle_api: The API for Serve handles.
    """

    def __init__(
        self,
        service: Service,
        count_queries: Callable[[str, int, float | None], None],
        all_metrics: AllMetrics | None,
        tracer: Tracer | None,
    ) -> None:
        tune_web_server(DirectProtocol)

        self._service = service
        self._policy = AccessPolicy(service.access, time.monotonic, count_queries)
        self._all_metrics = all_metrics
        self._tracer = tracer
        self.rpc, self.handle_api = self._build_rpc_apis()

    def switch_to(self, plan: Plan, totals: LiveTotals) -> None:
        """Parse requests for a new plan, and show its totals."""
        self._service.plan = plan
        self._service.totals = totals
        if DirectProtocol.routes is not None:
            DirectProtocol.routes.parse_head.cache_clear()

    def install_ingress(self, submit: Submit) -> FastAPI:
        """Return the web application, and let this process's web server pass plain requests straight to `submit`."""
        direct_submit = submit if self._tracer is None else None  # spans need the ASGI middleware
        api = application(self._service, policy=self._policy, all_metrics=self._all_metrics, submit=direct_submit)

        if self._tracer is not None:
            from coe.serving.tracing import Traced

            api.entry = Traced(api.entry, tracer=self._tracer)

        bypass = ServeBypass(api.entry, api.direct_routes)
        api.entry = bypass
        DirectProtocol.routes = api.direct_routes
        DirectProtocol.bypass = bypass
        return api

    async def fetch_page(self, page: str, query: str, headers: Mapping[str, str]) -> Response:
        """Return a page of the dashboard without a web server."""
        from coe.serving.http.bound_pages import fetch_page  # imports httpx, which most routers never need

        return await fetch_page(self._pages, page, query, headers)

    @cached_property
    def _pages(self) -> FastAPI:
        return application(self._service, policy=self._policy, all_metrics=self._all_metrics)

    def _build_rpc_apis(self) -> tuple[V2Rpc, HandleApi]:
        access_log = access_logger() if self._service.access.access_log else None
        arguments = (self._service, self._policy, access_log, time.monotonic)
        if self._tracer is None:
            return V2Rpc(*arguments), HandleApi(*arguments)

        from coe.serving.tracing import TracedHandleApi, TracedRpc

        return TracedRpc(*arguments, tracer=self._tracer), TracedHandleApi(*arguments, tracer=self._tracer)
