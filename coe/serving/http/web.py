"""The router's web application: all protocols, behind the access middleware. Independent of Ray."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import Response
from starlette.exceptions import HTTPException
from starlette.types import ASGIApp, Receive, Scope, Send

import coe
from coe.io.web.access import OPEN_PATHS, AccessMiddleware, AccessPolicy
from coe.io.web.access_log import access_logger
from coe.io.web.error_responses import error_response
from coe.io.web.request_context import path_of
from coe.router.queries import Submit
from coe.serving.http import hugging_face_api, live_page, openai_api, predict_api
from coe.serving.http.byte_budget import ByteBudget, Claim
from coe.serving.http.direct_routes import DirectRoutes
from coe.serving.http.image_items import PictureReader
from coe.serving.http.protocol import CLAIM, FastRoutes, Handler, Service
from coe.serving.http.request_codecs import FAULT, Form
from coe.serving.http.v2 import api as v2_api
from coe.serving.live_totals import LiveTotals


def application(
    service: Service,
    *,
    log: logging.Logger | None = None,
    clock: Callable[[], float] = time.monotonic,
    policy: AccessPolicy | None = None,
    all_metrics: live_page.AllMetrics | None = None,
    submit: Submit | None = None,
) -> Application:
    """The web application of a service. Raises `InvalidInput` where its tokens cannot be read.

    log: destination of the access log, if there is one; standard error by default.   policy: an access policy shared with other
    protocols; by default a new one.   all_metrics: gives those of every router, where there are several.   submit: the
    service's `ask` by callbacks, for `direct_routes`.
    """
    access = service.access
    api = Application(
        title="coe",
        version=coe.__version__,
        description="A cascade of ensembles behind one endpoint.",
        docs_url=None,
        redoc_url=None,
    )
    predict, infer = predict_api.mount(api, service), v2_api.mount(api, service)
    openai_api.mount(api, service)
    classify = hugging_face_api.mount(api, service)
    if service.totals is not None:
        live_page.mount(api, lambda: _totals_of(service), service.calls, all_metrics)
    api.add_exception_handler(HTTPException, _framework_error)
    api.add_exception_handler(Exception, _server_error)
    sink = (log or access_logger()) if access.access_log else None
    fast_apis = (predict, infer, classify)

    def fast_route(path: str) -> Handler | None:
        return next(filter(None, (own.fast_route(path) for own in fast_apis)), None)

    def form(path: str, request: Request) -> Form[Any] | None:
        return next((own.form(request) for own in fast_apis if own.fast_route(path)), None)

    api.fast_routes = fast_route
    api.budget = service.budget
    api.entry = guard = AccessMiddleware(
        api.answer,
        policy=policy or AccessPolicy(access, clock),
        log=sink,
        clock=clock,
        accepts_uploads=PictureReader.of(service.plan.pool) is not None,
    )
    api.direct_routes = None if submit is None else DirectRoutes(service, submit, guard, form)
    if access.tokens is not None:
        _demand_tokens(api)
    return api


class Application(FastAPI):
    """FastAPI behind our middleware, with a shorter path to the routes with most of the load.

    FastAPI describes all routes and handles most. Its own handling of a request costs more processor time than all that the
    router does for a query, so `fast_routes` are looked up by their plain paths.
    """

    entry: ASGIApp
    """The outermost middleware; the innermost calls `answer`."""
    fast_routes: FastRoutes
    budget: ByteBudget
    direct_routes: DirectRoutes | None
    """The same routes for a `DirectProtocol`."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request, starting with the middleware."""
        await self.entry(scope, receive, send)

    async def answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request, which holds its part of the budget meanwhile."""
        claim = scope.setdefault("state", {})[CLAIM] = Claim(self.budget)
        try:
            await self._dispatch(scope, receive, send)
        finally:
            claim.release()

    async def _dispatch(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request by its fast route, or else with FastAPI. Exceptions are raised to the server, which logs them.

        HEAD is answered as GET: the server leaves out the body.
        """
        if scope["type"] == "http" and scope["method"] == "HEAD":
            scope = {**scope, "method": "GET"}
        handler = self.fast_routes(path_of(scope)) if scope["type"] == "http" and scope["method"] == "POST" else None
        if handler is None:
            await super().__call__(scope, receive, send)
            return
        request = Request(scope, receive)
        try:
            response = await handler(request)
        except Exception as error:
            await (await _server_error(request, error))(scope, receive, send)
            raise
        await response(scope, receive, send)


def _totals_of(service: Service) -> LiveTotals:
    assert service.totals is not None
    return service.totals


async def _framework_error(request: Request, error: Exception) -> Response:
    """404 and 405 in the same form as other errors."""
    assert isinstance(error, HTTPException)
    return error_response(path_of(request.scope), error.detail, error.status_code, error.headers)


async def _server_error(request: Request, _error: Exception) -> Response:
    """500 without details, which are in the router's log."""
    return error_response(path_of(request.scope), FAULT, 500)


def _demand_tokens(api: FastAPI) -> None:
    """Declare in the OpenAPI document that all but the health endpoints need a token."""
    plain = api.openapi

    def with_tokens() -> dict[str, Any]:
        document = plain()
        document["components"]["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
        document["security"] = [{"token": []}]
        for path in OPEN_PATHS & document["paths"].keys():
            document["paths"][path].get("get", {})["security"] = []
        return document

    api.openapi = with_tokens  # type: ignore[method-assign]  # FastAPI's documented way to extend it
