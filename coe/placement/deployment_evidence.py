"""Corrects the speed of a user's Ray Serve deployment from the durations of a service's calls.

The ledger shows neither the deployment's queues nor the batches that it forms. The fastest calls have hardly waited,
so their duration is that of one batch. That batch had at least the call's share of one replica, and at most the whole
call or all the items that a replica had in flight. A timing is corrected only if it is outside both bounds.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from coe.cost import formatting
from coe.cost.capacity import IN_FLIGHT_PER_REPLICA
from coe.cost.fees import HOSTED, deployment_placements
from coe.cost.item_work import batch_times_s
from coe.ledger.report.speeds import MIN_CALLS, is_deviation
from coe.ledger.report.sums.totals import NodeTime
from coe.placement.evidence import ServedTraffic, served_version
from coe.types import Placement, Profiles
from coe.types.batch_times import BatchTimes, Cell
from coe.types.observations import ObservedTiming

FAST_SHARE = 0.1
"""The share of the calls that count as not having waited."""
ERROR = 0.2
"""The uncertainty of their duration, which is read from a histogram."""


class _FastCalls(NamedTuple):
    """The fastest calls of the most frequent size, and the bounds on the batches that they were part of."""

    calls: int
    seconds: float
    min_batch: float
    max_batch: float


def with_deployment_timings(
    known: Sequence[ObservedTiming],
    traffic: ServedTraffic,
    seconds_by_model: Mapping[str, Mapping[int, float]],
    profiles: Profiles,
    versions: Mapping[str, str],
) -> tuple[ObservedTiming, ...]:
    """Return the known timings, with those that the latest traffic shows of its deployments.

    Args:
        known: The timings to plan with so far.
        traffic: The traffic of the latest plan.
        seconds_by_model: Each deployment's uncorrected seconds by batch size.
        profiles: The uncorrected profiles, which have the planned batch of each deployment.
        versions: The `model_version` of each current model.
    """
    timings = {(timing.member, timing.accelerator): timing for timing in known}
    for placement in deployment_placements(traffic.plan):
        name = placement.member
        profile = profiles.find(name, HOSTED)
        fast = _fast_calls(traffic, placement)
        if fast is None or profile is None or versions.get(name) != served_version(traffic.plan, name):
            continue

        planned = profile.timings[-1]
        previous = timings.get((name, HOSTED))
        assumed_s = planned.latency_p50_s if previous is None else previous.seconds[0]

        seconds = _corrected_s(planned.latency_p50_s, assumed_s, seconds_by_model[name], fast)
        if is_deviation(seconds / assumed_s, 0.0):
            timings[name, HOSTED] = ObservedTiming(
                member=name,
                accelerator=HOSTED,
                model_version=versions[name],
                batch_sizes=(planned.batch_size,),
                seconds=(float(f"{seconds:.3g}"),),
                batch_range=(round(fast.min_batch), round(fast.max_batch)),
                tail_factor=IN_FLIGHT_PER_REPLICA,
                calls=fast.calls,
                error=ERROR,
                date=formatting.day(traffic.end_s),
            )
    return tuple(timings[key] for key in sorted(timings))


def _corrected_s(planned_s: float, assumed_s: float, seconds: Mapping[int, float], fast: _FastCalls) -> float:
    """Return the time of the planned batch. A gain on smaller batches is not scaled up, since it may be overhead."""
    sizes = sorted(seconds)
    shortest_s, longest_s = batch_times_s(sizes, [seconds[size] for size in sizes], [fast.min_batch, fast.max_batch])

    # Of the slowdowns that the calls allow, the one that is closest to the assumption.
    assumed = assumed_s / planned_s
    slowdown = float(min(max(assumed, fast.seconds / longest_s), fast.seconds / shortest_s))
    if not is_deviation(slowdown / assumed, ERROR):
        return assumed_s
    return max(slowdown * planned_s, planned_s - (1 - slowdown) * float(shortest_s))


def _fast_calls(traffic: ServedTraffic, placement: Placement) -> _FastCalls | None:
    times = BatchTimes()
    for (_, member, _), totals in traffic.totals.calls.items():
        if member == placement.member:
            times.merge(totals.times)

    by_size = times.by_size().values()
    cells = max(by_size, key=_count, default=[])
    replicas = (traffic.replicas or {}).get(str(placement.api), NodeTime())
    if _count(cells) < MIN_CALLS or not replicas.node_s():
        return None

    size = sum(cell.items for cell in cells) / _count(cells)
    in_flight = sum(cell.items * cell.mean_s for of_size in by_size for cell in of_size) / replicas.node_s()
    fast = next(cell for end, cell in enumerate(cells, 1) if _count(cells[:end]) >= FAST_SHARE * _count(cells))

    min_batch = max(1.0, size / max(replicas.seconds_by_count))
    return _FastCalls(round(_count(cells)), fast.mean_s, min_batch, max(size, in_flight))


def _count(cells: Sequence[Cell]) -> float:
    return sum(cell.calls for cell in cells)
