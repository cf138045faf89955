"""Answers the requests of one route: it gets the routing decision, calls the models, and sends one of their replies.

`routes.state` makes the decision, `voting` calls the cheap models, and `shadow` compares the replies after the client
has received one.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from coe.gateway.access.clients import Client, ClientList
from coe.gateway.access.headers import forwarded_headers
from coe.gateway.calls import CHEAP, EXPENSIVE, Call, ProviderReply, Unreachable, total_usd
from coe.gateway.exchange import as_json
from coe.gateway.forwarding import Chat, Json, cost_header, forward_chat, send_stream
from coe.gateway.judges import Judge, judge_for
from coe.gateway.protocols.anthropic import MESSAGES
from coe.gateway.protocols.responses import RESPONSES, STATEFUL, as_events, as_response
from coe.gateway.providers import Provider
from coe.gateway.routes.answers import is_whole
from coe.gateway.routes.decision import Routing
from coe.gateway.routes.facts import FACTS
from coe.gateway.routes.prompt_cache import fingerprints
from coe.gateway.routes.state import RouteState, load_shared_state
from coe.gateway.routes.validity import is_valid
from coe.gateway.shadow import ShadowRunner
from coe.gateway.voting import Replies, RouteModels, reply_id
from coe.io.llm.bodies import dumps
from coe.io.llm.streams import as_openai_writes, as_stream, new_id
from coe.io.web.clock import now_s
from coe.types import ABSTAINED, MISSING_VOTE
from coe.types.records import Answer, Record

log = logging.getLogger("coe.gateway")

MIN_FORECAST_S = 3600.0
"""The shortest period of traffic from which a month is forecast."""
MAX_REMEMBERED_REPLIES = 20_000
"""The maximum number of cheap replies that are remembered to price their follow-up requests."""
EVENT_STREAM = (b"content-type", b"text/event-stream; charset=utf-8")

# Reasons why requests are not compared. Each completes the sentence "These requests ...".
INVALID = "are not valid"
OUTDATED = "came to a gateway with an older coe.yaml"
STORED_ELSEWHERE = "need a stored response, and no cheap model is in the same account (send store: false)"


class RouteHandler:
    """The handler of one route's requests, and the only owner of the route's state.

    Args:
        state: The route's state.
        models: The route's models by name.
        clients: The gateway's clients, including which providers have accepted their keys.
        judge: The route's default judge.
        record: Appends a record to the route's ledger.
        chance: Returns the random number that decides whether a request is compared.
        clock: Returns the current time in seconds.
    """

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
        self.state = state
        self.judge = judge
        self.clock = clock
        self.chance = chance
        self.expensive = models[state.route.expensive]
        self._models = RouteModels(models, state.route.expensive)
        self._clients = clients
        self._record = record

        # This gateway's configuration. The shared state may later hold a newer one from another gateway.
        self._route = state.route
        self._configured_s = state.configured_s
        self._expensive_price = state.bill.price

        judges = {state.route.judge: judge}
        for name in state.route.judges - {state.route.judge}:
            judges[name] = judge_for(name, models)
            judges[name].waiting = judge.waiting  # one queue for the dashboard
        self.shadow = ShadowRunner(state, self._models, judges, clock)

        self._started_s = clock()
        self._requests_at_start = dict(state.requests)
        self._n_in_flight = 0
        self._cheap_replies: OrderedDict[str, tuple[str, int]] = OrderedDict()
        """Response ID or request fingerprint -> the task, and the prompt tokens that the expensive model missed."""

    async def answer(self, chat: Chat) -> None:
        """Answer a request for this route."""
        exchange = chat.exchange
        exchange.route = self._route.name

        self._n_in_flight += 1
        try:
            routing = self._decide(chat)
            if routing.action == "ask_first":
                await self._answer_cheap_first(chat, routing)
            else:
                await self._answer_with_expensive(chat, routing)
        except Unreachable:
            self.state.pay_failed(self.clock(), chat.client.name)
            raise
        finally:
            self._n_in_flight -= 1

        if exchange.status == 429 or exchange.status >= 500:  # errors that the client did not cause
            self.state.pay_failed(self.clock(), chat.client.name)

    # --- The decision ---

    def _decide(self, chat: Chat) -> Routing:
        """Count the request and decide how to answer it. If deciding fails, the expensive model answers."""
        client = chat.client
        if self.state.route is not self._route:
            self.state.count("", ())
            return Routing("forward", reason=OUTDATED)

        try:
            if not client.only_expensive and (reason := self._reason_to_forward(chat)):
                self.state.count("", ())
                return Routing("forward", reason=reason)
            routing = self.state.routing_for(
                chat.request, chat.arrival_s, self.chance(), only_expensive=client.only_expensive, client=client.name
            )
        except Exception:  # routing is optional, so a bug in it must not fail the request
            log.exception("route %s: routing failed, so the request goes to the expensive model", self.state.route.name)
            return Routing("forward")

        if routing.action != "ask_first":
            return routing
        can_answer_cheaply = (
            self._clients.is_accepted(client, self.expensive.origins)
            and self._eligible_senders(chat, routing)
            and self._models.can_reach_quorum(routing)
        )
        return routing if can_answer_cheaply else replace(routing, action="forward")

    def _reason_to_forward(self, chat: Chat) -> str:
        """Return why the protocol allows only the expensive model to get the request, or ``""``."""
        if chat.translation_error is not None:
            field = chat.translation_error.param
            if field in STATEFUL:
                return f"depend on state at the provider ({field})"
            return f"have {field} that only this model takes" if field else INVALID

        try:
            if not is_valid(chat.request):
                return INVALID
            is_native = chat.protocol is not MESSAGES or bool(self.expensive.messages_api)
            reason = chat.protocol.reason_against(chat.original, is_native=is_native)
        except LookupError, TypeError, AttributeError:
            return INVALID

        if reason:
            return reason
        return "" if self._models.eligible_senders(chat, self._route.members) else STORED_ELSEWHERE

    def _eligible_senders(self, chat: Chat, routing: Routing) -> list[int]:
        """Return the positions in `routing.ask` of the models whose reply may be sent to the client."""
        senders = self._models.eligible_senders(chat, routing.ask)
        # Replies with facts are only similar, not equal, so no other one can replace the first model's.
        if routing.task.startswith(FACTS) and 0 not in senders:
            return []
        return senders

    # --- Answers from the expensive model ---

    async def _answer_with_expensive(self, chat: Chat, routing: Routing) -> None:
        """Forward the request to the expensive model. In shadow mode, send it to the cheap models afterward."""
        reply = None
        is_shadowed = False
        try:
            reply = await self._call_expensive(chat)
            await self._send_reply(chat, self.expensive, reply)
            if routing.action == "watch" and reply.data is not None and is_whole(reply.data):
                is_shadowed = self.shadow.start(self.shadow.run_shadow_calls(chat, routing, reply))
        finally:  # the call is billed even if the client has disconnected or the reply broke off
            if chat.exchange.calls:
                call = chat.exchange.calls[-1]
                self.state.pay_forwarded(call.usd, chat.arrival_s, call.tokens, chat.client.name)
                self._bill_cold_follow_up(chat, call)
                if not is_shadowed:
                    self.shadow.record_forwarded(routing, reply, call.usd)

    async def _call_expensive(self, chat: Chat) -> ProviderReply:
        """Return the expensive model's reply, or the beginning of its stream."""
        reply = await forward_chat(chat, self.expensive, chat.client.key)
        if reply.is_good:
            self._clients.accept(chat.client, self.expensive.origins)
        return reply

    async def forward(self, chat: Chat, model: Provider, key: str | None, price_of: str | None = None) -> None:
        """Answer a request for a model that has no route. The arguments are those of `forward_chat`."""
        reply = await forward_chat(chat, model, key, price_of)
        if key is not None and reply.is_good:
            self._clients.accept(chat.client, model.origins)
        await self._send_reply(chat, model, reply)

    def record_passed_on(self, call: Call, client: Client, reason: str) -> None:
        """Bill a request to another endpoint, and count it as not compared."""
        self.state.pay_forwarded(call.usd, call.start_s, client=client.name)
        self.shadow.record_forwarded(Routing("forward", reason=reason), None, call.usd)

    async def _send_reply(self, chat: Chat, model: Provider, reply: ProviderReply) -> None:
        """Send a forwarded request's reply to the client, a stream as it arrives, and record it in the ledger."""
        exchange = chat.exchange
        headers = forwarded_headers(reply.headers)
        if model is self.expensive:
            headers.append((b"x-coe-tier", b"2"))
        if reply.is_native and (reply.rest is not None or reply.data is not None):
            exchange.translation = None

        try:
            if reply.rest is None:
                headers += cost_header(total_usd(exchange.calls))
                await exchange.answer(reply.status, headers, reply.body)
            else:
                if exchange.translation is not None:
                    headers = [EVENT_STREAM, *(header for header in headers if header[0] != b"content-type")]
                reply.data = await send_stream(exchange, model, reply, headers)
        finally:
            end_s = self.clock()
            is_complete = reply.data is not None
            if is_complete and reply.call.model == self.expensive.name:
                self._models.record_expensive_latency(end_s - reply.call.start_s)
            self._record(
                Answer(
                    reply_id(reply.data),
                    chat.arrival_s,
                    end_s,
                    tier=EXPENSIVE,
                    answer=0 if is_complete else MISSING_VOTE,
                    score=1.0,
                    degraded=False,
                    status="ok" if reply.data else "failed",
                )
            )

    # --- Answers from cheap models that agree ---

    async def _answer_cheap_first(self, chat: Chat, routing: Routing) -> None:
        """Call the cheap models concurrently, and the expensive one if they write prose or do not agree in time."""
        loop = asyncio.get_running_loop()
        senders = self._eligible_senders(chat, routing)
        prose_detected = loop.create_future()

        def on_prose() -> None:
            if not prose_detected.done():
                prose_detected.set_result(None)

        cheap_calls = [loop.create_task(self.shadow.call_cheap(name, chat, routing, on_prose)) for name in routing.ask]
        expensive_call: asyncio.Task[ProviderReply] | None = None
        expensive_reply: ProviderReply | None = None
        replies = Replies(routing)

        try:
            winner = await self._models.vote(routing, replies, cheap_calls, senders, prose_detected)
            if winner is None:
                # The cheap models can still win if they agree before the expensive model replies.
                expensive_call = loop.create_task(self._call_expensive(chat))
                winner = await self._models.vote(routing, replies, cheap_calls, senders, expensive_call)

            if winner is None:
                assert expensive_call is not None
                expensive_reply = await expensive_call
                await self._send_reply(chat, self.expensive, expensive_reply)
            else:
                if expensive_call is not None:
                    self._cancel_expensive(expensive_call)
                reply = cheap_calls[winner].result()
                assert reply is not None
                await self._send_cheap_reply(chat, replies, reply, replies.groups[winner])
                self._remember_cheap_reply(chat, routing, reply)
        except BaseException:  # the client has disconnected, or the expensive model has no complete reply
            for task in cheap_calls:
                task.cancel()
            calls: list[asyncio.Task[Any]] = [*cheap_calls]
            if expensive_call is not None:
                calls.append(expensive_call)
                if expensive_reply is None:
                    self._cancel_expensive(expensive_call)
            self.shadow.start(self.shadow.bill_unanswered(chat, calls), force=True)
            raise

        comparison = self.shadow.finish_cheap_first(chat, routing, replies, cheap_calls, expensive_reply, winner)
        self.shadow.start(comparison, force=True)

    async def _send_cheap_reply(self, chat: Chat, replies: Replies, reply: ProviderReply, group: int) -> None:
        """Send a cheap model's complete reply, whose answer is in `group`, and record it in the ledger."""
        exchange = chat.exchange
        data = _in_client_protocol(chat, reply)
        n_agreed = replies.groups.count(group)
        n_voted = sum(vote not in (MISSING_VOTE, ABSTAINED) for vote in replies.groups)
        usd = total_usd(exchange.calls)
        headers = [(b"x-coe-tier", b"1"), (b"x-coe-votes", b"%d/%d" % (n_agreed, n_voted)), *cost_header(usd)]

        if chat.is_stream:
            await exchange.begin(200, [EVENT_STREAM, *headers])
            with_usage = bool((chat.request.get("stream_options") or {}).get("include_usage"))
            events = as_events(data) if chat.protocol is RESPONSES else as_stream(data, with_usage=with_usage)
            await exchange.end(b"".join(events))
        else:
            details: dict[str, float] = {"tier": CHEAP + 1, "agreed": n_agreed, "voted": n_voted}
            if usd is not None:
                details["usd"] = usd
            body = dumps({**data, "coe": details})
            await exchange.answer(200, [*as_json(forwarded_headers(reply.headers)), *headers], body)

        self._record(
            Answer(
                reply_id(reply.data),
                chat.arrival_s,
                self.clock(),
                tier=CHEAP,
                answer=0,
                score=n_agreed,
                degraded=n_voted < len(replies.groups),
                status="ok",
                agreed=n_agreed,
                voted=n_voted,
            )
        )

    def _cancel_expensive(self, call: asyncio.Task[ProviderReply]) -> None:
        """Cancel a call to the expensive model, and close its stream if that has just begun."""

        def discard_reply(task: asyncio.Task[ProviderReply]) -> None:
            if not task.cancelled() and task.exception() is None:
                self.expensive.discard(task.result())

        call.add_done_callback(discard_reply)
        call.cancel()

    # --- Follow-ups to cheap replies, which find the expensive model's prompt cache cold ---

    def _remember_cheap_reply(self, chat: Chat, routing: Routing, reply: ProviderReply) -> None:
        """Remember a cheap reply under the keys by which a follow-up request can refer to it."""
        keys = []
        if reply.response is not None:
            keys.append(reply_id(reply.data))
        if self.state.has_cached_conversations(routing.task):
            _, fingerprint = fingerprints(chat.request["messages"])
            keys.append(fingerprint)

        for key in keys:
            prompt_tokens = 0 if reply.call.tokens is None else reply.call.tokens.prompt_tokens
            self._cheap_replies[key] = (routing.task, prompt_tokens)
            if len(self._cheap_replies) > MAX_REMEMBERED_REPLIES:
                self._cheap_replies.popitem(last=False)

    def _bill_cold_follow_up(self, chat: Chat, call: Call) -> None:
        """If the request follows a cheap reply, charge that reply's task for the cache miss that it caused."""
        if not self._cheap_replies:
            return

        key = str(chat.original.get("previous_response_id"))
        with suppress(LookupError, TypeError, AttributeError):  # the request is invalid or has no messages
            key, _ = fingerprints(chat.request["messages"])

        previous = self._cheap_replies.pop(key, None)
        if previous is not None and call.usd and call.tokens is not None:
            task, warm_tokens = previous
            self.state.pay_cold(task, call.usd, call.tokens, warm_tokens, chat.arrival_s, chat.client.name)

    # --- Sharing with other gateways ---

    def read_shared_state(self, text: str) -> RouteState:
        """Parse the stored state, and apply this gateway's configuration unless the stored one is newer."""
        state = load_shared_state(text, self._route, self._configured_s, self.clock())
        state.bill.price = self._expensive_price
        return state

    @property
    def outdated_warning(self) -> str:
        """A warning for the operator if another gateway has a newer configuration of the route, or ``""``."""
        if self.state.route is self._route:
            return ""
        return (
            f"{self._route.name}: another gateway has a newer coe.yaml, "
            f"so {self.expensive.name} answers all requests here until this gateway loads the same file."
        )

    # --- Monitoring ---

    def requests_per_s(self, task: str) -> float | None:
        """Return a task's request rate since the route was configured, or None before `MIN_FORECAST_S` have passed."""
        elapsed_s = self.clock() - self._started_s
        if elapsed_s < MIN_FORECAST_S:
            return None
        n_requests = self.state.requests.get(task, 0) - self._requests_at_start.get(task, 0)
        return n_requests / elapsed_s

    @property
    def is_busy(self) -> bool:
        """Whether requests are being answered or replies are being compared."""
        return bool(self._n_in_flight) or self.shadow.is_busy


def _in_client_protocol(chat: Chat, reply: ProviderReply) -> Mapping[str, Any]:
    """Return a cheap reply as a Responses API object if the client uses that API, and otherwise as a chat completion.

    A reply that is converted to a response gets a new ID, which is also written to `reply.data`.
    """
    assert reply.data is not None
    if chat.protocol is RESPONSES and reply.response is None:
        reply.data["id"] = new_id("resp")
        return as_response(as_openai_writes(reply.data, _tool_call_ids(chat.request)), chat.original)
    return reply.response or as_openai_writes(reply.data, _tool_call_ids(chat.request))


def _tool_call_ids(request: Json) -> set[str]:
    """Return the IDs of the earlier tool calls in a valid chat completion request."""
    return {message["tool_call_id"] for message in request["messages"] if message["role"] == "tool"}
