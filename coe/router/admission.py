"""Admission control: the limit on the queries that one tier holds, queued or in flight.

The *ordinary limit* is the work that the tier can finish within the latency SLO at its estimated throughput. It is
generous, so that the planned load and its bursts are never rejected.

A queue that stays at that limit would make every answer late. After the first rejection, a tier therefore also has an
*adaptive limit*, which works like a congestion window: late answers shrink it, and timely ones let it grow. It needs no
estimate of the models' speed, and ends once it has grown past the ordinary limit.

Bulk requests count toward neither limit. One is admitted, whatever its size, unless other bulk requests would delay it
by more than the SLO.

This module is pure: the current time is an argument.
"""

from __future__ import annotations

import math

from coe.router.capacity import ThroughputEstimate, TierCapacity

ALWAYS_ADMITTED_BATCHES = 2
"""Full batches that the ordinary limit always allows. Without this floor, a slow tier could reject every query."""
MIN_BATCH_FILL = 0.25
"""The adaptive limit allows at least this share of a batch per replica, since smaller batches waste throughput."""
TARGET_SHARE = 0.8
"""The share of a tier's time above which an answer shrinks the adaptive limit."""
FAST_STEP = 0.5
"""The change of the adaptive limit for each query that missed the target, or took less than half of it."""
SLOW_STEP = 0.005
"""Its growth for any other query. In equilibrium, one query in 100 misses the target."""
MAX_OVERLOAD_SLOS = 1000
"""The adaptive limit expires after this multiple of the SLO, in case the tier's ordinary latency exceeds the target."""


class Admission:
    """Decides whether a tier has room for more queries.

    Args:
        capacity: The tier's replicas.
        throughput: Its observed throughput.
        slo_s: The time within which a query that reaches the tier should be answered.
        backlog_s: The work that the tier holds in ordinary operation, if a simulation sized the plan.

    Attributes:
        later_tiers_s: The part of the SLO that is reserved for the later tiers.
        always_admitted: The queries that the tier can hold without a call to `excess`. Zero during an overload.
    """

    def __init__(
        self, capacity: TierCapacity, throughput: ThroughputEstimate, slo_s: float, backlog_s: float | None
    ) -> None:
        self._capacity = capacity
        self._throughput = throughput
        self._slo_s = slo_s
        self._backlog_s = backlog_s

        self.later_tiers_s = 0.0
        self.always_admitted = ALWAYS_ADMITTED_BATCHES * capacity.batch_size
        self._limit_per_replica = math.inf
        self._expires_s = math.inf

    @property
    def is_overloaded(self) -> bool:
        """Whether the adaptive limit is in effect."""
        return self._limit_per_replica < math.inf

    @property
    def reserved_s(self) -> float:
        """The time that earlier tiers leave for this one: that of a query's own batch and the one before it.

        It is the planned time, so that a slow tier does not make earlier ones reject queries that never reach it.
        """
        return 2 * self._capacity.full_batch_s

    def excess(self, queries: int) -> float:
        """Return by how much this many queries exceed the limit. The result is at most zero if they fit."""
        adaptive_limit = self._limit_per_replica * self._capacity.saturating_batches
        return queries - min(self._ordinary_limit(), adaptive_limit)

    def bulk_excess(self, work_ahead: float) -> float:
        """Return by how much the work ahead of a bulk request exceeds its limit. It fits if that is at most zero."""
        throughput_per_s = self._throughput.per_s(self._capacity.planned_per_s)
        return work_ahead - max(self._ordinary_limit(), throughput_per_s * self._slo_s)

    def on_rejection(self, now_s: float) -> None:
        """Start the adaptive limit, unless it is in effect."""
        if not self.is_overloaded:
            self._limit_per_replica = self._ordinary_limit() / self._capacity.saturating_batches
            self._expires_s = now_s + MAX_OVERLOAD_SLOS * self._slo_s
            self.always_admitted = 0

    def on_batch_end(self, now_s: float, items: int, latency_s: float) -> None:
        """Adjust the adaptive limit to a batch whose first query reached the router `latency_s` ago."""
        if not self.is_overloaded:
            return

        replicas = self._capacity.saturating_batches
        floor = max(1.0, MIN_BATCH_FILL * self._capacity.batch_size)
        self._limit_per_replica = max(floor, self._limit_per_replica + self._step(latency_s) * items / replicas)

        # The factor keeps noise in the throughput estimate from ending an overload.
        has_recovered = self._limit_per_replica * replicas > 2 * self._ordinary_limit()
        if has_recovered or now_s > self._expires_s:
            self._limit_per_replica = math.inf
            self.always_admitted = ALWAYS_ADMITTED_BATCHES * self._capacity.batch_size

    def _step(self, latency_s: float) -> float:
        """Return the change of the adaptive limit for one query."""
        # Full batches in the later tiers may exceed the whole SLO, if a simulation showed that they do not occur.
        own_s = max(self._slo_s - self.later_tiers_s, self._slo_s / 2)
        target_s = TARGET_SHARE * own_s

        if latency_s > target_s:
            return -FAST_STEP
        return FAST_STEP if latency_s < target_s / 2 else SLOW_STEP

    def _ordinary_limit(self) -> float:
        """Return the queries that leave the tier in time for a new query's own batch and for the later tiers.

        A plan that a simulation sized has no time for so many full batches. Its tiers admit the backlog that they had
        in the simulation, and at least the work of one SLO.
        """
        capacity = self._capacity
        throughput_per_s = self._throughput.per_s(capacity.planned_per_s)

        if self._backlog_s is None:
            slowdown = capacity.planned_per_s / throughput_per_s if math.isfinite(capacity.planned_per_s) else 1.0
            max_wait_s = self._slo_s - self.later_tiers_s - slowdown * capacity.full_batch_s
        else:
            max_wait_s = max(self._slo_s, self._backlog_s)

        min_batches = max(ALWAYS_ADMITTED_BATCHES, capacity.saturating_batches)
        return max(min_batches * capacity.batch_size, throughput_per_s * max_wait_s)
