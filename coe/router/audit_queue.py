"""The queue of audits: early answers that wait to be rerun on the last tier, off the path of client queries.

Audits are sent in their own batches, one batch at a time. A batch is sent only if the last tier's queue is empty, and
either a replica stays idle or no other batch is in flight. An arriving query can therefore be delayed only in a tier
with a single replica, and only by one batch, which is planned to take at most half the latency SLO.

Audits are skipped while the last tier is scaled to zero, since they are not worth a node of their own.

An audit calls only the last tier's own members. It has no carried votes, since an early answer did not wait for them.

Audits are made only while their plan is in service. When the router changes plans, it drops the waiting audits and
those that are sampled from the old plan's remaining answers. This does not depend on the answers, so it adds no bias.
Audits in flight still count.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextvars import ContextVar

from coe.cost.capacity import AUDIT_WAIT_S
from coe.router.audits import AuditSampler
from coe.router.context import RouterContext
from coe.router.queries import Query, item_bytes
from coe.router.tier import TierQueue
from coe.types import MISSING_VOTE
from coe.types.records import Answer, Audit

MAX_QUEUED_BATCHES = 2
"""The capacity of the queue, in full batches of the last tier. Further audits are skipped."""

is_audit_call: ContextVar[bool] = ContextVar("is_audit_call", default=False)
"""True inside member calls that are made for audits."""


class AuditQueue:
    """Samples one router's early answers, reruns them on its last tier, and records each outcome in the ledger."""

    def __init__(self, sampler: AuditSampler, last_tier: TierQueue, context: RouterContext) -> None:
        self.sampler = sampler
        self._last_tier = last_tier
        self._context = context
        self._batch_size = min(last_tier.batch_size, sampler.batch_size(context.latency_s))

        self._waiting: deque[Query] = deque()
        self._in_flight: dict[int, Query] = {}
        """The audits that were sent and have no result yet, by `id`."""
        self._batch_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def sample(self, query: Query, answer: Answer) -> None:
        """Queue an audit of an early answer if the sampler selects it and there is room and budget for it."""
        is_early_answer = answer.tier < self._last_tier.number and answer.status == "ok"
        if not is_early_answer or not self.sampler.draw():
            return

        now_s = self._context.clock()
        audit = Query(query.query_id, query.item, now_s, now_s, query.result, audited_answer=answer)
        is_queue_full = len(self._waiting) >= MAX_QUEUED_BATCHES * self._last_tier.batch_size

        if self._is_closed:
            self._record_outcome(audit, "dropped")
        elif self._last_tier.waiting or is_queue_full or self._is_last_tier_cold():
            self._record_outcome(audit, "busy")
        elif not self.sampler.try_reserve(now_s):
            self._record_outcome(audit, "unpaid")
        else:
            self._waiting.append(audit)
            self.send_if_due()

    def send_if_due(self) -> None:
        """Send a batch if one is due and the last tier has spare capacity. Call this whenever either may change."""
        if not self._waiting or self._in_flight or self._is_closed:
            return

        if len(self._waiting) < self._batch_size:
            delay_s = self._waiting[0].queued_s + AUDIT_WAIT_S - self._context.clock()
            if delay_s > 0:
                if self._batch_timer is None:
                    self._batch_timer = asyncio.get_running_loop().call_later(delay_s, self._on_batch_timer)
                return

        if self._last_tier.has_spare_capacity:
            audits = self._pop_batch()
            self._in_flight = {id(audit): audit for audit in audits}
            self._context.tasks.start(self._run_batch(audits))

    def on_result(self, audit: Query, last_tier_answer: Answer | None) -> None:
        """Compare the last tier's answer with the audited one. The audit fails if the last tier gave no answer."""
        del self._in_flight[id(audit)]
        self.sampler.release(1)

        if last_tier_answer is None:
            self._record_outcome(audit, "failed")
            return

        is_same = audit.audited_answer is not None and last_tier_answer.answer == audit.audited_answer.answer
        self._record_outcome(audit, "same" if is_same else "differs", last_tier_answer.answer)

    def close(self) -> None:
        """Stop auditing and drop the waiting audits. Audits in flight are finished and still count."""
        self._is_closed = True
        if self._batch_timer is not None:
            self._batch_timer.cancel()
            self._batch_timer = None

        self.sampler.release(len(self._waiting))
        while self._waiting:
            self._record_outcome(self._waiting.popleft(), "dropped")

    def _is_last_tier_cold(self) -> bool:
        cold_tiers = self._context.cold_tiers
        return cold_tiers is not None and cold_tiers.cold_member(self._last_tier.number) is not None

    def _on_batch_timer(self) -> None:
        self._batch_timer = None
        self.send_if_due()

    def _pop_batch(self) -> list[Query]:
        """Remove as many of the oldest audits as fit into one call."""
        audits: list[Query] = []
        total_bytes = 0
        while self._waiting and len(audits) < self._batch_size:
            total_bytes += item_bytes(self._waiting[0].item)
            if audits and total_bytes > self._context.batch_bytes:
                break
            audits.append(self._waiting.popleft())
        return audits

    async def _run_batch(self, audits: list[Query]) -> None:
        is_audit_call.set(True)  # This applies to this task and to the tasks that it starts.
        try:
            await self._last_tier.audit(audits)
        finally:
            self._drop_unfinished()
            self.send_if_due()

    def _drop_unfinished(self) -> None:
        """Record the audits that have no result at the end of their batch. This happens when the router closes."""
        unfinished = self._in_flight
        self._in_flight = {}

        self.sampler.release(len(unfinished))
        for audit in unfinished.values():
            self._record_outcome(audit, "dropped")

    def _record_outcome(self, audit: Query, outcome: str, last_tier_label: int = MISSING_VOTE) -> None:
        early = audit.audited_answer
        assert early is not None

        now_s = self._context.clock()
        record = Audit(audit.query_id, early.tier, early.answer, last_tier_label, audit.arrival_s, now_s, outcome)
        self._context.record(record)
