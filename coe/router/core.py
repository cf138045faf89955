"""The router's entry point: it admits queries, moves them from tier to tier, and records their answers.

Every tier has a queue, in which the queries of many requests form batches. Each member of the tier is called once per
batch, and `decide` counts the votes. Queries that the tier does not answer are escalated to the next tier's queue.

**Early decisions.** A query leaves a tier as soon as no outstanding vote can change its outcome. A call that has not
started by then omits the query, and the ledger records it as skipped. A call in flight is finished and billed.

**Failures.** A call that fails, returns invalid output or times out is retried once if there is time.
Otherwise the member's vote is missing. Every call is billed when it ends. If no member of the last tier answers, the
query falls back on the answer of an earlier tier, marked as degraded. It fails only if there is no such answer, or
with `withholds_degraded`.

**Outages.** While a voter is down, new queries follow the reduced cascade that was certified without it, if the plan
has one. See `coe.router.outages`.

**Overload.** A tier whose queue stands rejects its excess, and no other queries. Those that lacked a vote get their
degraded answer instead. See `coe.router.admission`, and `coe.router.fair_queue` for requests with much work.

**Peaks.** With `at_peak`, a borderline query escalates only if the last tier has room, or if there is no credit to
answer it. See `coe.router.credit`.

**Causes.** Every rejected, failed or degraded query is recorded with one cause. See `coe.router.diagnosis`.

**Cold starts.** A query that reaches a tier whose models are scaled to zero is rejected, and has no fallback.

This is pure asyncio. Members, the clock and the ledger are functions in the `RouterContext`, so the router also runs
without Ray: in tests, and in the simulator on a virtual clock.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property, partial
from typing import Any

from coe.router.audit_queue import AuditQueue
from coe.router.audits import AuditSampler
from coe.router.circuit_breaker import earliest_retry_s
from coe.router.cold_start import ColdStart
from coe.router.context import RouterContext
from coe.router.credit import Credit, can_afford, count_answer
from coe.router.diagnosis import Diagnosis
from coe.router.outages import OutageDetector
from coe.router.queries import (
    CLIENT_IS_GONE,
    Answers,
    AnswersCallback,
    Item,
    LoadTestItems,
    Overloaded,
    Query,
    Request,
    Unanswered,
)
from coe.router.sample_answers import SampleAnswers
from coe.router.shadow import ShadowMode
from coe.router.tier import TierQueue
from coe.router.trail import votes_text
from coe.types import ABSTAINED, MISSING_VOTE, Cascade, Placement
from coe.types.causes import (
    CLIENT_GONE,
    CLIENT_TIMEOUT,
    LATE,
    MODEL_FAILED,
    MODEL_HUNG,
    MODEL_MISSING,
    QUEUE_FULL,
    Cause,
)
from coe.types.decisions import TEST_SIDE
from coe.types.records import Answer, BatchRun
from coe.types.tables import Decision
from coe.types.votes import ESCALATED, OVERRULED

DEGRADED_RETRY_S = 1.0
"""The shortest time after which a client should retry a query whose degraded answer was withheld."""
NO_TIER = -1
"""The tier in the ledger record of a query that was rejected or failed."""


class RouterCore:
    """A cascade with one queue per tier.

    Requests call `predict` or `submit`, while `run` runs in the background.

    Args:
        cascade: The cascade to serve.
        placements: The placements of all its members.
        context: The settings, the clock, and the functions that call members and write the ledger.
        sampler: Selects early answers for audits. None disables audits.
    """

    def __init__(
        self,
        cascade: Cascade,
        placements: Sequence[Placement],
        context: RouterContext,
        sampler: AuditSampler | None = None,
    ) -> None:
        by_member: dict[str, list[Placement]] = {}
        for placement in placements:
            by_member.setdefault(placement.member, []).append(placement)

        self._context = context
        self._cascade = cascade
        credit_share = 0.0 if cascade.borderline is None else cascade.borderline.credit
        self.credit = Credit(credit_share)
        self._test_credit = Credit(credit_share)
        self.outages = OutageDetector(cascade, context.outages)
        self.diagnosis = Diagnosis(cascade, context.latency_s)
        self.tiers = [TierQueue(number, cascade, by_member, context, self) for number in range(len(cascade.tiers))]
        self._shadow = None if cascade.shadow_of is None else ShadowMode(cascade, context, sampler)
        self.audits = None if sampler is None else AuditQueue(sampler, self.tiers[-1], context)
        self.sample_answers: SampleAnswers | None = None
        """Set if the sample of inputs keeps the reference model's answers."""

        batches_s = [0.0 if tier.number in context.slow_tiers else tier.full_batch_s for tier in self.tiers]
        for tier in self.tiers:
            tier.admission.later_batches_s = sum(batches_s[tier.number + 1 :])

    # --- Requests -----------------------------------------------------------------------------------------------------

    async def predict(self, items: Mapping[str, Item], *, timeout_s: float = math.inf) -> Answers:
        """Run the items of one request through the cascade.

        Args:
            items: The items, by query ID.
            timeout_s: The time after which a query gets the best answer so far.

        Returns:
            One answer per item, in order. An item without an answer has an `Unanswered` in its place.

        Raises:
            Overloaded: If every item needs a tier that is shedding load.
            ColdStart: If an item needs a model that is scaled to zero. This is a kind of `Overloaded`.
            TooMuchWork: If the items are images that even an idle service could not decode in time.
        """
        queries = self._enqueue(items, timeout_s)
        try:
            for query in queries:
                try:
                    await query.result
                except (Unanswered, Overloaded) as error:
                    error.__traceback__ = None  # See `Overloaded.copy`.
        except BaseException:
            # The client has disconnected, or the router has a bug. Nobody will read the other results.
            for query in queries:
                query.result.cancel()  # On a failed query, this keeps asyncio from logging the unread error.
            raise

        return self._collect_answers(queries)

    def submit(self, items: Mapping[str, Item], timeout_s: float, callback: AnswersCallback) -> None:
        """Run a request like `predict`, but without the overhead of a task.

        `callback` receives the answers in a later iteration of the event loop.
        """
        queries = self._enqueue(items, timeout_s)

        finished: asyncio.Future[Any] = queries[0].result
        if len(queries) > 1:
            finished = asyncio.gather(*[query.result for query in queries], return_exceptions=True)
        finished.add_done_callback(partial(self._deliver_answers, queries, callback))

    def _enqueue(self, items: Mapping[str, Item], timeout_s: float) -> list[Query]:
        """Add the items to the first tier's queue and return their queries, or raise `Overloaded`."""
        demand = self._context.demand
        if self._context.cold_tiers is not None and (cold_start := self._start_if_cold(0, len(items))):
            self.record_rejections(items, cold_start)
            raise cold_start.copy()

        now_s = self._context.clock()
        deadline_s = now_s + timeout_s
        create_future = self._loop.create_future
        is_gone = CLIENT_IS_GONE.get()
        queries = [
            Query(query_id, item, now_s, now_s, create_future(), deadline_s, client_is_gone=is_gone)
            for query_id, item in items.items()
        ]

        self._measure(queries)
        if self._shadow is not None:
            self._shadow.assign_sides(queries)
        skipping = self._texts_for_last_tier(queries)
        entering = [query for query in queries if query not in skipping] if skipping else queries
        if rejected := self.tiers[0].offer(entering):
            rejection = self._rejection(0, rejected[0])
            self.record_rejections(items, rejection)
            if demand is not None:
                demand.on_rejection(len(items))
            raise rejection.copy()

        if demand is not None:
            demand.on_arrival(len(items))
        if isinstance(items, LoadTestItems):
            for query in queries:
                query.is_test = True
            self._count_test_queries(0, queries)

        if self._context.listener is not None:
            self._context.listener.on_arrival(queries)
        if skipping:
            self._escalate(len(self.tiers) - 2, list(skipping))
        return queries

    def _count_test_queries(self, tier: int, queries: Sequence[Query]) -> None:
        if self._context.on_test_queries is not None and (count := sum(query.is_test for query in queries)):
            self._context.on_test_queries(tier, count)

    def _texts_for_last_tier(self, queries: Sequence[Query]) -> Collection[Query]:
        """Count the texts that are longer than the certificate covers, and return those that skip the early tiers."""
        certified_length = self._context.certified_length
        if certified_length is None:
            return ()

        too_long = dict.fromkeys(query for query in queries if (query.length or 0) > certified_length)
        if too_long:
            self._context.on_long_texts(len(too_long))
        return too_long if self._context.skips_early_tiers else ()

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        # Cached, because `get_running_loop` makes a system call each time.
        return asyncio.get_running_loop()

    def _measure(self, queries: Sequence[Query]) -> None:
        """Record the sizes of a request and its items. Raises `TooMuchWork` if its images take too long to decode."""
        request = None
        if len(queries) > 1:
            request = Request(len(queries))
            for query in queries:
                query.request = request

        if self._context.item_length is not None:
            for query in queries:
                query.length = self._context.item_length(query.item)

        if self._context.decoding_s is not None:
            for query in queries:
                query.decoding_s = self._context.decoding_s(query.item)
            if request is not None:
                request.decoding_s = sum(query.decoding_s for query in queries)
            self.tiers[0].work.check_images(queries)

    def _rejection(self, tier: int, query: Query) -> Overloaded:
        """Return the error for a query that a tier has no room for. If it lacked a vote, that remains its cause."""
        query.cause = query.cause or self.diagnosis.of_delay(tier, self._context.clock())
        return Overloaded(self.tiers[tier].intake.retry_after_s(query), query.cause)

    def _start_if_cold(self, tier: int, queries: int) -> ColdStart | None:
        """Start a tier that is scaled to zero, and return the error for its queries. Return None if it is running."""
        cold_tiers = self._context.cold_tiers
        if cold_tiers is None or (member := cold_tiers.cold_member(tier)) is None:
            return None

        if self._context.demand is not None:
            self._context.demand.on_cold_tier(tier, queries)
        return cold_tiers.start_from(tier, member)

    def record_rejections(self, query_ids: Collection[str], error: Overloaded) -> None:
        """Write queries to the ledger that were rejected before they joined a queue."""
        now_s = self._context.clock()
        for query_id in query_ids:
            self._context.record(
                Answer(query_id, now_s, now_s, NO_TIER, MISSING_VOTE, 0.0, True, "refused", cause=error.cause)
            )

    def _deliver_answers(self, queries: Sequence[Query], callback: AnswersCallback, _finished: object) -> None:
        try:
            answers = self._collect_answers(queries)
        except Exception as error:
            callback(error)
        else:
            callback(answers)

    def _collect_answers(self, queries: Sequence[Query]) -> Answers:
        """Return the results of finished queries. Re-raises any internal error that ended one of them."""
        answers = Answers()
        deciding_votes = []
        costs = []
        rejections = []
        for query in queries:
            error = query.result.exception()
            if isinstance(error, Unanswered):
                answers.append(error)
                answers.retry_after_s = self._retry_after_s()
            elif isinstance(error, Overloaded):
                rejections.append(error)
                answers.append(Unanswered(query.query_id, error.cause))
                answers.retry_after_s = error.retry_after_s
            else:
                answers.append(query.result.result())

            deciding_votes.append(query.deciding_votes)
            # Calls in flight will still add to the cost, but must not change what the client is told.
            costs.append(query.spent.copy() if query.spent.calls_in_flight else query.spent)

        for rejection in rejections:
            if isinstance(rejection, ColdStart) or len(rejections) == len(queries):
                raise rejection.copy()

        answers.deciding_votes = deciding_votes
        answers.scales = self._context.scales
        answers.version = self._context.version
        answers.cascade = self._cascade
        answers.outages = self._context.outages
        if self._context.costs is not None:
            answers.spent = tuple(costs)
        return answers

    def _retry_after_s(self) -> float | None:
        """Return the time until an unanswered query may succeed, or None if it may at once."""
        retries_in_s = [tier.retry_in_s() for tier in self.tiers]
        if self._context.withholds_degraded:
            return max(DEGRADED_RETRY_S, retries_in_s[-1] or 0.0)
        return earliest_retry_s(retries_in_s)

    # --- Events of the tiers (`TierRouter`) ---------------------------------------------------------------------------

    def on_decision(
        self,
        tier: int,
        queries: Sequence[Query],
        decision: Decision,
        votes: Sequence[Sequence[int]],
        borderline: Collection[int],
    ) -> None:
        """Answer the queries that the tier accepted and escalate the others.

        The last tier cannot escalate, so a query that it does not accept gets its fallback.
        """
        if self.sample_answers is not None and self.sample_answers.on_decision(tier, queries):
            return
        if tier == 0 and self._context.on_first_decision is not None:
            self._context.on_first_decision(queries, decision)

        now_s = self._context.clock()
        is_last_tier = tier == len(self.tiers) - 1
        labels = decision.answer.tolist()
        scores = decision.score.tolist()
        accepted = decision.accepted.tolist()
        degraded = decision.degraded.tolist()

        # Only the last tier accepts an answer that a missing vote could have changed.
        if is_last_tier and self._context.withholds_degraded and True in degraded:
            accepted = (decision.accepted & (decision.settled | ~decision.degraded)).tolist()

        escalated: list[Query] = []
        for row, label in enumerate(labels):
            query = queries[row]
            query_votes = votes[row]
            answer = Answer(
                query.query_id,
                query.arrival_s,
                now_s,
                tier,
                label,
                float(scores[row]),
                degraded[row],
                agreed=query_votes.count(label) if label >= 0 else 0,
                voted=len(query_votes) - query_votes.count(MISSING_VOTE) - query_votes.count(ABSTAINED),
                without="" if query.outage is None else query.outage.label,
            )

            if row in borderline:
                accepted[row] = self._answers_borderline(query, answer, len(escalated))
            if not accepted[row] and not is_last_tier:
                query.steps[-1].outcome = ESCALATED

            if self._shadow is not None and query.is_shadowed:
                accepted[row] = self._shadow.on_decision(query, answer, is_accepted=accepted[row])

            if accepted[row] and self.audits is not None and self.audits.withholds(query, answer):
                query.steps[-1].outcome = OVERRULED
                self._withhold(query, answer)
            elif accepted[row]:
                self._finish(query, answer)
            elif is_last_tier:
                self._finish(query, query.fallback)
            else:
                if label != MISSING_VOTE and not self._context.withholds_degraded:
                    query.fallback = answer
                    query.fallback_votes = query.deciding_votes
                query.lacks_vote = query.lacks_vote or degraded[row]
                query.is_in_doubt = degraded[row] and not decision.settled[row]
                query.queued_s = now_s
                escalated.append(query)

        if escalated:
            self._count_test_queries(tier + 1, escalated)
            self._escalate(tier, escalated)

    def _answers_borderline(self, query: Query, answer: Answer, escalated: int) -> bool:
        """Return whether a borderline query gets its tier's answer, given the queries that escalate before it."""
        query.borderline_answer = answer
        if self.audits is not None and self.audits.is_withholding:
            return False
        return can_afford(self._credit_of(query)) and not self.tiers[-1].has_headroom_after(escalated)

    def _credit_of(self, query: Query) -> Credit:
        return self._test_credit if query.is_test else self.credit

    def _withhold(self, query: Query, answer: Answer) -> None:
        """Leave a query to the last tier, for `tighten`. If that has no room, the early answer becomes a fallback."""
        last_tier = self.tiers[-1]
        if not self._context.withholds_degraded:
            query.fallback = answer
            query.fallback_votes = query.deciding_votes

        if cold_start := self._start_if_cold(last_tier.number, 1):
            self._fall_back(query, Cause.parse(cold_start.cause))
            return
        if last_tier.is_unresponsive():
            self._fall_back(query, self.diagnosis.of_missing_vote(last_tier.tier.members[0], answer.done_s))
            return

        if not last_tier.has_headroom or last_tier.offer([query]):
            if self._context.demand is not None:
                self._context.demand.on_shed(last_tier.number, 1)
            self._fall_back(query, self.diagnosis.of_delay(last_tier.number, answer.done_s))
            return

        query.withheld_answer = answer
        query.queued_s = answer.done_s
        query.carried_votes.clear()  # As in an audit, only the last tier's own members vote.
        if self._context.listener is not None:
            self._context.listener.on_withheld(query, last_tier.number)

    def _escalate(self, tier: int, queries: Sequence[Query]) -> None:
        """Move queries from `tier` to the next tier's queue, or reject them if that tier is full or scaled to zero."""
        if cold_start := self._start_if_cold(tier + 1, len(queries)):
            for query in queries:
                self._end_without_answer(query, "refused", cold_start)
            return

        if rejected := self.tiers[tier + 1].offer(queries):
            self.on_shed(tier + 1, rejected)

        if self._context.listener is not None and len(rejected) < len(queries):
            self._context.listener.on_escalation(tier, [query for query in queries if query not in rejected])

    def on_shed(self, tier: int, queries: Sequence[Query]) -> None:
        """Reject queries that a tier has no room for, or give them their fallback if the load is not to blame."""
        for query in queries:
            rejection = self._rejection(tier, query)
            is_model_down = Cause.parse(rejection.cause).kind in (MODEL_HUNG, MODEL_MISSING)
            if query.fallback is not None and (is_model_down or query.lacks_vote or query.withheld_answer is not None):
                self._finish(query, query.fallback)
            else:
                self._end_without_answer(query, "refused", rejection)

        if self._context.demand is not None:
            self._context.demand.on_shed(tier, len(queries))

    def on_deadline(self, tier: int, query: Query) -> None:
        """Finish a query whose deadline passed while it was queued."""
        cause = self.diagnosis.of_delay(tier, self._context.clock())
        if query.is_abandoned and cause.kind == QUEUE_FULL:
            cause = Cause(CLIENT_GONE)

        is_hasty = query.deadline_s - query.arrival_s < self._context.latency_s and not self.tiers[tier].intake.deferred
        self._fall_back(query, Cause(CLIENT_TIMEOUT) if is_hasty and cause.kind == QUEUE_FULL else cause)

    def on_batch_end(self) -> None:
        """Send waiting audits, since a replica may now be idle."""
        if self.audits is not None:
            self.audits.send_if_due()

    def on_audit_call(self, run: BatchRun) -> None:
        """Charge a call to the audit budget."""
        if self.audits is not None and not self.audits.is_paused:
            self.audits.sampler.charge(run)

    def _fall_back(self, query: Query, cause: Cause) -> None:
        query.cause = cause
        self._finish(query, query.fallback)

    def _finish(self, query: Query, answer: Answer | None) -> None:
        """Record a query's answer and deliver it. The query fails if `answer` is None."""
        if query.audited_answer is not None:
            if self.audits is not None:
                self.audits.on_result(query, answer)
            return

        if self._shadow is not None and query.is_shadowed:
            answer = self._shadow.client_answer(query)
        if answer is None:
            self._end_without_answer(query, "failed", Unanswered(query.query_id, self._cause_of_loss(query)))
            return

        # Its calls are billed, but an answer that nobody gets is lost.
        if query.is_abandoned:
            self._end_without_answer(query, "failed", Unanswered(query.query_id, CLIENT_GONE))
            return

        if answer is query.fallback:
            answer = answer._replace(done_s=self._context.clock(), degraded=True, status="fallback", without="")
            query.deciding_votes = query.fallback_votes

        if answer.degraded:
            answer = answer._replace(cause=self._cause_of_loss(query))
        elif answer.done_s - answer.arrival_s > self.tiers[answer.tier].slo_s:
            cause = query.cause or self.diagnosis.of_delay(answer.tier, answer.done_s)
            if cause.kind != QUEUE_FULL:  # Some wait is part of every plan.
                answer = answer._replace(cause=LATE + cause.code)

        answer = self._explained(query, answer)
        if answer.borderline and answer.status == "ok":
            count_answer(self._credit_of(query), answer.borderline == "answered")

        self._context.record(answer._replace(side=TEST_SIDE) if query.is_test else answer)
        if self._context.listener is not None:
            self._context.listener.on_finish(query, answer)
        if not query.result.done():
            query.result.set_result(answer)

        if query.is_test:
            return
        if self._shadow is not None:
            self._shadow.record_comparison(query, answer)
        elif self.audits is not None:
            self.audits.sample(query, answer)

    def _explained(self, query: Query, answer: Answer) -> Answer:
        """Return an answer with the votes behind it, and with the marks of `at_peak` and of a live share."""
        borderline = ""
        if query.borderline_answer is not None:
            is_answered = answer.status == "ok" and answer.tier == query.borderline_answer.tier
            borderline = "answered" if is_answered else "escalated"

        side = "" if self._shadow is None else self._shadow.side_of(query)
        marks = (votes_text(query.steps), answer.without, answer.cause, borderline, side)
        return Answer._make(answer[: -len(marks)] + marks)  # `_replace` takes three times as long

    def _cause_of_loss(self, query: Query) -> str:
        """Return a query's cause. If no vote failed, the last tier's output was of no use."""
        return (query.cause or Cause(MODEL_FAILED, self.tiers[-1].tier.members[0])).code

    def _end_without_answer(self, query: Query, status: str, error: Overloaded | Unanswered) -> None:
        """Record that no tier answered a query, and notify its client."""
        now_s = self._context.clock()
        failure = Answer(
            query.query_id, query.arrival_s, now_s, NO_TIER, MISSING_VOTE, 0.0, True, status, cause=error.cause
        )
        failure = self._explained(query, failure)

        self._context.record(failure)
        if self._context.listener is not None:
            self._context.listener.on_finish(query, failure)
        if not query.result.done():
            query.result.set_exception(error)

    # --- Reconfiguration ----------------------------------------------------------------------------------------------

    def resize(self, deployment: str, replicas: int) -> None:
        """Adjust the limits to a deployment's current number of replicas."""
        for tier in self.tiers:
            tier.resize(deployment, replicas)

    def set_router_count(self, routers: int) -> None:
        """Adjust the limits to the current number of routers, which share the replicas and the audit budget."""
        for tier in self.tiers:
            tier.set_router_count(routers)
        if self.sample_answers is not None:
            self.sample_answers.routers = routers
        if self.audits is not None:
            self.audits.sampler.set_router_count(routers, self._context.clock())

    # --- Life cycle ---------------------------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether no query is queued and no call is in flight."""
        return not self._context.tasks and not any(tier.queue_length for tier in self.tiers)

    async def run(self) -> None:
        """Send the batches of all tiers until canceled."""
        await asyncio.gather(*(tier.run() for tier in self.tiers))

    async def close(self) -> None:
        """Drop waiting audits, give the calls in flight a grace period, and then cancel them.

        The ledger records the canceled calls as such.
        """
        if self.audits is not None:
            self.audits.close()
        await self._context.tasks.close()

    async def abort(self) -> None:
        """Cancel the calls in flight without a grace period."""
        await self._context.tasks.cancel()
