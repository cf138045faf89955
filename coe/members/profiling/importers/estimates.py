"""Estimates for `coe import profiles --estimate`: `coe.cost.gpu_time`, scaled to a model's imported measurements.

    seconds(batch) = slowdown * gpu_time(batch) + host(batch)

`slowdown` is the ratio of the measured time to `gpu_time` at the largest batch. Whatever a smaller batch takes beyond
that is the host's time, such as kernel launches, which a faster GPU does not shorten. The estimates from several
measured devices are averaged.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import geometric_mean

import numpy as np

from coe.cost import gpu_time
from coe.cost.accelerators import Accelerator, accelerator, find
from coe.cost.estimate import COUNTED_ERROR, SCALED_ERROR
from coe.cost.gpu_time import Work
from coe.cost.sources import shown
from coe.cost.sources.table import finite, rows
from coe.errors import InvalidInput, Problem
from coe.types import BatchTiming, Profile
from coe.types.variants import Variant

COVERED = 0.9
"""The share of the estimates that should be within the error factor."""
MIN_LEFT_OUT = 9
"""The number of left-out measurements from which that share can be told."""

_BYTES = {"float32": 4, "float16": 2, "int8": 1}


def estimate_profiles(
    profiles: Sequence[Profile], work: Mapping[str, Work], device_names: Sequence[str], precision: str
) -> list[Profile]:
    """Return a profile of each model with known work, on each named device where it has none.

    Args:
        profiles: The imported profiles.
        work: The operations of each model.
        device_names: The accelerators to estimate.
        precision: The precision of the estimates, and of the profiles that state none.

    Raises:
        InvalidInput: No model's work is known, or a device has no published rates in that precision.
    """
    templates = {profile.member: profile for profile in profiles if profile.member in work}
    if not templates:
        remedy = "pass --work, a CSV with member, flops_per_item, bytes_per_item, weight_bytes"
        raise InvalidInput(Problem("--estimate", "needs each model's FLOPs and memory traffic per item", remedy=remedy))

    measured = usable_measurements(profiles, work, precision)
    error_factor = error_factor_of(left_out_ratios(measured, work))
    present = {(profile.member, profile.accelerator) for profile in profiles}
    devices = [accelerator(name, where="--estimate") for name in device_names]

    return [
        _estimated_profile(template, measured.get(member, []), work[member], device, precision, error_factor)
        for device in devices
        for member, template in templates.items()
        if (member, device.name) not in present
    ]


def usable_measurements(
    profiles: Sequence[Profile], work: Mapping[str, Work], precision: str
) -> dict[str, list[Profile]]:
    """Return each model's measurements on devices with published rates. Those without a precision get this one."""
    measured = defaultdict(list)
    for profile in profiles:
        device = find(profile.accelerator)
        if profile.origin == "estimated" or profile.member not in work or device is None:
            continue

        stated = profile.precision or precision
        if _has_rates(device, stated):
            measured[profile.member].append(profile.model_copy(update={"precision": stated}))
    return dict(measured)


def left_out_ratios(measured: Mapping[str, Sequence[Profile]], work: Mapping[str, Work]) -> list[float]:
    """Return estimate / measurement for each device's largest batch, estimated from the model's other devices."""
    ratios = []
    for member, profiles in measured.items():
        for left_out in profiles:
            others = [profile for profile in profiles if profile.accelerator != left_out.accelerator]
            if not others:
                continue

            device, batch = accelerator(left_out.accelerator), left_out.timings[-1]
            seconds = _estimate_s(others, work[member], device, str(left_out.precision), batch.batch_size)
            ratios.append(seconds / batch.latency_p50_s)
    return ratios


def error_factor_of(ratios: Sequence[float]) -> float:
    """Return the conformal quantile of the errors (Vovk et al. 2005), or the factor of plans if there are too few."""
    if len(ratios) < MIN_LEFT_OUT:
        return COUNTED_ERROR

    factors = sorted(max(ratio, 1 / ratio) for ratio in ratios)
    return factors[math.ceil(COVERED * (len(factors) + 1)) - 1]


def read_work(path: Path, precision: str) -> dict[str, Work]:
    """Read each model's work from a CSV whose bytes are those in `precision`."""
    problems: list[Problem] = []
    columns = ("member", "flops_per_item", "bytes_per_item", "weight_bytes")
    work = {}
    for line in rows(path, columns, problems, "a table of work per item"):
        flops = line.number("flops_per_item", above=True)
        activations = line.number("bytes_per_item") / _BYTES[precision]
        weights = line.number("weight_bytes") / _BYTES[precision]
        if finite(flops, activations, weights):
            work[line.text("member")] = published_work(flops, activations, weights)

    if problems:
        raise InvalidInput(shown(problems))
    return work


def published_work(flops: float, activations: float, weights: float) -> Work:
    """Return a network's work as tables give it, without its launches and its peak memory."""
    return Work(calls=0, weights=weights, flops=flops, activations=activations, peak_activations=0)


def _estimated_profile(
    template: Profile, measured: Sequence[Profile], work: Work, device: Accelerator, precision: str, error_factor: float
) -> Profile:
    if not _has_rates(device, precision):
        rule = f"has no published {precision} throughput, so no estimate is possible"
        raise InvalidInput(Problem(f"accelerator {device.name}", rule, remedy="choose another --precision"))

    if measured:
        basis = f"anchored on {', '.join(profile.accelerator for profile in measured)}"
    else:
        basis, error_factor = "from its work alone", SCALED_ERROR

    timings = []
    for size in (timing.batch_size for timing in template.timings):
        seconds = _estimate_s(measured, work, device, precision, size)
        timings.append(BatchTiming(batch_size=size, latency_p50_s=seconds, latency_p99_s=seconds * error_factor))

    profile = Profile(
        member=template.member,
        accelerator=device.name,
        timings=tuple(timings),
        memory_gib=template.memory_gib,
        origin="estimated",
        error_factor=error_factor,
        source=f"operation counts in {precision}, {basis}; p99 includes an error factor of {error_factor:.2f}",
        date=template.date,
        engine=template.engine,
    )
    return profile.model_copy(update={"precision": precision})


def _estimate_s(measured: Sequence[Profile], work: Work, device: Accelerator, precision: str, size: int) -> float:
    counted_s = _counted_s(work, device, precision, size)
    if not measured:
        return counted_s

    estimates_s = []
    for profile in measured:
        source = accelerator(profile.accelerator)
        sizes = [timing.batch_size for timing in profile.timings]
        measured_s = np.array([timing.latency_p50_s for timing in profile.timings])
        source_s = np.array([_counted_s(work, source, str(profile.precision), each) for each in sizes])

        slowdown = measured_s[-1] / source_s[-1]
        host_s = np.interp(size, sizes, np.maximum(0.0, measured_s - slowdown * source_s))
        estimates_s.append(float(slowdown * counted_s + host_s))
    return geometric_mean(estimates_s)


def _has_rates(device: Accelerator, precision: str) -> bool:
    return not math.isnan(_counted_s(published_work(1, 1, 1), device, precision, 1))


def _counted_s(work: Work, device: Accelerator, precision: str, size: int) -> float:
    """Return the time that `gpu_time` gives a batch, or NaN if the device's rates are unknown."""
    variant = Variant("float32" if precision == "float32" else "float16")

    # `gpu_time` has no int8. It gets the work that takes as long in the device's fastest other type.
    if precision == "int8":
        variant = Variant("float16" if device.fp16_tflops else "float32")
        tflops = device.fp16_tflops or device.fp32_tflops
        if not (tflops and device.int8_tops):
            return math.nan

        width = gpu_time.BYTES[variant.precision]
        work = published_work(work.flops * tflops / device.int8_tops, work.activations / width, work.weights / width)

    return gpu_time.batch_s(work, device, variant, size) or math.nan
