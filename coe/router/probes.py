"""Probes: calls to a voter that is down, which show when it is back. No query waits for them."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from coe.router.calls import TierCaller
from coe.router.context import RouterContext
from coe.router.pending_batch import PendingBatch
from coe.router.queries import Query
from coe.types import MISSING_VOTE, BoolArray

PROBE_INTERVAL_S = 0.25
"""The time from the end of a probe to the start of the next."""


class Prober:
    """Probes one voter with an item of the current traffic, one call at a time.

    Args:
        member: The voter, or the lead of a shared replica.
        members: The members of its tier.
        caller: The tier's caller, which bills the call and reports its outcome.
        context: The router's settings.
        timeout_s: The time that the voter has to reply.
    """

    def __init__(
        self, member: str, members: Sequence[str], caller: TierCaller, context: RouterContext, timeout_s: float
    ) -> None:
        self._member = member
        self._column = members.index(member)
        self._columns = len(members)
        self._caller = caller
        self._context = context
        self._timeout_s = timeout_s
        self._next_s = -math.inf

    def probe_if_due(self, example: Query) -> None:
        """Send a query's item to the voter, unless a probe is in flight or has just ended."""
        now_s = self._context.clock()
        if now_s < self._next_s:
            return
        self._next_s = math.inf

        result = example.result.get_loop().create_future()
        query = Query(example.query_id, example.item, now_s, now_s, result, length=example.length)
        answers = np.full((1, self._columns), MISSING_VOTE, dtype=np.int64)
        probs = np.zeros((1, self._columns, len(self._context.class_names)), dtype=np.float32)

        batch = PendingBatch(
            self,
            [query],
            example.item[np.newaxis],
            votes=(answers, probs),
            members=self._columns,
            min_votes=1,
            due_s=[now_s + self._timeout_s],
            clock=self._context.clock,
            on_end=self._on_end,
        )
        batch.start_round([self._column], batch.undecided_rows, is_last=True)
        self._caller.probe(self._member, batch)

    def settle(self, batch: PendingBatch, *, is_final: bool, mask: BoolArray | None) -> None:
        """End the probe at its first result. See `BatchOwner`."""
        del is_final, mask
        batch.end()

    def call_next_members(self, batch: PendingBatch) -> None:
        """End the probe, which has only one round. See `BatchOwner`."""
        batch.end()

    def _on_end(self, _batch: PendingBatch, _error: Exception | None) -> None:
        self._next_s = self._context.clock() + PROBE_INTERVAL_S
