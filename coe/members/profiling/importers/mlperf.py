"""Reads a CSV table of MLPerf Inference results, with one row per submission, benchmark and scenario.

Offline results give the throughput at an unpublished batch size, which the user must state. SingleStream results give
the latency of one item. Server and MultiStream results include queueing, so they are skipped.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from coe.cost.sources.table import PriceRow, finite, rows
from coe.errors import Problem
from coe.members.profiling.importers.options import ProfileOptions, ProfileReading, Timed, member_name

COLUMNS = ("accelerator", "n_accel", "benchmark", "scenario", "samples_per_s_per_accel", "p50_ms", "p99_ms")


def read(path: Path, options: ProfileOptions) -> ProfileReading:
    """Return the timings in the table, by benchmark and accelerator."""
    reading = ProfileReading(options.source_of("MLPerf Inference results", path), options.date(path))
    skipped: Counter[str] = Counter()

    for line in rows(path, COLUMNS, reading.unusable, "a table of MLPerf results"):
        if not options.keeps_line(line) or not options.keeps_member(line.text("benchmark")):
            continue

        scenario = line.text("scenario").lower()
        if scenario == "singlestream" or (scenario == "offline" and options.batch_sizes):
            _add_timing(reading, line, options, is_offline=scenario == "offline")
        else:
            skipped["offline (pass --batch-size)" if scenario == "offline" else scenario] += 1

    if skipped:
        reading.notes.append("rows skipped: " + "; ".join(f"{count} {why}" for why, count in skipped.most_common()))
    return reading


def _add_timing(reading: ProfileReading, line: PriceRow, options: ProfileOptions, *, is_offline: bool) -> None:
    device = reading.device(options, line.text("accelerator"), f"{line.where}: accelerator")
    if device is None:
        return

    member = member_name(line.text("benchmark"))
    system = f"{line.text('submitter')} {line.text('system')}".strip()

    if is_offline:
        batch_size = options.batch_sizes[0]
        items_per_s = line.number("samples_per_s_per_accel", above=True)
        if finite(items_per_s):
            batch_s = batch_size / items_per_s
            reading.timed.append(Timed(line.where, member, device.name, batch_size, batch_s, conditions=system))
        return

    p50_ms = line.number("p50_ms", above=True)
    p99_ms = line.number("p99_ms", above=True)
    if not finite(p50_ms, p99_ms):
        return

    if line.number("n_accel") > 1:
        rule = "is the latency of one item on several accelerators at once"
        reading.unusable.append(Problem(f"{line.where}: n_accel", rule, line.text("n_accel")))
    else:
        reading.timed.append(Timed(line.where, member, device.name, 1, p50_ms / 1000, p99_ms / 1000, conditions=system))
