"""Measure the error of speed estimates for unmeasured devices, leaving out each device of two published tables in turn.

    python -m benchmarks.planning.roofline --data DATA [--quick] [--json OUT]

timm      Images/s of about 1,450 models at their largest batch, on two GPUs in fp16 (PyTorch 2.4) and on one CPU in
          fp32.
MLPerf    Median throughput per accelerator in six benchmarks (Inference v3.0 and v4.1, closed division, offline).

"anchored" estimates use the model's speed on the other devices; the others use only its FLOPs, bytes and parameters.
"CPU time" estimates use the model's time on the CPU and the GPU's median speedup over all models, as `coe check` does
without a GPU. 90% of the estimates are within "factor" of the measurement.
"""

from __future__ import annotations

import argparse
import csv
import gzip
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from zlib import crc32

import numpy as np

from benchmarks.figures import publish
from coe.cost.accelerators import find
from coe.errors import InvalidInput
from coe.members.profiling.importers.options import ProfileOptions
from coe.members.profiling.importers.timm import rows_of, work_of
from coe.members.profiling.roofline import (
    MeasuredBatch,
    WorkPerItem,
    check_measurements,
    conformal_factor,
    left_out_log_errors,
    peak_of,
)
from coe.types import FloatArray

IN_TURN = "each in turn"
"""The device name in the row of all predictions together."""

AMORTISED = 64
"""MLPerf does not publish batch sizes; weights are counted as if read once per so many items."""

MLPERF: dict[str, tuple[float, float, float]] = {
    # benchmark: FLOPs, activation bytes and weight bytes per item, at one byte per value
    "resnet50": (8.2e9, 11.1e6, 25.6e6),
    "retinanet": (3.0e11, 4.0e8, 37e6),
    "bert-99": (1.3e11, 2.0e8, 335e6),
    "gptj-99": (2 * 6e9 * 2000, 6e9 * 128 / AMORTISED, 6e9),
    "llama2-70b-99": (2 * 70e9 * 580, 70e9 * 290 / AMORTISED, 70e9),
    "mixtral-8x7b": (2 * 13e9 * 400, 47e9 * 145 / AMORTISED, 47e9),
}
"""Operations and bytes of one sample: model size x tokens for the language models (prompt and answer), convolutions for the
others. Only their proportions matter for anchored estimates."""


def timm(path: Path, gpus: bool, quick: bool) -> Iterator[MeasuredBatch]:
    """GPU rows in fp16 and, without `gpus`, the CPU rows in fp32."""
    for row in rows_of(path, ProfileOptions(where={"torch": "pt240", "layout": "nchw"})):
        compiled, fp16 = row.line.text("compile") == "1", row.precision == "fp16"
        if compiled == fp16 or (gpus and not fp16) or (quick and crc32(row.model.encode()) % 20):
            continue
        work, kind = work_of(row), find(row.accelerator)
        if work is not None and kind is not None:
            member = f"{row.model}-{row.img_size:g}"
            yield MeasuredBatch(
                member, work, peak_of(kind, row.precision), row.batch_size, row.batch_size / row.samples_per_s
            )


def mlperf(path: Path) -> Iterator[MeasuredBatch]:
    """The median of all submissions per benchmark and accelerator, at int8 (or fp8) rates."""
    found: dict[tuple[str, str], list[float]] = defaultdict(list)
    with gzip.open(path, "rt", newline="") as file:
        for row in csv.DictReader(file):
            if row["benchmark"] in MLPERF and row["scenario"] == "offline" and row["samples_per_s_per_accel"]:
                found[row["benchmark"], row["accelerator"]].append(float(row["samples_per_s_per_accel"]))
    for (benchmark, called), rates in found.items():
        kind = find(called)
        if kind is None:
            continue
        try:
            peak = peak_of(kind, "int8")
        except InvalidInput:
            continue
        flops, activations, weights = MLPERF[benchmark]
        work = WorkPerItem(flops, activations, weights)
        yield MeasuredBatch(benchmark, work, peak, AMORTISED, AMORTISED / float(np.median(rates)))


def from_cpu_time(measured: list[MeasuredBatch]) -> Iterator[dict[str, object]]:
    """Error of predicting a model's time on each GPU from its time on a CPU."""
    item_s = {(m.member, m.peak.device): m.seconds / m.batch_size for m in measured}
    cpu = {member: s for (member, device), s in item_s.items() if device.startswith("CPU")}
    for gpu in sorted({device for _, device in item_s if not device.startswith("CPU")}):
        ratios = np.array(
            [s / cpu[member] for (member, device), s in item_s.items() if device == gpu and member in cpu]
        )
        off = np.abs(np.log(ratios / np.median(ratios)))
        yield {
            "table": "timm + CPU",
            "left out": gpu,
            "estimate": "CPU time",
            "predictions": len(ratios),
            "predicted / measured": 1.0,
            "median error": float(np.exp(np.median(off)) - 1),
            "factor": float(np.exp(np.quantile(off, 0.9))),
        }


@dataclass(frozen=True)
class LeftOut:
    """The prediction error of one device that was left out of the fit."""

    device: str
    anchored: bool
    predictions: int
    bias: float
    """Median of predicted / measured."""
    median_error: float
    """Median of |predicted / measured - 1|."""
    factor: float
    """Nine of ten predictions are within this factor of the measurement."""


def left_out_errors(measured: Sequence[MeasuredBatch], anchored: bool) -> tuple[LeftOut, ...]:
    """Each device predicted from the others, and last all of these predictions together.

    Anchored predictions are of members that the others measured, too.
    """
    check_measurements(measured)
    logs = {d: left_out_log_errors(measured, d, anchored) for d in dict.fromkeys(m.peak.device for m in measured)}
    rows = [_left_out(device, anchored, log) for device, log in logs.items() if len(log)]
    if not rows:
        return ()
    return (*rows, _left_out(IN_TURN, anchored, np.concatenate(list(logs.values()))))


def _left_out(device: str, anchored: bool, log_errors: FloatArray) -> LeftOut:
    ratio = np.exp(log_errors)
    return LeftOut(
        device=device,
        anchored=anchored,
        predictions=len(ratio),
        bias=float(np.median(ratio)),
        median_error=float(np.median(np.abs(ratio - 1))),
        factor=conformal_factor(log_errors),
    )


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0], epilog=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)  # fmt: skip
    parser.add_argument("--data", type=Path, required=True, help="folder with throughput_timm and throughput_mlperf")
    parser.add_argument("--quick", action="store_true", help="one in twenty of the timm models")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    table = args.data / "throughput_timm/timm_infer.csv.gz"
    if not table.exists():
        raise SystemExit(f"{table} does not exist; give --data or set COE_DATA")
    sets = {
        "timm GPUs": list(timm(table, gpus=True, quick=args.quick)),
        "timm + CPU": list(timm(table, gpus=False, quick=args.quick)),
        "MLPerf": list(mlperf(args.data / "throughput_mlperf/mlperf_inference_closed.csv.gz")),
    }
    published: list[dict[str, object]] = []
    for name, measured in sets.items():
        for anchored in (True, False):
            for left in left_out_errors(measured, anchored):
                published.append(
                    {
                        "table": name,
                        "left out": left.device,
                        "estimate": "anchored" if anchored else "work alone",
                        "predictions": left.predictions,
                        "predicted / measured": left.bias,
                        "median error": left.median_error,
                        "factor": left.factor,
                    }
                )
    published += from_cpu_time(sets["timm + CPU"])
    publish("roofline", published, args.json)


if __name__ == "__main__":
    main()
