"""One route in service: it decides how a chat completion is answered, has the models asked, and sends one of the replies.

`coe.gateway.routes.state` decides, `asking` asks, and `learning` compares the replies after the client has one.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Mapping
from dataclasses import replace

import orjson

from coe.gateway.access.clients import Client, ClientList
from coe.gateway.access.headers import forwarded_headers
from coe.gateway.asking import Chat, Replies, RouteModels, id_of
from coe.gateway.calls import CHEAP, EXPENSIVE, OTHER, ProviderReply, Unreachable, total_usd
from coe.gateway.exchange import Exchange
from coe.gateway.forwarding import Json, cost_header, forward_chat, send_stream
from coe.gateway.judges import Judge, judge_for
from coe.gateway.providers import Provider
from coe.gateway.routes.answers import is_whole
from coe.gateway.routes.money import PART
from coe.gateway.routes.routing import Routing
from coe.gateway.routes.state import RouteState, as_shared
from coe.gateway.routes.tasks import OUTDATED
from coe.gateway.shadow import Learning
from coe.llm.streams import as_openai_writes, as_stream, assembled
from coe.types import ABSTAINED, MISSING_VOTE
from coe.types.records import Answer, Record
from coe.web.clock import now_s

log = logging.getLogger("coe.gateway")

TOO_MANY, SERVER_ERRORS = 429, 500
"""Statuses for which no client is to blame: this one, and all from the other one on."""
RATE_AFTER_S = 3600.0
"""Seconds of traffic from which a month may be forecast."""


class ServedRoute:
    """The handler of one route's chat completions. It is the only owner of the route's state."""

    def __init__(
        self,
        state: RouteState,
        models: Mapping[str, Provider],
        clients: ClientList,
        judge: Judge,
        record: Callable[[Record], None],
        *,
        chance: Callable[[], float] = random.random,
        clock: Callable[[], float] = now_s,
    ) -> None:
        """models: those of the route, by name."""
        self.state, self.judge, self.clock, self.chance = state, judge, clock, chance
        self._route, self._configured_s, self._price = state.route, state.configured_s, state.bill.price
        self.expensive = models[state.route.expensive]
        self._models = RouteModels(models, state.route.expensive)
        judges = {state.route.judge: judge}
        for name in state.route.judges - {state.route.judge}:
            judges[name] = judge_for(name, models)
            judges[name].waiting = judge.waiting
        self.learning = Learning(state, self._models, judges, clock)
        self._clients, self._record = clients, record
        self._since_s, self._before = clock(), dict(state.requests)
        self._answering = 0

    async def answer(self, exchange: Exchange, client: Client, body: bytes, request: Json) -> None:
        """Answer a chat completion. request: the object in the body."""
        exchange.route = self._route.name
        self._answering += 1
        try:
            chat = Chat(exchange, client, body, request, self.clock())
            routing = self._routing_for(chat)
            if routing.action == "ask_first":
                await self._ask_first(chat, routing)
            else:
                await self._forward(chat, routing)
        except Unreachable:
            self.state.pay_failed(self.clock(), client.name)
            raise
        finally:
            self._answering -= 1
        if exchange.status == TOO_MANY or exchange.status >= SERVER_ERRORS:
            self.state.pay_failed(self.clock(), client.name)

    def _routing_for(self, chat: Chat) -> Routing:
        """The way in which the request is answered: by the expensive model where deciding fails."""
        client = chat.client
        if self.state.route is not self._route:
            self.state.count("", ())
            return Routing("forward", reason=OUTDATED)
        try:
            team = client.name.partition(PART)[2]
            routing = self.state.routing_for(
                chat.request, chat.arrival_s, self.chance(), only_expensive=client.only_expensive, team=team
            )
        except Exception:  # a fault in this optional part must not keep a request from its answer
            log.exception("route %s passes a request on", self.state.route.name)
            return Routing("forward")
        if routing.action != "ask_first":
            return routing
        may_save = self._clients.is_accepted(client, self.expensive.origins)
        return routing if may_save and self._models.can_agree(routing) else replace(routing, action="forward")

    # --- Answered by the expensive model ----------------------------------------------------------------------------------

    async def _forward(self, chat: Chat, routing: Routing) -> None:
        """Forward the request to the expensive model; where it is watched, ask the cheap ones afterwards."""
        is_watched, reply = False, None
        try:
            reply = await self._ask_expensive(chat)
            await self._send(chat, self.expensive, reply)
            can_watch = routing.action == "watch" and reply.data is not None and is_whole(reply.data)
            is_watched = can_watch and self.learning.start(self.learning.watch(chat, routing, reply))
        finally:  # also where the client has gone, or the reply broke off
            if chat.exchange.calls:
                call = chat.exchange.calls[-1]
                self.state.pay_forwarded(call.usd, chat.arrival_s, call.tokens, chat.client.name)
                if not is_watched:
                    self.learning.listen(routing, reply, call.usd)

    async def _ask_expensive(self, chat: Chat) -> ProviderReply:
        """The expensive model's reply, or the beginning of its stream."""
        reply = await forward_chat(chat.exchange, self.expensive, chat.body, chat.request, chat.client.key)
        if reply.is_good:
            self._clients.accept(chat.client, self.expensive.origins)
        return reply

    async def forward(
        self, exchange: Exchange, client: Client, body: bytes, request: Json, model: Provider | None, key: str | None
    ) -> None:
        """Answer a request for a model without a route.

        model: the one of the config that it names; None for the expensive one's provider.
        key: the client's, if that is sent.
        """
        price_of = str(request.get("model") or OTHER) if model is None else None
        model = model or self.expensive
        reply = await forward_chat(exchange, model, body, request, key, price_of)
        if key is not None and reply.is_good:
            self._clients.accept(client, model.origins)
        await self._send(Chat(exchange, client, body, request, self.clock()), model, reply)

    async def _send(self, chat: Chat, model: Provider, reply: ProviderReply) -> None:
        """Send a model's reply to the client, a stream as it arrives, and record the answer."""
        exchange, headers = chat.exchange, forwarded_headers(reply.headers)
        if model is self.expensive:
            headers.append((b"x-coe-tier", b"2"))
        try:
            if reply.rest is not None:
                reply.data = assembled(await send_stream(exchange, model, reply, headers))
            else:
                headers += cost_header(total_usd(exchange.calls))
                await exchange.answer(reply.status, headers, reply.body)
        finally:
            is_answer, at_s = reply.data is not None, self.clock()
            if is_answer and reply.call.model == self.expensive.name:
                self._models.record_time(at_s - reply.call.start_s)
            self._record(
                Answer(
                    id_of(reply.data),
                    chat.arrival_s,
                    at_s,
                    tier=EXPENSIVE,
                    answer=0 if is_answer else MISSING_VOTE,
                    score=1.0,
                    degraded=False,
                    status="ok" if reply.data else "failed",
                )
            )

    # --- Answered by cheap models that agree ------------------------------------------------------------------------------

    async def _ask_first(self, chat: Chat, routing: Routing) -> None:
        """Ask the cheap models together, and the expensive one where they do not agree in time."""
        start = asyncio.get_running_loop().create_task
        cheap = [start(self.learning.ask_cheap(name, chat, routing, is_extra=False)) for name in routing.ask]
        expensive: asyncio.Task[ProviderReply] | None = None
        forwarded: ProviderReply | None = None
        replies = Replies(routing)
        try:
            chosen = await self._models.vote(routing, replies, cheap)
            if chosen is None:
                expensive = start(self._ask_expensive(chat))
                chosen = await self._models.vote(routing, replies, cheap, expensive)
            if chosen is None and expensive is not None:
                forwarded = await expensive
                await self._send(chat, self.expensive, forwarded)
            elif chosen is not None:
                if expensive is not None:
                    self._cancel(expensive)
                reply = cheap[chosen].result()
                assert reply is not None
                await self._send_agreed(chat, replies, reply, replies.groups[chosen])
        except BaseException:  # the client has gone, or the expensive model has no whole reply
            for task in cheap:
                task.cancel()
            if expensive is not None and forwarded is None:
                self._cancel(expensive)
            ending = [*cheap, *([] if expensive is None else [expensive])]
            self.learning.start(self.learning.bill_unanswered(chat, ending), always=True)
            raise
        self.learning.start(self.learning.compare(chat, routing, replies, cheap, forwarded, chosen), always=True)

    async def _send_agreed(self, chat: Chat, replies: Replies, reply: ProviderReply, group: int) -> None:
        """Answer with the whole reply of one cheap model. group: of its answer."""
        assert reply.data is not None
        exchange, data = chat.exchange, as_openai_writes(reply.data)
        agreed, voted = replies.groups.count(group), sum(g not in (MISSING_VOTE, ABSTAINED) for g in replies.groups)
        usd = total_usd(exchange.calls)
        headers = [(b"x-coe-tier", b"1"), (b"x-coe-votes", b"%d/%d" % (agreed, voted)), *cost_header(usd)]
        if chat.request.get("stream") is True:
            await exchange.begin(200, [(b"content-type", b"text/event-stream; charset=utf-8"), *headers])
            with_usage = bool((chat.request.get("stream_options") or {}).get("include_usage"))
            await exchange.end(b"".join(as_stream(data, with_usage=with_usage)))
        else:
            extension = {"tier": CHEAP + 1, "agreed": agreed, "voted": voted, **({} if usd is None else {"usd": usd})}
            body = orjson.dumps({**data, "coe": extension})
            await exchange.answer(200, [*forwarded_headers(reply.headers), *headers], body)
        self._record(
            Answer(
                id_of(reply.data),
                chat.arrival_s,
                self.clock(),
                tier=CHEAP,
                answer=0,
                score=agreed,
                degraded=voted < len(replies.groups),
                status="ok",
                agreed=agreed,
                voted=voted,
            )
        )

    def _cancel(self, asking: asyncio.Task[ProviderReply]) -> None:
        """End a call of the expensive model, even where its stream has just begun."""

        def drop(task: asyncio.Task[ProviderReply]) -> None:
            if not task.cancelled() and task.exception() is None:
                self.expensive.drop(task.result())

        asking.add_done_callback(drop)
        asking.cancel()

    # --- Shared with other gateways ---------------------------------------------------------------------------------------

    def as_served(self, text: str) -> RouteState:
        """The stored state as this gateway needs it."""
        state = as_shared(text, self._route, self._configured_s, self.clock())
        state.bill.price = self._price
        return state

    @property
    def outdated(self) -> str:
        """A sentence for the operator where another gateway has a newer form of the route; else empty."""
        if self.state.route is self._route:
            return ""
        answers = f"{self.expensive.name} answers all requests here until this one has read the same"
        return f"{self._route.name}: another gateway has a newer coe.yaml, so {answers}."

    # --- For the service and its page -------------------------------------------------------------------------------------

    def requests_per_s(self, task: str) -> float | None:
        """The rate of such requests since the route was last changed; None in the first hour, which says little about a month."""
        seconds = self.clock() - self._since_s
        requests = self.state.requests.get(task, 0) - self._before.get(task, 0)
        return None if seconds < RATE_AFTER_S else requests / seconds

    @property
    def is_busy(self) -> bool:
        """True while requests are being answered, or replies compared."""
        return bool(self._answering) or self.learning.is_busy
