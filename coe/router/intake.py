"""A tier's entrance, which applies `coe.router.admission` to requests and keeps the deferred queries.

A tier takes all or none of a request's queries, because a partly answered request fails anyway. Bulk requests do not
count toward the limit. One is admitted, whatever its size, unless others would delay it by more than the SLO.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable, Sequence

from coe.router import admission
from coe.router.admission import Admission
from coe.router.fair_queue import FairQueue
from coe.router.queries import Flow, Query


class Intake:
    """Admits, defers or rejects the queries that reach one tier.

    Args:
        tier: The number of the tier.
        state: The state of its rule.
        queue: Its queue, which has classified the queries.
        on_deadline: Finishes a deferred query whose client has stopped waiting.

    Attributes:
        held: The ordinary queries that are admitted and have not left. The tier subtracts those that do.
        deferred: The queries that wait for room, oldest first, each with the timer of its deadline.
    """

    def __init__(self, tier: int, state: Admission, queue: FairQueue, on_deadline: Callable[[Query], None]) -> None:
        self._tier = tier
        self._queue = queue
        self._on_deadline = on_deadline

        self.state = state
        self.held = 0
        self.deferred: OrderedDict[Query, asyncio.TimerHandle | None] = OrderedDict()

    def receive(self, queries: Sequence[Query], now_s: float) -> tuple[list[Query], list[Query]]:
        """Return the arriving queries that are admitted, and those that are rejected. The others are deferred."""
        admitted: list[Query] = []
        rejected: list[Query] = []
        for query in queries:
            if query.flow is not None:
                (admitted if self._fits_bulk(query.flow) else rejected).append(query)
            elif self._try_admit(query, gives_way=self._gives_way(query, now_s)):
                admitted.append(query)
            else:
                admission.note_excess(self.state, now_s, len(self.deferred))
                if self.state.is_shedding or self._is_part_of_rejected_request(query):
                    rejected.append(query)
                else:
                    self._defer(query, now_s)
        return admitted, rejected

    def release(self, now_s: float) -> tuple[list[Query], list[Query]]:
        """Remove and return the deferred queries that now have room, and those that are shed."""
        admitted = []
        while self.deferred and self._try_admit(next(reversed(self.deferred)), gives_way=True):
            admitted.append(self._pop_newest(now_s))

        oldest_arrival_s = next(iter(self.deferred)).arrival_s if self.deferred else now_s
        admission.review(self.state, now_s, len(self.deferred), oldest_arrival_s)

        shed: list[Query] = []
        while self.deferred and self.state.is_shedding:
            query = self._pop_newest(now_s)
            (admitted if self._try_admit(query, gives_way=True) else shed).append(query)
        return admitted, shed

    def retry_after_s(self, query: Query) -> float:
        """Return the time until the work that made the tier reject a query is done."""
        work = self.held if query.flow is None else query.flow.excess_work or 0.0
        return work / admission.throughput_per_s(self.state)

    def _gives_way(self, query: Query, now_s: float) -> bool:
        """Return whether an earlier deferral has made a query late, or a missing vote might have settled it."""
        if query.deferred_s and now_s - query.arrival_s > self.state.slo_s:
            return True
        return query.is_in_doubt and self.state.is_shedding

    def _try_admit(self, query: Query, *, gives_way: bool) -> bool:
        """Count a query as held if there is room. The tier's first decision on a request holds for all its queries."""
        flow = None if query.request is None else query.request.flows[self._tier]
        if flow is not None and flow.is_admitted is not None:
            is_admitted = flow.is_admitted
        else:
            is_admitted = admission.has_room(self.state, self.held, gives_way)

        # A deferral decides nothing, and neither does a query that gets a fallback instead.
        if flow is not None and (is_admitted or (self.state.is_shedding and not query.is_in_doubt)):
            flow.is_admitted = is_admitted
        self.held += is_admitted
        return is_admitted

    def _is_part_of_rejected_request(self, query: Query) -> bool:
        return query.request is not None and query.request.flows[self._tier].is_admitted is False

    def _fits_bulk(self, flow: Flow) -> bool:
        if flow.excess_work is None:
            flow.excess_work = self._queue.work_ahead_of(flow) - admission.work_within(self.state, self.state.slo_s)
        return flow.excess_work <= 0

    def _defer(self, query: Query, now_s: float) -> None:
        timer = None
        if query.deadline_s < math.inf:
            timer = query.result.get_loop().call_later(query.deadline_s - now_s, self._expire, query)

        self.deferred[query] = timer

    def _expire(self, query: Query) -> None:
        del self.deferred[query]
        self._on_deadline(query)

    def _pop_newest(self, now_s: float) -> Query:
        query, timer = self.deferred.popitem()
        if timer is not None:
            timer.cancel()

        query.deferred_s += now_s - query.queued_s
        return query
