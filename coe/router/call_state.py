"""The state of a tier's calls in flight. See `coe.router.calls`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from coe.router.pending_batch import PendingBatch
from coe.router.queries import Batch, MemberReply, Query
from coe.router.timeouts import Timeout
from coe.types import IntArray, Placement


@dataclass(slots=True, eq=False)
class Attempt:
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
class OpenCall:
    """A call in flight."""

    attempt: Attempt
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
    is_counted_as_stuck: bool = False
    """Whether the tier's limits are raised by its slots."""
    key: bytes | None = None
    """Its key in `Suspects`, once it has made them suspects."""
