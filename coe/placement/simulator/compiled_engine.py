"""The queueing engine, compiled with Numba: millions of queries in seconds.

A tier's queue sends a batch when it is full and a slot is free, or when its oldest query has waited long enough and a replica is
idle. A batch ends before the query that would take it beyond its limit of work.
Every member of the tier is called with the batch; when all have answered, its queries end or join the next tier's queue.
These are the rules of `coe.router`, implemented a second time. `tests.support.planning.reference_engine` is a readable
version; tests compare both it and the router's own code with this one. Every request is one item of a planned size, which
`coe.router.fair_queue` serves in order of arrival. `coe.placement.simulator.compiled_intake` defers and rejects the
excess of a full tier.

Replicas of a placement are a heap of the times at which they are free; batches in flight are a heap of the times at which they
are done. No memory is allocated per query or per batch. Each router has queues of its own and gets every so many-th query; the
replicas are shared. A lane is a tier of one router. A router has one processor: its work is done in the order in which it comes,
and a query joins the first tier's queue when its part is done.

The end of a call on a shared GPU depends on later calls (`coe.placement.simulator.shared_gpus`). Such calls wait in a
linked list for each placement, and their starts and ends are events.

A call to another site first queues for its link. A user's Serve application has ordinary replicas. An API has one for
every call in flight, which makes it a delay, or one for each connection if those are limited.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from coe.cost.capacity import MAX_BATCH_WORK
from coe.placement.simulator.compiled_intake import (
    ESCALATED,
    Intakes,
    end_batch,
    new_intakes,
    receive,
    release,
    settle_credit,
    stays,
)
from coe.placement.simulator.network import Network, QueryLoad
from coe.placement.simulator.shared_gpus import NO_GPU
from coe.router.capacity import MIN_LONE_ARRIVALS
from coe.types import BoolArray, FloatArray, IntArray
from coe.utils.compiled import compiled, inner

_NONE = -1
_CALL = np.dtype(
    [(name, np.int64) for name in ("placement", "count", "number", "next")]
    + [(name, np.float64) for name in ("asked_s", "start_s", "work_s")]
)
"""A call on a shared GPU. `next` is the call that waits behind it, and `work_s` is the work that it has left."""
_STATION = np.dtype([("first", np.int64), ("last", np.int64)])
"""The ends of a placement's list of waiting calls."""
_PROCESS = np.dtype([("call", np.int64), ("since_s", np.float64), ("speed", np.float64)])
"""A replica on a shared GPU: its call, and the time since which it has had this speed or has been idle."""


@dataclass(frozen=True)
class CallTable:
    """Every member call; arrays of shape (calls,): member and placement numbers, items, start of its batch, start of its
    computation, and seconds of that."""

    member: IntArray
    placement: IntArray
    items: IntArray
    asked_s: FloatArray
    start_s: FloatArray
    busy_s: FloatArray


@dataclass(frozen=True)
class Outcome:
    """The result of a run: every query and every call.

    done_s: (queries,).  entered_s, batched_s: (queries, tiers), when a query joined a tier's queue and when its batch was sent;
    NaN where it never came.  rejected_s: (queries,), set where `done_s` is NaN; empty if every query is queued.
    """

    done_s: FloatArray
    entered_s: FloatArray
    batched_s: FloatArray
    calls: CallTable
    rejected_s: FloatArray = field(default_factory=lambda: np.empty(0))


@dataclass(frozen=True)
class EngineTotals:
    """Sums of a run whose calls and times per tier would not fit in memory.

    done_s: (queries,).  entered, waited_s: (tiers,), of queries that arrived since the start of counting.  calls, items, busy_s:
    (placements,), of calls asked since then;  replica_wait_s, service_s, link_s: the same, summed over items.
    is_escalated_borderline: (queries,), whether a borderline query went on to the last tier.
    """

    done_s: FloatArray
    entered: IntArray
    waited_s: FloatArray
    calls: IntArray
    items: IntArray
    busy_s: FloatArray
    replica_wait_s: FloatArray
    service_s: FloatArray
    link_s: FloatArray
    is_escalated_borderline: BoolArray


def run(network: Network, load: QueryLoad, jitter: FloatArray) -> Outcome:
    """The full record of a run, batch by batch."""
    queries, tiers = len(load.arrival_s), network.tiers
    most_calls = queries * len(network.member_tier)
    entered, batched = np.full((queries, tiers), np.nan), np.full((queries, tiers), np.nan)
    log = np.empty((most_calls, 3), dtype=np.int64)
    times = np.empty((most_calls, 3))
    done_s, by_tier, by_placement = _results(network, load)
    intakes = _intakes(network, load)
    count = _simulate(
        *_arguments(network, load, jitter),
        intakes,
        0.0,
        done_s,
        by_tier,
        by_placement,
        entered,
        batched,
        log,
        times,
        True,
    )
    log, times = log[:count], times[:count]
    calls = CallTable(log[:, 0], log[:, 1], log[:, 2], times[:, 0], times[:, 1], times[:, 2])
    return Outcome(done_s, entered, batched, calls, np.empty(0) if intakes is None else intakes.rejected_s)


def run_totals(network: Network, load: QueryLoad, jitter: FloatArray, since_s: float = 0.0) -> EngineTotals:
    """The end of every query, and sums of the events from `since_s` on."""
    none, no_log = np.empty((0, 0)), np.empty((0, 0), dtype=np.int64)
    done_s, by_tier, by_placement = _results(network, load)
    intakes = _intakes(network, load)
    _simulate(
        *_arguments(network, load, jitter),
        intakes,
        since_s,
        done_s,
        by_tier,
        by_placement,
        none,
        none,
        no_log,
        none,
        False,
    )
    calls, items = (by_placement[:, i].astype(np.int64) for i in range(2))
    busy_s, replica_wait_s, service_s, link_s = by_placement[:, 2:].T
    return EngineTotals(
        done_s,
        by_tier[:, 0].astype(np.int64),
        by_tier[:, 1],
        calls,
        items,
        busy_s,
        replica_wait_s,
        service_s,
        link_s,
        _escalated_borderline(intakes, len(done_s)),
    )


def _intakes(network: Network, load: QueryLoad) -> Intakes | None:
    if load.is_borderline is None:
        return new_intakes(network.admissions, network.routers, np.zeros(len(load.item), dtype=np.bool_), 0.0)
    return new_intakes(network.admissions, network.routers, load.is_borderline[load.item], load.credit)


def _escalated_borderline(intakes: Intakes | None, queries: int) -> BoolArray:
    """Return whether each query went on to the last tier, although its routing ends before that."""
    return np.zeros(queries, dtype=np.bool_) if intakes is None else np.asarray(intakes.borderline == ESCALATED)


def _results(network: Network, load: QueryLoad) -> tuple[FloatArray, FloatArray, FloatArray]:
    """The arrays that every run fills: the end of each query; for each tier, queries and seconds in the queue; for each
    placement, calls, items, busy seconds, and seconds x items of waiting, of computing and on a link."""
    return np.full(len(load.arrival_s), np.nan), np.zeros((network.tiers, 2)), np.zeros((len(network.replicas), 6))


def _arguments(network: Network, load: QueryLoad, jitter: FloatArray) -> tuple[object, ...]:
    return (
        load.arrival_s,
        load.item,
        load.routing.tier,
        load.routing.asked,
        network.routers,
        network.router_query_s,
        network.router_call_s,
        network.batch_size,
        network.in_flight,
        network.at_work,
        network.wait_s,
        network.staged,
        network.member_tier,
        network.first_placement,
        np.concatenate([[0], np.cumsum(network.replicas)]),
        network.traffic,
        network.hop_s,
        network.service_s,
        network.item_work,
        network.batching_work,
        np.ascontiguousarray(jitter),
        network.gpu,
        network.time_slices,
        network.link,
        network.link_item_s,
        network.by_item,
        *_initial_state(network, len(load.arrival_s)),
    )


def _initial_state(network: Network, queries: int) -> tuple[object, ...]:
    """The working arrays of `_simulate`. Allocating them there would double the time to compile it."""
    routers = network.routers
    lanes, slots = routers * network.tiers, routers * int(network.in_flight.sum())
    joined_s = np.empty(queries)  # from a query's arrival on: when it joins, or joined, its present tier's queue
    router_free_s = np.zeros(routers)
    coming = np.arange(routers)  # the next query of each router to join the first tier's queue
    lane_tier = np.arange(lanes) % network.tiers  # a division for each event would be slower
    # a query is in one tier's queue at a time, and joins each at most once
    queue = np.empty((lanes, queries // routers + 1), dtype=np.int32)
    head, tail, under_way, alone = np.zeros((4, lanes), dtype=np.int64)
    last_s = np.full(lanes, -np.inf)
    batch_of = np.empty((slots, network.batch_size.max()), dtype=np.int32)
    batch_count, batch_lane, done_numbers = np.zeros((3, slots), dtype=np.int64)
    free_slots, done_times = np.arange(slots - 1, -1, -1), np.empty(slots)
    free_at, credit = np.zeros(network.replicas.sum()), np.zeros(len(network.replicas))
    batch_number, next_member, open_calls, to_continue = np.zeros((4, slots), dtype=np.int64)
    replied_s = np.zeros(slots)

    calls = np.zeros(slots * len(network.member_tier), dtype=_CALL)
    stations = np.full(len(network.replicas), _NONE, dtype=_STATION)
    processes = np.full(len(network.gpu), _NONE, dtype=_PROCESS)
    busy_on = np.zeros(len(network.gpu), dtype=np.int64)
    link_free_s = np.zeros(len(network.link))
    return (
        link_free_s,
        *(joined_s, router_free_s, coming, lane_tier, queue, head, tail, under_way, last_s, alone),
        *(batch_of, batch_count, batch_lane, free_slots, done_times, done_numbers, free_at, credit),
        *(batch_number, next_member, open_calls, to_continue, replied_s, calls, stations, processes, busy_on),
    )


@inner
def _sift_down(heap):  # type: ignore[no-untyped-def]
    """Restore a heap of numbers whose first entry may be too large."""
    at, size, value = 0, len(heap), heap[0]
    while True:
        child = 2 * at + 1
        if child >= size:
            break
        if child + 1 < size and heap[child + 1] < heap[child]:
            child += 1
        if heap[child] >= value:
            break
        heap[at] = heap[child]
        at = child
    heap[at] = value


@inner
def _push(times, numbers, size, time, number):  # type: ignore[no-untyped-def]
    """Add to a heap of (time, number); ties go to the lower number, which is the batch sent first."""
    at = size
    while at > 0:
        parent = (at - 1) // 2
        if times[parent] < time or (times[parent] == time and numbers[parent] < number):
            break
        times[at], numbers[at] = times[parent], numbers[parent]
        at = parent
    times[at], numbers[at] = time, number


@inner
def _pop(times, numbers, size):  # type: ignore[no-untyped-def]
    """Remove the first entry of a heap of (time, number) with `size` entries."""
    size -= 1
    time, number = times[size], numbers[size]
    at = 0
    while True:
        child = 2 * at + 1
        if child >= size:
            break
        if child + 1 < size and (
            times[child + 1] < times[child]
            or (times[child + 1] == times[child] and numbers[child + 1] < numbers[child])
        ):
            child += 1
        if time < times[child] or (time == times[child] and number < numbers[child]):
            break
        times[at], numbers[at] = times[child], numbers[child]
        at = child
    times[at], numbers[at] = time, number


@inner
def _arrive(tier, now, wait_s, others, last_s, alone):  # type: ignore[no-untyped-def]
    """Count an arrival as `coe.router.capacity.ArrivalGaps` does. others: queries that are in the tier already."""
    if now != last_s[tier]:
        alone[tier] = alone[tier] + 1 if others == 0 or now - last_s[tier] > wait_s else 0
        last_s[tier] = now


@inner
def _seconds_for(work, times_s):  # type: ignore[no-untyped-def]
    """Interpolate the times of whole numbers of mean items, as `coe.cost.item_work.batch_times_s` does."""
    last = len(times_s) - 1
    if work >= last:
        return times_s[last] * work / last
    below = int(work)
    return times_s[below] + (work - below) * (times_s[below + 1] - times_s[below])


@inner
def _pick_placement(first, last, traffic, credit):  # type: ignore[no-untyped-def]
    """Choose among a member's placements by smooth weighted round robin."""
    chosen = first
    if last - first > 1:
        total = 0.0
        for i in range(first, last):
            credit[i] += traffic[i]
            total += traffic[i]
            if credit[i] > credit[chosen]:
                chosen = i
        credit[chosen] -= total
    return chosen


@inner
def _enqueue(number, calls, station):  # type: ignore[no-untyped-def]
    """Append a call to its placement's waiting list."""
    calls[number].next = _NONE
    if station.first == _NONE:
        station.first = number
    else:
        calls[station.last].next = number
    station.last = number


@inner
def _longest_idle(processes, first, last):  # type: ignore[no-untyped-def]
    """Return the replica in a range that has been idle longest, or `_NONE` if all are busy."""
    chosen = _NONE
    for i in range(first, last):
        if processes[i].call == _NONE and (chosen == _NONE or processes[i].since_s < processes[chosen].since_s):
            chosen = i
    return chosen


@inner
def _update_gpus(now, first_replica, gpu, time_slices, calls, stations, processes, busy_on):  # type: ignore[no-untyped-def]
    """Start waiting calls and renew all speeds. Return the time of the next event, and the replica that it frees."""
    event_s, ending = np.inf, _NONE
    for p in range(len(stations)):
        station = stations[p]
        while station.first != _NONE:
            call = calls[station.first]
            if call.asked_s > now:
                event_s = min(event_s, call.asked_s)
                break
            idle = _longest_idle(processes, first_replica[p], first_replica[p + 1])
            if idle == _NONE:
                break
            processes[idle].call, processes[idle].since_s, call.start_s = station.first, now, now
            busy_on[gpu[idle]] += 1
            station.first = call.next

    for i in range(len(processes)):
        process = processes[i]
        if process.call == _NONE:
            continue
        call = calls[process.call]
        call.work_s = max(0.0, call.work_s - process.speed * (now - process.since_s))
        process.since_s = now
        process.speed = min(time_slices[call.placement, 1], 1 / busy_on[gpu[i]]) / time_slices[call.placement, 0]
        if now + call.work_s / process.speed < event_s:
            event_s, ending = now + call.work_s / process.speed, i
    return event_s, ending


@compiled(_nrt=False, error_model="numpy")  # It allocates nothing, and reference counts would take half of its time.
def _simulate(  # type: ignore[no-untyped-def]
    arrival_s, item, end_tier, asked,
    routers, router_query_s, router_call_s, batch_size, in_flight, at_work, wait_s, staged,
    member_tier, first_placement, first_replica, traffic, hop_s, service_s, item_work, batching_work, jitter,
    gpu, time_slices, link, link_item_s, by_item,
    link_free_s,
    joined_s, router_free_s, coming, lane_tier, queue, head, tail, under_way, last_s, alone,
    batch_of, batch_count, batch_lane, free_slots, done_times, done_numbers, free_at, credit,
    batch_number, next_member, open_calls, to_continue, replied_s, calls, stations, processes, busy_on,
    intakes, since_s, done_s, by_tier, by_placement, entered_s, batched_s, log, log_times, keep,
):  # fmt: skip
    """Run all events, and return the number of calls."""
    queries, tiers, lanes, slots = len(arrival_s), len(batch_size), len(queue), len(free_slots)
    jitters = jitter.shape[1]
    is_sized = item_work.shape[1] > 0
    # a literal 0 has a type of its own, for which the functions that get it would be compiled once more
    pending = sent = call_number = next_arrival = np.int64(0)
    next_router = 0
    free_count = slots
    members = len(member_tier)
    gpu_event_s, ending = np.inf, np.int64(_NONE)
    while True:
        now = np.inf
        kind = 0
        if gpu_event_s < now:
            now, kind = gpu_event_s, 5
        if pending > 0 and done_times[0] < now:
            now, kind = done_times[0], 1
        if next_arrival < queries and arrival_s[next_arrival] < now:
            now, kind = arrival_s[next_arrival], 2
        ready = 0
        for r in range(routers):
            if coming[r] < next_arrival and joined_s[coming[r]] < now:
                now, kind, ready = joined_s[coming[r]], 4, r
        for u in range(lanes):
            if head[u] == tail[u]:
                continue
            t = lane_tier[u]
            most = in_flight[t] if 2 * (tail[u] - head[u]) >= batch_size[t] else min(in_flight[t], at_work[t])
            if under_way[u] < most:
                is_alone = alone[u] >= MIN_LONE_ARRIVALS and under_way[u] < at_work[t]
                due = joined_s[queue[u, head[u]]] + (0.0 if is_alone else wait_s)
                if due < now:
                    now, kind = due, 3
        if now == np.inf:
            break
        continuing = 0
        has_gpu_change = kind == 5
        if kind == 5 and ending != _NONE:
            process = processes[ending]
            call, slot = calls[process.call], process.call // members
            process.call, process.since_s = _NONE, now
            busy_on[gpu[ending]] -= 1
            if keep:
                log_times[call.number, 1] = call.start_s
            if call.asked_s >= since_s:
                by_placement[call.placement, 3] += call.count * (call.start_s - call.asked_s)
                by_placement[call.placement, 4] += call.count * (now - call.start_s)
            replied_s[slot] = max(replied_s[slot], now + hop_s[call.placement])
            open_calls[slot] -= 1
            if open_calls[slot] == 0:
                to_continue[0], continuing = slot, 1
        elif kind == 1:
            # the number of a batch is sent * slots + slot, so that order and slot are one integer
            slot = done_numbers[0] % slots
            _pop(done_times, done_numbers, pending)
            pending -= 1
            u = batch_lane[slot]
            under_way[u] -= 1
            has_escalated = False
            for j in range(batch_count[slot]):
                q = batch_of[slot, j]
                is_last_tier = lane_tier[u] == tiers - 1
                if is_last_tier or (end_tier[item[q]] == lane_tier[u] and stays(intakes, u, np.int64(q))):
                    done_s[q] = now
                    settle_credit(intakes, u, np.int64(q))
                else:
                    joined_s[q] = now
                    if intakes is not None and not has_escalated:
                        release(intakes, u + 1, now, arrival_s, queue, tail)
                    has_escalated = True
                    _arrive(u + 1, now, wait_s, tail[u + 1] - head[u + 1] + under_way[u + 1], last_s, alone)
                    if receive(intakes, u + 1, np.int64(q), now, arrival_s):
                        queue[u + 1, tail[u + 1]] = q
                        tail[u + 1] += 1
                    if keep:
                        entered_s[q, lane_tier[u] + 1] = now
            if intakes is not None:
                t, count, oldest = lane_tier[u], batch_count[slot], batch_of[slot, 0]
                work = 0.0
                for j in range(count):
                    work += batching_work[t, item[batch_of[slot, j]]] if is_sized else 1.0
                is_saturated = count == batch_size[t] and under_way[u] + 1 == in_flight[t] and head[u] < tail[u]
                latency_s = now - arrival_s[oldest] - intakes.deferred_s[oldest]
                end_batch(intakes.gates[u], now, count, work, latency_s, is_saturated)
                release(intakes, u, now, arrival_s, queue, tail)
            free_slots[free_count] = slot
            free_count += 1
        elif kind == 2:
            r = next_router
            next_router = r + 1 if r + 1 < routers else 0
            router_free_s[r] = joined_s[next_arrival] = max(now, router_free_s[r]) + router_query_s
            next_arrival += 1
        elif kind == 4:
            q = coming[ready]
            coming[ready] += routers
            u = ready * tiers
            if intakes is not None:
                release(intakes, u, now, arrival_s, queue, tail)
            _arrive(u, now, wait_s, tail[u] - head[u] + under_way[u], last_s, alone)
            if receive(intakes, u, q, now, arrival_s):
                queue[u, tail[u]] = q
                tail[u] += 1
            if keep:
                entered_s[q, 0] = now

        # Later tiers come first: a batch that ends passes on its queries, and then its slot.
        for u in range(lanes - 1, -1, -1):
            t = lane_tier[u]
            while head[u] < tail[u] and under_way[u] < in_flight[t]:
                waiting = tail[u] - head[u]
                may_go = under_way[u] < at_work[t] or 2 * waiting >= batch_size[t]
                is_alone = alone[u] >= MIN_LONE_ARRIVALS and under_way[u] < at_work[t]
                is_due = may_go and now >= joined_s[queue[u, head[u]]] + (0.0 if is_alone else wait_s)
                if waiting < batch_size[t] and not is_due:
                    break
                count = min(batch_size[t], waiting)
                if is_sized:
                    work = 0.0
                    for j in range(count):
                        work += batching_work[t, item[queue[u, head[u] + j]]]
                        if j > 0 and work > MAX_BATCH_WORK * batch_size[t]:
                            count = j
                            break
                free_count -= 1
                slot = free_slots[free_count]
                batch_lane[slot], batch_count[slot] = u, count
                for j in range(count):
                    q = queue[u, head[u] + j]
                    batch_of[slot, j] = q
                    if arrival_s[q] >= since_s:
                        by_tier[t, 0] += 1
                        by_tier[t, 1] += now - joined_s[q]
                    if keep:
                        batched_s[q, t] = now
                head[u] += count
                under_way[u] += 1
                batch_number[slot], next_member[slot], replied_s[slot] = sent * slots + slot, 0, now
                sent += 1
                to_continue[continuing] = slot
                continuing += 1

        # Each new batch, and one whose calls on shared GPUs have ended, calls the members that it has left.
        for position in range(continuing):
            slot = to_continue[position]
            r, t, count = batch_lane[slot] // tiers, lane_tier[batch_lane[slot]], batch_count[slot]
            while next_member[slot] < members and not (staged[t] and open_calls[slot] > 0):
                m = next_member[slot]
                next_member[slot] += 1
                if member_tier[m] != t:
                    continue
                n, asked_s = count, now
                if staged[t]:
                    n, asked_s = 0, replied_s[slot]
                    for j in range(count):
                        n += asked[item[batch_of[slot, j]], m]
                    if n == 0:
                        break
                if router_call_s > 0:
                    router_free_s[r] = max(now, router_free_s[r]) + router_call_s
                    asked_s = max(router_free_s[r], asked_s + router_call_s)
                p = _pick_placement(first_placement[m], first_placement[m + 1], traffic, credit)

                busy = service_s[p, n]
                if is_sized:
                    work = 0.0
                    for j in range(count):
                        row = item[batch_of[slot, j]]
                        if not staged[t] or asked[row, m]:
                            work += item_work[p, row]
                    busy = _seconds_for(work, service_s[p])
                busy *= jitter[p, call_number % jitters]

                # The link is booked now even for a staged call, since a booking for later would block earlier calls.
                link_s = 0.0
                if len(link) > 0 and link_item_s[p] > 0:
                    link_free_s[link[p]] = max(now, link_free_s[link[p]]) + n * link_item_s[p]
                    link_s = link_free_s[link[p]] - now
                    asked_s += link_s

                parts = n if len(by_item) > 0 and by_item[p] else 1
                start, duration_s = asked_s, 0.0
                if len(gpu) > 0 and gpu[first_replica[p]] != NO_GPU:
                    call = calls[slot * members + m]
                    call.placement, call.count, call.number = p, n, call_number
                    call.asked_s, call.work_s = asked_s, busy
                    _enqueue(slot * members + m, calls, stations[p])
                    open_calls[slot] += 1
                    has_gpu_change = True
                else:
                    lane = free_at[first_replica[p] : first_replica[p + 1]]
                    for _ in range(parts):
                        start, duration_s = max(asked_s, lane[0]), busy
                        lane[0] = start + busy
                        _sift_down(lane)
                    replied_s[slot] = max(replied_s[slot], start + busy + hop_s[p])

                if keep:
                    log[call_number, 0], log[call_number, 1], log[call_number, 2] = m, p, n
                    log_times[call_number, 0] = asked_s
                    log_times[call_number, 1] = start
                    log_times[call_number, 2] = busy
                call_number += 1
                if asked_s >= since_s:
                    by_placement[p, 0] += 1
                    by_placement[p, 1] += n
                    by_placement[p, 2] += parts * busy
                    by_placement[p, 3] += n * (start - asked_s)
                    by_placement[p, 4] += n * duration_s
                    by_placement[p, 5] += n * link_s

            if open_calls[slot] == 0:
                _push(done_times, done_numbers, pending, replied_s[slot], batch_number[slot])
                pending += 1

        if has_gpu_change:
            gpu_event_s, ending = _update_gpus(
                now, first_replica, gpu, time_slices, calls, stations, processes, busy_on
            )
    return call_number
