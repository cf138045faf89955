"""A tier's second queue, for images that take much longer to decode than the plan assumes.

A file of a few kilobytes can take seconds to decode, so the number of queries does not measure such work. This queue
counts the time that each file's header suggests:

- An image that cannot be decoded within the latency SLO is rejected at once.
- A batch holds a quarter of the SLO's work, or one image. Ordinary queries wait for at most one such batch, and then
  have the replicas for as long as it took.
- Requests with less work go first, so one client's large request delays no smaller one of another client.
- If a batch times out all the same, the limit drops to half of its work for a while.

A *bulk request*, whose images are ordinary but take longer than the SLO together, waits in the first tier's queue too.
The limits on decoding time do not apply to it.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

import math
from bisect import insort
from collections.abc import Sequence
from operator import attrgetter

from coe.errors import Problem
from coe.router.capacity import TierCapacity
from coe.router.queries import Overloaded, Query, TooMuchWork, item_bytes

PLANNED_TIME_FACTOR = 2.0
"""An image is ordinary unless its decoding takes this many times as long as the plan allows for a whole query."""
BATCH_SHARE = 0.25
"""The share of the SLO that a batch may take to decode."""
MIN_REQUEST_S = 10.0
REQUEST_SLOS = 10
"""A request may take this many SLOs, and at least `MIN_REQUEST_S`, as Ray Serve's proxy allows."""
LOWER_LIMIT_S = 30.0
"""The time for which a timeout lowers the limit."""

_REMEDY = "send smaller images, or raise `promise.p99`"


class LargeImageQueue:
    """The large images that wait for one tier.

    Args:
        capacity: The tier's replicas.
        slo_s: The time within which a query that reaches the tier should be answered.
        threads: The number of images that a replica decodes at once.
        takes_bulk: Whether the queue also takes bulk requests.

    Attributes:
        waiting: The queries, in the order in which they will be sent.
    """

    def __init__(self, capacity: TierCapacity, slo_s: float, threads: int, *, takes_bulk: bool) -> None:
        self.waiting: list[Query] = []
        self._capacity = capacity
        self._slo_s = slo_s
        self._threads = threads
        self._takes_bulk = takes_bulk
        self._max_request_s = max(MIN_REQUEST_S, REQUEST_SLOS * slo_s)

        self._batches_in_flight = 0
        self._next_turn_s = -math.inf
        self._lower_limit_s = math.inf
        self._lower_limit_ends_s = -math.inf

    def takes(self, query: Query) -> bool:
        """Return whether a query belongs in this queue."""
        return self.is_large(query) or self._is_bulk(query)

    def _is_bulk(self, query: Query) -> bool:
        capacity = self._capacity
        has_several_batches = query.request_items > capacity.batch_size * capacity.saturating_batches
        return self._takes_bulk and has_several_batches and query.request_items > capacity.planned_per_s * self._slo_s

    def is_large(self, query: Query) -> bool:
        """Return whether a query takes far longer than planned, and a batch or a request of such would delay others."""
        capacity = self._capacity
        item_s = query.decoding_s / self._threads
        if item_s <= PLANNED_TIME_FACTOR * capacity.full_batch_s / capacity.batch_size:
            return False

        together_s = max(item_s * capacity.batch_size, query.request_decoding_s / self._threads)
        return together_s > BATCH_SHARE * self._slo_s

    def check_admission(self, queries: Sequence[Query], now_s: float) -> None:
        """Check that the large images of a request can be answered.

        Raises:
            TooMuchWork: An image or the whole request takes too long even on idle replicas.
            Overloaded: Other requests are ahead of it for longer than the SLO, or such images have just timed out.
        """
        large = [query for query in queries if self.is_large(query)]
        if large:
            self._check_work(queries, large, now_s)
            ahead = [query for query in self.waiting if query.request_decoding_s <= large[0].request_decoding_s]
        elif queries and self._is_bulk(queries[0]):
            ahead = self.waiting
        else:
            return

        wait_s = max(self._duration_s(ahead), len(ahead) / self._capacity.planned_per_s)
        if wait_s > self._slo_s:
            raise Overloaded(retry_after_s=wait_s - self._slo_s)

    def _check_work(self, queries: Sequence[Query], large: Sequence[Query], now_s: float) -> None:
        longest = max(large, key=attrgetter("decoding_s"))
        if longest.decoding_s > self._slo_s:
            rule = f"must be decoded within the latency SLO of {self._slo_s:g} s"
            where = f"image {queries.index(longest) + 1} of the request"
            raise TooMuchWork(Problem(where, rule, f"about {longest.decoding_s:.2g} s", _REMEDY))

        if (request_s := self._duration_s(large)) > self._max_request_s:
            rule = f"must have images that can be decoded within {self._max_request_s:g} s"
            remedy = "send fewer or smaller images in one request"
            raise TooMuchWork(Problem("request", rule, f"about {request_s:.0f} s", remedy))

        if longest.decoding_s > self._limit_s(now_s):
            raise Overloaded(retry_after_s=self._lower_limit_ends_s - now_s)

    def put(self, query: Query) -> None:
        """Add a query behind those of requests with no more work."""
        insort(self.waiting, query, key=attrgetter("request_decoding_s"))

    def is_due(self, now_s: float, *, has_competition: bool) -> bool:
        """Return whether a batch may start. `has_competition` is whether the tier holds ordinary queries."""
        has_replica = self._batches_in_flight < self._capacity.saturating_batches
        return bool(self.waiting) and has_replica and (not has_competition or now_s >= self._next_turn_s)

    def pop_expired(self, now_s: float) -> list[Query]:
        """Remove the queries that can no longer be answered in time, or whose client has disconnected."""
        limit_s = self._limit_s(now_s)

        def has_expired(query: Query) -> bool:
            if query.result.done() or query.deadline_s <= now_s:
                return True

            deadline_s = min(query.deadline_s, query.arrival_s + self._max_request_s)
            is_too_long = now_s + query.decoding_s > deadline_s or query.decoding_s > limit_s
            return is_too_long and self.is_large(query)

        expired = [query for query in self.waiting if has_expired(query)]
        if expired:
            self.waiting = [query for query in self.waiting if not has_expired(query)]
        return expired

    def pop_batch(self, now_s: float, max_bytes: float) -> list[Query]:
        """Remove the next batch from a queue that is not empty. Call `on_batch_end` when it has ended."""
        max_work_s = min(BATCH_SHARE * self._slo_s, self._limit_s(now_s))
        work_s = 0.0
        payload_bytes = 0

        batch: list[Query] = []
        for query in self.waiting[: self._capacity.batch_size]:
            work_s += query.decoding_s if self.is_large(query) else 0.0
            payload_bytes += item_bytes(query.item)
            if batch and (work_s > max_work_s or payload_bytes > max_bytes):
                break
            batch.append(query)

        del self.waiting[: len(batch)]
        self._batches_in_flight += 1
        return batch

    def on_batch_end(self, batch: Sequence[Query], start_s: float, now_s: float, *, has_timed_out: bool) -> None:
        """Give ordinary queries their turn, and lower the limit if the replicas are slower than estimated."""
        self._batches_in_flight -= 1
        self._next_turn_s = now_s + (now_s - start_s)

        if has_timed_out and any(map(self.is_large, batch)):
            self._lower_limit_s = sum(query.decoding_s for query in batch) / 2
            self._lower_limit_ends_s = now_s + LOWER_LIMIT_S

    def _limit_s(self, now_s: float) -> float:
        """Return the most work that one call may have."""
        return self._lower_limit_s if now_s < self._lower_limit_ends_s else self._slo_s

    def _duration_s(self, queries: Sequence[Query]) -> float:
        """Return the time that all replicas together need to decode some queries."""
        return sum(query.decoding_s for query in queries) / (self._threads * self._capacity.saturating_batches)
