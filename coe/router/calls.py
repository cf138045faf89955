"""The calls to a tier's members: concurrency limits, timeouts, retries, hedging and billing.

A call that exceeds the SLO is *overdue*, and its placement is avoided. A voter's call then times out, because a later
tier can answer instead. Nothing replaces the last tier, so with `waits_for_slow_calls`, its call goes on until the
client's deadline, or else for `max_wait_s`. Either way, a reply is used if its queries still wait, and
`coe.router.suspects` decides whether they may go to another replica.

The steps are callbacks, because a chain of coroutines per call took a sixth of the router's CPU time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import numpy as np

from coe.errors import Unavailable
from coe.router.admission import max_wait_s
from coe.router.capacity import TierCapacity
from coe.router.circuit_breaker import PlacementPicker, earliest_retry_s
from coe.router.context import RouterContext
from coe.router.diagnosis import Diagnosis
from coe.router.outages import OutageDetector
from coe.router.pending_batch import PendingBatch
from coe.router.queries import (
    Batch,
    DeviceLost,
    InvalidReply,
    LateReply,
    MemberReply,
    ModelFailed,
    NodeLost,
    NoReplica,
    Query,
    ReplicaLost,
    Votes,
    Withdrawn,
    work_of,
)
from coe.router.shared_calls import split_call
from coe.router.suspects import State
from coe.router.timeouts import Timeout
from coe.types import IntArray, Placement
from coe.types.causes import MODEL_FAILED, MODEL_HUNG, MODEL_MISSING, Cause
from coe.types.records import BatchRun

SLOW_CALL_MARGIN = 0.1
"""The fraction of the latency SLO by which a call may exceed its planned time before its placement counts as slow."""
SLOW_FACTOR = 1.5
"""The multiple of its planned time from which a batch is evidence of a slow model."""
LARGE_CALL_SLOS = 4
"""The multiple of the SLO for which a call with large items, or a slow model, may explain overdue calls."""
START_NOTICE_S = 0.3
"""The time within which a router learns that a replica has started a call."""


@dataclass(slots=True, eq=False)
class _Attempt:
    """One attempt to get a member's votes on some rows of a batch. It consists of a call and possibly a copy."""

    member: str
    batch: PendingBatch
    rows: IntArray
    items: Batch
    queries: Sequence[Query]
    requested_s: float
    """When the votes were requested, before any wait for a slot."""
    due_s: float
    """The time after which none of its queries waits for votes."""
    may_retry: bool
    release_slot: Callable[[], None]
    """Releases the slot of the first call."""
    calls_pending: int = 0
    """Calls that may still reply in time."""
    latest_start_s: float = 0.0
    """When its latest call was sent."""
    has_reply: bool = False
    has_ended: bool = False
    hedge_timer: asyncio.Handle | None = None
    verdict: asyncio.Future[None] | None = None
    """Set only for a suspect that goes alone. It is done once the call has ended or is overdue."""
    trial: bytes | None = None
    """The key of that call in `Suspects`."""

    def end_probe(self) -> None:
        """Let the next suspect go."""
        if self.verdict is not None and not self.verdict.done():
            self.verdict.set_result(None)


@dataclass(slots=True, eq=False)
class _Call:
    """A call in flight."""

    attempt: _Attempt
    placement_index: int
    """The position of `placement` among the member's placements."""
    placement: Placement
    start_s: float
    release_hedge_slot: Callable[[], None] | None
    """Set only for a hedged call, which takes an extra slot."""
    may_outlast_slo: bool
    timeout_timer: Timeout | None = None
    withdrawal_timer: asyncio.TimerHandle | None = None
    """Set only if the queries are due before the timeout."""
    task: asyncio.Future[MemberReply] | None = None
    is_overdue: bool = False
    has_timed_out: bool = False
    is_suspect: bool = False
    """Whether its items are blamed for its delay, or for the loss of its replica."""
    key: bytes | None = None
    """Its key in `Suspects`, once it has made them suspects."""


class TierCaller:
    """Calls the members of one tier. Every call is billed, whatever its outcome.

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
    ) -> None:
        self._members = members
        self._diagnosis = diagnosis
        self._is_patient = is_patient
        self._on_long_call = on_long_call
        self._tier = tier
        self._placements = placements
        self._capacity = capacity
        self._context = context
        self._outages = outages
        self._on_audit_call = on_audit_call

        self._slo_s = context.slo_s(tier)
        self._slots = capacity.calls
        self._columns = {
            lead: [members.index(member) for member in lead_placements[0].members]
            for lead, lead_placements in placements.items()
        }
        """The columns of a batch that a call to each member fills."""
        self._pickers = {
            member: PlacementPicker([None if p.is_standby else p.traffic for p in member_placements])
            for member, member_placements in placements.items()
        }
        self._slow_deployments: set[str] = set()
        """Deployments whose latest call took much longer than planned."""
        self._large_calls: set[_Call] = set()
        """The calls with large items that have not ended, even if they have timed out."""
        self._suspects = context.suspects
        self._suspects_turn = {member: asyncio.Lock() for member in placements}

        for lead, lead_placements in placements.items():
            diagnosis.models.update(dict.fromkeys(lead_placements[0].members, diagnosis.models[lead]))

    def rebalance(self) -> None:
        """Divide each member's calls among its ready replicas."""
        for member, picker in self._pickers.items():
            picker.set_traffic(self._capacity.traffic(self._placements[member]))

    def retry_in_s(self) -> float | None:
        """Return the time until the next probe to a member, or None if a member is healthy."""
        now_s = self._context.clock()
        return earliest_retry_s([picker.retry_in_s(now_s) for picker in self._pickers.values()])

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
        if self._suspects[member]:
            rows = self._set_suspects_aside(member, batch, rows)

        index = self._pickers[member].pick(requested_s) if len(rows) else None
        if index is None:
            if len(rows):
                self._report_outage(member, is_conclusive=True)
            self._mark_failed(member, batch, rows)
            return

        if self._slow_deployments:
            index = self._spillover_index(member, index)

        slots = self._slots[self._placements[member][index].deployment]
        if slots.has_room:
            slots.take_now()
            self._start_attempt(member, index, batch, rows, requested_s, may_retry=may_retry)
        else:
            waiting = self._wait_for_slot(member, index, batch, rows, requested_s, may_retry=may_retry)
            self._context.tasks.start(batch.await_guarded(waiting))

    def _spillover_index(self, member: str, index: int) -> int:
        """Return the placement to use instead of one that is both slow and full, or else `index` itself.

        The substitute must be healthy and have a free slot. Hosted APIs do not qualify.
        """
        placements = self._placements[member]
        deployment = placements[index].deployment
        if deployment not in self._slow_deployments or not self._slots[deployment].is_full:
            return index

        for other_index in self._pickers[member].healthy:
            other = placements[other_index]
            if other.api is None and not self._slots[other.deployment].is_full:
                return other_index
        return index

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
                self._record_call(placement, skipped, self._context.clock(), 0.0, "skipped", is_audit=batch.is_audit)

        # Start over if no row is left, or if the placement became unresponsive or a row suspect during the wait.
        may_go = len(undecided_rows) > 0 and self._pickers[member].accepts_calls(index)
        if not may_go or self._has_suspects(member, batch, undecided_rows):
            slots.release()
            self._dispatch(member, batch, undecided_rows, may_retry=may_retry)
        else:
            self._start_attempt(member, index, batch, undecided_rows, requested_s, may_retry=may_retry)

    def _start_attempt(
        self, member: str, index: int, batch: PendingBatch, rows: IntArray, requested_s: float, *, may_retry: bool
    ) -> _Attempt:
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
        attempt = _Attempt(member, batch, rows, items, queries, requested_s, due_s, may_retry, release_slot)

        hedge_after = self._context.hedge_after
        if hedge_after is not None and placement.api is None:
            round_trip_s = self._context.round_trip_s.get(placement.deployment, 0.0)
            planned_s = placement.work_s(sum(work_of(queries, placement))) + round_trip_s
            hedge = partial(self._hedge, attempt, index)
            attempt.hedge_timer = batch.loop.call_later(hedge_after * planned_s, batch.run_guarded, hedge)

        self._start_call(attempt, index, start_s)
        return attempt

    def _start_call(
        self, attempt: _Attempt, index: int, start_s: float, release_hedge_slot: Callable[[], None] | None = None
    ) -> None:
        """Send the attempt's items to a placement, and start the timers of the call."""
        context = self._context
        batch = attempt.batch
        placement = self._placements[attempt.member][index]

        # A probe of a placement that is down must not hold a slot for long, and no client waits for an audit.
        is_down = self._pickers[attempt.member].breakers[index].is_unresponsive
        call = _Call(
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
            self._large_calls.add(call)
        if attempt.due_s < start_s + self._slo_s:
            call.withdrawal_timer = batch.loop.call_later(attempt.due_s - start_s, context.withdraw, task)

    def _set_timer(self, call: _Call, after_s: float, step: Callable[[_Call], None]) -> None:
        batch = call.attempt.batch
        call.timeout_timer = Timeout(batch.loop, after_s, partial(batch.run_guarded, partial(step, call)))

    # --- Hedging ------------------------------------------------------------------------------------------------------

    def _hedge(self, attempt: _Attempt, index: int) -> None:
        """Duplicate a slow call on an idle replica, if there is one. The first valid reply wins."""
        idle_index = self._idle_placement_index(attempt.member, preferred=index)
        if idle_index is None or attempt.has_ended:
            return

        slots = self._slots[self._placements[attempt.member][idle_index].deployment]
        slots.take_now()
        self._start_call(attempt, idle_index, self._context.clock(), slots.release)

    def _idle_placement_index(self, member: str, preferred: int) -> int | None:
        """Return a self-hosted placement with an idle replica: the preferred one, or else another healthy one."""
        others = [index for index in self._pickers[member].healthy if index != preferred]
        for index in (preferred, *others):
            placement = self._placements[member][index]
            if placement.api is None and self._capacity.has_idle_replica_in(placement.deployment):
                return index
        return None

    # --- Suspects -----------------------------------------------------------------------------------------------------

    def _has_suspects(self, member: str, batch: PendingBatch, rows: IntArray) -> bool:
        suspects = self._suspects[member]
        return bool(suspects) and any(batch.queries[row].item in suspects for row in rows)

    def _set_suspects_aside(self, member: str, batch: PendingBatch, rows: IntArray) -> IntArray:
        """Have the suspects among some rows sent alone, and return the other rows."""
        suspects = self._suspects[member]
        suspects.forget_expired(self._context.clock())

        is_suspect = np.array([batch.queries[row].item in suspects for row in rows], dtype=np.bool_)
        if is_suspect.any():
            self._start_alone(member, batch, rows[is_suspect])
        return rows.compress(~is_suspect)

    def _start_alone(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        batch.expect_another_call(self._columns[member])
        self._context.tasks.start(batch.await_guarded(self._run_alone(member, batch, rows)))

    async def _run_alone(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        """Send each row alone, in turn with the suspects of other batches. Those that may not go get no vote."""
        unsent = []
        for row in rows.tolist():
            async with self._suspects_turn[member]:
                if not await self._try_alone(member, batch, row):
                    unsent.append(row)

        causes = [self._suspects[member].cause_of(batch.queries[row].item) for row in unsent]
        cause = Cause(max(causes, default="") or MODEL_HUNG, member)
        if unsent:
            await self._context.share_suspects()
        for column in self._columns[member]:
            batch.mark_failed(np.array(unsent, dtype=np.int64), column, cause)

    async def _try_alone(self, member: str, batch: PendingBatch, row: int) -> bool:
        """Send a suspect if the rule allows it, and wait until its call has ended or is overdue."""
        now_s = self._context.clock()
        suspects = self._suspects[member]
        item = batch.queries[row].item
        if not batch.undecided[row] or not suspects.may_try(item, self._running_replicas(member), now_s):
            return False

        index = self._pickers[member].pick(now_s)
        if index is None:
            return False

        trial = suspects.begin_trial(item, now_s) if item in suspects else None
        slots = self._slots[self._placements[member][index].deployment]
        await self._context.share_suspects()
        await slots.take()

        # Another router may have begun a trial at the same time, or a replica may have stopped.
        if trial is not None and suspects.spare_replicas(item, self._running_replicas(member)) < 0:
            slots.release()
            suspects.end_call(trial, State.SUSPECT, self._context.clock())
            return False

        batch.expect_another_call(self._columns[member])
        attempt = self._start_attempt(member, index, batch, np.array([row]), now_s, may_retry=False)
        if attempt.hedge_timer is not None:
            attempt.hedge_timer.cancel()

        attempt.trial = trial
        attempt.verdict = batch.loop.create_future()
        await attempt.verdict
        return True

    def _running_replicas(self, member: str) -> int:
        total = 0
        for placement in self._placements[member]:
            expected = self._capacity.replicas_of([placement])
            running = self._context.running_replicas(placement.deployment)
            total += expected if running is None else min(expected, running)
        return total

    def _blames_items(self, call: _Call) -> bool:
        """Return whether an overdue call may be stuck on its own items. No item occupies a hosted model."""
        assert call.task is not None
        may_have_started = self._context.on_overdue(call.task)
        open_s = self._context.clock() - call.start_s

        is_slow_for_all = self._diagnosis.models[call.attempt.member].is_slow
        if call.placement.api is not None or (is_slow_for_all and open_s < LARGE_CALL_SLOS * self._slo_s):
            return False
        return may_have_started or open_s < START_NOTICE_S

    def _suspect_items(self, call: _Call, cause: str) -> None:
        """Make suspects of a call's items, and tell the other routers."""
        attempt = call.attempt
        call.is_suspect = True
        if attempt.trial is not None:
            return

        items = (query.item for query in attempt.queries)
        replicas = self._capacity.replicas_of(self._placements[attempt.member])
        call.key = self._suspects[attempt.member].suspect(items, cause, replicas, self._context.clock())
        self._context.tasks.start(self._context.share_suspects())

    def _judge_items(self, call: _Call, error: BaseException | None) -> None:
        """Clear or bar the items of a call that has ended, if it is suspect, a trial, or has lost its replica."""
        attempt = call.attempt
        suspects = self._suspects[attempt.member]
        now_s = self._context.clock()

        has_crashed = isinstance(error, ReplicaLost | DeviceLost) and call.placement.api is None
        if has_crashed and not call.is_suspect:
            self._suspect_items(call, MODEL_FAILED)

        key = attempt.trial or call.key
        if key is None:
            return

        unjudged = State.CLEARED if attempt.trial is None else State.SUSPECT
        if isinstance(error, NodeLost):
            suspects.end_call(key, unjudged, now_s, has_lost_replica=True)
        elif call.is_suspect and isinstance(error, ConnectionError | DeviceLost):
            self._on_replica_lost(call, key, is_input_to_blame=isinstance(error, DeviceLost))
        elif isinstance(error, Withdrawn | NoReplica | ConnectionError):  # It never ran.
            suspects.end_call(key, unjudged, now_s)
        else:
            suspects.clear((query.item for query in attempt.queries), now_s)
            suspects.end_call(key, State.CLEARED, now_s)

    def _on_replica_lost(self, call: _Call, key: bytes, *, is_input_to_blame: bool) -> None:
        """Bar the item of a call that has cost a replica, if it was alone and gets no trial."""
        attempt = call.attempt
        suspects = self._suspects[attempt.member]

        has_spare = suspects.spare_replicas(attempt.queries[0].item, self._running_replicas(attempt.member)) > 0
        has_trial = has_spare and attempt.trial is None and not is_input_to_blame
        attempt.may_retry &= has_trial

        may_bar = self._context.bars_items or not call.is_overdue
        state = State.BARRED if may_bar and len(attempt.queries) == 1 and not has_trial else State.SUSPECT
        suspects.end_call(key, state, self._context.clock(), has_lost_replica=True)

    async def _fail_once_shared(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        """Report a failure only after the other routers know the suspects, since a client may retry at once."""
        await self._context.share_suspects()
        self._mark_failed(member, batch, rows)

    # --- Ending a call ------------------------------------------------------------------------------------------------

    def _on_overdue(self, call: _Call) -> None:
        """Handle a call that has exceeded the SLO."""
        now_s = self._context.clock()
        member = call.attempt.member
        call.is_overdue = True

        is_explained = self._is_busy_with_large_call(call.placement)
        if not is_explained:
            self._diagnosis.models[member].on_overdue(now_s, call.start_s)
        if not call.may_outlast_slo:
            if self._blames_items(call):
                self._suspect_items(call, MODEL_HUNG)
            self._on_timeout(call)
            return

        if not is_explained:
            self._pickers[member].breakers[call.placement_index].on_failure(now_s, is_late=True)
        self._keep_waiting(call)

    def _keep_waiting(self, call: _Call) -> None:
        """Look for another way to answer an overdue call, once per SLO, until its time is up."""
        self._on_long_call()

        attempt = call.attempt
        now_s = self._context.clock()
        rows = attempt.rows[:0] if attempt.has_ended else attempt.batch.undecided_among(attempt.rows)
        if not len(rows) and call.task is not None:
            self._context.withdraw(call.task)

        if not call.is_suspect and now_s - call.start_s >= START_NOTICE_S:
            self._examine(call, rows)

        # One client's short deadline must not make the placement count as down.
        remaining_s = max(attempt.due_s, attempt.requested_s + max_wait_s(self._slo_s)) - now_s
        if remaining_s > self._slo_s:
            self._set_timer(call, self._slo_s, self._keep_waiting)
        else:
            self._set_timer(call, max(0.0, remaining_s), self._on_timeout)

    def _examine(self, call: _Call, rows: IntArray) -> None:
        """Find out whether the items or the replica delay a call, and send its waiting rows elsewhere if that helps."""
        attempt = call.attempt
        if self._blames_items(call):
            self._suspect_items(call, MODEL_HUNG)
        attempt.end_probe()

        if not len(rows) or not attempt.may_retry or self._diagnosis.models[attempt.member].is_slow:
            return

        is_only_call = attempt.calls_pending == 1
        is_latest_call = call.start_s == attempt.latest_start_s
        if call.is_suspect or self._has_suspects(attempt.member, attempt.batch, rows):
            if is_only_call or is_latest_call:
                attempt.may_retry = False
                self._start_alone(attempt.member, attempt.batch, rows)
        elif is_only_call or (is_latest_call and attempt.calls_pending < self._running_replicas(attempt.member)):
            self._resend(call)  # A copy may have got stuck too, behind a trial.

    def _resend(self, call: _Call) -> None:
        """Send a call that has not started to another healthy placement, or else to another replica."""
        attempt = call.attempt
        picker = self._pickers[attempt.member]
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

    def _on_timeout(self, call: _Call) -> None:
        """Report a call as failed and stop waiting for it. If it has started, it is billed when it ends."""
        batch = call.attempt.batch
        call.has_timed_out = True
        batch.has_timed_out = True
        call.attempt.end_probe()
        if call.task is not None:
            self._context.withdraw(call.task)

        # One client's large item must not take a replica out of service for the others.
        if not self._is_busy_with_large_call(call.placement):
            breaker = self._pickers[call.attempt.member].breakers[call.placement_index]
            breaker.on_timeout(self._context.clock(), call.start_s)
            self._context.on_call_failure(call.placement.deployment, LateReply("no reply within the latency SLO"))
            self._report_outage(call.attempt.member, is_conclusive=breaker.is_unresponsive and self._is_alone(call))

        self._deliver_or_retry(call.attempt, None)

    def _is_busy_with_large_call(self, placement: Placement) -> bool:
        """Return whether a large call explains a timeout. The oldest counts, so that new ones cannot hide a hang."""
        starts_s = [call.start_s for call in self._large_calls if call.placement is placement]
        return bool(starts_s) and min(starts_s) > self._context.clock() - LARGE_CALL_SLOS * self._slo_s

    def _on_call_end(self, call: _Call, task: asyncio.Future[MemberReply]) -> None:
        """Bill a finished call, and pass on its votes."""
        attempt = call.attempt
        if call.is_overdue:
            self._diagnosis.models[attempt.member].on_overdue_end(self._context.clock(), call.start_s)
        self._large_calls.discard(call)
        error = ConnectionError() if task.cancelled() else task.exception()
        if error is not None or call.is_suspect or attempt.trial is not None:
            self._judge_items(call, error)
        attempt.end_probe()

        if call.timeout_timer is not None:
            call.timeout_timer.cancel()
        if call.withdrawal_timer is not None:
            call.withdrawal_timer.cancel()
        if call.release_hedge_slot is not None:
            call.release_hedge_slot()

        try:
            votes = self._record_outcome(call, task)
            if task.cancelled():  # The router is closing.
                self._abort(attempt)
            elif not call.has_timed_out:
                self._deliver_or_retry(attempt, votes)
            elif votes is not None:
                if attempt.batch.is_split:  # The timeout has already ended this part, and others may be open.
                    attempt.batch.expect_another_call(self._columns[attempt.member])
                self._add_votes(attempt, votes)
        except Exception as bug:  # `_record_outcome` handles the errors of members.
            self._abort(attempt, bug)

    def _abort(self, attempt: _Attempt, error: Exception | None = None) -> None:
        """End an attempt without a result, and its batch with it."""
        if not attempt.has_ended:
            attempt.has_ended = True
            attempt.release_slot()
        attempt.batch.end(error)

    def _deliver_or_retry(self, attempt: _Attempt, votes: Votes | None) -> None:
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
        may_retry = attempt.may_retry and not self._outages.is_down(attempt.member, self._context.clock())
        if may_retry and len(rows) and self._has_time_to_retry(attempt, rows):
            self._dispatch(attempt.member, batch, rows, may_retry=False)
        elif self._has_suspects(attempt.member, batch, rows):
            self._context.tasks.start(batch.await_guarded(self._fail_once_shared(attempt.member, batch, rows)))
        else:
            self._mark_failed(attempt.member, batch, rows)

    def _add_votes(self, attempt: _Attempt, votes: Votes) -> None:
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

    def _has_time_to_retry(self, attempt: _Attempt, rows: IntArray) -> bool:
        """Return whether the time left exceeds either the duration of the failed attempt or half the latency SLO."""
        now_s = self._context.clock()
        remaining_s = attempt.batch.latest_due_s(rows) - now_s
        elapsed_s = now_s - attempt.requested_s
        return remaining_s > min(elapsed_s, self._slo_s / 2)

    def _record_outcome(self, call: _Call, task: asyncio.Future[MemberReply]) -> Votes | None:
        """Report a finished call to its circuit breaker, the ledger and the cost tracker.

        Returns:
            The call's votes, or None if it failed or replied too late.
        """
        context = self._context
        attempt = call.attempt
        placement = call.placement
        breaker = self._pickers[attempt.member].breakers[call.placement_index]
        batch_size = len(attempt.items)
        work = work_of(attempt.queries, placement)

        # These values hold if there is no reply. A hosted model may then have charged an unknown fee for each item.
        status = "failed"
        busy_s = None
        fee_usd = 0.0
        charges_fees = placement.api is not None and placement.deployment not in context.free_deployments
        unpriced = [1] * batch_size if charges_fees else None
        valid_reply = None
        votes = None

        try:
            reply = task.result()
            context.on_reply_from_node(placement.deployment, reply.node)
            if reply.is_simulated:
                context.on_simulated_reply(placement.deployment)
            if reply.full_batch is not None:
                context.on_full_batch(placement.deployment, reply.full_batch)

            # Take the costs first, since an invalid reply is billed too.
            busy_s = reply.busy_s
            fee_usd = reply.fee_usd
            unpriced = None if reply.item_unpriced is None else reply.item_unpriced.tolist()

            votes = _parse_votes(reply, batch_size * len(placement.members), len(context.class_names))
            self._report_model_errors(placement, reply)
            valid_reply = reply
            status = "ok"

            is_past_due = call.has_timed_out or context.clock() > attempt.due_s
            if is_past_due and not attempt.batch.awaits(attempt.rows, self._columns[attempt.member][0]):
                votes = None
                status = "late"
            if attempt.has_reply:  # The other call of a hedged pair was faster.
                status = "cancelled"
            attempt.has_reply = True
            self._report_reply(call, reply, sum(work))
        except asyncio.CancelledError:
            status = "cancelled"
            if self._outages.is_down(attempt.member, context.clock()):  # The call was waiting for a replica.
                busy_s = 0.0
        except Withdrawn:
            status = "skipped"
            busy_s = 0.0
            breaker.on_reply(context.clock(), is_late=True)
        except Exception as error:  # Any error of a replica is a missing vote.
            if isinstance(error, Unavailable):  # The provider rejected the requests and billed none.
                unpriced = None
            if isinstance(error, DeviceLost):
                attempt.may_retry = False
            self._report_error(call, error)

        # A dead replica cannot report its busy time, so the whole call counts. A hosted model uses no node time.
        if busy_s is None:
            busy_s = 0.0 if placement.api else context.clock() - call.start_s

        if status != "failed":
            fee_usd += batch_size * context.link_usd.get(placement.deployment, 0.0)

        unpriced_total = 0 if unpriced is None else sum(unpriced)
        self._record_call(
            placement,
            batch_size,
            call.start_s,
            busy_s,
            status,
            fee_usd,
            unpriced_total,
            is_audit=attempt.batch.is_audit,
            reply=valid_reply,
            work=sum(work),
        )
        if context.costs is not None:
            context.costs.on_call_end(placement, attempt.queries, work, busy_s, fee_usd, valid_reply, unpriced)
        return votes

    def _report_reply(self, call: _Call, reply: MemberReply, work: float) -> None:
        """Update a placement's health after a valid reply. A client's short deadline does not count against it."""
        member = call.attempt.member
        placement = call.placement
        now_s = self._context.clock()
        duration_s = now_s - call.start_s

        self._pickers[member].breakers[call.placement_index].on_reply(now_s, is_late=call.has_timed_out)
        self._track_slowness(placement, duration_s, work)
        if not call.has_timed_out:
            self._context.on_call_success(placement.deployment)
            self._outages.on_success(placement.members)

        # A hosted model has no planned busy time, so only the SLO shows that it is slow.
        is_slow = call.is_overdue if placement.api else reply.busy_s > SLOW_FACTOR * placement.work_s(work)
        self._diagnosis.models[member].on_reply(now_s, call.start_s, is_slow=is_slow)

    def _report_error(self, call: _Call, error: Exception) -> None:
        """Update a placement's health after a failed call."""
        member = call.attempt.member
        now_s = self._context.clock()
        is_lost = isinstance(error, ConnectionError)

        self._pickers[member].breakers[call.placement_index].on_failure(now_s, is_late=call.has_timed_out)
        self._context.on_call_failure(call.placement.deployment, error)
        self._report_outage(member, is_conclusive=is_lost and self._is_alone(call))

        is_missing = is_lost or isinstance(error, NoReplica | Unavailable)
        self._diagnosis.models[member].on_fault(now_s, MODEL_MISSING if is_missing else MODEL_FAILED)

    def _is_alone(self, call: _Call) -> bool:
        """Return whether a call went to its member's only replica."""
        return call.placement.api is None and self._capacity.replicas_of(self._placements[call.attempt.member]) <= 1

    def _report_outage(self, member: str, *, is_conclusive: bool) -> None:
        """Count a failure toward an outage of a member's replicas. A model that is still loading has none."""
        context = self._context
        if not context.is_starting():
            members = self._placements[member][0].members
            self._outages.on_failure(members, context.clock(), is_conclusive=is_conclusive)

    def _report_model_errors(self, placement: Placement, reply: MemberReply) -> None:
        """Report the models of a shared replica that failed. The replica itself is healthy."""
        for member, message in (reply.model_errors or {}).items():
            self._context.on_call_failure(placement.deployment, ModelFailed(member, message))

    def _track_slowness(self, placement: Placement, duration_s: float, work: float) -> None:
        """Mark a placement as slow or not, by the duration and the work of its latest call."""
        beyond_margin_s = duration_s - SLOW_CALL_MARGIN * self._slo_s
        if beyond_margin_s > 0 and beyond_margin_s > self._planned_call_s(placement, work):
            self._slow_deployments.add(placement.deployment)
        else:
            self._slow_deployments.discard(placement.deployment)

    def _planned_call_s(self, placement: Placement, work: float) -> float:
        """Return the planned duration of a call that waits for one full batch at the replica before its own."""
        round_trip_s = self._context.round_trip_s.get(placement.deployment, 0.0)
        return placement.full_s + placement.work_s(max(work, placement.batch_size)) + round_trip_s

    def _record_call(
        self,
        placement: Placement,
        items: int,
        start_s: float,
        busy_s: float,
        status: str,
        fee_usd: float = 0.0,
        unpriced: int = 0,
        *,
        is_audit: bool,
        reply: MemberReply | None = None,
        work: float | None = None,
    ) -> None:
        """Write one call to the ledger."""
        run = BatchRun(
            self._tier,
            placement.member,
            placement.node_type,
            placement.billed_share,
            items,
            start_s,
            busy_s,
            status,
            fee_usd,
            is_audit,
            unpriced=unpriced,
        )
        for record in split_call(run, placement, reply):
            self._context.record(record)
        if self._context.demand is not None:
            self._context.demand.on_call(run, work)
        if is_audit:
            self._on_audit_call(run)


def _parse_votes(reply: MemberReply, items: int, classes: int) -> Votes:
    """Return the votes in a reply.

    Raises:
        InvalidReply: If the reply has the wrong type or shape, predicts an unknown class, or has no finite row.
    """
    probs = reply.probs
    if not isinstance(probs, np.ndarray) or probs.shape != (items, classes) or probs.dtype.kind not in "fiu":
        raise InvalidReply.from_output(probs)

    votes = Votes.from_output(probs, reply.answers)
    if reply.answers is not None and (votes.answers.shape != (items,) or votes.answers.max() >= classes):
        raise InvalidReply.from_output(probs)
    if votes.missing is not None and votes.missing.all():
        raise InvalidReply.from_output(probs)
    return votes
