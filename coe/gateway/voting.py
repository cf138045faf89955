"""Calls a route's models for complete replies, and waits until the cheap ones agree."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from orjson import JSONEncodeError

from coe.cost.tokens import TokenUsage
from coe.gateway.access.clients import Client
from coe.gateway.calls import CHEAP, EXPENSIVE, JSON, ProviderReply, ProviderRequest, Unreachable
from coe.gateway.forwarding import Chat, Json, call_in_client_protocol
from coe.gateway.protocols.anthropic import MESSAGES
from coe.gateway.protocols.replies import TextWatcher
from coe.gateway.protocols.responses import RESPONSES, for_cheap_model, is_stored
from coe.gateway.providers import Provider
from coe.gateway.routes.answers import is_whole, text_of
from coe.gateway.routes.decision import Observation, Routing
from coe.gateway.routes.money import NOBODY
from coe.gateway.routes.proof import MIN_PATIENCE_S, PATIENCE
from coe.gateway.routes.rent import Payer
from coe.io.llm.rewrites import OMIT_FIELD
from coe.io.llm.streams import messages_in
from coe.types import MISSING_VOTE, IntArray

INITIAL_LATENCY_S = 5.0
"""The assumed latency of the expensive model before its first reply."""
LATENCY_SMOOTHING = 0.05
"""The weight of the latest reply in the moving average of that latency."""
PREAMBLE_MARGIN = 1.5
"""Text counts as prose once it is this many times as long as the longest recent preamble to a tool call."""
PREAMBLE_DECAY = 0.995
"""The factor by which that longest preamble shrinks with each further tool call."""
STREAM_FIELDS = ("stream", "stream_options")

CheapCall = asyncio.Task[ProviderReply | None]


class Replies:
    """The replies to one request so far: those of the models in `Routing.ask`, then those of the expensive model.

    Attributes:
        data: Each complete reply as a chat completion, or None.
        groups: `Comparison.groups` of the replies. Equal answers have the same number.
    """

    def __init__(self, routing: Routing) -> None:
        self._n_cheap = len(routing.ask)
        self._comparison = routing.comparison
        self._is_shadow = routing.action == "watch"
        self._group_by_answer: dict[str, int] = {}

        self.data: list[Json | None] = [None] * self._n_cheap
        self.groups: list[int] = [MISSING_VOTE] * self._n_cheap
        self._usd: list[float | None] = [0.0] * self._n_cheap
        self._usages: list[TokenUsage | None] = [None] * self._n_cheap

    def add(self, position: int, reply: ProviderReply | None) -> None:
        """Record a model's reply and its cost, or None if the call failed. A failed call is only in the ledger."""
        assert self._comparison is not None
        if position == len(self.data):  # only the cheap models' positions are allocated in advance
            self.data.append(None)
            self.groups.append(MISSING_VOTE)
            self._usd.append(0.0)
            self._usages.append(None)
        if reply is None:
            return

        self._usd[position] = reply.call.usd
        self._usages[position] = reply.call.tokens

        # A truncated reply of the expensive model is no answer: nobody can tell whether a complete one is worse.
        is_cheap = position < self._n_cheap
        if reply.data is not None and (is_cheap or is_whole(reply.data)):
            # Similar facts count as the same vote among cheap models. The expensive reply must match exactly.
            comparison = self._comparison if is_cheap else self._comparison.with_strictness(1.0)
            self.data[position] = reply.data
            self.groups[position] = int(comparison.groups([reply.data], self._group_by_answer)[0])

    def collect_votes(self, cheap_calls: Sequence[CheapCall]) -> IntArray:
        """Add the replies of newly finished calls, and return the groups of all cheap models."""
        for position, call in enumerate(cheap_calls):
            if self.data[position] is None and call.done():
                self.add(position, call.result())
        return np.array(self.groups[: self._n_cheap], dtype=np.int64)

    def observation(self, sent: Json | None, client: Client, *, is_late: bool) -> Observation:
        """Summarize the replies for the route's state. `sent` is the reply that the client received."""
        assert self._comparison is not None
        one_per_model = self.data[: self._n_cheap + 1]
        return Observation(
            reply_id(sent),
            tuple(self.groups),
            tuple(self._usd),
            versions=tuple("" if data is None else str(data.get("model", "")) for data in one_per_model),
            usages=tuple(self._usages),
            client=client.name,
            alike=self._comparison.alike(one_per_model) if self._is_shadow else (),
            chance=random.random(),
            is_late=is_late,
        )


class RouteModels:
    """The models of one route.

    Args:
        models: The models by name.
        expensive: The name of the expensive model.
    """

    def __init__(self, models: Mapping[str, Provider], expensive: str) -> None:
        self.expensive = models[expensive]
        self._models = models
        self._expensive_latency_s = INITIAL_LATENCY_S
        self._n_expensive_replies = 0
        self._preamble_lengths: dict[tuple[str, str], float] = {}
        """(Task, cheap model) -> the most characters that the model has recently written before a tool call."""

    # --- Which models can answer ---

    def can_reach_quorum(self, routing: Routing) -> bool:
        """Return whether enough cheap models are available to agree on an answer."""
        best_case = [MISSING_VOTE if self._models[name].is_unavailable else 0 for name in routing.ask]
        return routing.vote(np.array(best_case, dtype=np.int64)).reply is not None

    def eligible_senders(self, chat: Chat, names: Sequence[str]) -> list[int]:
        """Return the positions in `names` of the cheap models whose reply may be sent to the client.

        A stored response must be in the expensive model's account, or a follow-up with its ID would fail.
        """
        if chat.protocol is not RESPONSES or not is_stored(chat.original):
            return list(range(len(names)))
        return [position for position, name in enumerate(names) if self._gets_original(self._models[name], chat)]

    def _gets_original(self, provider: Provider, chat: Chat) -> bool:
        """Return whether a model gets the client's original request rather than its chat completion form."""
        if provider is self.expensive:
            return chat.protocol in (MESSAGES, RESPONSES)
        if chat.protocol is not RESPONSES:
            return False
        if provider.account != self.expensive.account or provider.dialect.has_overrides:
            return False

        # A client's own key pays for the expensive model, and may belong to another account than the operator's.
        client = chat.client
        return client.key is None or provider.key is None or (client.key == provider.key and not client.account)

    # --- Calls ---

    async def call_cheap(
        self, name: str, chat: Chat, routing: Routing, on_prose: Callable[[], None] | None = None
    ) -> ProviderReply | None:
        """Return a cheap model's complete reply, or None if it has none.

        Args:
            name: The model's name.
            chat: The client's request.
            routing: The decision on the request.
            on_prose: Called as soon as the model writes prose instead of a tool call. None marks a shadow call, for
                which no client is waiting.
        """
        provider = self._models[name]
        if provider.is_unavailable:
            return None

        # Detecting prose needs a stream, and pricing a stream needs `stream_options`.
        key = (routing.task, name)
        watcher = None
        if (
            on_prose is not None
            and routing.may_be_prose
            and (OMIT_FIELD, "stream_options") not in provider.dialect.rules
        ):
            watcher = TextWatcher(PREAMBLE_MARGIN * self._preamble_lengths.get(key, 0.0), on_prose)

        reply = await self.call_for_complete_reply(provider, chat, is_extra=on_prose is None, watcher=watcher)
        if reply is None:
            return None
        if reply.call.end_s - reply.call.start_s <= self._vote_timeout_s:
            provider.record_in_time()
        if reply.data is None:
            return reply

        for message in messages_in(reply.data):
            self.expensive.dialect.convert_foreign_reply(message)
            if message.get("tool_calls"):
                length = max(len(text_of(reply.data)), 0 if watcher is None else watcher.letters)
                self._preamble_lengths[key] = max(length, PREAMBLE_DECAY * self._preamble_lengths.get(key, 0.0))
        return reply

    async def call_for_complete_reply(
        self, provider: Provider, chat: Chat, *, is_extra: bool = True, watcher: TextWatcher | None = None
    ) -> ProviderReply | None:
        """Return a model's complete reply to a client's request, or None if it has none.

        The call uses the client's key and account if the operator has no key for the model and the expensive model's
        provider serves it too.

        Args:
            provider: The model.
            chat: The client's request.
            is_extra: Whether the call is only for a comparison, so that no client waits for it.
            watcher: If given, the reply is streamed and passed to it as it arrives.
        """
        has_same_provider = provider.origins <= self.expensive.origins
        uses_client_key = provider.key is None and has_same_provider
        key = chat.client.key if uses_client_key else None
        request = ProviderRequest(
            headers=(JSON, *chat.client.account) if uses_client_key else (JSON,),
            tier=EXPENSIVE if provider is self.expensive else CHEAP,
            is_extra=is_extra,
            calls=[] if is_extra else chat.exchange.calls,
            payer=Payer(chat.exchange.route, NOBODY if is_extra else chat.client.name),
            on_chunk=None if watcher is None else watcher.feed,
        )

        try:
            reply = None
            if self._gets_original(provider, chat):
                original = _with_original_body(
                    request, chat, provider, stream=watcher is not None, with_account=uses_client_key
                )
                reply = await call_in_client_protocol(chat, provider, original, key, whole=True)
            if reply is None or not reply.is_native:
                fields = _without_stream_fields(chat.request)
                if watcher is not None:
                    fields |= {"stream": True, "stream_options": {"include_usage": True}}
                reply = await provider.send(replace(request, fields=fields), key)
        except Unreachable, JSONEncodeError:  # the latter if the request is nested too deeply to be encoded again
            return None
        return reply if reply.is_good else None

    # --- The vote ---

    async def vote(
        self,
        routing: Routing,
        replies: Replies,
        cheap_calls: Sequence[CheapCall],
        senders: Collection[int],
        interrupt: asyncio.Future[Any],
    ) -> int | None:
        """Wait until the cheap models agree.

        This is called up to twice per request. The first vote ends at a timeout, or when a cheap model writes prose.
        If it has no winner, the expensive model is called, and a second vote races that call: it has no timeout, and
        ends when the expensive model returns a good reply.

        Args:
            routing: The decision on the request, with the ensemble that votes.
            replies: Receives the replies as they arrive.
            cheap_calls: The calls to the models in `routing.ask`.
            senders: The positions of the models whose reply may be sent to the client.
            interrupt: In the first vote, a plain future that completes when a cheap model writes prose. In the
                second, the `asyncio.Task` of the expensive call. The type tells the two votes apart.

        Returns:
            The position of the reply to send, or None if the models disagree or the vote ends first.
        """
        loop = asyncio.get_running_loop()
        is_racing_expensive = isinstance(interrupt, asyncio.Task)
        deadline_s = loop.time() + self._vote_timeout_s

        while True:
            pending = {call for call in cheap_calls if not call.done()}
            groups = replies.collect_votes(cheap_calls)
            vote = routing.vote(groups)

            if vote.reply is not None:
                for position in senders:
                    if groups[position] == groups[vote.reply]:
                        return position
                if all(cheap_calls[position].done() for position in senders):
                    return None
            elif vote.is_settled or not pending:
                return None
            if interrupt.done() and not is_racing_expensive:
                return None

            timeout_s = None if is_racing_expensive else max(0.0, deadline_s - loop.time())
            awaited = pending if interrupt.done() else pending | {interrupt}
            done, _ = await asyncio.wait(awaited, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)

            if not done:
                for name, call in zip(routing.ask, cheap_calls, strict=True):
                    if call in pending:
                        self._models[name].record_late()
                return None
            if is_racing_expensive and interrupt in done and _has_good_reply(interrupt):
                return None

    def record_expensive_latency(self, seconds: float) -> None:
        """Add the duration of a complete reply to the expensive model's moving average."""
        self._n_expensive_replies += 1
        weight = max(1 / self._n_expensive_replies, LATENCY_SMOOTHING)
        self._expensive_latency_s += weight * (seconds - self._expensive_latency_s)

    @property
    def _vote_timeout_s(self) -> float:
        """The time that a request waits for the cheap models before the expensive model is called too."""
        return max(MIN_PATIENCE_S, PATIENCE * self._expensive_latency_s)


def reply_id(data: Json | None) -> str:
    """Return the ID under which an application reports on a reply, or ``""`` without a reply."""
    return "" if data is None else str(data.get("id", ""))


def _without_stream_fields(request: Json) -> Json:
    return {key: value for key, value in request.items() if key not in STREAM_FIELDS}


def _with_original_body(
    request: ProviderRequest, chat: Chat, provider: Provider, *, stream: bool, with_account: bool
) -> ProviderRequest:
    """Return the request with the client's own path, headers and body."""
    client_headers = chat.exchange.headers_to_forward(with_account=with_account)
    headers = [header for header in client_headers if header[0] not in (b"idempotency-key", b"accept")]

    fields = _without_stream_fields(chat.original)
    if request.tier == CHEAP:
        fields = for_cheap_model(fields)
    if stream:
        fields["stream"] = True
    fields["model"] = None  # makes `request_body` encode the fields, with this model's name
    body = provider.request_body(b"", fields, is_chat=False)
    return replace(request, body=body, target=chat.exchange.target, headers=headers)


def _has_good_reply(call: asyncio.Future[ProviderReply]) -> bool:
    return not call.cancelled() and call.exception() is None and call.result().is_good
