"""Estimates from imported measurements, compared with devices whose true times are known."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from coe.cost import gpu_time
from coe.cost.accelerators import accelerator
from coe.cost.estimate import COUNTED_ERROR, SCALED_ERROR
from coe.errors import InvalidInput
from coe.members.profiling.importers import import_profiles
from coe.members.profiling.importers.estimates import estimate_profiles, published_work
from coe.members.profiling.importers.options import ProfileOptions
from coe.types import BatchTiming, Profile
from coe.types.variants import Variant

WORK = published_work(flops=8e9, activations=1e7, weights=2.5e7)
SIZES = (1, 8, 256)


def true_s(device: str, size: int, slowdown: float = 1.0, precision: str = "float16") -> float:
    return slowdown * gpu_time.batch_s(WORK, accelerator(device), Variant(precision), size)


def measured(device: str, seconds: list[float], member: str = "m", precision: str | None = None) -> Profile:
    timings = [
        BatchTiming(batch_size=size, latency_p50_s=each, latency_p99_s=each)
        for size, each in zip(SIZES, seconds, strict=True)
    ]
    return Profile(
        member=member,
        accelerator=device,
        timings=timings,
        memory_gib=1,
        origin="imported",
        source="test",
        date="2026-11-01",
        precision=precision,
    )


def medians_s(profile: Profile) -> list[float]:
    return [timing.latency_p50_s for timing in profile.timings]


@pytest.mark.parametrize("precision", ["float32", "float16"])
def test_a_slow_model_is_as_slow_on_another_gpu(precision):
    on_t4 = measured("T4", [true_s("T4", size, 3, precision) for size in SIZES], precision=precision)

    (on_l4,) = estimate_profiles([on_t4], {"m": WORK}, ["L4", "T4"], "float16")

    assert medians_s(on_l4) == pytest.approx([true_s("L4", size, 3) for size in SIZES])
    assert (on_l4.origin, on_l4.precision, on_l4.error_factor) == ("estimated", "float16", COUNTED_ERROR)
    assert on_l4.timings[0].latency_p99_s == pytest.approx(COUNTED_ERROR * on_l4.timings[0].latency_p50_s)


def test_a_faster_gpu_does_not_shorten_the_launches():
    launches_s = 0.010
    on_t4 = measured("T4", [max(launches_s, true_s("T4", size)) for size in SIZES])

    (on_h200,) = estimate_profiles([on_t4], {"m": WORK}, ["H200"], "float16")

    assert medians_s(on_h200)[0] == pytest.approx(launches_s, rel=0.1)
    assert medians_s(on_h200)[-1] == pytest.approx(true_s("H200", SIZES[-1]))


def test_the_error_factor_holds_for_nine_of_ten_estimates():
    random = np.random.default_rng(0)
    work = {f"m{number}": WORK for number in range(200)}

    def noisy(device: str, member: str) -> Profile:
        slowdown = random.lognormal(sigma=0.2)
        return measured(device, [true_s(device, size, slowdown) for size in SIZES], member)

    profiles = [noisy(device, member) for member in work for device in ("T4", "L4", "A10G")]
    estimates = estimate_profiles(profiles, work, ["L40S"], "float16")

    ratios = np.array([medians_s(one)[-1] / medians_s(noisy("L40S", one.member))[-1] for one in estimates])
    assert np.mean(np.maximum(ratios, 1 / ratios) <= estimates[0].error_factor) == pytest.approx(0.9, abs=0.06)


def test_a_model_without_a_usable_measurement_gets_the_widest_band():
    (on_l4,) = estimate_profiles([measured("core", [0.1, 0.8, 25.0])], {"m": WORK}, ["L4"], "float16")

    assert medians_s(on_l4) == pytest.approx([true_s("L4", size) for size in SIZES])
    assert on_l4.error_factor == SCALED_ERROR


def test_a_gpu_without_rates_in_a_precision_is_refused():
    on_t4 = [measured("T4", [0.001, 0.004, 0.1], precision="int8")]

    assert medians_s(estimate_profiles(on_t4, {"m": WORK}, ["P4"], "int8")[0])[-1] > 0.1
    with pytest.raises(InvalidInput, match="P4.*no published float16 throughput"):
        estimate_profiles(on_t4, {"m": WORK}, ["P4"], "float16")


def test_one_published_table_of_timm_is_enough():
    table = Path(__file__).parents[2] / "samples/timm_rtx3090.csv"
    options = ProfileOptions(day="2024-08-21", accelerator="RTX-3090", precision="fp16", p99_factor=1.2)

    profiles, _ = import_profiles("timm", [table], options, ["T4"])

    on_t4 = [profile for profile in profiles.profiles if profile.accelerator == "T4"]
    assert on_t4
    assert all(medians_s(one) > medians_s(profiles.find(one.member, "RTX-3090")) for one in on_t4)
