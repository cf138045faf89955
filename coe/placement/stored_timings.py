"""Carries measured timings over to the project as it is now.

For the same model and inputs, the measured seconds hold, whatever this machine estimates. For another version or
another input size, their ratio to the estimate does.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TypedDict

import numpy as np
from numpy.typing import ArrayLike

from coe.cost.fees import HOSTED
from coe.ledger.report.speeds import SIMILAR_FACTOR, is_deviation, slowdown_of_larger
from coe.placement.corrections import is_written, seconds_at
from coe.types import FloatArray, Profile, Profiles
from coe.types.observations import ObservedTiming

_NOISE = 0.25
"""The relative change of an estimate or of the rows' length that leaves a stored timing as it is."""


@dataclass(frozen=True)
class Estimates:
    """The estimated timings of a project's current models.

    Attributes:
        profiles: Their profiles without any correction.
        versions: The `model_version` of each.
        item_size: The mean length of the project's rows; None if all inputs have one size.
    """

    profiles: Profiles
    versions: Mapping[str, str]
    item_size: float | None = None

    def is_current(self, member: str, version: str, item_size: float | None) -> bool:
        """Return whether a measurement is of the current version of a model, on inputs of about the current size."""
        is_resized = item_size and self.item_size and is_deviation(item_size / self.item_size, 0.0, _NOISE)
        return version == self.versions.get(member) and not is_resized


class TimeFields(TypedDict):
    """The fields of an `ObservedTiming` that have one value for each batch size."""

    batch_sizes: tuple[float, ...]
    seconds: tuple[float, ...]
    ratios: tuple[float, ...]


def current_timings(stored: Sequence[ObservedTiming], estimates: Estimates) -> tuple[ObservedTiming, ...]:
    """Return the timings for the current models and rows, on the devices that the project has."""
    return tuple(filter(None, (_current_timing(timing, estimates) for timing in stored)))


def _current_timing(timing: ObservedTiming, estimates: Estimates) -> ObservedTiming | None:
    profile = estimates.profiles.find(timing.member, timing.accelerator)
    if profile is None:
        return None
    if timing.accelerator == HOSTED and timing.batch_sizes != (profile.timings[-1].batch_size,):
        return None  # that of a deployment holds only for its planned batch

    factors = np.array(timing.seconds) / seconds_at(profile, timing.batch_sizes)
    is_current = estimates.is_current(timing.member, timing.model_version, timing.item_size)
    if not timing.ratios:
        return _with_ratios(timing, profile, factors, estimates) if is_current else None

    is_measured = is_current and not timing.is_inherited
    if not is_measured and not can_inherit(profile):
        return None
    if is_current and not any(is_deviation(change, 0.0, _NOISE) for change in factors / timing.ratios):
        return timing
    if is_measured:
        return timing.model_copy(update={"ratios": _rounded(factors)})

    times = time_fields(profile, timing.batch_sizes, inherited_ratios(np.array(timing.ratios), factors))
    version = estimates.versions[timing.member]
    return timing.model_copy(
        update={**times, "model_version": version, "item_size": estimates.item_size, "is_inherited": True}
    )


def _with_ratios(timing: ObservedTiming, profile: Profile, factors: FloatArray, estimates: Estimates) -> ObservedTiming:
    """Complete a timing that has only the seconds of its measured sizes."""
    if timing.accelerator == HOSTED:
        times = time_fields(profile, timing.batch_sizes, factors)
    else:
        times = time_fields(profile, batch_sizes_of(profile), extended_ratios(profile, timing.batch_sizes, factors))
    return timing.model_copy(update={**times, "item_size": estimates.item_size})


def shows_throughput(timing: ObservedTiming, batch_size: int) -> bool:
    """Return whether the measured batches were about as efficient as those of a planned size."""
    sizes = np.array([min(timing.batch_range[1], batch_size), batch_size])
    measured_s, planned_s = np.interp(sizes, timing.batch_sizes, timing.seconds) / sizes
    return bool(measured_s <= SIMILAR_FACTOR * planned_s)


def can_inherit(profile: Profile) -> bool:
    """Return whether a previous model version's ratio improves on a profile. It does not on the device's own."""
    return not is_written(profile) and (profile.origin == "estimated" or profile.is_timed_locally)


def inherited_ratios(ratios: FloatArray, measured: FloatArray) -> FloatArray:
    """Return the ratios for a new estimate, given the measured times as multiples of it.

    The new estimate may already include the measured speed-up, for example if the data is now the shorter live texts.
    So the result is never faster than both.
    """
    inherited: FloatArray = np.maximum(ratios, np.minimum(measured, 1.0))
    return inherited


def batch_sizes_of(profile: Profile) -> FloatArray:
    """Return the batch sizes for which a timing is stored: those of the profile, and the powers of two below them."""
    sizes = {timing.batch_size for timing in profile.timings}
    powers = {2**exponent for exponent in range(max(sizes).bit_length())}
    return np.array(sorted(sizes | powers), dtype=np.float64)


def extended_ratios(
    profile: Profile, measured_sizes: Sequence[float], factors: FloatArray, prior: ArrayLike = 1.0
) -> FloatArray:
    """Return the slowdowns at `batch_sizes_of`, from those at the measured sizes and those that were known before."""
    sizes = batch_sizes_of(profile)
    estimated_s = seconds_at(profile, sizes)
    expected_s = seconds_at(profile, measured_sizes)

    # The time per call and the time per item have errors of their own, so times are interpolated, and not factors.
    chord = np.interp(sizes, measured_sizes, factors * expected_s) / np.interp(sizes, measured_sizes, expected_s)

    batching_gain = (expected_s[-1] / measured_sizes[-1]) / (estimated_s / sizes)
    return np.where(sizes <= measured_sizes[-1], chord, slowdown_of_larger(factors[-1], batching_gain, prior))


def time_fields(profile: Profile, batch_sizes: ArrayLike, ratios: FloatArray) -> TimeFields:
    """Return the times of a timing that has these ratios to a profile."""
    seconds = seconds_at(profile, batch_sizes) * ratios
    return {"batch_sizes": _rounded(batch_sizes), "seconds": _rounded(seconds), "ratios": _rounded(ratios)}


def _rounded(values: ArrayLike) -> tuple[float, ...]:
    return tuple(float(f"{value:.5g}") for value in np.ravel(values))
