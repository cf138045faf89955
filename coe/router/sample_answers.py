"""Collects the reference model's answers for the sample of inputs, and asks for the missing ones in its idle time.

The calls are made and billed like those of audits, but they give way to audits, take nothing from their budget, and
have no floor. A batch is planned to take a tenth of the latency SLO or one item, and all routers together use at most
half of one replica's time. A model that charges per call is never asked, nor one whose calls could add a replica.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Protocol

import numpy as np

from coe.cost.fees import call_fee_usd
from coe.router.audit_queue import AuditQueue, is_audit_call, pop_batch
from coe.router.audits import last_tier_batch_size
from coe.router.context import RouterContext
from coe.router.queries import Item, Query
from coe.router.tier import TierQueue
from coe.types import ABSTAINED, MISSING_VOTE, Plan, Probabilities
from coe.types.records import Answer

SLO_FRACTION = 0.1
BUSY_POLL_S = 0.05
EMPTY_POLL_S = 0.5
FAILURE_PAUSE_S = 5.0
MAX_FAILURES = 3
"""An input on which the model fails this often is stored without an answer, and then counts as differing."""


class AnswerStore(Protocol):
    """A sample of inputs that keeps answers. See `coe.ledger.answered_sample.AnsweredSampler`."""

    def offer_answered(self, query_id: str, item: Item, at_s: float, answer: int, probs: Probabilities) -> None:
        """Consider a query that the reference model has answered for a client or for an audit."""

    def store(self, item: Item, answer: int, probs: Probabilities) -> None:
        """Keep the answer to one of the `unanswered` inputs."""

    def unanswered(self, count: int, now_s: float) -> list[Item]:
        """Return the next inputs that lack an answer."""


def has_free_idle_time(plan: Plan, context: RouterContext) -> bool:
    """Return whether the last tier is the reference model alone, and further calls to it cannot raise the bill."""
    reference = plan.workload.reference
    placements = [placement for placement in plan.all_placements if placement.member == reference]

    has_fees = any(placement.api is not None or call_fee_usd(plan, placement) for placement in placements)
    adds_replicas = context.demand is not None and context.demand.scales_with_audits
    return plan.cascade.tiers[-1].members == (reference,) and not (has_fees or adds_replicas)


class SampleAnswers:
    """Passes one router's answers of the reference model to a store. `run` asks for those that the store lacks."""

    def __init__(
        self, plan: Plan, store: AnswerStore, last_tier: TierQueue, audits: AuditQueue | None, context: RouterContext
    ) -> None:
        self._store = store
        self._last_tier = last_tier
        self._audits = audits
        self._context = context
        self._reference = plan.workload.reference
        self._tiers = {number for number, tier in enumerate(plan.cascade.tiers) if self._reference in tier.members}
        self._batch_size = min(last_tier.batch_size, last_tier_batch_size(plan, SLO_FRACTION * context.latency_s))

        self.is_free = has_free_idle_time(plan, context)
        """Whether `run` may be started."""
        self.routers = context.routers
        self._in_flight: set[Query] = set()
        self._is_closed = False

    def on_decision(self, tier: int, queries: Sequence[Query]) -> bool:
        """Keep the reference model's votes on some decided queries, and return whether `run` has sent them."""
        is_own = queries[0] in self._in_flight
        if tier not in self._tiers:
            return is_own

        for query in queries:
            votes = query.deciding_votes
            assert votes is not None
            column = votes.voters.index(self._reference)
            answer = int(votes.answers[votes.row, column])
            probs = votes.probs[votes.row, column]

            if is_own and answer != MISSING_VOTE:
                self._in_flight.remove(query)
                self._store.store(query.item, answer, probs)
            elif answer not in (MISSING_VOTE, ABSTAINED) and not query.is_test:
                self._store.offer_answered(query.query_id, query.item, query.arrival_s, answer, probs)
        return is_own

    async def run(self) -> None:
        """Send the unanswered inputs to the last tier whenever it is idle, until canceled."""
        is_audit_call.set(True)
        failures = 0

        while True:
            # After a failure, single inputs show which of them the model cannot answer.
            items = self._store.unanswered(1 if failures else self._batch_size, self._context.clock())
            if not items or not self._is_idle():
                await asyncio.sleep(BUSY_POLL_S if items else EMPTY_POLL_S)
                continue

            start_s = self._context.clock()
            failed = await self._send(items)
            pause_s = (2 * self.routers - 1) * (self._context.clock() - start_s)

            failures = failures + 1 if failed else 0
            if failures > MAX_FAILURES:
                self._store.store(failed[0], MISSING_VOTE, np.zeros(len(self._context.class_names), np.float32))
                failures = 0
            await asyncio.sleep(max(pause_s, FAILURE_PAUSE_S) if failed else pause_s)

    def close(self) -> None:
        """Send no further batch."""
        self._is_closed = True

    def _is_idle(self) -> bool:
        tier = self._last_tier
        if self._is_closed or not tier.has_spare_capacity or (self._audits is not None and self._audits.is_calling):
            return False

        cold_tiers = self._context.cold_tiers
        is_cold = cold_tiers is not None and cold_tiers.cold_member(tier.number) is not None
        return not (is_cold or self._context.is_starting() or tier.retry_in_s())

    async def _send(self, items: Sequence[Item]) -> list[Item]:
        """Send as many of the inputs as fit into one call, and return those that got no answer."""
        batch = pop_batch(deque(map(self._query_of, items)), self._last_tier, len(items), self._context.batch_bytes)

        self._in_flight = set(batch)
        self._pause_audits(is_paused=True)
        try:
            await self._last_tier.audit(batch)
        finally:
            self._pause_audits(is_paused=False)
        return [query.item for query in batch if query in self._in_flight]

    def _pause_audits(self, *, is_paused: bool) -> None:
        if self._audits is not None:
            self._audits.is_paused = is_paused
            self._audits.send_if_due()

    def _query_of(self, item: Item) -> Query:
        context = self._context
        now_s = context.clock()
        no_answer = Answer("", now_s, now_s, 0, MISSING_VOTE, 0.0, False)  # It marks the query as no client's.

        query = Query("", item, now_s, now_s, asyncio.get_running_loop().create_future(), audited_answer=no_answer)
        if context.item_length is not None:
            query.length = context.item_length(item)
        if context.decoding_s is not None:
            query.decoding_s = context.decoding_s(item)
        return query
