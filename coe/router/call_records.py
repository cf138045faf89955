"""The bill of a tier's calls. Every call is billed, whatever its outcome."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence

import numpy as np

from coe.errors import Unavailable
from coe.router.call_health import PlacementHealth
from coe.router.call_state import OpenCall
from coe.router.context import RouterContext
from coe.router.queries import DeviceLost, InvalidReply, MemberReply, Votes, Withdrawn, work_of
from coe.router.shared_calls import split_call
from coe.types import Placement
from coe.types.records import BatchRun


class CallRecorder:
    """Reads the replies to one tier's calls, and passes each outcome to the ledger, the cost tracker and the health.

    Args:
        tier: The number of the tier.
        columns: The columns of a batch that a call to each member fills.
        health: The health of the tier's placements.
        context: The router's settings.
        on_audit_call: Receives the ledger record of each call that was made for audits.
    """

    def __init__(
        self,
        tier: int,
        columns: Mapping[str, Sequence[int]],
        health: PlacementHealth,
        context: RouterContext,
        on_audit_call: Callable[[BatchRun], None],
    ) -> None:
        self._tier = tier
        self._columns = columns
        self._health = health
        self._context = context
        self._on_audit_call = on_audit_call

    def record_outcome(self, call: OpenCall, task: asyncio.Future[MemberReply]) -> Votes | None:
        """Report a finished call to its circuit breaker, the ledger and the cost tracker.

        Returns:
            The call's votes, or None if it failed or replied too late.
        """
        context = self._context
        attempt = call.attempt
        placement = call.placement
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
            self._health.report_model_errors(placement, reply)
            valid_reply = reply
            status = "ok"

            is_past_due = call.has_timed_out or context.clock() > attempt.due_s
            if is_past_due and not attempt.batch.awaits(attempt.rows, self._columns[attempt.member][0]):
                votes = None
                status = "late"
            if attempt.has_reply:  # The other call of a hedged pair was faster.
                status = "cancelled"
            attempt.has_reply = True
            self._health.report_reply(call, reply, sum(work))
        except asyncio.CancelledError:
            status = "cancelled"
            if self._health.is_down(attempt.member):  # The call was waiting for a replica.
                busy_s = 0.0
        except Withdrawn:
            status = "skipped"
            busy_s = 0.0
            self._health.report_withdrawal(call)
        except Exception as error:  # Any error of a replica is a missing vote.
            if isinstance(error, Unavailable):  # The provider rejected the requests and billed none.
                unpriced = None
            if isinstance(error, DeviceLost):
                attempt.may_retry = False
            self._health.report_error(call, error)

        # A dead replica cannot report its busy time, so the whole call counts. A hosted model uses no node time.
        if busy_s is None:
            busy_s = 0.0 if placement.api else context.clock() - call.start_s

        if status != "failed":
            fee_usd += batch_size * context.link_usd.get(placement.deployment, 0.0)

        unpriced_total = 0 if unpriced is None else sum(unpriced)
        self.record_call(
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

    def record_call(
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
