"""One tier of the router: it batches its queue, calls its members, and decides each query from their votes."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from typing import NamedTuple, Protocol

import numpy as np

from coe.cascade.decide import is_borderline
from coe.cascade.evaluate import has_missing_vote
from coe.cost.capacity import half
from coe.router import admission
from coe.router.admission import Admission
from coe.router.batch_limits import TurnSize
from coe.router.calls import TierCaller
from coe.router.capacity import ArrivalGaps, TierCapacity
from coe.router.context import RouterContext
from coe.router.diagnosis import Diagnosis
from coe.router.fair_queue import FairQueue
from coe.router.intake import Intake
from coe.router.outages import OutageDetector, is_voter
from coe.router.pending_batch import PendingBatch
from coe.router.probes import Prober
from coe.router.queries import Query, VoteRow
from coe.router.trail import Step
from coe.router.voting import TierRule
from coe.router.work import WorkEstimate
from coe.types import ABSTAINED, MISSING_VOTE, BoolArray, Cascade, IntArray, Placement, Probabilities
from coe.types.label_sets import label_sets
from coe.types.records import BatchRun
from coe.types.tables import Decision

VOTE_TIMEOUT_FACTOR = 2.0
"""If calls time out at the SLO, a query waits for this multiple of it, which allows one call and a retry."""


class _AuditTurn(NamedTuple):
    work: float
    granted: asyncio.Future[None]


class TierRouter(Protocol):
    """The router that owns a tier and receives its events."""

    outages: OutageDetector
    diagnosis: Diagnosis

    def on_decision(
        self,
        tier: int,
        queries: Sequence[Query],
        decision: Decision,
        votes: Sequence[Sequence[int]],
        borderline: Collection[int],
    ) -> None:
        """Answer or escalate queries that the tier has decided.

        Args:
            tier: The number of the tier.
            queries: The decided queries.
            decision: The decision, with one row per query.
            votes: For each query, each voter's class, `MISSING_VOTE` or `ABSTAINED`.
            borderline: The rows that only the loose threshold of `at_peak` accepts.
        """

    def on_shed(self, tier: int, queries: Sequence[Query]) -> None:
        """Finish queries that the tier has no room for."""

    def on_deadline(self, tier: int, query: Query) -> None:
        """Finish a query whose deadline passed while it was queued."""

    def on_batch_end(self) -> None:
        """Handle the end of a batch, which may have left a replica idle."""

    def on_audit_call(self, run: BatchRun) -> None:
        """Handle the end of a call that was made for audits."""


class TierQueue:
    """The queue of one tier. It forms batches and reports each query's decision as soon as that is certain.

    Args:
        number: The tier's position in the cascade, from 0.
        cascade: The whole cascade.
        placements: The placements of each member.
        context: The router's settings.
        router: Receives the decisions.
    """

    def __init__(
        self,
        number: int,
        cascade: Cascade,
        placements: Mapping[str, Sequence[Placement]],
        context: RouterContext,
        router: TierRouter,
    ) -> None:
        self.number = number
        self.tier = cascade.tiers[number]
        self.slo_s = context.slo_s(number)
        """The time within which a query that reaches this tier should be answered."""
        self._cascade = cascade
        self._context = context
        self._router = router

        # Voting
        self._voters = cascade.voters(number)
        """The tier's members, followed by the earlier members whose votes it carries."""
        self._needs_all_votes = cascade.shadow_of in self.tier.members
        """Whether clients get the vote of one of the members, which an early decision could skip."""
        self._tiers_left = len(cascade.tiers) - number
        self._later_tier_carries = any(later.carry for later in cascade.tiers[number + 1 :])
        self._label_sets = label_sets(context.class_names) if len(self._voters) > 1 else None
        self._rules: dict[str, TierRule] = {}
        """The rule of the served cascade, and that of each reduced one by its outage's label."""

        # Capacity
        tier_placements = {member: tuple(placements[member]) for member in self.tier.members if member in placements}
        self._lead_members = frozenset(tier_placements)
        """The members to call. The others share a replica with one of them, and vote in its reply."""
        self._capacity = TierCapacity(
            tier_placements, context.round_trip_s, staged=self.tier.dispatch == "staged", routers=context.routers
        )
        is_last_resort = self._needs_all_votes or not is_voter(cascade, self.tier.members)
        self._is_patient = context.waits_for_slow_calls and is_last_resort
        self._caller = TierCaller(
            number,
            self.tier.members,
            tier_placements,
            self._capacity,
            context,
            router.outages,
            router.on_audit_call,
            router.diagnosis,
            is_patient=self._is_patient,
            on_long_call=self._on_long_call,
            may_escalate=not (is_last_resort or self._later_tier_carries),
        )
        self._probers = {
            member: Prober(member, self.tier.members, self._caller, context, self.slo_s) for member in tier_placements
        }
        self.admission = Admission(
            self._capacity.batch_size,
            self._capacity.saturating_batches,
            self._capacity.planned_per_s,
            self.slo_s,
            backlog_s=context.backlog_s[number] if context.backlog_s else 0.0,
        )
        self.full_batch_s = self._capacity.full_batch_s

        # Batching
        self.batch_size = self._capacity.batch_size
        all_placements = [placement for own in tier_placements.values() for placement in own]
        self.work = WorkEstimate(all_placements, self._capacity, self.slo_s, context)
        self._turn_size = TurnSize(self.work, self.batch_size, self.slo_s, len(cascade.tiers))
        self.queue = FairQueue(
            number,
            self._capacity,
            self.work,
            self._turn_size,
            slo_s=self.slo_s,
            reach=context.reach[number] if context.reach else 0.0,
            batch_bytes=context.batch_bytes,
        )
        self.intake = Intake(number, self.admission, self.queue, partial(router.on_deadline, number))
        self._turns_in_flight: list[float] = []
        """The work of each batch in flight that was sent in a bulk turn."""
        self._waiting_audits: _AuditTurn | None = None
        """The batch of audits that gets the next bulk turn."""
        self._arrival_gaps = ArrivalGaps(context.wait_s)
        self._running: asyncio.Future[None] | None = None
        """Pending while `run` runs. It receives any error from forming a batch."""
        self._next_check: asyncio.Handle | None = None
        """The scheduled call of `_send_due_batches`."""
        self._variables = copy_context()
        """The context variables of that call. It must not inherit those of an audit that schedules it."""
        self._is_check_immediate = False
        """Whether that call comes in the next iteration of the event loop, and not from a timer."""

    # --- Capacity and configuration -----------------------------------------------------------------------------------

    @property
    def throughput_per_s(self) -> float:
        """The queries per second that the tier can decide: as planned, or as observed if that is clearly lower."""
        return admission.throughput_per_s(self.admission)

    @property
    def queue_length(self) -> int:
        """The queries that wait, including deferred ones and those of bulk requests."""
        return len(self.queue) + len(self.intake.deferred)

    @property
    def has_spare_capacity(self) -> bool:
        """Whether the queue is empty and the replicas have room for a batch of audits."""
        return not self.queue.ordinary and not self.queue.has_bulk and self._capacity.has_spare_replica

    @property
    def has_headroom(self) -> bool:
        """Whether the tier is at most half full, so that optional work does not make it reject queries."""
        return self.has_headroom_after(0)

    def has_headroom_after(self, arriving: int) -> bool:
        """Return `has_headroom` as it will be once some more queries have joined."""
        return admission.has_headroom(self.admission, self.intake.held + arriving, len(self.intake.deferred))

    def retry_in_s(self) -> float | None:
        """Return the time until the next probe to a member, or None if a member is healthy."""
        return self._caller.retry_in_s()

    def is_unresponsive(self) -> bool:
        """Return whether no call would be sent now. One hung replica of several does not cause that."""
        return self._caller.is_unresponsive()

    def resize(self, deployment: str, replicas: int) -> None:
        """Adjust the limits to a deployment's current number of replicas."""
        self._capacity.resize(deployment, replicas)
        self._caller.rebalance()
        self._on_capacity_change()

    def set_router_count(self, routers: int) -> None:
        """Adjust the limits to the current number of routers."""
        self._capacity.set_router_count(routers)
        self._on_capacity_change()

    def _on_capacity_change(self) -> None:
        self.admission.replicas = self._capacity.saturating_batches
        self.admission.planned_per_s = self._capacity.planned_per_s
        self._schedule_check()

    # --- Batching -----------------------------------------------------------------------------------------------------

    def offer(self, queries: Sequence[Query]) -> list[Query]:
        """Queue or defer arriving queries, and return those that are rejected."""
        now_s = self._context.clock()
        self._release_deferred(now_s)
        self._arrival_gaps.record_arrival(now_s, is_first=not self.intake.held)

        self.queue.classify(queries)
        admitted, rejected = self.intake.receive(queries, now_s)
        if admitted:
            self.queue.put(admitted, now_s)
            self._schedule_check()
        return rejected

    def _release_deferred(self, now_s: float) -> None:
        """Queue the deferred queries that have room, and shed the others if their queue stands."""
        if not self.admission.is_adapting:
            return

        admitted, shed = self.intake.release(now_s)
        if admitted:
            self.queue.put(admitted, now_s)
            self._schedule_check()
        if shed:
            self._router.on_shed(self.number, shed)

    async def run(self) -> None:
        """Send batches until canceled. Raises any error that occurs while forming one."""
        self._running = asyncio.get_running_loop().create_future()
        self._schedule_check()
        try:
            await self._running
        finally:
            self._replace_check(None)
            self._running = None

    def _schedule_check(self) -> None:
        """Check the queue in the next iteration of the event loop, so that other requests can still join the batch."""
        if self._running is not None and not self._is_check_immediate:
            loop = self._running.get_loop()
            self._replace_check(loop.call_soon(self._send_due_batches, context=self._variables.copy()))
            self._is_check_immediate = True

    def _replace_check(self, check: asyncio.Handle | None) -> None:
        if self._next_check is not None:
            self._next_check.cancel()
        self._next_check = check
        self._is_check_immediate = False

    def _send_due_batches(self, *, wait_is_over: bool = False) -> None:
        """Send the batches that are due, and set a timer for the next one.

        Args:
            wait_is_over: Whether that timer has fired, which makes the first batch due.
        """
        self._replace_check(None)
        try:
            while self._is_bulk_ready() and not self._capacity.batches.is_full:
                if not self.queue.claim_bulk_turn():
                    self._send_batch()
                elif self._has_room_for_bulk(self._capacity.batches.taken):
                    self._send_bulk_turn()
                else:
                    return  # The next idle replica is reserved for the bulk turn.

            while self.queue.ordinary and not self._capacity.batches.is_full:
                delay_s = 0.0 if wait_is_over else self._batch_delay_s()
                if delay_s > 0:
                    if delay_s < math.inf:
                        send = partial(self._send_due_batches, wait_is_over=True)
                        self._replace_check(asyncio.get_running_loop().call_later(delay_s, send))
                    return

                self._send_batch()
                wait_is_over = False
        except Exception as error:
            if self._running is not None and not self._running.done():
                self._running.set_exception(error)

    def _batch_delay_s(self) -> float:
        """Return the time until the next batch is due, or infinity if it has to wait for queries or a replica."""
        if len(self.queue.ordinary) >= self.batch_size:
            return 0.0

        # Do not keep an idle replica waiting for queries that are unlikely to arrive in time.
        if self._capacity.has_idle_replica and self._arrival_gaps.are_long:
            return 0.0

        # A half-full batch is sent even to a busy replica, so that the replica never idles between two batches.
        if len(self.queue.ordinary) >= half(self.batch_size) or self._capacity.has_idle_replica:
            return self.queue.ordinary[0].queued_s + self._context.wait_s - self._context.clock()

        # A smaller batch would wait just as long at the replica, and here it can still grow.
        return math.inf

    def _send_batch(self) -> None:
        """Take a slot and start the next batch, unless all of its queries have expired."""
        queries, expired = self.queue.pop_ordinary(self._context.clock())
        if expired:
            self._expire(expired)
        if not queries:
            return

        self._take_slot(queries)
        self._start_voting(queries, self._on_batch_end)

    def _expire(self, queries: Sequence[Query]) -> None:
        """Finish ordinary queries that have left the queue at their deadline, and pass on their room."""
        for query in queries:
            self._router.on_deadline(self.number, query)
        self.intake.held -= len(queries)
        self._release_deferred(self._context.clock())

    def _on_long_call(self) -> None:
        """Keep the deadlines of the queued queries while no batch can leave, and use a slot that was added."""
        now_s = self._context.clock()
        self._expire(self.queue.pop_expired_ordinary(now_s))
        for query in self.queue.pop_expired_bulk(now_s):
            self._router.on_deadline(self.number, query)
        self._schedule_check()

    def _take_slot(self, queries: Sequence[Query]) -> None:
        """Take a slot for a batch, and report that it has left the queue."""
        now_s = self._context.clock()
        self._context.on_batch_start(self.number, [now_s - query.queued_s for query in queries])
        if self._context.listener is not None:
            self._context.listener.on_batch(self.number, queries)

        self._capacity.batches.take_now()

    def _on_batch_end(self, batch: PendingBatch, error: Exception | None) -> None:
        """Update the throughput estimate and release the slot of a batch that needs no more votes."""
        batch_size = len(batch.queries)
        self.intake.held -= batch_size

        # Only a saturated tier reveals its throughput, and time lost on failed members says nothing about it.
        is_saturated = batch_size == self.batch_size and self._capacity.batches.is_full and bool(self.queue.ordinary)
        is_valid_sample = is_saturated and error is None and not batch.failed.any()
        now_s = self._context.clock()
        work = sum(map(self.work.as_planned, batch.queries)) if self.work.curves and is_valid_sample else batch_size
        admission.observe_throughput(self.admission, now_s, work, is_valid_sample)

        first = batch.queries[0]
        present = self.intake.held + len(self.intake.deferred)
        admission.adapt_limit(self.admission, batch_size, now_s - first.arrival_s - first.deferred_s, present)
        self._release_deferred(now_s)
        self._release_slot()

    def _release_slot(self) -> None:
        self._capacity.batches.release()
        self._schedule_check()
        self._router.on_batch_end()

    # --- Bulk requests and audits -------------------------------------------------------------------------------------

    def _is_bulk_ready(self) -> bool:
        """Return whether a batch waits for a bulk turn, and the earlier turns leave room for it."""
        is_waiting = self.queue.has_bulk or self._waiting_audits is not None
        return is_waiting and self._has_room_for_bulk(len(self._turns_in_flight))

    def _has_room_for_bulk(self, batches_ahead: int) -> bool:
        """Return whether a bulk batch would find an idle replica, or is short enough to wait at a busy one."""
        if batches_ahead < self._capacity.parallel_batches:
            return True

        work = sum(self._turns_in_flight) + self.queue.next_bulk_work()
        return self._waiting_audits is None and work <= self._capacity.planned_per_s * self._turn_size.turn_s

    def _send_bulk_turn(self) -> None:
        """Start the waiting batch of audits, or else one of bulk requests, unless all their queries have expired."""
        if self._waiting_audits is not None:
            self._grant_audit_turn(self._waiting_audits)
            return

        now_s = self._context.clock()
        queries, expired = self.queue.pop_bulk(now_s)
        for query in expired:
            self._router.on_deadline(self.number, query)
        if not queries:
            return

        work = sum(map(self.work.at_most, queries))
        self._take_slot(queries)
        self._count_turn(work)

        on_end = partial(self._on_bulk_end, work, now_s)
        self._start_voting(queries, on_end, has_large_items=any(map(self.work.is_large, queries)))

    def _count_turn(self, work: float) -> None:
        self._turns_in_flight.append(work)
        self.queue.end_bulk_turn(work)

    def _on_bulk_end(self, work: float, start_s: float, batch: PendingBatch, _error: Exception | None) -> None:
        """Release the slot of a bulk batch. Its time says nothing about the throughput of ordinary queries."""
        duration_s = math.inf if batch.failed.any() else self._context.clock() - start_s
        self._turn_size.on_batch_end(len(batch.queries), work, duration_s)
        if batch.has_timed_out:
            self.queue.on_timeout(batch.queries)

        self._turns_in_flight.remove(work)
        self._release_slot()

    def fits_audit_batch(self, items: int, work: float, *, has_large_items: bool) -> bool:
        """Return whether a batch of audits is short enough. Beside bulk requests, or if large, it is a bulk turn."""
        if has_large_items or self.queue.has_bulk:
            return self._turn_size.allows(items, work, self._context.clock())
        return True

    @property
    def has_waiting_audits(self) -> bool:
        """Whether a batch of audits waits for its turn. Only one may."""
        return self._waiting_audits is not None

    async def audit(self, queries: list[Query]) -> None:
        """Run a batch of audits in the next bulk turn. It does not count toward the load or the throughput."""
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[Exception | None] = loop.create_future()

        def on_end(_batch: PendingBatch, error: Exception | None) -> None:
            if not ended.done():
                ended.set_result(error)

        work = sum(map(self.work.at_most, queries))
        turn = _AuditTurn(work, loop.create_future())
        self._waiting_audits = turn
        self._schedule_check()

        try:
            await turn.granted
            self._start_voting(queries, on_end, has_large_items=any(map(self.work.is_large, queries)))
            error = await ended
            if error is not None:
                raise error
        finally:
            if self._waiting_audits is turn:
                self._waiting_audits = None
            else:
                self._turns_in_flight.remove(work)
                self._capacity.batches.release()
            self._schedule_check()

    def _grant_audit_turn(self, turn: _AuditTurn) -> None:
        """Take a slot for `audit`, which makes the calls in its own task and releases the slot."""
        self._waiting_audits = None
        self._capacity.batches.take_now()
        self._count_turn(turn.work)
        if not turn.granted.cancelled():
            turn.granted.set_result(None)

    # --- Voting -------------------------------------------------------------------------------------------------------

    def _start_voting(
        self,
        queries: list[Query],
        on_end: Callable[[PendingBatch, Exception | None], None],
        *,
        has_large_items: bool = False,
    ) -> None:
        """Create the pending batch and make its first calls."""
        now_s = self._context.clock()
        due_s = self._votes_due_s(queries, now_s)

        # A single item needs no copy.
        items = np.array([query.item for query in queries]) if len(queries) > 1 else queries[0].item[np.newaxis]

        if self.number == 0:
            self._router.outages.assign(queries, now_s, self._router.diagnosis)
        rules = self._rules_for(queries)

        batch = PendingBatch(
            self,
            queries,
            items,
            votes=self._initial_votes(queries),
            members=len(self.tier.members),
            min_votes=rules[0][0].min_votes if len(rules) == 1 else 1,
            due_s=due_s,
            clock=self._context.clock,
            on_end=on_end,
            has_large_items=has_large_items,
            rules=rules,
        )
        batch.run_guarded(partial(self.call_next_members, batch))

    def _votes_due_s(self, queries: Sequence[Query], now_s: float) -> list[float]:
        """Return when each query stops waiting for this tier. The remaining tiers share its time equally."""
        default_s = longest_s = VOTE_TIMEOUT_FACTOR * self.slo_s
        if self._is_patient:
            default_s = admission.max_wait_s(self.slo_s)
            longest_s = admission.max_request_s(self.slo_s)

        shares_s = [(query.deadline_s - now_s) / self._tiers_left for query in queries]
        return [now_s + (default_s if share_s == math.inf else min(share_s, longest_s)) for share_s in shares_s]

    def _initial_votes(self, queries: Sequence[Query]) -> tuple[IntArray, Probabilities]:
        """Return a new batch's answers and probabilities, in which only the carried votes are filled in."""
        answers = np.full((len(queries), len(self._voters)), MISSING_VOTE, dtype=np.int64)
        probs = np.zeros((*answers.shape, len(self._context.class_names)), dtype=np.float32)

        first_carried = len(self.tier.members)
        for column, member in enumerate(self._voters[first_carried:], start=first_carried):
            for row, query in enumerate(queries):
                if member not in query.carried_votes:  # It was never called, which is not a failure.
                    answers[row, column] = ABSTAINED
                elif (vote := query.carried_votes[member]) is not None:
                    answers[row, column], probs[row, column] = vote

        return answers, probs

    def _rules_for(self, queries: Sequence[Query]) -> list[tuple[TierRule, BoolArray | None]]:
        """Return the rules of a batch with their rows. There are several only while an outage begins or ends."""
        outages = {query.outage.label if query.outage else "": query.outage for query in queries}
        for label, outage in outages.items():
            if label not in self._rules:
                self._rules[label] = TierRule(self._cascade, self.number, self._context.class_names, outage)

        if len(outages) == 1:
            return [(self._rules[label], None) for label in outages]
        return [
            (self._rules[label], np.array([q.outage is outage for q in queries])) for label, outage in outages.items()
        ]

    def call_next_members(self, batch: PendingBatch) -> None:
        """Start the batch's next round of calls, or end the batch if all members have been called.

        A parallel tier calls all members in one round. A staged tier calls one member per round, with only the queries
        that are still undecided. Voters that are down get a probe instead.
        """
        members = self.tier.members
        needed = batch.rules[0][0].own_columns
        if len(batch.rules) > 1:
            needed = sorted({column for rule, _ in batch.rules for column in rule.own_columns})

        if not batch.rounds and len(needed) < len(members):
            self._probe_absent_voters(batch, needed)
        if not needed:
            self.settle(batch, is_final=True, mask=None)

        if self.tier.dispatch == "staged":
            columns = needed[batch.rounds : batch.rounds + 1]
        else:
            columns = [] if batch.rounds else needed

        if not columns:
            batch.end()
            return

        rows = batch.undecided_rows
        batch.start_round(columns, rows, is_last=columns[-1] == needed[-1])
        for column in columns:
            if members[column] in self._lead_members:
                self._caller.request_votes(members[column], batch, rows)

    def _probe_absent_voters(self, batch: PendingBatch, needed: Sequence[int]) -> None:
        """Probe the voters that a batch does without. Their demand still counts, so that they are not scaled down."""
        for column, member in enumerate(self.tier.members):
            if column not in needed and member in self._lead_members:
                self._caller.count_demand(member, batch, batch.undecided_rows)
                if not batch.has_large_items:
                    self._probers[member].probe_if_due(batch.queries[0])

    def settle(self, batch: PendingBatch, *, is_final: bool, mask: BoolArray | None) -> None:
        """Count the votes so far, and pass the queries whose outcome is certain to the router.

        Args:
            batch: The batch that received votes or timed out.
            is_final: Whether no more votes will come, so that the queries must be decided now.
            mask: The rows to consider, or None for all.
        """
        if self._needs_all_votes and not is_final:
            return

        for rule, own_rows in batch.rules:
            rows = batch.undecided_rows if mask is None else np.flatnonzero(batch.undecided & mask)
            if own_rows is not None:
                rows = rows[own_rows[rows]]
            if len(rows):
                self._settle_rows(batch, rows, rule, is_final=is_final)

    def _settle_rows(self, batch: PendingBatch, rows: IntArray, rule: TierRule, *, is_final: bool) -> None:
        answers, probs = self._votes_on(batch, rows)
        if rule.columns is not None:
            answers = answers[:, rule.columns]
            probs = probs[:, rule.columns]

        decision = rule.decide(answers, probs)
        loose = None if rule.loose is None else rule.loose.decide(answers, probs)

        # Keep only the queries that outstanding votes cannot affect. (On a few rows, lists beat `any` and `all`.)
        if not is_final:
            can_leave = decision.settled if loose is None else decision.settled & loose.settled
            if self._later_tier_carries and self.tier.dispatch != "staged":
                # A query that escalates takes all votes along, so it has to wait for them.
                can_leave = can_leave & decision.accepted

            can_leave_list = can_leave.tolist()
            if True not in can_leave_list:
                return
            if False in can_leave_list:
                rows = rows[can_leave]
                answers = answers[can_leave]
                decision = decision.rows(can_leave)
                loose = None if loose is None else loose.rows(can_leave)

        # A vote that is merely outstanding does not degrade an answer; only a failed one does.
        if True in decision.degraded.tolist():
            failed = batch.failed[rows][:, rule.own_columns]
            decision = replace(decision, degraded=has_missing_vote(answers, failed))
            self._note_causes(batch, rows)

        batch.undecided[rows] = False
        batch.undecided_count -= len(rows)
        if self._later_tier_carries:
            self._store_carried_votes(batch, rows)

        queries = []
        for row, score in zip(rows.tolist(), decision.score.tolist(), strict=True):
            query = batch.queries[row]
            query.deciding_votes = VoteRow(batch.answers, batch.probs, row, self._voters)
            query.steps.append(Step(self.number, batch.votes, row, rule.own_columns, score))
            queries.append(query)

        borderline = () if loose is None else np.flatnonzero(is_borderline(decision, loose)).tolist()
        self._router.on_decision(self.number, queries, decision, answers.tolist(), borderline)

    def _note_causes(self, batch: PendingBatch, rows: IntArray) -> None:
        """Give each query with a failed vote the cause of that failure."""
        for position, column in np.argwhere(batch.failed[rows]).tolist():
            row = int(rows[position])
            query = batch.queries[row]
            query.cause = batch.causes.get((row, column)) or self._router.diagnosis.of_missing_vote(
                self.tier.members[column], self._context.clock(), has_deadline=query.deadline_s < math.inf
            )

    def _votes_on(self, batch: PendingBatch, rows: IntArray) -> tuple[IntArray, Probabilities]:
        """Return the answers and probabilities of some rows, in which equal classes stand for equal sets of labels."""
        answers = batch.answers
        probs = batch.probs
        if len(rows) < len(batch.queries):
            answers = answers[rows]
            probs = probs[rows]

        if self._label_sets is not None and self._label_sets.has_checksums:
            self._label_sets.separate(answers, probs)
            batch.answers[rows] = answers
            batch.probs[rows] = probs
        return answers, probs

    def _store_carried_votes(self, batch: PendingBatch, rows: IntArray) -> None:
        """Attach this tier's votes to the queries, for the later tiers that carry them."""
        for row in rows:
            carried_votes = batch.queries[row].carried_votes
            for column in np.flatnonzero(batch.requested[row]):
                member = self.tier.members[column]
                answer = int(batch.answers[row, column])
                carried_votes[member] = None if answer == MISSING_VOTE else (answer, batch.probs[row, column])
