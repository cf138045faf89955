"""A tier's queue, which shares the replicas among requests by their work.

A request is *bulk* for a tier if it takes more than a quarter of the SLO or many batches there, or has a large item
(see `coe.router.work`). All other queries are *ordinary*. The two kinds never share a batch. Scheduling has two levels:

1. Ordinary queries and bulk requests take turns, by weighted round robin. A bulk turn is one short batch. An ordinary
   turn is first in, first out, and lasts until no query waits or it has done nine times the work of that batch.
2. Bulk requests share their turns by self-clocked fair queueing. Each is a *flow*, whose next query has a finish tag:
   the tag that was served last, plus the query's work. The lowest tag goes first.

Single items of the planned sizes are thus served in order of arrival, as in `coe.placement.simulator.compiled_engine`.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from coe.cost.capacity import MAX_BATCH_WORK
from coe.router.batch_limits import BULK_SHARE, BatchBytes, TurnSize
from coe.router.capacity import TierCapacity
from coe.router.queries import Flow, Query
from coe.router.work import WorkEstimate

ORDINARY_WEIGHT = 9
"""The work of ordinary queries for each unit of bulk work, while both wait."""
MAX_ORDINARY_BATCHES = 32
"""A request with more batches per replica is bulk, since calls to a fast model can take far longer than planned."""


class _TaggedFlow(NamedTuple):
    finish_tag: float
    sequence: int
    flow: Flow


class FairQueue:
    """The queries that wait for one tier. Call `classify` on arriving queries, and `put` on those that are admitted.

    Args:
        tier: The number of the tier.
        capacity: Its replicas.
        work: Estimates the work of its queries.
        turn_size: Limits the batches of bulk requests.
        slo_s: The time within which a query that reaches the tier should be answered.
        reach: The share of all queries that is planned to reach it.
        batch_bytes: The maximum size of one call.

    Attributes:
        ordinary: The ordinary queries, oldest first.
    """

    def __init__(
        self,
        tier: int,
        capacity: TierCapacity,
        work: WorkEstimate,
        turn_size: TurnSize,
        *,
        slo_s: float,
        reach: float,
        batch_bytes: float,
    ) -> None:
        self._tier = tier
        self._capacity = capacity
        self._work = work
        self._turn_size = turn_size
        self._turn_items = min(capacity.batch_size, turn_size.shared_work)
        self._bulk_s = BULK_SHARE * slo_s
        self._reach = reach
        self._batch_bytes = batch_bytes

        self.ordinary: deque[Query] = deque()
        self._ordinary_credit = 0.0
        """The work that is left of the ordinary queries' turn."""

        self._flows: list[_TaggedFlow] = []
        """A heap of the flows that have waiting queries."""
        self._served_tag = 0.0
        self._sequence = itertools.count()

    def __len__(self) -> int:
        return len(self.ordinary) + sum(len(tagged.flow.waiting) for tagged in self._flows)

    @property
    def has_bulk(self) -> bool:
        """Whether a bulk request is waiting."""
        return bool(self._flows)

    # --- Arrivals -----------------------------------------------------------------------------------------------------

    def classify(self, queries: Sequence[Query]) -> None:
        """Set the `flow` of each arriving query: that of its request if it is bulk, and otherwise None."""
        for query in queries:
            if query.request is not None or self._work.is_large(query):
                query.flow = self._count_arrival(query)
            else:
                query.flow = None

        for query in queries:
            if query.flow is not None and not query.flow.is_bulk:
                query.flow = None

    def _count_arrival(self, query: Query) -> Flow:
        """Add a query's work to its request's flow. Escalations arrive in parts, so a flow may become bulk later."""
        request = query.request
        if request is None:
            flow = Flow()
        elif self._tier in request.flows:
            flow = request.flows[self._tier]
        else:
            flow = request.flows[self._tier] = Flow(expected_items=self._reach * request.items)

        flow.max_work += self._work.at_most(query)
        flow.min_work += self._work.at_least(query)
        if not flow.is_bulk:
            flow.is_bulk = self._is_bulk(max(flow.max_work, flow.expected_items)) or self._work.is_large(query)
        return flow

    def _is_bulk(self, work: float) -> bool:
        capacity = self._capacity
        by_time = max(self._turn_items, capacity.planned_per_s * self._bulk_s)
        by_calls = MAX_ORDINARY_BATCHES * capacity.batch_size * capacity.parallel_batches
        return work > min(by_time, by_calls)

    def work_ahead_of(self, flow: Flow) -> float:
        """Return the waiting bulk work that would be served before a new flow ends."""
        own_work = max(flow.min_work, flow.expected_items)
        return sum(min(own_work, tagged.flow.waiting_work) for tagged in self._flows)

    def put(self, queries: Sequence[Query], now_s: float) -> None:
        """Add classified queries."""
        for query in queries:
            flow = query.flow
            if query.length and (flow is None or query.request is None):
                self._work.record_length(query.length)

            if flow is None:
                self.ordinary.append(query)
                # The first escalations of a bulk request are no reason to slow down its others.
                if query.request is None or not self._is_bulk(query.request.items):
                    self._turn_size.last_ordinary_s = now_s
                continue

            flow.waiting.append(query)
            flow.waiting_work += self._work.at_least(query)
            if len(flow.waiting) == 1:
                self._tag(flow)

    def _tag(self, flow: Flow) -> None:
        finish_tag = self._served_tag + self._work.at_most(flow.waiting[0])
        heapq.heappush(self._flows, _TaggedFlow(finish_tag, next(self._sequence), flow))

    # --- Turns --------------------------------------------------------------------------------------------------------

    def claim_bulk_turn(self) -> bool:
        """Return whether the ordinary queries' turn is over. If so, later arrivals wait for the next one."""
        if not self.ordinary:
            self._ordinary_credit = 0.0
        return self._ordinary_credit <= 0

    def end_bulk_turn(self, work: float) -> None:
        """Start the ordinary queries' turn, after a batch with this much work has been sent."""
        self._ordinary_credit = ORDINARY_WEIGHT * max(work, self._turn_items)

    def next_bulk_work(self) -> float:
        """Return the work of a full batch of queries like the next bulk one, or infinity if none waits."""
        if not self._flows:
            return math.inf
        return self._capacity.batch_size * self._work.at_most(self._flows[0].flow.waiting[0])

    # --- Departures ---------------------------------------------------------------------------------------------------

    def pop_ordinary(self, now_s: float) -> tuple[list[Query], list[Query]]:
        """Remove as many of the oldest ordinary queries as fit into one call. Return them, and the expired ones."""
        batch_size = self._capacity.batch_size
        size = BatchBytes(self._batch_bytes)
        batch: list[Query] = []
        expired = []
        work = 0.0

        while self.ordinary and len(batch) < batch_size:
            query = self.ordinary[0]
            if query.deadline_s <= now_s:
                expired.append(self.ordinary.popleft())
                continue

            # Short texts must not wait for a document in their own batch.
            query_work = self._work.as_planned(query) if self._work.curves else 1.0
            fits = size.add(query.item) and work + query_work <= MAX_BATCH_WORK * batch_size
            if batch and not fits:
                break

            batch.append(self.ordinary.popleft())
            work += query_work

        self._ordinary_credit -= work
        return batch, expired

    def pop_expired_ordinary(self, now_s: float) -> list[Query]:
        """Remove and return the ordinary queries whose deadline has passed."""
        expired = [query for query in self.ordinary if query.deadline_s <= now_s]
        self.ordinary = deque(query for query in self.ordinary if query.deadline_s > now_s)
        return expired

    def pop_expired_bulk(self, now_s: float) -> list[Query]:
        """Remove and return the bulk queries that can no longer be answered."""
        expired = [query for tagged in self._flows for query in self._pop_expired(tagged.flow, now_s)]
        if expired:
            self._flows = sorted(tagged for tagged in self._flows if tagged.flow.waiting)
        return expired

    def pop_bulk(self, now_s: float) -> tuple[list[Query], list[Query]]:
        """Remove the bulk queries of one turn. Return them, and the expired ones."""
        expired = self.pop_expired_bulk(now_s)
        size = BatchBytes(self._batch_bytes)
        batch: list[Query] = []
        work = 0.0

        while self._flows and len(batch) < self._capacity.batch_size:
            flow = self._flows[0].flow
            work += self._work.at_most(flow.waiting[0])
            fits = size.add(flow.waiting[0].item) and self._turn_size.allows(len(batch) + 1, work, now_s)
            if batch and not fits:
                break

            self._served_tag = heapq.heappop(self._flows).finish_tag
            batch.append(self._pop_from(flow))
            expired += self._pop_expired(flow, now_s)
            if flow.waiting:
                self._tag(flow)

        return batch, expired

    def _pop_expired(self, flow: Flow, now_s: float) -> list[Query]:
        """Remove a flow's first queries if they cannot be answered in time, or their client has disconnected."""
        expired = []
        while flow.waiting:
            query = flow.waiting[0]
            would_time_out = query.decoding_s > flow.max_decoding_s and self._work.is_large_image(query)
            is_unwanted = query.result.done() or query.client_is_gone()
            if not (would_time_out or is_unwanted or self._work.latest_start_s(query) <= now_s):
                break
            expired.append(self._pop_from(flow))
        return expired

    def _pop_from(self, flow: Flow) -> Query:
        query = flow.waiting.popleft()
        flow.waiting_work -= self._work.at_least(query)
        return query

    def on_timeout(self, batch: Sequence[Query]) -> None:
        """Give up on the images of a batch's requests that would time out as it did. Other requests are unaffected."""
        decoding_s = sum(query.decoding_s for query in batch)
        for query in batch:
            flow = None if query.request is None else query.request.flows[self._tier]
            if flow is not None and self._work.is_large_image(query):
                flow.max_decoding_s = decoding_s / 2
