"""The work after a client has its reply: shadow calls, audits, and questions to the judge.

All of it runs in the background, so an error in a comparison never fails a request.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from typing import Any

from coe.gateway.calls import CHEAP, EXPENSIVE, ProviderReply, total_usd
from coe.gateway.forwarding import Chat, Json
from coe.gateway.judges import Judge, Pair
from coe.gateway.routes.answers import FunctionComparison, OwnAnswers, text_of
from coe.gateway.routes.decision import Routing
from coe.gateway.routes.judging import Question
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import Change
from coe.gateway.voting import CheapCall, Replies, RouteModels

log = logging.getLogger("coe.gateway")

MAX_CONCURRENT_COMPARISONS = 256
"""Beyond this number of comparisons in progress, requests are answered but not compared."""
EXTRACTOR_TIMEOUT_S = 10.0
"""The time that a user's `answers` function has to extract the answer from a reply."""
NO_JUDGE = Judge()


class ShadowRunner:
    """Runs the comparisons of one route in the background, and passes their results to its state.

    Args:
        state: The route's state.
        models: The route's models.
        judges: The judges by their name in `Route.judge`.
        clock: Returns the current time in seconds.
    """

    def __init__(
        self, state: RouteState, models: RouteModels, judges: Mapping[str | None, Judge], clock: Callable[[], float]
    ) -> None:
        self._state = state
        self._models = models
        self._judges = judges
        self._clock = clock
        self._background_tasks: set[asyncio.Task[None]] = set()
        self._logged_until_s = clock()
        """Status changes up to this time have been logged, or happened before this gateway started."""

    async def call_cheap(
        self, name: str, chat: Chat, routing: Routing, on_prose: Callable[[], None] | None = None
    ) -> ProviderReply | None:
        """Call a cheap model as `RouteModels.call_cheap` does, and run the user's answer extractor on its reply."""
        reply = await self._models.call_cheap(name, chat, routing, on_prose)
        if reply is not None:
            await _extract_answer(routing, reply)
        return reply

    # --- One method for each way in which a request can end ---

    def record_forwarded(self, routing: Routing, reply: ProviderReply | None, usd: float | None) -> None:
        """Record a request that only the expensive model received."""
        try:
            if reply is not None and _extractor_of(routing) is not None:
                self.start(self._extract_and_record(routing, reply, usd))
            else:
                self._state.record_client_reply(routing, None if reply is None else reply.data, self._clock(), usd)
        except Exception:  # the client already has its reply
            log.exception("route %s: cannot record a reply", self._state.route.name)

    async def _extract_and_record(self, routing: Routing, reply: ProviderReply, usd: float | None) -> None:
        await _extract_answer(routing, reply)
        self._state.record_client_reply(routing, reply.data, self._clock(), usd)

    async def run_shadow_calls(self, chat: Chat, routing: Routing, expensive_reply: ProviderReply) -> None:
        """Send a request that the expensive model has answered to the cheap models, and compare the replies."""
        calls = [self.call_cheap(name, chat, routing) for name in routing.ask]
        if routing.repeat:
            calls.append(self._models.call_for_complete_reply(self._models.expensive, chat))
        provider_replies = list(await asyncio.gather(*calls))

        n_cheap = len(routing.ask)
        provider_replies.insert(n_cheap, expensive_reply)

        replies = Replies(routing)
        for position, reply in enumerate(provider_replies):
            if reply is not None and position >= n_cheap:
                await _extract_answer(routing, reply)
            replies.add(position, reply)
        self._observe(chat, routing, replies, expensive_reply.data, provider_replies)

    async def finish_cheap_first(
        self,
        chat: Chat,
        routing: Routing,
        replies: Replies,
        cheap_calls: Sequence[CheapCall],
        expensive_reply: ProviderReply | None,
        winner: int | None,
    ) -> None:
        """Wait for the remaining replies to a request that went to the cheap models first, audit it, and record it.

        Args:
            chat: The client's request.
            routing: The decision on the request.
            replies: The replies so far.
            cheap_calls: The calls to the models in `routing.ask`.
            expensive_reply: The expensive model's reply, if the client received that.
            winner: Otherwise, the position of the cheap reply that the client received.
        """
        cheap_replies = await asyncio.gather(*cheap_calls)
        replies.collect_votes(cheap_calls)

        if expensive_reply is None:
            for call in chat.exchange.calls:
                if call.request.tier == EXPENSIVE:
                    self._state.pay_cancelled(call.usd, self._clock(), chat.client.name)
            if routing.check:
                expensive_reply = await self._models.call_for_complete_reply(self._models.expensive, chat)

        if expensive_reply is not None:
            await _extract_answer(routing, expensive_reply)
        replies.add(len(cheap_calls), expensive_reply)

        sent = replies.data[-1 if winner is None else winner]
        self._observe(chat, routing, replies, sent, (*cheap_replies, expensive_reply), is_late=winner is None)

    async def bill_unanswered(self, chat: Chat, pending_calls: Sequence[asyncio.Task[Any]]) -> None:
        """Bill a request without a complete reply, once its calls have ended."""
        await asyncio.gather(*pending_calls, return_exceptions=True)

        calls = chat.exchange.calls
        cheap_usd = tuple(call.usd for call in calls if call.request.tier == CHEAP)
        expensive_usd = total_usd([call for call in calls if call.request.tier == EXPENSIVE])
        self._state.pay_unanswered(cheap_usd, expensive_usd, chat.arrival_s, chat.client.name)

    # --- Evidence and judges ---

    def _observe(
        self,
        chat: Chat,
        routing: Routing,
        replies: Replies,
        sent: Json | None,
        provider_replies: Sequence[ProviderReply | None],
        *,
        is_late: bool = False,
    ) -> None:
        """Pass the replies to the state, and its questions to the judge. The client received the reply `sent`."""
        observation = replace(
            replies.observation(sent, chat.client, is_late=is_late),
            seconds=tuple(_duration_s(reply) for reply in provider_replies),
            is_paid=routing.action == "watch",
        )
        judge = self._judges.get(self._state.route.of(routing.entry).judge, NO_JUDGE)

        has_answer = any(data is sent and group >= 0 for data, group in zip(replies.data, replies.groups, strict=True))
        self._state.record_client_reply(routing, sent, self._clock(), has_answer=has_answer)

        for event in self._state.observe(routing, observation, self._clock()):
            if isinstance(event, Question):
                self.start(self._run_judge(judge, _pair_for(event, chat, routing, replies)))
            else:
                self.log_change(event)

    async def _run_judge(self, judge: Judge, pair: Pair) -> None:
        """Have a judge compare two replies. The judgment of a person or the application arrives later."""
        result = await judge.ask(pair)
        if result is None:
            return

        judgment, usd = result
        for change in self._state.judge(pair.request_id, pair.member, judgment, self._clock(), usd):
            self.log_change(change)

    def log_change(self, change: Change) -> None:
        """Log a task's new status."""
        self._logged_until_s = max(self._logged_until_s, change.at_s)
        level = logging.ERROR if change.status == "alarm" else logging.WARNING
        log.log(level, "route %s, %s: %s: %s", self._state.route.name, change.task, change.status, change.why)

    def sync_with_other_gateways(self) -> None:
        """Log the status changes that other gateways made, and drop the questions that a person answered there."""
        for task, proof in self._state.proofs.items():
            if proof.why and proof.since_s > self._logged_until_s:
                self.log_change(Change(proof.since_s, task, proof.status, proof.why))

        for judge in self._judges.values():
            answered = [key for key, pair in judge.waiting.items() if pair.request_id not in self._state.unjudged]
            for key in answered:
                del judge.waiting[key]

    # --- Background tasks ---

    def start(self, work: Coroutine[Any, Any, None], *, force: bool = False) -> bool:
        """Run a coroutine in the background, and return whether it was started.

        It is dropped if too many are running already, unless `force` is set.
        """
        if len(self._background_tasks) >= MAX_CONCURRENT_COMPARISONS and not force:
            work.close()
            return False

        task = asyncio.get_running_loop().create_task(work)
        self._background_tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return True

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._background_tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("route %s: a comparison failed", self._state.route.name, exc_info=error)

    @property
    def is_busy(self) -> bool:
        """Whether background tasks are running."""
        return bool(self._background_tasks)

    async def close(self) -> None:
        """Cancel all background tasks and wait for them."""
        for task in self._background_tasks:
            task.cancel()
        await asyncio.gather(*self._background_tasks, return_exceptions=True)


def _pair_for(question: Question, chat: Chat, routing: Routing, replies: Replies) -> Pair:
    """Return the two replies that a question is about."""
    cheap = replies.data[routing.ask.index(question.member)]
    expensive = replies.data[len(routing.ask)]
    assert cheap is not None
    assert expensive is not None
    return Pair(question.request_id, question.member, chat.request, cheap, expensive, chat.client.name)


def _duration_s(reply: ProviderReply | None) -> float | None:
    return None if reply is None else max(0.0, reply.call.end_s - reply.call.start_s)


def _extractor_of(routing: Routing) -> OwnAnswers | None:
    """Return the user's function that extracts the answer from the replies to a request, if there is one."""
    for comparison in (*routing.comparisons, routing.comparison):
        if isinstance(comparison, FunctionComparison):
            return comparison.read
    return None


async def _extract_answer(routing: Routing, reply: ProviderReply) -> None:
    """Run the user's answer extractor, which caches its result. It may be slow, so it runs in a thread."""
    extractor = _extractor_of(routing)
    if extractor is None or reply.data is None:
        return

    text = text_of(reply.data)
    try:
        await asyncio.wait_for(asyncio.to_thread(extractor, text), EXTRACTOR_TIMEOUT_S)
    except TimeoutError:
        extractor.give_up(text)
