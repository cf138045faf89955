"""Reads a CSV table of cloud instances with their GPUs, on-demand and spot prices, and dates.

`gpu_mem_gib` is the memory of one GPU, and prices are for the whole instance. `spot_usd_per_h` may be empty. Rows whose
`as_of` is not a date use the date that the user states.
"""

from __future__ import annotations

import math
import re
from pathlib import Path

from coe.cost import accelerators
from coe.cost.rentals import Market, Rental, cpu_name
from coe.cost.sources.options import PriceOptions, PriceReading
from coe.cost.sources.table import PriceRow, rows
from coe.errors import Problem

COLUMNS = (
    "provider", "region", "instance_type", "gpu", "gpu_count", "gpu_mem_gib", "vcpus", "mem_gib", "usd_per_h",
    "spot_usd_per_h", "as_of",
)  # fmt: skip


def read(path: Path, options: PriceOptions) -> PriceReading:
    """Offers, on demand and spot, of every provider in the table."""
    reading = PriceReading(options.source_of("cloud price table", path))
    for line in rows(path, COLUMNS, reading.unusable, "a table of cloud machines"):
        if options.keeps_row(line.text("provider"), line.text("region"), line.text("instance_type")):
            _add(reading, line, options)
    return reading


def _add(reading: PriceReading, line: PriceRow, options: PriceOptions) -> None:
    vcpus, memory = line.number("vcpus", above=True), line.number("mem_gib", above=True)
    count = line.number("gpu_count")
    prices: dict[Market, float | None] = {
        "on_demand": line.number("usd_per_h", above=True),
        "spot": line.optional("spot_usd_per_h", above=True),
    }
    each, gpu, instance = line.optional("gpu_mem_gib", above=True), line.text("gpu"), line.text("instance_type")
    if bool(gpu) != bool(count):
        line.complain("gpu", "must name a GPU exactly where gpu_count is not 0", f"'{gpu}' and {count:g}")
    if any(math.isnan(x) for x in (vcpus, memory, count, prices["on_demand"] or 0.0)) or bool(gpu) != bool(count):
        return
    day = line.text("as_of")
    if not re.fullmatch(r"\d{4}-\d{2}-\d{2}", day):
        if options.day is None:
            remedy = "give --date for rows without a day"
            reading.unusable.append(Problem(f"{line.where}: as_of", "must be a day, YYYY-MM-DD", f"'{day}'", remedy))
            return
        day = options.date(line.path)
        note = f"rows whose as_of is not written as YYYY-MM-DD are dated {day}"
        if note not in reading.notes:
            reading.notes.append(note)
    name, memory_each = cpu_name(instance), 0.0
    if gpu:
        found = accelerators.find(gpu, each)
        if found is None:
            reading.unknown(accelerators.unknown(gpu, each, f"{line.where}: gpu"), gpu, options)
            return
        if count != int(count):
            if not options.accelerators or found.name in options.accelerators:
                rule = "is a share of an accelerator, which no offer of ours can be"
                reading.unusable.append(Problem(f"{line.where}: gpu_count", rule, f"{count:g} {found.name}"))
            return
        name, memory_each = found.name, found.memory_gib
    for market, usd in prices.items():
        if usd is None:
            continue
        rental = Rental(
            line.where,
            provider=line.text("provider"),
            instance=instance,
            accelerator=name,
            count=int(count),
            accelerator_memory_gib=memory_each,
            vcpus=vcpus,
            memory_gib=memory,
            usd_per_hour=usd,
            market=market,
            region=line.text("region"),
            zone="",
            date=day,
        )
        if options.keeps(rental):
            reading.rentals.append(rental)
