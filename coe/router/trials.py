"""Applies the rule of `coe.router.suspects` to a tier's calls: it blames their items, and sends suspects alone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence

import numpy as np

from coe.router.call_health import LARGE_CALL_SLOS, PlacementHealth
from coe.router.call_state import Attempt, OpenCall
from coe.router.capacity import TierCapacity
from coe.router.context import RouterContext
from coe.router.pending_batch import PendingBatch
from coe.router.queries import DeviceLost, NodeLost, NoReplica, ReplicaLost, Withdrawn
from coe.router.suspects import State
from coe.types import IntArray, Placement
from coe.types.causes import MODEL_FAILED, MODEL_HUNG, Cause

START_NOTICE_S = 0.3
"""The time within which a router learns that a replica has started a call."""

StartAttempt = Callable[[str, int, PendingBatch, IntArray, float], Attempt]
"""Calls a member's placement with some rows of a batch, as requested at some time. The caller has taken a slot."""


class Trials:
    """Finds, tries and judges the suspects of one tier's members.

    Args:
        placements: The placements of each member.
        columns: The columns of a batch that a call to each member fills.
        capacity: The tier's concurrency limits.
        health: The health of its placements.
        context: The router's settings.
        slo_s: The tier's latency SLO.
        start_attempt: Sends a suspect.
        may_escalate: Whether a later tier answers without this one's votes. A suspect then needs no trial.
    """

    def __init__(
        self,
        placements: Mapping[str, Sequence[Placement]],
        columns: Mapping[str, Sequence[int]],
        capacity: TierCapacity,
        health: PlacementHealth,
        context: RouterContext,
        slo_s: float,
        *,
        start_attempt: StartAttempt,
        may_escalate: bool,
    ) -> None:
        self._placements = placements
        self._columns = columns
        self._capacity = capacity
        self._slots = capacity.calls
        self._health = health
        self._context = context
        self._slo_s = slo_s
        self._start_attempt = start_attempt
        self._may_escalate = may_escalate

        self._suspects = context.suspects
        self._suspects_turn = {member: asyncio.Lock() for member in placements}

    # --- Sending suspects ---------------------------------------------------------------------------------------------

    def has_suspects(self, member: str, batch: PendingBatch, rows: IntArray) -> bool:
        """Return whether any of some rows is a suspect."""
        suspects = self._suspects[member]
        return bool(suspects) and any(batch.queries[row].item in suspects for row in rows)

    def set_suspects_aside(self, member: str, batch: PendingBatch, rows: IntArray) -> IntArray:
        """Have the suspects among some rows sent alone, and return the other rows."""
        suspects = self._suspects[member]
        suspects.forget_expired(self._context.clock())

        is_suspect = np.array([batch.queries[row].item in suspects for row in rows], dtype=np.bool_)
        if is_suspect.any():
            self.start_alone(member, batch, rows[is_suspect])
        return rows.compress(~is_suspect)

    def start_alone(self, member: str, batch: PendingBatch, rows: IntArray) -> None:
        """Have some rows sent alone, in the background."""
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
        if not batch.undecided[row] or (self._may_escalate and item in suspects):
            return False
        if not suspects.may_try(item, self._health.running_replicas(member), now_s):
            return False

        index = self._health.pickers[member].pick(now_s)
        if index is None:
            return False

        trial = suspects.begin_trial(item, now_s) if item in suspects else None
        slots = self._slots[self._placements[member][index].deployment]
        await self._context.share_suspects()
        await slots.take()

        # Another router may have begun a trial at the same time, or a replica may have stopped.
        if trial is not None and suspects.spare_replicas(item, self._health.running_replicas(member)) < 0:
            slots.release()
            suspects.end_call(trial, State.SUSPECT, self._context.clock())
            return False

        batch.expect_another_call(self._columns[member])
        attempt = self._start_attempt(member, index, batch, np.array([row]), now_s)
        if attempt.hedge_timer is not None:
            attempt.hedge_timer.cancel()

        attempt.trial = trial
        attempt.verdict = batch.loop.create_future()
        await attempt.verdict
        return True

    # --- Judging calls ------------------------------------------------------------------------------------------------

    def examine_overdue(self, call: OpenCall) -> None:
        """Make suspects of an overdue call's items if they may be to blame."""
        if self._blames_items(call):
            self._suspect_items(call, MODEL_HUNG)

    def is_stuck_alone(self, call: OpenCall) -> bool:
        """Return whether a call's items are blamed for its delay, while another replica is free of such calls."""
        member = call.attempt.member
        running = self._health.running_replicas(member)
        return call.is_suspect and self._suspects[member].occupied_replicas(running) < running

    def _blames_items(self, call: OpenCall) -> bool:
        """Return whether an overdue call may be stuck on its own items. No item occupies a hosted model."""
        assert call.task is not None
        may_have_started = self._context.on_overdue(call.task)
        open_s = self._context.clock() - call.start_s

        is_slow_for_all = self._health.is_slow(call.attempt.member)
        if call.placement.api is not None or (is_slow_for_all and open_s < LARGE_CALL_SLOS * self._slo_s):
            return False
        return may_have_started or open_s < START_NOTICE_S

    def _suspect_items(self, call: OpenCall, cause: str) -> None:
        """Make suspects of a call's items, and tell the other routers."""
        attempt = call.attempt
        call.is_suspect = True
        if attempt.trial is not None:
            return

        items = (query.item for query in attempt.queries)
        replicas = self._capacity.replicas_of(self._placements[attempt.member])
        call.key = self._suspects[attempt.member].suspect(items, cause, replicas, self._context.clock())
        self._context.tasks.start(self._context.share_suspects())

    def judge_items(self, call: OpenCall, error: BaseException | None) -> None:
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
            suspects.end_call(key, unjudged, now_s, lost_one_of=self._health.running_replicas(attempt.member))
        elif call.is_suspect and isinstance(error, ConnectionError | DeviceLost):
            self._on_replica_lost(call, key, is_input_to_blame=isinstance(error, DeviceLost))
        elif isinstance(error, Withdrawn | NoReplica | ConnectionError):  # It never ran.
            suspects.end_call(key, unjudged, now_s)
        else:
            suspects.clear((query.item for query in attempt.queries), now_s)
            suspects.end_call(key, State.CLEARED, now_s)

    def _on_replica_lost(self, call: OpenCall, key: bytes, *, is_input_to_blame: bool) -> None:
        """Bar the item of a call that has cost a replica, if it was alone and gets no trial."""
        attempt = call.attempt
        suspects = self._suspects[attempt.member]

        running = self._health.running_replicas(attempt.member)
        has_spare = suspects.spare_replicas(attempt.queries[0].item, running) > 0
        has_trial = has_spare and attempt.trial is None and not (is_input_to_blame or self._may_escalate)
        attempt.may_retry &= has_trial

        may_bar = self._context.bars_items or not call.is_overdue
        state = State.BARRED if may_bar and len(attempt.queries) == 1 and not has_trial else State.SUSPECT
        suspects.end_call(key, state, self._context.clock(), lost_one_of=running)
