"""Divides a call to a shared replica among its models and their preprocessing, for the ledger."""

from __future__ import annotations

from collections.abc import Iterator

from coe.router.queries import MemberReply
from coe.types import Placement
from coe.types.records import BatchRun


def split_call(run: BatchRun, placement: Placement, reply: MemberReply | None = None) -> Iterator[BatchRun]:
    """Yield a call's records, whose busy times and fees add up to its own.

    Args:
        run: The whole call.
        placement: The placement that was called.
        reply: The reply with the measured times. Without one, the call is divided as planned.
    """
    if not placement.shared:
        yield run
        return

    measured_shares = None if reply is None else reply.model_shares
    errors = {} if reply is None else reply.model_errors or {}

    for name, share in placement.cost_shares(measured_shares).items():
        status = "failed" if name in errors else run.status
        yield run._replace(member=name, busy_s=share * run.busy_s, fee_usd=share * run.fee_usd, status=status)
