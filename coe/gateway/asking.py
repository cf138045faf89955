"""The models of a route, asked for whole replies, and the vote on these."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from orjson import JSONEncodeError

from coe.cost.tokens import TokenUsage
from coe.gateway.access.clients import Client
from coe.gateway.calls import CHEAP, EXPENSIVE, JSON, ProviderReply, ProviderRequest, Unreachable
from coe.gateway.exchange import Exchange
from coe.gateway.forwarding import Json
from coe.gateway.providers import Provider
from coe.gateway.routes.answers import is_whole
from coe.gateway.routes.money import NOBODY
from coe.gateway.routes.proof import MIN_PATIENCE_S, PATIENCE
from coe.gateway.routes.rent import Payer
from coe.gateway.routes.routing import Observation, Routing
from coe.llm.streams import messages_in
from coe.types import MISSING_VOTE, IntArray

LATEST = 0.05
"""The weight of the latest reply in the expensive model's usual time."""

CheapReply = asyncio.Task[ProviderReply | None]


@dataclass(frozen=True)
class Chat:
    """A chat completion that a client wants."""

    exchange: Exchange
    client: Client
    body: bytes
    request: Json
    """The object in the body."""
    arrival_s: float


class Replies:
    """The replies to one request so far: those of the models of `Routing.ask` in their order, then the expensive one's."""

    def __init__(self, routing: Routing) -> None:
        cheap = self._cheap = len(routing.ask)
        self.data: list[Json | None] = [None] * cheap
        self.groups: list[int] = [MISSING_VOTE] * cheap
        """`Comparison.groups` of the replies."""
        self._usd: list[float | None] = [0.0] * cheap
        self._usages: list[TokenUsage | None] = [None] * cheap
        self._comparison, self._known = routing.comparison, dict[str, int]()
        self._is_watched = routing.action == "watch"

    def add(self, number: int, reply: ProviderReply | None) -> None:
        """Record the reply of model number `number`, or that there is none, and its charge.

        The possible cost of a cheap model's call that failed is in the ledger alone. A reply of the expensive model that was cut
        off is no answer: whether a whole one is worse than that half nobody can tell.
        """
        assert self._comparison is not None
        if number == len(self.data):
            self.data.append(None)
            self.groups.append(MISSING_VOTE)
            self._usd.append(0.0)
            self._usages.append(None)
        if reply is None:
            return
        self._usd[number], self._usages[number] = reply.call.usd, reply.call.tokens
        if reply.data is not None and (number < self._cheap or is_whole(reply.data)):
            self.data[number] = reply.data
            comparison = self._comparison if number < self._cheap else replace(self._comparison, strictness=1.0)
            self.groups[number] = int(comparison.groups([reply.data], self._known)[0])

    def votes(self, cheap: Sequence[CheapReply]) -> IntArray:
        """The numbers of the cheap models' answers so far. Each reply is read once."""
        for number, task in enumerate(cheap):
            if self.data[number] is None and task.done():
                self.add(number, task.result())
        return np.array(self.groups[: self._cheap], dtype=np.int64)

    def observation(self, sent: Json | None, client: Client, *, is_late: bool) -> Observation:
        """The replies for the route's state. sent: the one that the client got."""
        assert self._comparison is not None
        versions = ("" if data is None else str(data.get("model", "")) for data in self.data[: self._cheap + 1])
        return Observation(
            id_of(sent),
            tuple(self.groups),
            tuple(self._usd),
            versions=tuple(versions),
            usages=tuple(self._usages),
            client=client.name,
            alike=self._comparison.alike(self.data[: self._cheap + 1]) if self._is_watched else (),
            chance=random.random(),
            is_late=is_late,
        )


class RouteModels:
    """The models of one route."""

    def __init__(self, models: Mapping[str, Provider], expensive: str) -> None:
        """models: by name."""
        self._models, self.expensive = models, models[expensive]
        self._usual_s, self._replies = 5.0, 0
        """Usual seconds of the expensive model: a mean of its latest replies, with a guess before the first."""

    def can_agree(self, routing: Routing) -> bool:
        """True where the cheap models without a recent failure are enough for an answer."""
        groups = [MISSING_VOTE if self._models[name].is_unavailable else 0 for name in routing.ask]
        return routing.vote(np.array(groups, dtype=np.int64)).reply is not None

    async def ask_cheap(self, name: str, chat: Chat, *, is_extra: bool) -> ProviderReply | None:
        """The whole reply of a cheap model; None where there is none. is_extra: no client waits for it."""
        provider = self._models[name]
        if provider.is_unavailable:
            return None
        reply = await self.ask_for_whole(provider, chat, is_extra=is_extra)
        if reply is None:
            return None
        if reply.call.end_s - reply.call.start_s <= self._patience_s:
            provider.record_in_time()
        for message in messages_in(reply.data) if reply.data is not None else ():
            self.expensive.dialect.adopt(message)
        return reply

    async def ask_for_whole(self, provider: Provider, chat: Chat, *, is_extra: bool = True) -> ProviderReply | None:
        """A model's reply to a client's request, not streamed; None where there is none.

        It is made with the client's key, and billed to the same account, where the operator has no key and the expensive model's
        provider serves this model, too.
        """
        sends_key = provider.key is None and provider.origins <= self.expensive.origins
        request = ProviderRequest(
            fields={key: value for key, value in chat.request.items() if key not in ("stream", "stream_options")},
            headers=(JSON, *chat.client.account) if sends_key else (JSON,),
            tier=EXPENSIVE if provider is self.expensive else CHEAP,
            is_extra=is_extra,
            calls=[] if is_extra else chat.exchange.calls,
            payer=Payer(chat.exchange.route, NOBODY if is_extra else chat.client.name),
        )
        try:
            reply = await provider.ask(request, chat.client.key if sends_key else None)
        except (Unreachable, JSONEncodeError):  # the latter where it is nested too deeply to be written again
            return None
        return reply if reply.is_good else None

    async def vote(
        self,
        routing: Routing,
        replies: Replies,
        cheap: Sequence[CheapReply],
        expensive: asyncio.Task[ProviderReply] | None = None,
    ) -> int | None:
        """The number of the cheap reply for the client, or None.

        None means that they do not agree; or, without `expensive`, not in time; or, with it, not before it has a good reply.
        """
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + self._patience_s
        while True:
            waiting = {task for task in cheap if not task.done()}
            vote = routing.vote(replies.votes(cheap))
            if vote.reply is not None or vote.is_settled or not waiting:
                return vote.reply
            left_s = None if expensive is not None else max(0.0, ends_s - loop.time())
            also = {expensive} if expensive is not None and not expensive.done() else set()
            done, _ = await asyncio.wait(waiting | also, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                for name, task in zip(routing.ask, cheap, strict=True):
                    if task in waiting:
                        self._models[name].record_late()
                return None
            if expensive is not None and expensive in done and _is_good(expensive):
                return None

    def record_time(self, seconds: float) -> None:
        """Record how long the expensive model took for a whole reply."""
        self._replies += 1
        self._usual_s += max(1 / self._replies, LATEST) * (seconds - self._usual_s)

    @property
    def _patience_s(self) -> float:
        """Seconds that a request waits for the cheap models alone."""
        return max(MIN_PATIENCE_S, PATIENCE * self._usual_s)


def id_of(data: Json | None) -> str:
    """The id that an application uses to report on a reply."""
    return "" if data is None else str(data.get("id", ""))


def _is_good(expensive: asyncio.Task[ProviderReply]) -> bool:
    """True where the expensive model has answered without an error."""
    return not expensive.cancelled() and expensive.exception() is None and expensive.result().is_good
