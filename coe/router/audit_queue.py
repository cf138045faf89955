"""The queue of audits: early answers that wait to be rerun on the last tier, off the path of client queries.

Audits are sent in their own batches. Normally, one is sent at a time, and waits until the last tier's queue is empty,
and either a replica stays idle or no other batch is in flight. An arriving query can then be delayed only in a tier
with a single replica, and only by one batch, which is planned to take at most half the latency SLO.

Each batch takes one of the turns that the tier's queue gives to bulk requests. See `coe.router.fair_queue`.

Drift can keep the last tier busy indefinitely, so audits have a floor: those that have waited too long are sent anyway,
and take at most a tenth of the tier's throughput.

With `tighten`, a batch is also sent while the last tier is at most half full, since the limit depends on the audits.
Further batches then run beside it while a replica stays idle, unless that would raise the bill.

Audits are skipped while the last tier is scaled to zero, since they are not worth a node of their own.

Audits sample the answers that clients got. With `at_peak`, a borderline query counts only if its tier has accepted it.

An audit calls only the last tier's own members. It has no carried votes, since an early answer did not wait for them.

Audits are made only while their plan is in service. When the router changes plans, it drops the waiting audits and
those that are sampled from the old plan's remaining answers. This does not depend on the answers, so it adds no bias.
Audits in flight still count.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Collection
from contextvars import ContextVar

from coe.cost.capacity import AUDIT_WAIT_S
from coe.router.audits import HALVING_AUDITS, AuditSampler
from coe.router.batch_limits import BatchBytes
from coe.router.context import RouterContext
from coe.router.queries import Query, size_of
from coe.router.tier import TierQueue
from coe.router.tightening import GateController, Score
from coe.types import MISSING_VOTE
from coe.types.records import Answer, Audit

MAX_QUEUED_BATCHES = 2
MIN_ORDINARY_AUDITS = 32
"""Unfinished audits count as a backlog only beyond this number, and beyond that many full batches of the last tier."""
FLOOR_SHARE = 0.1
"""The share of the last tier's throughput that audits get even if it is busy."""
MAX_YIELD_S = 3.0
"""The time for which an audit gives way to client queries, before it uses the floor."""
MAX_WEIGHT = 2**30
"""The most sampled answers among which one audit is drawn."""
MAX_BACKLOG = 10 * HALVING_AUDITS
"""The backlog at which `tighten` withholds all early answers, because it cannot audit them."""
ORDINARY_BYTES = 32 * 2**20
"""Beyond this size, the items of unfinished audits count as a backlog too. At twice as much, it is `MAX_BACKLOG`."""

is_audit_call: ContextVar[bool] = ContextVar("is_audit_call", default=False)
"""True inside member calls that are made for audits."""


class AuditQueue:
    """Samples one router's early answers, reruns them on its last tier, and records each outcome in the ledger."""

    def __init__(self, sampler: AuditSampler, last_tier: TierQueue, context: RouterContext) -> None:
        self.sampler = sampler
        self._last_tier = last_tier
        self._context = context
        self._batch_size = min(last_tier.batch_size, sampler.batch_size(context.latency_s))
        self._capacity = MAX_QUEUED_BATCHES * last_tier.batch_size

        self._waiting: deque[Query] = deque()
        self._in_flight: dict[int, Query] = {}
        """The audits that were sent and have no result yet, by `id`."""
        self._held_bytes = 0
        """The size of the items of all unfinished audits, which no request's claim on the router's memory covers."""
        self._running_batches = 0
        """The batches whose task is running, which outlasts their last result."""
        self._is_batch_starting = False
        """Whether such a task has yet to ask the tier for its turn."""
        adds_replicas = context.demand is not None and context.demand.scales_with_audits
        self._max_batches = 1 if adds_replicas else sampler.max_batches
        self._batch_timer: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._floor_used_until_s = -math.inf
        self._unpaid_weight = 0
        """The sampled answers that were skipped for lack of budget since the last audit that was paid for."""
        self.is_paused = False
        """Whether the audits wait for a short batch of `coe.router.sample_answers`."""

        self.controller: GateController | None = None
        """None unless `tighten` is on."""
        if sampler.audits.tighten:
            self.controller = GateController(
                sampler.alarm_above, sampler.rng, self._record_withheld_percent, sampler.borderline_allowance
            )

    @property
    def is_withholding(self) -> bool:
        """Whether `tighten` leaves any early answers to the last tier."""
        return self.controller is not None and (self.controller.withheld_percent > 0 or self._backlog >= MAX_BACKLOG)

    def withholds(self, query: Query, answer: Answer) -> bool:
        """Return whether `tighten` leaves a query to the last tier, although its tier has accepted this answer."""
        controller = self.controller
        if controller is None or answer.tier == self._last_tier.number:
            return False
        if self._backlog >= MAX_BACKLOG:
            return True
        return controller.withheld_percent > 0 and controller.withholds(answer.tier, _confidence(query, answer))

    def sample(self, query: Query, answer: Answer) -> None:
        """Count an answer that a client has received, and audit it if it is early and the sampler selects it."""
        if answer.status != "ok":
            return
        if self.controller is not None:
            self.controller.count_answer(has_used_credit=answer.borderline == "answered")

        early_answer = query.withheld_answer or answer
        is_early = early_answer.tier != self._last_tier.number
        is_escalated = answer.tier == self._last_tier.number

        recalled = self.sampler.recall.of_escalated(answer, query.deciding_votes) if is_escalated else ()
        if not (is_early or recalled) or not self.sampler.draw():
            return

        for record in recalled:
            self._context.record(record)
        if not is_early:
            return

        now_s = self._context.clock()
        audit = Query(query.query_id, query.item, now_s, now_s, query.result, audited_answer=early_answer)
        audit.length = query.length
        audit.decoding_s = query.decoding_s
        audit.early_votes = query.deciding_votes
        self._set_weight(audit, 1)

        if query.withheld_answer is not None:
            self._compare_withheld(audit, query.withheld_answer.answer, answer.answer)
        elif self._is_closed:
            self._record_outcome(audit, "dropped")
        elif self._is_last_tier_cold():
            self._record_outcome(audit, "busy")
        elif skip_reason := self._thin_out(audit) or self._pay(audit):
            self._record_outcome(audit, skip_reason, is_made_up_for=True)
        else:
            self._enqueue(audit)

    def _enqueue(self, audit: Query) -> None:
        if audit.item.base is not None:  # A view would keep its whole request in memory.
            audit.item = audit.item.copy()

        self._held_bytes += size_of(audit.item)
        self._waiting.append(audit)
        self.send_if_due()

    def _release(self, audits: Collection[Query]) -> None:
        """Give back the budget and the memory of audits that have ended."""
        self.sampler.release(len(audits))
        self._held_bytes -= sum(size_of(audit.item) for audit in audits)

    def _thin_out(self, audit: Query) -> str | None:
        """Draw again to fit the backlog and an overdraft. Set the audit's weight, or return why it is skipped."""
        if self.controller is None and not self._backlog:
            return None

        by_budget = 1.0 if self.controller is None else self.sampler.affordable_fraction(audit.arrival_s)
        by_backlog = math.exp2(-self._backlog / HALVING_AUDITS)
        weight = round(1 / max(min(by_budget, by_backlog), 1 / MAX_WEIGHT))

        if self.sampler.rng.random() >= 1 / weight:
            return "unpaid" if by_budget < by_backlog else "busy"

        self._set_weight(audit, weight)
        return None

    def _pay(self, audit: Query) -> str | None:
        """Reserve the cost of an audit, or return the reason for skipping it."""
        if self.controller is not None:
            self.sampler.reserve_on_credit()
            return None

        self._unpaid_weight += self._weight(audit)
        if not self.sampler.try_reserve(audit.arrival_s):
            return "unpaid"

        self._set_weight(audit, self._unpaid_weight)
        self._unpaid_weight = 0
        return None

    def _weight(self, audit: Query) -> int:
        """Return the number of sampled answers that an audit stands for."""
        return round(self.sampler.audits.share / audit.audit_probability)

    def _set_weight(self, audit: Query, weight: int) -> None:
        audit.audit_probability = self.sampler.audits.share / weight

    def _compare_withheld(self, audit: Query, early_label: int, last_tier_label: int) -> None:
        """Record how the planned gates would have done, so that withholding cannot silence the drift alert."""
        # The comparison is free, but the detector needs withheld and served answers at the same probability.
        is_skipped = self._thin_out(audit) is not None
        self._set_weight(audit, 1)  # Only the bounds on served answers use weights.

        if is_skipped:
            self._record_outcome(audit, "withheld_skipped")
        else:
            outcome = "withheld_same" if early_label == last_tier_label else "withheld_differs"
            self._record_outcome(audit, outcome, last_tier_label)

    @property
    def _backlog(self) -> int:
        unfinished = len(self._waiting) + len(self._in_flight)
        in_further_batches = max(0, self._running_batches - 1) * self._batch_size
        by_count = unfinished - in_further_batches - max(self._capacity, MIN_ORDINARY_AUDITS)
        by_size = MAX_BACKLOG * (self._held_bytes - ORDINARY_BYTES) // ORDINARY_BYTES
        return max(0, by_count, by_size)

    @property
    def is_calling(self) -> bool:
        """Whether a batch of audits is in flight, or about to be."""
        return self._running_batches > 0

    def send_if_due(self) -> None:
        """Send a batch if one is due and the last tier has room for it. Call this whenever either may change."""
        if not self._waiting or self._is_closed or self.is_paused:
            return
        if self._running_batches and not self._has_room_for_another_batch:
            return

        if len(self._waiting) < self._batch_size:
            delay_s = self._waiting[0].queued_s + AUDIT_WAIT_S - self._context.clock()
            if delay_s > 0:
                if self._batch_timer is None:
                    self._batch_timer = asyncio.get_running_loop().call_later(delay_s, self._on_batch_timer)
                return

        now_s = self._context.clock()
        has_room = self._last_tier.has_spare_capacity or (self.controller is not None and self._last_tier.has_headroom)
        if not has_room and now_s < max(self._waiting[0].queued_s + MAX_YIELD_S, self._floor_used_until_s):
            return

        audits = pop_batch(self._waiting, self._last_tier, self._batch_size, self._context.batch_bytes)
        if not has_room:
            self._floor_used_until_s = now_s + len(audits) / (FLOOR_SHARE * self._last_tier.throughput_per_s)

        self._in_flight |= {id(audit): audit for audit in audits}
        self._running_batches += 1
        self._is_batch_starting = True
        self._context.tasks.start(self._run_batch(audits))

    @property
    def _has_room_for_another_batch(self) -> bool:
        is_waiting_for_turn = self._is_batch_starting or self._last_tier.has_waiting_audits
        is_allowed = self._running_batches < self._max_batches
        return is_allowed and not is_waiting_for_turn and self._last_tier.has_spare_capacity

    def on_result(self, audit: Query, last_tier_answer: Answer | None) -> None:
        """Compare the last tier's answer with the audited one. The audit fails if the last tier gave no answer."""
        del self._in_flight[id(audit)]
        self._release([audit])

        if last_tier_answer is None:
            self._record_outcome(audit, "failed")
            return

        early = audit.audited_answer
        is_same = early is not None and self.sampler.recall.is_same(early.answer, last_tier_answer.answer, audit)
        self._record_outcome(audit, "same" if is_same else "differs", last_tier_answer.answer)

    def close(self) -> None:
        """Stop auditing and drop the waiting audits. Audits in flight are finished and still count."""
        self._is_closed = True
        if self._batch_timer is not None:
            self._batch_timer.cancel()
            self._batch_timer = None

        self._release(self._waiting)
        while self._waiting:
            self._record_outcome(self._waiting.popleft(), "dropped")

    def _is_last_tier_cold(self) -> bool:
        cold_tiers = self._context.cold_tiers
        return cold_tiers is not None and cold_tiers.cold_member(self._last_tier.number) is not None

    def _on_batch_timer(self) -> None:
        self._batch_timer = None
        self.send_if_due()

    async def _run_batch(self, audits: list[Query]) -> None:
        is_audit_call.set(True)  # This applies to this task and to the tasks that it starts.
        self._is_batch_starting = False
        try:
            await self._last_tier.audit(audits)
        finally:
            self._drop_unfinished(audits)
            self._running_batches -= 1
            self.send_if_due()

    def _drop_unfinished(self, audits: list[Query]) -> None:
        """Record the audits that have no result at the end of their batch. This happens when the router closes."""
        unfinished = [self._in_flight.pop(id(audit)) for audit in audits if id(audit) in self._in_flight]

        self._release(unfinished)
        for audit in unfinished:
            self._record_outcome(audit, "dropped")

    def _record_outcome(
        self, audit: Query, outcome: str, last_tier_label: int = MISSING_VOTE, *, is_made_up_for: bool = False
    ) -> None:
        early = audit.audited_answer
        assert early is not None

        now_s = self._context.clock()
        weight = 0 if is_made_up_for else self._weight(audit)
        record = Audit(
            audit.query_id, early.tier, early.answer, last_tier_label, audit.arrival_s, now_s, outcome, weight
        )
        self._context.record(record)
        for label_record in self.sampler.recall.of_comparison(record, audit.deciding_votes, audit.early_votes):
            self._context.record(label_record)

        # The last tier may fail on just those queries that differ.
        if self.controller is not None and outcome in ("differs", "failed"):
            self.controller.count_difference(audit.audit_probability)

    def _record_withheld_percent(self, percent: int) -> None:
        self._context.record(self.sampler.settings_record(self._context.clock(), percent))


def pop_batch(waiting: deque[Query], tier: TierQueue, max_items: int, max_bytes: float) -> list[Query]:
    """Remove as many of the oldest audits as fit into one call."""
    size = BatchBytes(max_bytes)
    audits: list[Query] = []
    work = 0.0
    has_large_items = False

    while waiting and len(audits) < max_items:
        audit = waiting[0]
        work += tier.work.at_most(audit)
        has_large_items |= tier.work.is_large(audit)

        is_short = tier.fits_audit_batch(len(audits) + 1, work, has_large_items=has_large_items)
        fits = size.add(audit.item) and is_short
        if audits and not fits:
            break
        audits.append(waiting.popleft())

    return audits


def _confidence(query: Query, answer: Answer) -> Score:
    """Return the tier's score, and the voters' mean probability of the answer, which breaks ties between votes."""
    votes = query.deciding_votes
    assert votes is not None

    summed_probability = float(votes.probs[votes.row, :, answer.answer].sum())
    return answer.score, summed_probability / max(1, answer.voted)
