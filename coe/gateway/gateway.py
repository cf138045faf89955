"""The gateway's ASGI application, which authenticates each request and dispatches it.

A request for a route's reply, in any of the three protocols, goes to that route's `RouteHandler`. The dashboard and
the list of models are answered here. Everything else is forwarded to a provider unchanged.
"""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any

import orjson

from coe.gateway.access import permissions
from coe.gateway.access.budget import Budget
from coe.gateway.access.clients import Client, Refused
from coe.gateway.access.headers import STOP, forwarded_headers
from coe.gateway.access.own_keys import OwnKeys
from coe.gateway.calls import OTHER, Unreachable
from coe.gateway.config import GatewayConfig
from coe.gateway.exchange import Exchange, Receive, Scope, Send
from coe.gateway.forwarding import (
    MAX_MODEL_NAME_LENGTH,
    UNKNOWN_PATH_STATUSES,
    Chat,
    billing_name,
    check_destination,
    forward,
    provider_request,
    read_body,
)
from coe.gateway.page import Page
from coe.gateway.protocols.anthropic import MESSAGES, estimated_tokens, is_foreign_error, is_own_error
from coe.gateway.protocols.base import CHAT_COMPLETIONS, Protocol
from coe.gateway.protocols.responses import RESPONSES
from coe.gateway.routes.money import PART
from coe.gateway.service import GatewayService
from coe.io.llm.bodies import object_in
from coe.io.web.access_log import access_logger, log_line
from coe.io.web.clock import now_s
from coe.io.web.error_responses import openai_error
from coe.io.web.http_client import NO_FILE, NO_PORT
from coe.io.web.request_context import SERVE_SENDS_ID, RequestContext, UniqueIds, choose_request_id

MAX_TEAM_NAME_LENGTH = 60
BROWSER_PATHS = frozenset({"/favicon.ico", "/robots.txt"})
"""Paths that browsers and crawlers request from any server. They are never forwarded."""
PROTOCOL_BY_PATH = {protocol.path: protocol for protocol in (CHAT_COMPLETIONS, MESSAGES, RESPONSES)}
NO_BUDGET: AbstractContextManager[None] = nullcontext()


class Gateway:
    """The gateway as an ASGI application. The arguments are those of `GatewayService`.

    Raises:
        InvalidInput: If the configuration cannot be served.
    """

    def __init__(self, config: GatewayConfig, proxy_connections: int | None = None) -> None:
        self._request_ids = UniqueIds()
        self.service = GatewayService(config, proxy_connections)
        self._own_keys = OwnKeys(self.service)
        self._budget = Budget(self.service)
        self._page = Page(self.service, self._own_keys, lambda: self._budget.spent_today)
        self._stored_responses = permissions.StoredReplies()
        self._access_log = access_logger() if config.access.access_log else None
        self._extra_headers = frozenset(name.encode() for name in config.access.headers)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI connection, and turn errors into responses in OpenAI's format."""
        if scope["type"] == "lifespan":
            await self._run_lifespan(receive, send)
            return
        if scope["type"] != "http":
            await send({"type": "websocket.close", "code": 1008, "reason": "WebSockets are not supported"})
            return

        self.service.start()
        exchange = Exchange(scope, receive, send)
        start_s = now_s()
        exchange.more_headers = self._extra_headers
        exchange_id = choose_request_id(exchange.headers.get("x-request-id"), next(self._request_ids))
        if SERVE_SENDS_ID not in scope.get("state", {}):
            exchange.request_id = exchange_id

        try:
            await self._handle(exchange)
        except Refused as error:
            headers = [(name.lower().encode(), value.encode()) for name, value in error.headers.items()]
            body = openai_error(str(error), error.status, error.param, error.code)
            await exchange.answer_json(body, error.status, headers)
        except orjson.JSONEncodeError:  # a request is encoded again if its model has another name at the provider
            await exchange.answer_json(openai_error("the request is nested too deeply", 400), 400)
        except Unreachable as error:
            status = _status_for(error)
            await exchange.answer_json(openai_error(str(error), status), status, [STOP] if error.is_final else [])
        except asyncio.CancelledError:
            if not exchange.client_is_gone:
                raise
        finally:
            exchange.close()
            if self._access_log is not None:
                context = RequestContext(exchange_id, exchange.client)
                duration_s = now_s() - start_s
                self._access_log.info(log_line(exchange.method, exchange.path, context, exchange.status, duration_s))

    async def _handle(self, exchange: Exchange) -> None:
        """Serve the dashboard, or authenticate the client and dispatch its request within its limits."""
        if ".." in exchange.path.split("/"):
            raise Refused("the path must not contain '..'", 400)
        if not exchange.path.startswith("/v1/chat") and await self._page.answer(exchange):
            return
        if exchange.path in BROWSER_PATHS:
            raise Refused("file not found", 404)

        # Budgets belong to the authenticated client, whichever team its request names.
        authenticated = self.service.clients.client(exchange.method, exchange.headers)
        client = authenticated
        if team := exchange.headers.get("x-coe-team"):
            client = replace(client, name=f"{client.name}{PART}{_decode_utf8(team)[:MAX_TEAM_NAME_LENGTH]}")
        if exchange.only_expensive:
            client = replace(client, only_expensive=True)
        exchange.client = client.name

        with self.service.capacity, self._budget.place(authenticated, exchange) if self._budget.is_set else NO_BUDGET:
            await self._dispatch(exchange, client)

    async def _dispatch(self, exchange: Exchange, client: Client) -> None:
        """Pass a request to the handler for its path."""
        path = exchange.path.removeprefix("/v1")
        is_post = exchange.method == "POST"
        model_listing = self._model_listing(path) if exchange.method == "GET" else None

        # A client's own API key must be accepted by its provider before it gives access to anything else.
        if not self._own_keys.is_proved(client):
            if model_listing is None:
                await self._own_keys.answer(exchange, client)
                return
            await self._own_keys.check(client)

        if model_listing is not None:
            await exchange.answer_json(model_listing)
        elif is_post and path in PROTOCOL_BY_PATH:
            await self._answer_chat(exchange, client, PROTOCOL_BY_PATH[path])
        elif is_post and path == "/messages/count_tokens" and await self._is_for_configured_model(exchange):
            await self._count_tokens(exchange, client)
        else:
            await self._forward(exchange, client)

    async def _answer_chat(self, exchange: Exchange, client: Client, protocol: Protocol) -> None:
        """Answer a request for a reply through its route, or directly from the model that it names."""
        body = await exchange.body(self.service.config.access.max_body_bytes)
        request = object_in(body)
        name = str(request.get("model"))
        route = self.service.routes.get(name)
        model = self.service.model(name)

        # Without a route, the only translation is that of Anthropic's protocol for a model in coe.yaml.
        if route is None and (protocol is RESPONSES or (protocol is MESSAGES and model is None)):
            await self._forward(exchange, client)
            return

        exchange.translation = protocol.translation(request)
        check_destination(request, self.service.config.models)
        arrival_s = (route or self.service.default).clock()
        chat = Chat.parse(exchange, client, protocol, body, request, arrival_s)

        if route is not None:
            if client.key is None:
                self._guard_stored_responses(exchange, client, request)
            await route.answer(chat)
        elif model is not None:
            await self.service.default.forward(chat, model, self.service.key_for(model, client))
        else:
            route = self.service.default_for(name)
            await route.forward(chat, route.expensive, client.key, billing_name(request, self.service.config.models))

    async def _forward(self, exchange: Exchange, client: Client) -> None:
        """Forward a request that no route compares, if the client has permission for its endpoint."""
        path = exchange.path.removeprefix("/v1")
        open_endpoints = self.service.config.access.endpoints
        is_clients_response = self._stored_responses.is_own(client, path)
        if client.key is None and not is_clients_response:
            permissions.check(client, exchange.method, path, open_endpoints)

        body, request = await read_body(exchange, self.service.config.access.max_body_bytes)
        check_destination(request, self.service.config.models)

        # Find the model, and the key that pays for it.
        name = str(request.get("model") or exchange.deployment or self._stored_responses.model_at(path) or OTHER)
        route = self.service.routes.get(name)
        model = self.service.model(name)
        key = client.key
        if route is not None:
            model = route.expensive
            exchange.route = name
        elif model is not None:
            key = self.service.key_for(model, client)

        # A client with its own key may end up using the operator's, and then needs permission too.
        if key is None:
            if not is_clients_response:
                permissions.check(client, exchange.method, path, open_endpoints)
            self._guard_stored_responses(exchange, client, request)

        price_of = None
        if model is None:
            price_of = billing_name(request, self.service.config.models)
        elif isinstance(body, bytes) and "model" in request:
            body = model.request_body(body, request, is_chat=False)
        outgoing = provider_request(
            exchange, body, model=price_of, with_account=key is not None, requested_model=request.get("model")
        )

        try:
            await forward(exchange, model or self.service.default_for(name).expensive, outgoing, key)
        finally:
            if route is not None and exchange.calls:
                endpoint = path if f"{exchange.method} {path}" in permissions.MODELS else "other endpoints"
                route.record_passed_on(exchange.calls[-1], client, f"go to {endpoint}")

    def _guard_stored_responses(self, exchange: Exchange, client: Client, request: dict[str, Any]) -> None:
        """Deny a team access to other teams' responses in the operator's account, and record who owns a new one."""
        path = exchange.path.removeprefix("/v1")
        if not path.startswith(RESPONSES.path):
            return

        if not permissions.is_operator(client, path, self.service.config.access.endpoints):
            self._stored_responses.check(client, request)
        if path == RESPONSES.path:
            model_name = str(request.get("model"))[:MAX_MODEL_NAME_LENGTH]
            exchange.on_beginning = partial(self._stored_responses.add, client, model_name)

    async def _is_for_configured_model(self, exchange: Exchange) -> bool:
        """Return whether the request names a route or a model in coe.yaml."""
        body = await exchange.body(self.service.config.access.max_body_bytes)
        name = str(object_in(body).get("model"))
        return name in self.service.routes or self.service.model(name) is not None

    async def _count_tokens(self, exchange: Exchange, client: Client) -> None:
        """Answer with a message's token count from its model's server, or with an estimate if that cannot count."""
        body = await exchange.body(self.service.config.access.max_body_bytes)
        request = object_in(body)
        name = str(request.get("model"))

        model = self.service.model(name)
        key = client.key if model is None else self.service.key_for(model, client)
        if name in self.service.routes:
            model = self.service.routes[name].expensive
        assert model is not None

        if model.messages_api:
            body = model.request_body(body, request, is_chat=False)
            reply = await model.send(provider_request(exchange, body, model=None, with_account=key is not None), key)
            if reply.status == 200:
                is_answer = b'"input_tokens"' in reply.body
            elif model.messages_api.has_worked or is_own_error(reply.body):
                is_answer = reply.status not in UNKNOWN_PATH_STATUSES
            else:
                is_answer = not is_foreign_error(reply.status, reply.body)
            if is_answer:
                await exchange.answer(reply.status, forwarded_headers(reply.headers), reply.body)
                return
        await exchange.answer_json({"input_tokens": estimated_tokens(request)})

    def _model_listing(self, path: str) -> dict[str, Any] | None:
        """Return the response to a GET request for `/models` or `/models/ROUTE`, or None for any other path."""
        if path == "/models":
            return {"object": "list", "data": [_model_object(name) for name in self.service.routes]}

        name = path.removeprefix("/models/")
        if path.startswith("/models/") and name in self.service.routes:
            return _model_object(name)
        return None

    async def _run_lifespan(self, receive: Receive, send: Send) -> None:
        """Acknowledge the web server's startup, and close the service at its shutdown."""
        await receive()
        await send({"type": "lifespan.startup.complete"})

        await receive()
        await self.service.close()
        await self._own_keys.close()
        await send({"type": "lifespan.shutdown.complete"})


def _status_for(error: Unreachable) -> int:
    if error.timed_out:
        return 504
    if error.why in (NO_FILE, NO_PORT):  # the gateway itself has run out of sockets
        return 503
    return 502


def _decode_utf8(header: str) -> str:
    """Reinterpret a header value as UTF-8 if it is valid. Headers are read as Latin-1, but most clients send UTF-8."""
    try:
        return header.encode("latin-1").decode("utf-8")
    except UnicodeError:
        return header


def _model_object(route: str) -> dict[str, Any]:
    """Describe a route as one of OpenAI's model objects. Clients require a creation time, which a route lacks."""
    return {"id": route, "object": "model", "created": 0, "owned_by": "coe"}
