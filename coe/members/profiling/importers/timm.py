"""timm's inference benchmarks (github.com/huggingface/pytorch-image-models, results/benchmark-infer-*.csv).

As published: model, infer_img_size, infer_samples_per_sec, infer_step_time (ms per batch), infer_batch_size, param_count
(millions), infer_gmacs, infer_macts (millions of activations); device and precision are only in the file's name, so the user
states them. A collection of such files has the columns model, hw, precision, img_size, batch_size, samples_per_s, step_ms,
params_m, gmacs, macts.

One batch size per model, a mean, no p99 and no memory: the size of the weights is taken where the user does not state more.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from coe.cost.accelerators import Accelerator, Precision
from coe.cost.gpu_time import Work
from coe.cost.sources.table import PriceRow, finite, rows
from coe.errors import InvalidInput, Problem
from coe.members.profiling.importers.estimates import published_work
from coe.members.profiling.importers.options import ProfileOptions, ProfileReading, Timed, member_name

PUBLISHED = {
    "img_size": "infer_img_size",
    "batch_size": "infer_batch_size",
    "samples_per_s": "infer_samples_per_sec",
    "step_ms": "infer_step_time",
    "params_m": "param_count",
    "gmacs": "infer_gmacs",
    "macts": "infer_macts",
}
PRECISIONS: dict[str, Precision] = {"amp": "fp16", "fp16": "fp16", "bf16": "fp16", "fp32": "fp32", "float32": "fp32"}
BYTES = {"fp32": 4, "fp16": 2, "int8": 1}


@dataclass(frozen=True)
class TimmRow:
    """One row of either kind of table; figures that it lacks are None."""

    line: PriceRow
    model: str
    accelerator: str
    precision: Precision
    img_size: float
    batch_size: float
    samples_per_s: float
    params_m: float | None
    gmacs: float | None
    macts: float | None


def rows_of(path: Path, asked: ProfileOptions, problems: list[Problem] | None = None) -> Iterator[TimmRow]:
    """The well-formed rows of the models asked for; errors in their other rows are added to `problems`."""
    found: list[Problem] = [] if problems is None else problems
    columns: dict[str, str] = {}
    for line in rows(path, ("model",), found, "a timm benchmark"):
        if not columns:
            columns = _columns(line)
        if not (asked.keeps_line(line) and asked.keeps_member(line.text("model"))):
            continue
        called = line.text("hw") or asked.accelerator
        precision = PRECISIONS.get(line.text("precision")) if "precision" in line.cells else asked.precision
        if called is None:
            rule = "does not state which device it was measured on"
            raise InvalidInput(Problem(str(path), rule, remedy="pass --accelerator, e.g. --accelerator RTX-3090"))
        if precision is None:
            remedy = "pass --precision fp16 (amp) or fp32"
            raise InvalidInput(Problem(str(path), "does not state at which precision it was measured", remedy=remedy))
        size, batch = line.whole(columns["img_size"], least=1), line.whole(columns["batch_size"], least=1)
        rate, step = line.number(columns["samples_per_s"], above=True), line.number(columns["step_ms"], above=True)
        if finite(size, batch, rate, step):
            rest = [_millions(line, columns[c]) for c in ("params_m", "gmacs", "macts")]
            yield TimmRow(line, line.text("model"), called, precision, size, batch, rate, *rest)


def _columns(line: PriceRow) -> dict[str, str]:
    names = PUBLISHED if "infer_samples_per_sec" in line.cells else {c: c for c in PUBLISHED}
    lacking = [n for n in names.values() if n not in line.cells]
    if lacking:
        rule = f"is not a timm benchmark: it is missing the columns {', '.join(lacking)}"
        raise InvalidInput(Problem(f"{line.path}:1", rule, remedy=f"its columns are: {', '.join(line.cells)}"))
    return names


def _millions(line: PriceRow, column: str) -> float | None:
    """A figure that may be missing, and that the files write as ``1,014.45``."""
    line.cells[column] = line.text(column).replace(",", "")
    return line.optional(column, above=True)


def work_of(row: TimmRow) -> Work | None:
    """The model's operations per image; None where the table lacks them."""
    if row.gmacs is None or row.macts is None or row.params_m is None:
        return None
    return published_work(2e9 * row.gmacs, 1e6 * row.macts, 1e6 * row.params_m)


def read(path: Path, asked: ProfileOptions) -> ProfileReading:
    """One timing per model, image size and device."""
    reading = ProfileReading(asked.source_of("timm benchmark", path), asked.date(path))
    reading.memory_note = "memory is that of the weights alone"
    found = []
    for row in rows_of(path, asked, reading.unusable):
        device = asked.device(row.accelerator if "hw" in row.line.cells else None, f"{row.line.where}: hw")
        if isinstance(device, Accelerator):
            found.append((row, device))
        elif device is not None:
            reading.unusable.append(device)
    sizes: dict[str, set[float]] = defaultdict(set)
    for row, _ in found:
        sizes[row.model].add(row.img_size)
    for row, device in found:
        alone = len(sizes[row.model]) == 1
        member = member_name(row.model if alone else f"{row.model}-{row.img_size:g}px")
        _add(reading, row, device.name, member)
    return reading


def _add(reading: ProfileReading, row: TimmRow, device_name: str, member: str) -> None:
    seconds = row.batch_size / row.samples_per_s
    shown = ("precision", "layout", "torch", "cuda", "compile")
    reading.timed.append(
        Timed(
            where=row.line.where,
            member=member,
            accelerator=device_name,
            batch_size=int(row.batch_size),
            p50_s=seconds,
            conditions=" ".join(row.line.text(c) for c in shown if row.line.text(c)),
            precision=row.line.text("precision") or row.precision,
            engine="compile" if row.line.text("compile") == "1" or "dynamo" in str(row.line.path.name) else "torch",
        )
    )
    if row.params_m is not None:
        weights = row.params_m * 1e6 * BYTES[row.precision] / 2**30
        reading.memory_gib[member] = max(weights, reading.memory_gib.get(member, 0.0))
    if (work := work_of(row)) is not None:
        reading.work[member] = work
