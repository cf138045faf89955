"""The gateway's own paths: `/` the live page, `/live.json` and `/metrics` its figures; and reports of people and applications.

    GET /live.json?month=2026-11&pairs=100                 another month than the latest; pairs to judge, by default 20

    POST /judgements {"pair": "...", "better": "first"}    which of two replies is better, chosen blind on the page
    POST /saving     {"route": "gpt-5.5", "task": "..."}    a proved task may save, where the route waits for a person
    POST /outcomes   {"id": "chatcmpl-...", "good": true}  an application says how good the reply with that id was

The page contains no figures and loads nothing from elsewhere. Figures and prompts need a token of the gateway, or its own
machine; a provider's key is not enough. A token shows and judges its team's own requests, that of an operator everybody's.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import parse_qs

import orjson

from coe.gateway.access.clients import Refused
from coe.gateway.access.own_keys import OwnKeys
from coe.gateway.access.permissions import PAGES, is_operator
from coe.gateway.exchange import Exchange
from coe.gateway.live_view import PAIRS_SHOWN, live_view, months_of
from coe.gateway.metrics import exposition
from coe.gateway.route_handler import RouteHandler
from coe.gateway.routes.money import team_of
from coe.gateway.routes.transitions import Change
from coe.gateway.service import GatewayService
from coe.io.web.error_responses import openai_error
from coe.io.web.prometheus import CONTENT_TYPE
from coe.io.web.static_page import page

MAX_BYTES = 10_000
NOT_WITH_A_KEY = "This endpoint requires a gateway token (create one with: coe token new)."
NOT_WITH_THIS_TOKEN = (
    "This endpoint requires a token with the operator role (create one with: coe token new --role operator)."
)


class Page:
    """The handler of all requests that are not for a model."""

    def __init__(
        self, service: GatewayService, own_keys: OwnKeys, spent_today: Callable[[], Mapping[str, float]] = dict
    ) -> None:
        """spent_today: gives each client's dollars of this day, where these are limited."""
        self._service, self._own_keys, self._spent_today = service, own_keys, spent_today
        html, policy = page("coe.gateway")
        self._html = html.encode()
        self._headers = [
            (b"content-type", b"text/html; charset=utf-8"),
            (b"content-security-policy", policy.encode()),
            (b"x-content-type-options", b"nosniff"),
        ]
        self.routes: dict[str, Callable[[Exchange], Awaitable[None]]] = {
            "GET /": self._show,
            "GET /healthz": self._live,
            "GET /readyz": self._live,
            "GET /health": self._live,
            "GET /live.json": self._figures,
            "GET /metrics": self._metrics,
            "POST /judgements": partial(self._take_report, take=self._judge),
            "POST /saving": partial(self._take_report, take=self._confirm),
            "POST /outcomes": partial(self._take_report, take=self._report),
        }

    async def answer(self, exchange: Exchange) -> bool:
        """Answer a request; False where it has none of these paths. Raises `Refused`."""
        path = exchange.path.removeprefix("/v1")
        handler = self.routes.get(f"{exchange.method} {path}")
        if handler is None:
            return False
        await handler(exchange)
        return True

    async def _show(self, exchange: Exchange) -> None:
        await exchange.answer(200, self._headers, self._html)

    async def _live(self, exchange: Exchange) -> None:
        await exchange.answer_json({"status": "ok"})

    async def _figures(self, exchange: Exchange) -> None:
        team, wanted = self._team(exchange), {k: v[-1] for k, v in parse_qs(exchange.query.decode("latin-1")).items()}
        months, month, pairs = months_of(self._service), wanted.get("month"), wanted.get("pairs", str(PAIRS_SHOWN))
        if month is not None and month not in months:
            known = ", ".join(months) or "none yet"
            raise Refused(f"month must be a month with requests: {known}; got {month[:20]}", 400, param="month")
        if not re.fullmatch("[0-9]{1,3}", pairs):
            raise Refused(f"pairs must be an integer from 0 to 999, got {pairs[:20]}", 400, param="pairs")
        spent = self._spent_today()
        await exchange.answer_json(live_view(self._service, team, month=month, pairs=int(pairs), spent_today=spent))

    async def _metrics(self, exchange: Exchange) -> None:
        text = exposition(self._service, self._team(exchange))
        await exchange.answer(200, [(b"content-type", CONTENT_TYPE.encode())], text)

    def _team(self, exchange: Exchange) -> str | None:
        """The team that asks, which gets and judges its own requests alone; None for an operator. Raises `Refused`."""
        client = self._service.clients.client(exchange.method, exchange.headers)
        path = exchange.path.removeprefix("/v1")
        if client.key is not None and (path != "/outcomes" or not self._own_keys.is_proved(client)):
            raise Refused(NOT_WITH_A_KEY)
        if is_operator(client, path, self._service.config.access.endpoints):
            return None
        if PAGES[f"{exchange.method} {path}"] == "operator":
            raise Refused(NOT_WITH_THIS_TOKEN, 403)
        return client.name

    async def _take_report(self, exchange: Exchange, take: Callable[[Mapping[str, Any], str | None], None]) -> None:
        """Pass a report's JSON to `take`, or answer with its mistakes."""
        team = self._team(exchange)
        body = await exchange.body(MAX_BYTES)
        try:
            take(orjson.loads(body), team)
        except (ValueError, KeyError, TypeError) as error:
            message = f"{exchange.path} expects {take.__doc__}, got {body[:200].decode(errors='replace')}"
            await exchange.answer_json(
                openai_error(message, 400, param=str(error.args[0]) if error.args else None), 400
            )
        else:
            await exchange.answer_json({"ok": True})

    def _judge(self, report: Mapping[str, Any], team: str | None) -> None:
        """{"pair": NAME, "better": "first" | "second" | "neither"}"""
        better = {"first": "first", "second": "second", "neither": "neither"}[report["better"]]
        for route in self._service.routes.values():
            pair = route.judge.waiting.get(report["pair"])
            if pair is not None and team in (None, team_of(pair.client)):
                del route.judge.waiting[pair.name]
                judgement = pair.judgement(better)  # type: ignore[arg-type]
                _change(route, route.state.judge(pair.request_id, pair.member, judgement, route.clock()))

    def _confirm(self, report: Mapping[str, Any], _team: str | None) -> None:
        """{"route": NAME, "task": NAME}"""
        route = self._service.routes[report["route"]]
        _change(route, route.state.confirm(report["task"], route.clock()))

    def _report(self, report: Mapping[str, Any], team: str | None) -> None:
        """{"id": REPLY_ID, "good": true | false}"""
        if not isinstance(report["id"], str) or not isinstance(report["good"], bool):
            raise TypeError("good")
        for route in self._service.routes.values():
            if "outcomes" in route.state.route.judges:
                _change(route, route.state.report(report["id"], report["good"], route.clock(), team))


def _change(route: RouteHandler, changes: list[Change]) -> None:
    for change in changes:
        route.shadow.log_change(change)
