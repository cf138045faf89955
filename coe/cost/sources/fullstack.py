"""The Full Stack's tables of cloud and serverless GPUs (github.com/the-full-stack/the-full-stack-website, docs/cloud-gpus).

``cloud-gpus.csv``: Cloud, GPU Type (``A100 (80 GB)``), GPU Arch, GPUs, GPU RAM, vCPUs, RAM, On-demand, Per-GPU, Spot, Name.
``serverless-gpus.csv``: Vendor in the place of Cloud and Per-Hour in that of On-demand; billed by the second. Prices are dollars
per hour of the whole machine. The file does not say the day of its prices.
"""

from __future__ import annotations

import math
from pathlib import Path

from coe.cost import accelerators
from coe.cost.rentals import Market, Rental, slug
from coe.cost.sources.options import PriceOptions, PriceReading
from coe.cost.sources.table import PriceRow, rows
from coe.errors import Problem

SHARED = ("GPU Type", "GPUs", "GPU RAM", "vCPUs", "RAM", "Per-GPU")
_ROUNDING_USD = 0.0051
"""Tolerance for prices that are rounded to cents."""


def read(path: Path, asked: PriceOptions) -> PriceReading:
    """Offers, on demand and spot, of every cloud in the table."""
    return _read(path, asked, ("Cloud", "On-demand", "Spot", "Name"), {"on_demand": "On-demand", "spot": "Spot"})


def read_serverless(path: Path, asked: PriceOptions) -> PriceReading:
    """Offers of every vendor of the serverless table, billed by the second."""
    return _read(path, asked, ("Vendor", "Per-Hour"), {"serverless": "Per-Hour"})


def _read(path: Path, asked: PriceOptions, own: tuple[str, ...], markets: dict[Market, str]) -> PriceReading:
    reading = PriceReading(asked.source_of("The Full Stack cloud GPUs", path))
    day = asked.date(path)
    uneven: list[str] = []
    for line in rows(path, (*own, *SHARED), reading.unusable, "a Full Stack GPU table"):
        if asked.keeps_row(line.text(own[0]), "", line.text("Name") or line.text("GPU Type")):
            _add(reading, line=line, who=own[0], markets=markets, day=day, asked=asked, uneven=uneven)
    if uneven:
        reading.notes.append(
            f"in {len(uneven)} rows, the price per GPU times the GPU count differs from the instance price, which "
            f"is used; the first: {uneven[0]}"
        )
    return reading


def _add(
    reading: PriceReading,
    line: PriceRow,
    who: str,
    markets: dict[Market, str],
    day: str,
    asked: PriceOptions,
    uneven: list[str],
) -> None:
    count = line.whole("GPUs", least=1)
    vcpus, memory = line.optional("vCPUs", above=True), line.optional("RAM", above=True)
    prices = {market: line.optional(column, above=True) for market, column in markets.items()}
    per_gpu, all_gpus = line.optional("Per-GPU", above=True), line.optional("GPU RAM", above=True)
    if math.isnan(count):
        return
    called = line.text("GPU Type")
    # the name has the memory of one; the column GPU RAM is that of all in some rows and of one in others
    found = accelerators.find(called) or accelerators.find(called, None if all_gpus is None else all_gpus / count)
    main = next(iter(markets))
    usd = prices[main]
    if found is None:
        problem = accelerators.unknown(called, all_gpus and all_gpus / count, f"{line.where}: GPU Type")
        reading.unknown(problem, called, asked)
        return
    if asked.accelerators and found.name.upper() not in {a.upper() for a in asked.accelerators}:
        return
    if vcpus is None or memory is None:
        rule = "does not give the vCPUs and memory of the instance"
        reading.unusable.append(Problem(line.where, rule))
        return
    if all(p is None for p in prices.values()):
        reading.unusable.append(Problem(f"{line.where}: {markets[main]}", "has no instance price"))
        return
    if usd is not None and per_gpu is not None and abs(usd - per_gpu * count) > _ROUNDING_USD * (count + 1):
        uneven.append(f"{line.where}: {count:g} x ${per_gpu:g} versus ${usd:g}")
    provider = line.text(who)
    instance = line.text("Name") or f"{slug(provider).lower()}-{count:g}x{found.name}"
    for market, price in prices.items():
        if price is None:
            continue
        rental = Rental(
            line.where,
            provider=provider,
            instance=instance,
            accelerator=found.name,
            count=int(count),
            accelerator_memory_gib=found.memory_gib,
            vcpus=vcpus,
            memory_gib=memory,
            usd_per_hour=price,
            market=market,
            region="",
            zone="",
            date=day,
        )
        if asked.keeps(rental):
            reading.rentals.append(rental)
