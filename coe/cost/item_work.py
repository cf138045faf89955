"""The work of an item, which follows its size. Every price of long texts or large images comes from here.

A profile holds for the mean item of the data, whose *work* is 1. A batch takes as long as a batch of mean items with
the same total work. So a document of work 8 takes a CPU about 8 times as long, but adds nothing on a GPU whose time
is still that of its kernel launches.

Hard items are often long, so each model is priced on the items that a cascade sends to it. The same holds for hosted
models, whose fees follow their tokens.

Plans count tokens, but routers count characters, because a tokenizer would cost them more than the query does. Sizes do
not affect a certificate.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from coe.cost.capacity import MAX_BATCH_WORK, decoding_threads
from coe.types import BatchTiming, BoolArray, FloatArray, IntArray, Offer, Plan, Profile, Profiles
from coe.types.sizes import RelativeWork, SizeCurve, WorkBySize
from coe.types.tables import PredictionTable

MIN_SPREAD = 1.1
"""Sizes or times whose largest is within this factor of their mean count as equal."""
MAX_NOISE = 1.5
"""Up to this multiple of its median, a batch's p99 is put down to the machine, and beyond it to the items' sizes."""

_MIN_WORK = 0.01
_MIN_NETWORK_SHARE = 0.01
"""The part of a batch's time that is never attributed to preprocessing, however noisy the timings are."""


class ItemWork(NamedTuple):
    """The work of each item in a model's network and in its preprocessing. Both have the mean 1."""

    network: FloatArray
    host: FloatArray


# --- Items ---


def work_of_items(table: PredictionTable, member: str, profiles: Profiles) -> ItemWork | None:
    """Return a model's work on each item of a table, or None if all items take it equally long."""
    by_size = next((p.by_size for p in profiles.profiles if p.member == member and p.by_size), WorkBySize())
    network = _relative_to_mean(by_size.network, table, member)
    host = _relative_to_mean(by_size.host, table, member)
    if network is None and host is None:
        return None

    ones = np.ones(len(table))
    return ItemWork(ones if network is None else network, ones if host is None else host)


def _relative_to_mean(curve: SizeCurve | None, table: PredictionTable, member: str) -> FloatArray | None:
    if curve is None or table.sizes is None:
        return None

    sizes = table.sizes.tokens.get(member) if curve.unit == "tokens" else table.sizes.lengths
    if sizes is None:
        return None

    work = curve.at_each(sizes)
    return work / table.mean(work)


def mean_over_calls(values: FloatArray, is_called: BoolArray, table: PredictionTable) -> float:
    """Return the mean of a value over the items for which a model is called, or over all items if it never is."""
    rows = _called_rows(is_called)
    return float(np.average(values[rows], weights=table.weights[rows]))


def _called_rows(is_called: BoolArray) -> BoolArray:
    return is_called if is_called.any() else np.ones_like(is_called)


def relative_work(
    table: PredictionTable, is_called: Mapping[str, BoolArray], profiles: Profiles
) -> dict[str, RelativeWork]:
    """Return each model's work on the items for which it is called. Models whose time is constant are left out."""
    relative = {}
    for member, mask in is_called.items():
        work = work_of_items(table, member, profiles)
        if work is None:
            continue

        rows = _called_rows(mask)
        network_p99, host_p99 = (
            float(np.quantile(part[rows], 0.99, weights=table.weights[rows], method="inverted_cdf")) for part in work
        )
        relative[member] = RelativeWork(
            network=round(mean_over_calls(work.network, mask, table), 6),
            host=round(mean_over_calls(work.host, mask, table), 6),
            network_p99=round(network_p99, 6),
            host_p99=round(host_p99, 6),
        )
    return relative


def audited_work(plan: Plan) -> dict[str, RelativeWork]:
    """Return the last tier's mean work on audits, which are the items that do not reach it otherwise."""
    reach = plan.stats.reach[-1]
    if reach == 1:
        return {}

    def of_the_others(reached: float) -> float:
        return max(_MIN_WORK, (1 - reach * reached) / (1 - reach))

    return {
        member: RelativeWork(network=of_the_others(work.network), host=of_the_others(work.host))
        for member, work in (plan.stats.work or {}).items()
        if member in plan.cascade.tiers[-1].members
    }


# --- Batches ---


def batch_times_s(sizes: ArrayLike, seconds: ArrayLike, work: ArrayLike) -> FloatArray:
    """Return the times of batches with any amount of work, from those of whole numbers of mean items.

    Beyond the largest size, time is proportional to work. Below one item, it follows the line through the first two
    sizes. Where a larger batch was timed faster than a smaller one, the slower time holds for both.
    """
    known_sizes = np.asarray(sizes, dtype=np.float64)
    known_s = np.maximum.accumulate(np.asarray(seconds, dtype=np.float64))

    fixed_s = known_s[0]
    if known_sizes[0] == 1:
        item_s = known_s[0] if len(known_s) == 1 else (known_s[1] - known_s[0]) / (known_sizes[1] - 1)
        fixed_s = max(0.0, known_s[0] - item_s)

    work = np.asarray(work, dtype=np.float64)
    within_s = np.interp(work, [0, *known_sizes], [fixed_s, *known_s])
    times_s: FloatArray = within_s * np.maximum(1.0, work / known_sizes[-1])
    return times_s


def with_work(profiles: Profiles, work: Mapping[str, RelativeWork] | None, *, has_tail: bool = True) -> Profiles:
    """Return the profiles for items of another mean work.

    Args:
        profiles: The profiles for the mean item of the data.
        work: The relative work of some of their models.
        has_tail: Whether the p99 covers batches of large items. A simulation that replays the items needs it without.
    """
    if not work:
        return profiles

    scaled = (
        _scale_profile(profile, work[profile.member], has_tail) if profile.member in work else profile
        for profile in profiles.profiles
    )
    return profiles.model_copy(update={"profiles": tuple(scaled)})


def planned_profiles(plan: Plan, profiles: Profiles, *, has_tail: bool = True) -> Profiles:
    """Return the profiles of a plan's models for the items that reach them. See `with_work`."""
    return with_work(profiles, plan.stats.work, has_tail=has_tail)


def _scale_profile(profile: Profile, work: RelativeWork, has_tail: bool) -> Profile:
    sizes: FloatArray = np.array([timing.batch_size for timing in profile.timings], dtype=np.float64)
    network_s, host_s = _split_times_s(profile)

    def seconds(network_work: FloatArray, host_work: FloatArray) -> FloatArray:
        return batch_times_s(sizes, network_s, network_work) + host_s * host_work / sizes

    def largest_work(mean: float, p99: float) -> FloatArray:
        """Return the most work in a batch: the routers' limit, or one item that exceeds it alone."""
        return np.maximum(p99, sizes * min(p99, MAX_BATCH_WORK * mean))

    p50_s = seconds(sizes * work.network, sizes * work.host)
    tail_s = seconds(largest_work(work.network, work.network_p99), largest_work(work.host, work.host_p99))
    max_noise = max(MAX_NOISE, profile.error_factor or 1.0)

    def scale(timing: BatchTiming, mean_s: float, slowest_s: float) -> BatchTiming:
        noise = min(max_noise, timing.latency_p99_s / timing.latency_p50_s)
        changes = {
            "latency_p50_s": mean_s,
            "latency_p99_s": max(noise * mean_s, slowest_s if has_tail else 0.0),
            "host_s": timing.host_s * work.host,
        }
        if timing.memory_gib and timing.memory_gib > profile.memory_gib:
            changes["memory_gib"] = profile.memory_gib + (timing.memory_gib - profile.memory_gib) * work.network
        return timing.model_copy(update=changes)

    timings = tuple(map(scale, profile.timings, p50_s.tolist(), tail_s.tolist(), strict=True))
    step_s = profile.step_s and {key: work.host * item_s for key, item_s in profile.step_s.items()}
    return profile.model_copy(update={"timings": timings, "step_s": step_s})


def _split_times_s(profile: Profile) -> tuple[FloatArray, FloatArray]:
    """Return the network's time and the preprocessing time of each batch size. On a CPU, the steps give the latter."""
    steps_s = sum((profile.step_s or {}).values())
    total_s = np.array([timing.latency_p50_s for timing in profile.timings])
    host_s = np.array([timing.host_s or timing.batch_size * steps_s for timing in profile.timings])

    network_s = np.maximum(_MIN_NETWORK_SHARE * total_s, total_s - host_s)
    return network_s, total_s - network_s


# --- Replicas ---


def replica_work(
    members: Iterable[str],
    device: Offer,
    share: float,
    table: PredictionTable,
    profiles: Profiles,
    planned: Mapping[str, RelativeWork] | None,
) -> FloatArray | None:
    """Return each item's work for a replica, where 1 is the mean item that the plan sends to it.

    Args:
        members: The models in the replica.
        device: The hardware that runs it.
        share: Its share of one device.
        table: The items.
        profiles: The profiles for the mean item of the data.
        planned: The plan's `relative_work`.

    Returns:
        An array of shape (items,), or None if all items take equally long.
    """
    if not planned:
        return None

    item_s = np.zeros(len(table))
    planned_s = 0.0
    for member in members:
        profile = profiles.find(member, device.accelerator)
        if profile is None:
            return None

        has_threads = profile.decodes_in_threads and device.accelerators_per_node
        network_s, host_s = (times_s[-1] / profile.timings[-1].batch_size for times_s in _split_times_s(profile))
        host_s /= decoding_threads(device, share) if has_threads else 1

        work = work_of_items(table, member, profiles) if member in planned else None
        mean = RelativeWork() if work is None else planned[member]
        item_s += network_s + host_s if work is None else network_s * work.network + host_s * work.host
        planned_s += network_s * mean.network + host_s * mean.host

    return item_s / planned_s if item_s.max() > MIN_SPREAD * item_s.mean() else None


def work_by_length(work: FloatArray | None, table: PredictionTable) -> SizeCurve | None:
    """Summarize the items' work as a function of their lengths, which routers know without a tokenizer."""
    if work is None or table.sizes is None:
        return None

    lengths = table.sizes.lengths
    bins = _length_bins(lengths)
    counts = np.bincount(bins)
    mean_lengths, mean_work = (np.bincount(bins, values)[counts > 0] / counts[counts > 0] for values in (lengths, work))
    if len(mean_lengths) < 2:
        return None

    rounded_work = (float(f"{value:.3g}") for value in np.maximum.accumulate(mean_work))
    return SizeCurve(sizes=tuple(mean_lengths.round().tolist()), work=tuple(rounded_work))


def _length_bins(lengths: IntArray) -> IntArray:
    """Return the bin of each length. Each bin ends at twice its first length."""
    shortest = max(1, int(lengths.min()))
    bins: IntArray = np.log2(np.maximum(lengths, shortest) / shortest).astype(np.int64)
    return bins
