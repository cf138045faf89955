"""Batch sizes between the timed ones. A batch's time and memory are linear between two timings.

The members of a tier use one batch size, so their profiles are first interpolated to a common set of sizes. Columns for
further sizes are interpolated when the search needs them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from itertools import pairwise

import numpy as np

from coe.cost.capacity import CONTEXT_GIB, SHARES, service_s
from coe.cost.fees import HOSTED
from coe.placement.solver.columns import Column, Series
from coe.placement.solver.pins import Pins
from coe.placement.solver.problem import PlacementProblem
from coe.types import BatchTiming, Cascade, Prices, Profile, Profiles

# --- Profiles ---


def with_shared_batch_sizes(cascade: Cascade, profiles: Profiles, prices: Prices, pins: Pins = ()) -> Profiles:
    """Return the profiles with a timing for each batch size that is profiled or pinned in their tier.

    The largest size that fits in each share of a GPU is added, too. No profile is extended beyond its largest size.
    """
    accelerators = {HOSTED, *(offer.accelerator for offer in prices.offers)}
    accelerators |= {offer.cpu_side.accelerator for offer in prices.offers}
    by_key = {(profile.member, profile.accelerator): profile for profile in profiles.profiles}

    for tier in cascade.tiers:
        tier_profiles = [p for p in profiles.profiles if p.member in tier.members and p.accelerator in accelerators]
        sizes = {timing.batch_size for profile in tier_profiles for timing in profile.timings}
        sizes |= {pin.batch_size for pin in pins if pin.batch_size and pin.member in tier.members}
        sizes |= {size for profile in tier_profiles for size in _memory_limits(profile, prices)}

        for profile in tier_profiles:
            by_key[profile.member, profile.accelerator] = interpolate_profile(profile, sizes)

    return profiles.model_copy(update={"profiles": tuple(by_key.values())})


def _memory_limits(profile: Profile, prices: Prices) -> Iterator[int]:
    """Yield the batch sizes between two timings at which a share of a GPU's memory is full."""
    if not profile.timings[-1].memory_gib:
        return

    gpu_gib = {offer.accelerator_memory_gib for offer in prices.offers if offer.accelerator == profile.accelerator}
    limits_gib = [share * gib - CONTEXT_GIB for gib in gpu_gib for share in SHARES]
    for low, high in pairwise(profile.timings):
        for limit_gib in limits_gib:
            if low.memory_gib and high.memory_gib and low.memory_gib < limit_gib < high.memory_gib:
                yield int(np.interp(limit_gib, (low.memory_gib, high.memory_gib), (low.batch_size, high.batch_size)))


def interpolate_profile(profile: Profile, sizes: Set[int]) -> Profile:
    """Return a profile with timings for further batch sizes below its largest."""
    timings = {timing.batch_size: timing for timing in profile.timings}
    largest = profile.timings[-1].batch_size
    missing = [size for size in sizes if size not in timings and size < largest]
    if not missing:
        return profile

    timed_sizes = list(timings)
    host_s = [timing.host_s for timing in profile.timings]
    memory_gib = [timing.memory_gib or profile.memory_gib for timing in profile.timings]

    for size in missing:
        timings[size] = BatchTiming(
            batch_size=size,
            latency_p50_s=service_s(profile, size),
            latency_p99_s=service_s(profile, size, "p99"),
            origin=profile.origin_at(size),
            host_s=float(np.interp(size, timed_sizes, host_s)),
            memory_gib=float(np.interp(size, timed_sizes, memory_gib)),
        )
    return profile.model_copy(update={"timings": tuple(timings[size] for size in sorted(timings))})


# --- Columns ---


def column_series(columns: Iterable[Column], *, with_hosted: bool = False) -> dict[Series, list[Column]]:
    """Group the columns that take batches from the routers by their series, each in order of batch size."""
    series: dict[Series, list[Column]] = {}
    for column in sorted(columns, key=lambda column: column.batch_size):
        if (with_hosted or column.api is None) and not column.profile.token_rates:
            series.setdefault(column.series, []).append(column)
    return series


def column_at(series: Sequence[Column], batch_size: int) -> Column:
    """Return the column of a series for any batch size from its smallest to its largest."""
    position = bisect_left(series, batch_size, key=lambda column: column.batch_size)
    high = series[position]
    if high.batch_size == batch_size:
        return high

    low = series[position - 1]
    weight = (batch_size - low.batch_size) / (high.batch_size - low.batch_size)

    def between(at_low: float, at_high: float) -> float:
        return at_low + weight * (at_high - at_low)

    batch_s = between(low.batch_size / low.full_per_s[0], high.batch_size / high.full_per_s[0])
    host_s = between(low.batch_size * low.host_s_per_item, high.batch_size * high.host_s_per_item)
    return replace(
        high,
        batch_size=batch_size,
        full_per_s=(batch_size / batch_s,),
        latency_s=(between(low.latency_s[0], high.latency_s[0]),),
        usd_per_item=between(low.usd_per_item, high.usd_per_item),
        host_s_per_item=host_s / batch_size,
    )


def with_batch_sizes(problem: PlacementProblem, sizes_by_tier: Mapping[int, Set[int]]) -> PlacementProblem:
    """Return the problem with columns for more batch sizes, as far as they lie within each series."""
    columns = list(problem.columns)
    for series in column_series(problem.columns).values():
        known = {column.batch_size for column in series}
        missing = sorted(sizes_by_tier.get(series[0].tier, set()) - known)
        columns += [column_at(series, size) for size in missing if min(known) < size < max(known)]

    # Plans list their placements in the order of the columns.
    members = list(problem.tier_of)
    return replace(problem, columns=tuple(sorted(columns, key=lambda column: members.index(column.member))))
