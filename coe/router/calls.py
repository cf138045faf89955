"""The calls to a tier's members: concurrency limits, timeouts, retries and hedging.

A call that exceeds the SLO is *overdue*, and its placement is avoided. A voter's call then times out, because a later
tier can answer instead. Nothing replaces the last tier, so with `waits_for_slow_calls`, its call goes on until the
client's deadline, or else for `max_wait_s`. Either way, a reply is used if its queries still wait, and
`coe.router.trials` decides whether they may go to another replica.

The steps are callbacks, because a chain of coroutines per call took a sixth of the router's CPU time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from coe.router.admission import max_wait_s
from coe.router.call_health import PlacementHealth
from coe.router.call_records import CallRecorder
from coe.router.call_state import Attempt, OpenCall
from coe.router.capacity import TierCapacity
from coe.router.circuit_breaker import earliest_retry_s
from coe.router.context import RouterContext
from coe.router.diagnosis import Diagnosis
from coe.router.outages import OutageDetector
from coe.router.pending_batch import PendingBatch
from coe.router.queries import MemberReply, Votes, work_of
from coe.router.timeouts import Timeout
from coe.router.trials import START_NOTICE_S, Trials
from coe.types import IntArray, Placement
from coe.types.causes import MODEL_FAILED, Cause
from coe.types.records import BatchRun


class TierCaller:
    """Calls the members of one tier.

    Args:
        tier: The number of the tier.
        members: Its members.
        placements: The placements of each member. Those of shared replicas are listed once, under their lead.
        capacity: The tier's concurrency limits.
        context: The router's settings.
        outages: Receives the outcome of each call.
        on_audit_call: Receives the ledger record of each call that was made for audits.
        diagnosis: Receives the evidence for the causes of lost answers.
        is_patient: Whether calls may outlast the SLO.
        on_long_call: Called once per SLO while one does.
        may_escalate: Whether a later tier answers without this one's votes.
    """

    def __init__(
        self,
        tier: int,
        members: Sequence[str],
        placements: Mapping[str, Sequence[Placement]],
        capacity: TierCapacity,
        context: RouterContext,
        outages: OutageDetector,
        on_audit_call: Callable[[BatchRun], None],
        diagnosis: Diagnosis,
        *,
        is_patient: bool,
        on_long_call: Callable[[], None],
        may_escalate: bool,
    ) -> None:
        self._members = members
        self._diagnosis = diagnosis
        self._is_patient = is_patient
        self._on_long_call = on_long_call
        self._placements = placements
        self._capacity = capacity
        self._context = context

        self._slo_s = context.slo_s(tier)
        self._slots = capacity.calls
        self._columns = {
            lead: [members.index(member) for member in lead_placements[0].members]
            for lead, lead_placements in placements.items()
        }
        """The columns of a batch that a call to each member fills."""

        self._health = PlacementHealth(placements, capacity, context, outages, diagnosis, self._slo_s)
        self._recorder = CallRecorder(tier, self._columns, self._health, context, on_audit_call)
        self._trials = Trials(
            placements,
            self._columns,
            capacity,
            self._health,
            context,
            self._slo_s,
            start_attempt=partial(self._start_attempt, may_retry=False),
            may_escalate=may_escalate,
        )

    def rebalance(self) -> None:
        """Divide each member's calls among its ready replicas."""
        for member, picker in self._health.pickers.items():
            picker.set_traffic(self._capacity.traffic(self._placements[member]))

    def retry_in_s(self) -> float | None:
        """Return the time until the next probe to a member, or None if a member is healthy."""
        now_s = self._context.clock()
        return earliest_retry_s([picker.retry_in_s(now_s) for picker in self._health.pickers.values()])

    def is_unresponsive(self) -> bool:
        """Return whether every placement of every member is unresponsive, and not due for a probe."""
        return bool(self.retry_in_s()) and all(picker.is_unresponsive for picker in self._health.pickers.values())

    # --- Starting a call ----------------------------------------------------------------------------------------------

    def request_votes(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        """Call one member with some rows of a batch. The batch later receives the votes or their failure.

        A call that fails or times out is retried once if there is time, on another placement if there is one. If all
        placements of the member are unresponsive, its votes fail immediately.
        """
        self.count_demand(member, batch, rows)

        has_large_images = batch.has_large_items and self._context.decoding_s is not None
        self._dispatch(member, batch, rows, may_retry=not has_large_images)

    def count_demand(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        """Report to the autoscaler that some rows of a batch need a member."""
        if self._context.demand is not None and not batch.is_audit:
            queries = batch.queries if len(rows) == len(batch.queries) else [batch.queries[row] for row in rows]
            work = sum(work_of(queries, self._placements[member][0]))
            self._context.demand.on_votes_requested(member, len(rows), work)

    def probe(self, member: str, batch: PendingBatch) -> None:
        """Call a member once, with a batch that no client waits for."""
        self._dispatch(member, batch, batch.undecided_rows, may_retry=False)

    def _dispatch(self, member: str, batch: PendingBatch, rows: IntArray, *, may_retry: bool) -> None:
        """Pick a placement for an attempt, and start it as soon as that has a free slot."""
        requested_s = self._context.clock()
        if self._context.suspects[member]:
            rows = self._trials.set_suspects_aside(member, batch, rows)

        index = self._health.pickers[member].pick(requested_s) if len(rows) else None
        if index is None:
            if len(rows):
                self._health.report_outage(member, is_conclusive=True)
            self._mark_failed(member, batch, rows)
            return

        if self._health.slow_deployments:
            index = self._health.spillover_index(member, index)

        slots = self._slots[self._placements[member][index].deployment]
        if slots.has_room:
            slots.take_now()
            self._start_attempt(member, index, batch, rows, requested_s, may_retry=may_retry)
        else:
            waiting = self._wait_for_slot(member, index, batch, rows, requested_s, may_retry=may_retry)
            self._context.tasks.start(batch.await_guarded(waiting))

    async def _wait_for_slot(
        self, member: str, index: int, batch: PendingBatch, rows: IntArray, requested_s: float, *, may_retry: bool
    ) -> None:
        """Wait for a free slot, then call the member with the rows that are still undecided."""
        placement = self._placements[member][index]
        slots = self._slots[placement.deployment]

        undecided_rows = rows[:0]  # If the wait is canceled, all rows are skipped.
        try:
            await slots.take()
            undecided_rows = batch.undecided_among(rows)
        finally:
            skipped = len(rows) - len(undecided_rows)
            if skipped:
                now_s = self._context.clock()
                self._recorder.record_call(placement, skipped, now_s, 0.0, "skipped", is_audit=batch.is_audit)

        # Start over if no row is left, or if the placement became unresponsive or a row suspect during the wait.
        may_go = len(undecided_rows) > 0 and self._health.pickers[member].accepts_calls(index)
        if not may_go or self._trials.has_suspects(member, batch, undecided_rows):
            slots.release()
            self._dispatch(member, batch, undecided_rows, may_retry=may_retry)
        else:
            self._start_attempt(member, index, batch, undecided_rows, requested_s, may_retry=may_retry)

    def _start_attempt(
        self, member: str, index: int, batch: PendingBatch, rows: IntArray, requested_s: float, *, may_retry: bool
    ) -> Attempt:
        """Make an attempt's first call and schedule its hedge. The caller has taken a slot for it."""
        placement = self._placements[member][index]
        start_s = self._context.clock()

        items = batch.items
        queries = batch.queries
        if len(rows) < len(items):
            items = items[rows]
            queries = [batch.queries[row] for row in rows]

        due_s = batch.latest_due_s(rows)
        release_slot = self._slots[placement.deployment].release
        attempt = Attempt(member, batch, rows, items, queries, requested_s, due_s, may_retry, release_slot)

        hedge_after = self._context.hedge_after
        if hedge_after is not None and placement.api is None:
            round_trip_s = self._context.round_trip_s.get(placement.deployment, 0.0)
            planned_s = placement.work_s(sum(work_of(queries, placement))) + round_trip_s
            hedge = partial(self._hedge, attempt, index)
            attempt.hedge_timer = batch.loop.call_later(hedge_after * planned_s, batch.run_guarded, hedge)

        self._start_call(attempt, index, start_s)
        return attempt

    def _start_call(
        self, attempt: Attempt, index: int, start_s: float, release_hedge_slot: Callable[[], None] | None = None
    ) -> None:
        """Send the attempt's items to a placement, and start the timers of the call."""
        context = self._context
        batch = attempt.batch
        placement = self._placements[attempt.member][index]

        # A probe of a placement that is down must not hold a slot for long, and no client waits for an audit.
        is_down = self._health.pickers[attempt.member].breakers[index].is_unresponsive
        call = OpenCall(
            attempt, index, placement, start_s, release_hedge_slot, self._is_patient and not (is_down or batch.is_audit)
        )
        self._set_timer(call, self._slo_s, self._on_overdue)
        attempt.calls_pending += 1
        attempt.latest_start_s = start_s
        if context.costs is not None:
            context.costs.on_call_start(placement, attempt.queries)

        task = context.tasks.start(context.call(placement, attempt.items))
        task.add_done_callback(partial(self._on_call_end, call))
        call.task = task
        if batch.has_large_items:
            self._health.large_calls.add(call)
        if attempt.due_s < start_s + self._slo_s:
            call.withdrawal_timer = batch.loop.call_later(attempt.due_s - start_s, context.withdraw, task)

    def _set_timer(self, call: OpenCall, after_s: float, step: Callable[[OpenCall], None]) -> None:
        batch = call.attempt.batch
        call.timeout_timer = Timeout(batch.loop, after_s, partial(batch.run_guarded, partial(step, call)))

    # --- Hedging ------------------------------------------------------------------------------------------------------

    def _hedge(self, attempt: Attempt, index: int) -> None:
        """Duplicate a slow call on an idle replica, if there is one. The first valid reply wins."""
        idle_index = self._health.idle_placement_index(attempt.member, preferred=index)
        if idle_index is None or attempt.has_ended:
            return

        slots = self._slots[self._placements[attempt.member][idle_index].deployment]
        slots.take_now()
        self._start_call(attempt, idle_index, self._context.clock(), slots.release)

    # --- Ending a call ------------------------------------------------------------------------------------------------

    def _on_overdue(self, call: OpenCall) -> None:
        """Handle a call that has exceeded the SLO."""
        call.is_overdue = True
        self._health.report_overdue(call)

        if call.may_outlast_slo:
            self._keep_waiting(call)
        else:
            self._trials.examine_overdue(call)
            self._on_timeout(call)

    def _keep_waiting(self, call: OpenCall) -> None:
        """Look for another way to answer an overdue call, once per SLO, until its time is up."""
        attempt = call.attempt
        now_s = self._context.clock()
        rows = attempt.rows[:0] if attempt.has_ended else attempt.batch.undecided_among(attempt.rows)
        if not len(rows) and call.task is not None:
            self._context.withdraw(call.task)

        if not call.is_suspect and now_s - call.start_s >= START_NOTICE_S:
            self._examine(call, rows)
            self._count_as_stuck(call, is_stuck=self._trials.is_stuck_alone(call))
        self._on_long_call()

        # One client's short deadline must not make the placement count as down.
        remaining_s = max(attempt.due_s, attempt.requested_s + max_wait_s(self._slo_s)) - now_s
        if remaining_s > self._slo_s:
            self._set_timer(call, self._slo_s, self._keep_waiting)
        else:
            self._set_timer(call, max(0.0, remaining_s), self._on_timeout)

    def _examine(self, call: OpenCall, rows: IntArray) -> None:
        """Find out whether the items or the replica delay a call, and send its waiting rows elsewhere if that helps."""
        attempt = call.attempt
        self._trials.examine_overdue(call)
        attempt.end_probe()

        if not len(rows) or not attempt.may_retry or self._health.is_slow(attempt.member):
            return

        is_only_call = attempt.calls_pending == 1
        is_latest_call = call.start_s == attempt.latest_start_s
        if call.is_suspect or self._trials.has_suspects(attempt.member, attempt.batch, rows):
            if is_only_call or is_latest_call:
                attempt.may_retry = False
                self._trials.start_alone(attempt.member, attempt.batch, rows)
        elif is_only_call or (is_latest_call and attempt.calls_pending < self._health.running_replicas(attempt.member)):
            self._resend(call)  # A copy may have got stuck too, behind a trial.

    def _count_as_stuck(self, call: OpenCall, *, is_stuck: bool) -> None:
        if is_stuck != call.is_counted_as_stuck:
            call.is_counted_as_stuck = is_stuck
            self._capacity.count_stuck_calls(call.placement.deployment, 1 if is_stuck else -1)

    def _resend(self, call: OpenCall) -> None:
        """Send a call that has not started to another healthy placement, or else to another replica."""
        attempt = call.attempt
        picker = self._health.pickers[attempt.member]
        indices = sorted(picker.healthy, key=lambda index: index == call.placement_index)

        for index in indices:
            placement = self._placements[attempt.member][index]
            slots = self._slots[placement.deployment]
            is_elsewhere = index != call.placement_index or self._capacity.replicas_of([placement]) > 1
            if is_elsewhere and slots.has_room:
                slots.take_now()
                self._start_call(attempt, index, self._context.clock(), slots.release)
                return

        # The stuck calls may hold all of this router's slots, although they leave the other replicas idle.
        if call.placement.api is None and self._capacity.replicas_of([call.placement]) > 1:
            slots = self._slots[call.placement.deployment]
            slots.take_beyond_limit()
            self._start_call(attempt, call.placement_index, self._context.clock(), slots.release)
        else:
            self._hedge(attempt, call.placement_index)

    def _on_timeout(self, call: OpenCall) -> None:
        """Report a call as failed and stop waiting for it. If it has started, it is billed when it ends."""
        batch = call.attempt.batch
        call.has_timed_out = True
        batch.has_timed_out = True
        call.attempt.end_probe()
        if call.task is not None:
            self._context.withdraw(call.task)

        self._count_as_stuck(call, is_stuck=False)

        # An audit gives up after the SLO, when a client's call would wait or move to another replica.
        is_given_up_early = self._is_patient and batch.is_audit
        self._health.report_timeout(call, may_answer_others=is_given_up_early or self._trials.is_stuck_alone(call))

        self._deliver_or_retry(call.attempt, None)

    def _on_call_end(self, call: OpenCall, task: asyncio.Future[MemberReply]) -> None:
        """Bill a finished call, and pass on its votes."""
        attempt = call.attempt
        self._health.report_end(call)
        if call.is_overdue:
            self._count_as_stuck(call, is_stuck=False)

        error = ConnectionError() if task.cancelled() else task.exception()
        if error is not None or call.is_suspect or attempt.trial is not None:
            self._trials.judge_items(call, error)
        attempt.end_probe()

        if call.timeout_timer is not None:
            call.timeout_timer.cancel()
        if call.withdrawal_timer is not None:
            call.withdrawal_timer.cancel()
        if call.release_hedge_slot is not None:
            call.release_hedge_slot()

        try:
            votes = self._recorder.record_outcome(call, task)
            if task.cancelled():  # The router is closing.
                self._abort(attempt)
            elif not call.has_timed_out:
                self._deliver_or_retry(attempt, votes)
            elif votes is not None:
                if attempt.batch.is_split:  # The timeout has already ended this part, and others may be open.
                    attempt.batch.expect_another_call(self._columns[attempt.member])
                self._add_votes(attempt, votes)
        except Exception as bug:  # `record_outcome` handles the errors of members.
            self._abort(attempt, bug)

        if error is not None:
            error.__traceback__ = None  # It refers to the task, and that cycle would keep the items in memory.

    def _abort(self, attempt: Attempt, error: Exception | None = None) -> None:
        """End an attempt without a result, and its batch with it."""
        if not attempt.has_ended:
            attempt.has_ended = True
            attempt.release_slot()
        attempt.batch.end(error)

    def _deliver_or_retry(self, attempt: Attempt, votes: Votes | None) -> None:
        """Give a call's votes to the batch. If there are none, retry or report the failure."""
        attempt.calls_pending -= 1
        if attempt.has_ended:
            return
        if votes is None and attempt.calls_pending:  # The other call of a hedged pair may still succeed.
            return

        attempt.has_ended = True
        if attempt.hedge_timer is not None:
            attempt.hedge_timer.cancel()
        attempt.release_slot()

        batch = attempt.batch
        if votes is not None:
            self._add_votes(attempt, votes)
            return

        rows = batch.undecided_among(attempt.rows)
        # A retry for a voter that is down would keep the batch's slot from the queries that can do without it.
        may_retry = attempt.may_retry and not self._health.is_down(attempt.member)
        if may_retry and len(rows) and self._has_time_to_retry(attempt, rows):
            self._dispatch(attempt.member, batch, rows, may_retry=False)
        elif self._trials.has_suspects(attempt.member, batch, rows):
            self._context.tasks.start(batch.await_guarded(self._fail_once_shared(attempt.member, batch, rows)))
        else:
            self._mark_failed(attempt.member, batch, rows)

    def _add_votes(self, attempt: Attempt, votes: Votes) -> None:
        """Give the batch the votes of each model in a reply."""
        columns = self._columns[attempt.member]
        size = len(attempt.rows)
        for number, column in enumerate(columns):
            model_votes = votes if len(columns) == 1 else votes.rows(slice(number * size, (number + 1) * size))
            if model_votes.missing is not None:
                cause = Cause(MODEL_FAILED, self._members[column])
                attempt.batch.mark_missing(attempt.rows[model_votes.missing], column, cause)
            attempt.batch.add_votes(attempt.rows, column, model_votes)

    def _mark_failed(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        cause = self._diagnosis.of_missing_vote(member, self._context.clock())
        for column in self._columns[member]:
            batch.mark_failed(rows, column, cause)

    async def _fail_once_shared(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        """Report a failure only after the other routers know the suspects, since a client may retry at once."""
        await self._context.share_suspects()
        self._mark_failed(member, batch, rows)

    def _has_time_to_retry(self, attempt: Attempt, rows: IntArray) -> bool:
        """Return whether the time left exceeds either the duration of the failed attempt or half the latency SLO."""
        now_s = self._context.clock()
        remaining_s = attempt.batch.latest_due_s(rows) - now_s
        elapsed_s = now_s - attempt.requested_s
        return remaining_s > min(elapsed_s, self._slo_s / 2)
