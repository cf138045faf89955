"""A router's measurement of the work that arrives for each deployment, which the autoscaling policy acts on.

Work is counted in replica-seconds of full batches. The plan is only the starting point:

- The calls are those that admitted queries really need, plus those that rejected queries would have caused.
- An item counts by its size, so a shift to longer texts adds replicas like a higher load. See `coe.cost.item_work`.
- The time per call comes from `FullBatchTime`, which corrects the plan's estimate with the replicas' own timings.

Audits count as no work, so that they neither start a model nor keep it running. The current time is an argument.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

import numpy as np

from coe.router.fleet import needs_fleet_policy
from coe.router.scaling import calls_upper_bound, deployed_placements
from coe.types import Placement, Plan, Scaling
from coe.types.records import BatchRun

WHOLE_WORK = "whole:"
"""Followed by a deployment's name: the key of the work that it would have if it took all calls to its model."""

MIN_CALLS = 8
"""The calls of one size class that are needed before their timings count."""
MAX_CALLS = 64
"""The most recent calls that are kept for each size class."""
RECENT_S = 45.0
"""The calls of this period overrule older ones, so that a change of speed shows within it."""
OUTLIER_FACTOR = 4.0
"""A call counts as at most this multiple of the median, so that a warm-up or a single stall adds no replicas."""
STANDARD_ERRORS = 2.0
"""The margin for noise in the slope between two size classes."""
MAX_COUNTED_QUERIES = 100_000
"""Above this count, older queries lose half their weight in the models' shares."""
MIN_WORK_S = 1e-4
"""The least work of a deployment whose tier is in use. It keeps a rarely called model of that tier from going cold."""


class _Call(NamedTuple):
    start_s: float
    items: float
    busy_s: float


class _Timing(NamedTuple):
    """The mean size and duration of the recent calls in one size class."""

    items: float
    seconds: float
    standard_error_s: float


class FullBatchTime:
    """Estimates a replica's time for a full batch from calls of any size.

    Small batches take longer per item, so their throughput says little about that of a busy replica. They do bound it:

    - A full batch takes no more time per item than a smaller one.
    - A batch's time grows at least linearly, so extrapolating from two sizes gives a lower bound.

    Within these bounds the planned time applies, reduced if calls are faster than planned for their size. The bounds
    tighten as batches grow, and meet at the measured time once batches are full. If a model's speed changes, the bounds
    from the recent calls overrule the older timings.

    Args:
        placement: The deployment, with its planned timings.
        memory_s: The time after which the timings of a size that no longer occurs are dropped.
    """

    def __init__(self, placement: Placement, memory_s: float) -> None:
        self._placement = placement
        self._memory_s = memory_s

        # Size classes are powers of two.
        self._calls: dict[int, deque[_Call]] = {}
        self._latest_starts_s: deque[float] = deque(maxlen=2 * MIN_CALLS)

    def add_call(self, now_s: float, items: float, busy_s: float) -> None:
        """Record the work of a batch, in mean items, and the time that the replica spent on it."""
        size_class = math.floor(math.log2(items))
        if size_class not in self._calls:
            self._calls[size_class] = deque(maxlen=MAX_CALLS)

        self._calls[size_class].append(_Call(now_s, items, busy_s))
        self._latest_starts_s.append(now_s)

    def estimate_s(self, now_s: float) -> float:
        """Return the time of a full batch."""
        placement = self._placement
        self._calls = {
            size: calls for size, calls in self._calls.items() if now_s - calls[-1].start_s <= self._memory_s
        }
        timings = self._timings(since_s=-math.inf)

        # A replica that works on several calls at once reports overlapping times.
        if not timings or placement.calls_at_once is not None:
            return placement.full_s

        largest = timings[-1]
        planned_s = self._planned_at_least_s(largest.items)
        expected_s = placement.full_s * largest.seconds / max(planned_s, largest.seconds)

        # A rarely called model needs a longer period for enough calls.
        recent_timings = self._timings(since_s=min(now_s - RECENT_S, *self._latest_starts_s))
        estimate_s = self._within_bounds(expected_s, timings)
        return self._within_bounds(estimate_s, recent_timings) if recent_timings else estimate_s

    def _within_bounds(self, full_batch_s: float, timings: list[_Timing]) -> float:
        """Return the time of a full batch that is nearest to `full_batch_s` and consistent with the timings."""
        batch_size = self._placement.batch_size
        largest = timings[-1]

        lower_s = largest.seconds + _min_slope_s(timings[0], largest) * (batch_size - largest.items)
        upper_s = min(timing.seconds / timing.items for timing in timings) * batch_size
        return min(upper_s, max(lower_s, full_batch_s))

    def _timings(self, since_s: float) -> list[_Timing]:
        """Return the size classes that have had enough calls since a time, in increasing order of size."""
        by_size = ([call for call in calls if call.start_s >= since_s] for _, calls in sorted(self._calls.items()))
        timings = [_summarize(calls) for calls in by_size if len(calls) >= MIN_CALLS]
        return [timing for timing in timings if timing.seconds > 0]

    def _planned_at_least_s(self, items: float) -> float:
        """Return the plan's time for a batch, from the line through its expected batch and its full batch."""
        placement = self._placement
        proportional_s = placement.full_s * items / placement.batch_size

        extra_items = placement.batch_size - placement.expected_batch
        if extra_items < 1:
            return proportional_s

        slope_s = (placement.full_s - placement.expected_batch * placement.expected_busy_s) / extra_items
        return max(proportional_s, placement.full_s - slope_s * (placement.batch_size - items))


def _summarize(calls: list[_Call]) -> _Timing:
    _, items, seconds = np.array(calls).T
    seconds = np.minimum(seconds, OUTLIER_FACTOR * np.median(seconds))
    return _Timing(float(items.mean()), float(seconds.mean()), float(seconds.std()) / math.sqrt(len(calls)))


def _min_slope_s(small: _Timing, large: _Timing) -> float:
    """Return a lower bound on the time that one more item adds to a batch."""
    if large.items <= small.items:
        return 0.0

    noise_s = STANDARD_ERRORS * math.hypot(small.standard_error_s, large.standard_error_s)
    return max(0.0, large.seconds - small.seconds - noise_s) / (large.items - small.items)


class DemandMeter:
    """Counts a router's queries and calls, and converts them to work.

    Args:
        plan: The plan that the router serves.
        scaling: The autoscaling settings.
    """

    def __init__(self, plan: Plan, scaling: Scaling) -> None:
        self._plan = plan
        self.scales_with_audits = scaling.policy == "ongoing"
        """Whether the policy counts Serve's calls, audits included, instead of this work."""
        self._confidence = scaling.confidence
        self._placements = [placement for placement in deployed_placements(plan, scaling) if placement.api is None]
        self._reports_whole_work = needs_fleet_policy(plan, scaling)
        self._tier_of = {member: number for number, tier in enumerate(plan.cascade.tiers) for member in tier.members}

        memory_s = max(scaling.effective_peak_window_s, scaling.look_back_s)
        self._batch_times = {(p.member, p.node_type): FullBatchTime(p, memory_s) for p in self._placements}

        # The basis for each model's share of the queries, starting with the plan's sample.
        self._total_queries = float(plan.stats.items)
        self._total_calls = {member: plan.stats.calls[member] * plan.stats.items for member in self._tier_of}

        # This loads SciPy now, and not during the first overload.
        self._share_upper_bound(plan.cascade.members[0])

        # Counts since the last `take_work`.
        self._admitted = 0
        self._rejected = 0
        self._calls = dict.fromkeys(self._tier_of, 0.0)
        self._extra_work = dict.fromkeys(self._tier_of, 0.0)
        """The amount by which the calls' work exceeds that of as many mean items."""
        self._tiers_in_use: set[int] = set()

    def on_arrival(self, queries: int) -> None:
        """Count queries that enter the first tier."""
        self._admitted += queries

    def on_rejection(self, queries: int) -> None:
        """Count queries that were rejected on arrival."""
        self._rejected += queries

    def on_cold_tier(self, tier: int, queries: int) -> None:
        """Count queries that a cold tier rejected."""
        if tier == 0:
            self._admitted += queries
        self.on_shed(tier, queries)

    def on_shed(self, tier: int, queries: int) -> None:
        """Count queries that a tier had no room for. Later tiers grow too, so that start-ups do not add up."""
        stats = self._plan.stats
        for member, member_tier in self._tier_of.items():
            if member_tier >= tier:
                share = stats.calls[member] / stats.reach[tier] if stats.reach[tier] else 1.0
                self._calls[member] += queries * min(1.0, share)
                self._tiers_in_use.add(member_tier)

    def on_votes_requested(self, member: str, queries: int, work: float | None = None) -> None:
        """Count the queries that need a model, whether or not it then answers them. By default, each has the work 1."""
        self._calls[member] += queries
        if work is not None:
            self._extra_work[member] += work - queries
        self._tiers_in_use.add(self._tier_of[member])

    def on_call(self, run: BatchRun, work: float | None = None) -> None:
        """Record the timing of a call that has ended. By default, each of its items has the work 1."""
        batch_time = self._batch_times.get((run.member, run.node_type))
        if batch_time is not None and run.status in ("ok", "late"):
            batch_time.add_call(run.start_s, work or run.items, run.busy_s)

    def take_work(self, now_s: float) -> dict[str, float]:
        """Return the replica-seconds of work that have arrived since the last call, by self-hosted deployment."""
        self._update_totals()

        work_s = {}
        for placement in self._placements:
            member = placement.member
            calls = self._calls[member] + self._extra_work[member]
            if self._rejected:
                calls += self._rejected * self._share_upper_bound(member)

            full_batch_s = self._batch_times[member, placement.node_type].estimate_s(now_s)
            least_s = MIN_WORK_S if self._tier_of[member] in self._tiers_in_use else 0.0
            work_s[placement.deployment] = max(least_s, calls * placement.traffic * full_batch_s / placement.batch_size)
            if self._reports_whole_work:
                work_s[WHOLE_WORK + placement.deployment] = calls * full_batch_s / placement.batch_size

        self._admitted = 0
        self._rejected = 0
        self._calls = dict.fromkeys(self._calls, 0.0)
        self._extra_work = dict.fromkeys(self._calls, 0.0)
        self._tiers_in_use = set()
        return work_s

    def _update_totals(self) -> None:
        weight = 0.5 if self._total_queries > MAX_COUNTED_QUERIES else 1.0
        self._total_queries = weight * self._total_queries + self._admitted
        for member, calls in self._calls.items():
            self._total_calls[member] = weight * self._total_calls[member] + calls

    def _share_upper_bound(self, member: str) -> float:
        share = self._total_calls[member] / self._total_queries
        return calls_upper_bound(share, round(self._total_queries), self._confidence)
