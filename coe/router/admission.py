"""The rule of admission: a tier sheds load only when a queue stands.

A tier holds as many queries as it can answer within the SLO. The excess is *deferred*, and served whenever the tier is
less than half full, newest first, since those can still be in time. A burst or a pause thus loses nothing, and does not
make the queries after it late.

As in CoDel, a queue that drains is harmless. It *stands* if the deferred queries have not become fewer in two
intervals in a row, or the oldest has waited for five. The tier then rejects them, and all further excess, until three
intervals pass without any. An interval is the SLO, but at least a second.

The limit starts from the tier's throughput. While there is an excess, it follows the latency, as in Envoy's adaptive
concurrency: late answers shrink it, and timely ones let it grow.

The rule consists of functions of a flat state, so that the simulator's engine compiles the router's own code.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

MIN_INTERVAL_S = 1.0
STANDING_INTERVALS = 2
"""A single burst makes the queue grow in one interval, so only the second shows an overload."""
MAX_WAIT_INTERVALS = 5
REQUEST_INTERVALS = 10
MAX_BULK_S = 600.0
"""The time after which the queued items of a bulk request are given up."""
PROXY_REQUEST_FACTOR = 5
QUIET_INTERVALS = 3
"""An episode ends after so many intervals without an excess. A mild overload often has one or two."""
MAX_SHEDDING_INTERVALS = 200
"""A queue must then stand again, in case the small batches of a low limit are all that keeps up the overload."""

MIN_BATCHES = 2
"""The full batches that a tier always has room for, until its limit adapts."""
MIN_BATCH_FILL = 0.25
"""While a tier sheds load, the limit allows at least this share of a batch per replica. Otherwise it is a whole one."""
TARGET_SHARE = 0.8
"""The share of a tier's time above which an answer shrinks the limit."""
FAST_STEP = 0.5
"""The change of the limit for each query that missed the target, or took less than half of it."""
SLOW_STEP = 0.005
"""Its growth for any other query. In equilibrium, one query in 100 misses the target."""

SMOOTHING = 0.1
"""The weight of the latest batch in the moving average of the throughput."""
SLOWDOWN_THRESHOLD = 0.8
"""The observed throughput replaces the planned one if it falls below this fraction of it."""


@dataclass(slots=True)
class Admission:
    """The state of the rule for one tier of one router."""

    batch_size: int
    replicas: int
    """The batches in flight that keep the tier's replicas busy."""
    planned_per_s: float
    slo_s: float
    backlog_s: float = 0.0
    """The work that the tier holds in ordinary operation, if a simulation sized the plan. It may exceed the SLO."""
    later_batches_s: float = 0.0
    """The planned time of one full batch in each later tier that the SLO covers."""

    observed_per_s: float = math.inf
    saturated_at_s: float = math.nan
    """The end of the previous batch, if the tier was saturated then."""

    is_adapting: bool = False
    limit_per_replica: float = 0.0
    last_excess_s: float = -math.inf

    is_shedding: bool = False
    next_review_s: float = math.inf
    deferred_at_review: int = 0
    standing_intervals: int = 0
    has_answered: bool = False
    """Whether a batch has ended in this interval. Until then, a queue shows a pause and not an overload."""


def interval_s(slo_s: float) -> float:
    """Return the length of an interval."""
    return max(MIN_INTERVAL_S, slo_s)


def max_wait_s(slo_s: float) -> float:
    """Return the longest wait for room in a tier, or for a slow model."""
    return MAX_WAIT_INTERVALS * interval_s(slo_s)


def max_request_s(slo_s: float) -> float:
    """Return the longest time that a query waits for one call, or that a request's images may take to decode."""
    return REQUEST_INTERVALS * interval_s(slo_s)


def proxy_timeout_s(slo_s: float) -> float:
    """Return the timeout of Ray Serve's proxy. It is only a backstop, since the router ends every request earlier."""
    return MAX_BULK_S + max(MAX_BULK_S, PROXY_REQUEST_FACTOR * max_request_s(slo_s))


# --- The limit --------------------------------------------------------------------------------------------------------


def throughput_per_s(state: Admission) -> float:
    """Return the throughput to assume: the planned one, unless the tier is clearly slower."""
    is_slower = state.observed_per_s < SLOWDOWN_THRESHOLD * state.planned_per_s
    return state.observed_per_s if is_slower else state.planned_per_s


def observe_throughput(state: Admission, now_s: float, work: float, is_saturated: bool) -> None:
    """Count a batch that has ended. Only a saturated tier shows its throughput, so the estimate otherwise rises."""
    if not is_saturated:
        state.observed_per_s *= 1 + SMOOTHING
        state.saturated_at_s = math.nan
        return

    if not math.isnan(state.saturated_at_s):
        # Average the time per item. Two replicas that finish together would dominate an average of rates.
        item_s = (1 - SMOOTHING) / state.observed_per_s + SMOOTHING * (now_s - state.saturated_at_s) / work
        state.observed_per_s = 1 / item_s if item_s else math.inf
    state.saturated_at_s = now_s


def own_time_s(state: Admission) -> float:
    """Return the tier's part of the SLO. Each later tier needs two batches, unless a simulation showed otherwise."""
    min_share = 0.5 if state.backlog_s else 0.25
    return max(state.slo_s - 2 * state.later_batches_s, min_share * state.slo_s)


def work_within(state: Admission, time_s: float) -> float:
    """Return the queries that the tier answers in some time, and at least enough to keep its replicas busy."""
    return max(
        max(MIN_BATCHES, state.replicas) * state.batch_size, throughput_per_s(state) * max(time_s, state.backlog_s)
    )


def initial_limit(state: Admission) -> float:
    """Return the queries that leave time for a new one's own batch. A plan that a simulation sized has no such time."""
    batch_s = state.replicas * state.batch_size / throughput_per_s(state)
    return work_within(state, state.slo_s if state.backlog_s else own_time_s(state) - batch_s)


def limit(state: Admission) -> float:
    """Return the queries that the tier may hold, queued or in flight."""
    return state.limit_per_replica * state.replicas if state.is_adapting else initial_limit(state)


def has_room(state: Admission, held: int, gives_way: bool) -> bool:
    """Return whether one more query fits. One that gives way, such as a deferred one, may fill half of the tier."""
    if not gives_way:
        is_below_any_limit = not state.is_adapting and held < MIN_BATCHES * state.batch_size
        return is_below_any_limit or held + 1 <= limit(state)
    return 2 * held < limit(state) or (not state.is_shedding and held < state.replicas * state.batch_size)


def has_headroom(state: Admission, held: int, deferred: int) -> bool:
    """Return whether the tier is at most half full, so that optional work does not make it reject queries."""
    return not deferred and 2 * held <= limit(state)


def set_limit(state: Admission, queries: float) -> None:
    """Change the limit. Until the queue stands, the replicas get full batches, so that they drain it if they can."""
    min_fill = MIN_BATCH_FILL if state.is_shedding else 1.0
    state.limit_per_replica = max(1.0, min_fill * state.batch_size, queries / state.replicas)


def adapt_limit(state: Admission, items: int, latency_s: float, present: int) -> None:
    """Adjust the limit to a batch's latency, which excludes deferrals. `present` counts held and deferred queries."""
    if not state.is_adapting:
        return

    state.has_answered = True
    target_s = TARGET_SHARE * own_time_s(state)
    if latency_s > target_s:
        set_limit(state, limit(state) - FAST_STEP * items)
    elif limit(state) < max(initial_limit(state), 2 * present):
        step = FAST_STEP if latency_s < target_s / 2 else SLOW_STEP
        set_limit(state, limit(state) + step * items)


# --- Standing queues --------------------------------------------------------------------------------------------------


def note_excess(state: Admission, now_s: float, deferred: int) -> None:
    """Record that a query did not fit, while `deferred` others were waiting for room."""
    state.last_excess_s = now_s
    if not state.is_adapting:
        state.is_adapting = True
        set_limit(state, TARGET_SHARE * throughput_per_s(state) * own_time_s(state))

    if not deferred and not state.is_shedding:
        state.standing_intervals = 0
        begin_interval(state, now_s, deferred)


def begin_interval(state: Admission, now_s: float, deferred: int) -> None:
    """Note the number of deferred queries, to compare it at the interval's end."""
    state.next_review_s = now_s + interval_s(state.slo_s)
    state.deferred_at_review = deferred
    state.has_answered = False


def review(state: Admission, now_s: float, deferred: int, oldest_arrival_s: float) -> None:
    """Begin or end shedding. Call this before each arrival and after each batch, while the limit adapts."""
    if not deferred:
        state.is_adapting = now_s - state.last_excess_s < QUIET_INTERVALS * interval_s(state.slo_s)
        state.is_shedding = state.is_shedding and state.is_adapting and now_s < state.next_review_s
        return

    if now_s >= state.next_review_s and state.has_answered:
        state.standing_intervals = state.standing_intervals + 1 if deferred >= state.deferred_at_review else 0
        begin_interval(state, now_s, deferred)

    if state.standing_intervals >= STANDING_INTERVALS or now_s - oldest_arrival_s > max_wait_s(state.slo_s):
        state.is_shedding = True
        state.next_review_s = now_s + MAX_SHEDDING_INTERVALS * interval_s(state.slo_s)
