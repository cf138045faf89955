"""The queueing engine in its readable form, to check `coe.placement.simulator.compiled_engine` against.

Queries, batches and replicas are objects on a virtual clock; the compiled engine does the same on arrays.

A tier's queue gives a batch when it is full and a slot is free, or when its oldest query has waited long enough and a replica is
idle; one that is half full needs no idle replica, and where others hardly come in time nobody waits. Every member of the
tier is called with the batch, in turns over its placements; a call waits for the replica that is free first. When all have
answered, the batch's queries end or join the next tier's queue. These are the rules of `coe.router`. Each router does its own
work, on queries and on calls, one piece after the other.

Every replica runs at its share. The time slicing of GPUs is checked against the router's simulator instead.
"""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from dataclasses import dataclass, field

import numpy as np

from coe.cost.capacity import MAX_BATCH_WORK, half
from coe.placement.simulator.compiled_engine import CallTable, Outcome
from coe.placement.simulator.network import Network, QueryLoad
from coe.router.capacity import ArrivalGaps
from coe.router.circuit_breaker import PlacementPicker
from coe.types import FloatArray, IntArray


@dataclass
class _Tier:
    gaps: ArrivalGaps
    queue: deque[tuple[int, float]] = field(default_factory=deque)
    under_way: int = 0


class Engine:
    """One run. `jitter` (placements, factors) multiplies service times: the factor of a call is that of its number, taken round
    and round."""

    def __init__(self, network: Network, load: QueryLoad, jitter: FloatArray) -> None:
        self._net, self._load, self._jitter = network, load, jitter
        self._lanes = [_Tier(ArrivalGaps(network.wait_s)) for _ in range(network.routers * network.tiers)]
        """The tiers of the first router, those of the second, ..."""
        firsts = network.first_placement
        self._pickers = [PlacementPicker(network.traffic[a:b].tolist()) for a, b in itertools.pairwise(firsts)]
        self._free_at: list[list[float]] = [[0.0] * int(r) for r in network.replicas]
        self._done: list[tuple[float, int, int, list[int]]] = []
        self._router_free_s = [0.0] * network.routers
        self._coming: list[deque[tuple[float, int]]] = [deque() for _ in range(network.routers)]
        """Of each router, the queries that it has not yet read, with the time at which it will have."""
        self._sent = 0
        queries = len(load.arrival_s)
        self._done_s = np.full(queries, np.nan)
        self._entered_s = np.full((queries, network.tiers), np.nan)
        self._batched_s = np.full((queries, network.tiers), np.nan)
        self._calls: list[tuple[int, int, int, float, float, float]] = []

    def run(self) -> Outcome:
        """All queries to their end."""
        arrivals = deque(enumerate(self._load.arrival_s.tolist()))
        while True:
            arrival = arrivals[0][1] if arrivals else np.inf
            done = self._done[0][0] if self._done else np.inf
            read = min(coming[0][0] if coming else np.inf for coming in self._coming)
            timer = min(map(self._due_s, range(len(self._lanes))), default=np.inf)
            now = min(arrival, done, read, timer)
            if now == np.inf:
                break
            if done == now:
                _, _, lane, batch = heapq.heappop(self._done)
                self._end(lane, batch, now)
            elif arrival == now:
                query, _ = arrivals.popleft()
                router = query % self._net.routers
                self._coming[router].append((self._worked_until_s(router, now, self._net.router_query_s), query))
            elif read == now:
                router = next(r for r, coming in enumerate(self._coming) if coming and coming[0][0] == now)
                self._enter(self._coming[router].popleft()[1], router * self._net.tiers, now)
            for lane in reversed(range(len(self._lanes))):
                self._send_what_is_due(lane, now)
        columns = list(zip(*self._calls, strict=True)) or [()] * 6
        member, placement, items = (np.array(c, dtype=np.int64) for c in columns[:3])
        asked, start, busy = (np.array(c, dtype=np.float64) for c in columns[3:])
        calls = CallTable(member, placement, items, asked, start, busy)
        return Outcome(self._done_s, self._entered_s, self._batched_s, calls)

    def _worked_until_s(self, router: int, now: float, seconds: float) -> float:
        """The time at which a router has done its work so far, and so many seconds more."""
        self._router_free_s[router] = max(now, self._router_free_s[router]) + seconds
        return self._router_free_s[router]

    def _due_s(self, lane: int) -> float:
        """The time at which the oldest query of a lane has waited long enough; never while no replica is idle, or no slot is free
        where a batch is half full."""
        tier, state = lane % self._net.tiers, self._lanes[lane]
        slots = self._net.in_flight[tier]
        most = (
            slots if len(state.queue) >= half(int(self._net.batch_size[tier])) else min(slots, self._net.at_work[tier])
        )
        if not state.queue or state.under_way >= most:
            return float("inf")
        is_alone = state.gaps.are_long and state.under_way < self._net.at_work[tier]
        return state.queue[0][1] + (0.0 if is_alone else self._net.wait_s)

    def _enter(self, query: int, lane: int, now: float) -> None:
        state = self._lanes[lane]
        state.gaps.record_arrival(now, is_first=not state.queue and not state.under_way)
        state.queue.append((query, now))
        self._entered_s[query, lane % self._net.tiers] = now

    def _send_what_is_due(self, lane: int, now: float) -> None:
        tier, state = lane % self._net.tiers, self._lanes[lane]
        size = int(self._net.batch_size[tier])
        while (
            state.queue
            and state.under_way < self._net.in_flight[tier]
            and (len(state.queue) >= size or now >= self._due_s(lane))
        ):
            batch = [state.queue.popleft()[0] for _ in range(self._next_batch_size(tier, state))]
            state.under_way += 1
            self._batched_s[batch, tier] = now
            heapq.heappush(self._done, (self._heard_s(lane, batch, now), self._sent, lane, batch))
            self._sent += 1

    def _next_batch_size(self, tier: int, state: _Tier) -> int:
        """Return the number of the oldest queries that fit into a batch, by their count and by their work."""
        size = int(self._net.batch_size[tier])
        queries = [query for query, _ in itertools.islice(state.queue, size)]
        if not self._net.batching_work.size:
            return len(queries)

        work = self._net.batching_work[tier, self._load.item[queries]].cumsum()
        return max(1, int((work <= MAX_BATCH_WORK * size).sum()))

    def _heard_s(self, lane: int, batch: list[int], now: float) -> float:
        """The time at which all members have answered; in a staged tier one after the other, about fewer and fewer items."""
        router, tier = divmod(lane, self._net.tiers)
        staged = bool(self._net.staged[tier])
        heard = now
        for member in np.flatnonzero(self._net.member_tier == tier):
            rows = self._load.item[batch]
            if staged:
                rows = rows[self._load.routing.asked[rows, member]]
                if not len(rows):
                    break
            asked, call_s = heard if staged else now, self._net.router_call_s
            if call_s > 0:
                asked = max(self._worked_until_s(router, now, call_s), asked + call_s)
            heard = max(heard, self._answered_s(int(member), rows, asked))
        return heard

    def _answered_s(self, member: int, rows: IntArray, now: float) -> float:
        """One call: the replica that is free first computes it."""
        turn = self._pickers[member].pick()
        assert turn is not None  # here nobody hangs
        placement = int(self._net.first_placement[member]) + turn
        free_at = self._free_at[placement]
        start = max(now, free_at[0])
        times_s = self._net.service_s[placement]
        work = self._net.item_work[placement, rows].sum() if self._net.item_work.size else len(rows)
        mean_s = np.interp(work, np.arange(len(times_s)), times_s) * max(1.0, work / (len(times_s) - 1))
        busy = float(mean_s * self._jitter[placement, len(self._calls) % self._jitter.shape[1]])
        heapq.heapreplace(free_at, start + busy)
        self._calls.append((member, placement, len(rows), now, start, busy))
        return start + busy + float(self._net.hop_s[placement])

    def _end(self, lane: int, batch: list[int], now: float) -> None:
        self._lanes[lane].under_way -= 1
        for query in batch:
            if self._load.routing.tier[self._load.item[query]] == lane % self._net.tiers:
                self._done_s[query] = now
            else:
                self._enter(query, lane + 1, now)
