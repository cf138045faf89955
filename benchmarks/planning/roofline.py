"""Measure the error of speed estimates for unmeasured devices, leaving out each device of two published tables in turn.

    python -m benchmarks.planning.roofline --data DATA [--json OUT]

timm      Images/s of about 1,450 models at their largest batch, on two GPUs in fp16 (PyTorch 2.4) and on one CPU in
          fp32.
MLPerf    Median throughput per accelerator in six benchmarks (Inference v3.0 and v4.1, closed division, offline).

"anchored" estimates are those of `coe import profiles --estimate`, from the model's speed on the other GPUs. "CPU time"
estimates use the model's time on the CPU and the GPU's median speedup over all models, as `coe check` does for a model
whose operations it cannot count. 90% of the estimates are within "factor" of the measurement.
"""

from __future__ import annotations

import argparse
import csv
import gzip
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np

from benchmarks.figures import publish
from coe.cost.accelerators import find
from coe.cost.gpu_time import Work
from coe.members.profiling.importers.estimates import (
    error_factor_of,
    left_out_ratios,
    published_work,
    usable_measurements,
)
from coe.members.profiling.importers.options import ProfileOptions
from coe.members.profiling.importers.timm import rows_of, work_of
from coe.types import BatchTiming, Profile

MLPERF_BATCH = 64
"""The assumed batch size, which MLPerf does not publish."""

MLPERF_WORK = {
    "resnet50": published_work(8.2e9, 11.1e6, 25.6e6),
    "retinanet": published_work(3.0e11, 4.0e8, 37e6),
    "bert-99": published_work(1.3e11, 2.0e8, 335e6),
    "gptj-99": published_work(2 * 6e9 * 2000, 6e9 * 128 / MLPERF_BATCH, 6e9),
    "llama2-70b-99": published_work(2 * 70e9 * 580, 70e9 * 290 / MLPERF_BATCH, 70e9),
    "mixtral-8x7b": published_work(2 * 13e9 * 400, 47e9 * 145 / MLPERF_BATCH, 47e9),
}
"""The work of one sample, which is size x tokens for a language model. Only its proportions matter."""


def one_batch(member: str, device: str, batch_size: int, items_per_s: float) -> Profile:
    """Return the profile of a published throughput."""
    seconds = batch_size / items_per_s
    return Profile(
        member=member,
        accelerator=device,
        timings=(BatchTiming(batch_size=batch_size, latency_p50_s=seconds, latency_p99_s=seconds),),
        memory_gib=0,
        origin="imported",
        source="published",
        date="2024-08-21",
    )


def read_timm(path: Path) -> tuple[list[Profile], dict[str, Work]]:
    """Return the eager runs on GPUs and the compiled ones on the CPU, and each model's work."""
    profiles, work = [], {}
    for row in rows_of(path, ProfileOptions(where={"torch": "pt240", "layout": "nchw"})):
        is_compiled, is_half = row.line.text("compile") == "1", row.precision == "fp16"
        counted, device = work_of(row), find(row.accelerator)
        if is_compiled == is_half or counted is None or device is None:
            continue

        member = f"{row.model}-{row.img_size:g}"
        work[member] = counted
        profiles.append(one_batch(member, device.name, int(row.batch_size), row.samples_per_s))
    return profiles, work


def read_mlperf(path: Path) -> list[Profile]:
    """Return the median of all submissions for each benchmark and accelerator."""
    rates: dict[tuple[str, str], list[float]] = defaultdict(list)
    with gzip.open(path, "rt", newline="") as file:
        for row in csv.DictReader(file):
            is_offline = row["scenario"] == "offline" and row["samples_per_s_per_accel"]
            if is_offline and row["benchmark"] in MLPERF_WORK and (device := find(row["accelerator"])):
                rates[row["benchmark"], device.name].append(float(row["samples_per_s_per_accel"]))

    return [one_batch(*key, MLPERF_BATCH, float(np.median(each))) for key, each in rates.items()]


def anchored_ratios(profiles: Sequence[Profile], work: Mapping[str, Work], precision: str) -> list[float]:
    """Return estimate / measurement on each GPU, estimated from the others."""
    on_gpus = [profile for profile in profiles if not profile.accelerator.startswith("CPU")]
    return left_out_ratios(usable_measurements(on_gpus, work, precision), work)


def cpu_time_ratios(profiles: Sequence[Profile]) -> Iterator[tuple[str, list[float]]]:
    """Yield each GPU with estimate / measurement, estimated from the models' times on the CPU."""
    item_s: dict[str, dict[str, float]] = defaultdict(dict)
    for profile in profiles:
        (batch,) = profile.timings
        device = "CPU" if profile.accelerator.startswith("CPU") else profile.accelerator
        item_s[device][profile.member] = batch.latency_p50_s / batch.batch_size

    cpu_s = item_s.pop("CPU")
    for gpu, gpu_s in sorted(item_s.items()):
        speedups = np.array([cpu_s[member] / seconds for member, seconds in gpu_s.items() if member in cpu_s])
        yield gpu, (speedups / np.median(speedups)).tolist()


def summary(table: str, estimate: str, ratios: Sequence[float]) -> dict[str, object]:
    """Return a row of the published table."""
    return {
        "table": table,
        "estimate": estimate,
        "predictions": len(ratios),
        "median error": float(np.median(np.abs(np.array(ratios) - 1))),
        "factor": error_factor_of(ratios),
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="folder with throughput_timm and throughput_mlperf")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    table = args.data / "throughput_timm/timm_infer.csv.gz"
    if not table.exists():
        raise SystemExit(f"{table} does not exist; give --data or set COE_DATA")

    timm, timm_work = read_timm(table)
    mlperf = read_mlperf(args.data / "throughput_mlperf/mlperf_inference_closed.csv.gz")

    published = [
        summary("timm", "anchored", anchored_ratios(timm, timm_work, "float16")),
        summary("MLPerf", "anchored", anchored_ratios(mlperf, MLPERF_WORK, "int8")),
        *(summary(f"timm, {gpu}", "CPU time", ratios) for gpu, ratios in cpu_time_ratios(timm)),
    ]
    publish("roofline", published, args.json)


if __name__ == "__main__":
    main()
