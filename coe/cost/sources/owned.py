"""Machines that one owns, as a table; their hourly price is amortised purchase, upkeep and power.

Columns: node_type, accelerator (empty for a CPU-only machine), accelerators_per_node, vcpus, memory_gib, count, purchase_usd,
years; and where they are not zero: power_kw, usd_per_kwh, upkeep_usd_per_year, residual_usd, and available (the share of all
hours that it can be used, 1 where empty). The number of machines is the quota.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from coe.cost import accelerators
from coe.cost.rentals import checked, cpu_name
from coe.cost.sources.options import PriceOptions, PriceReading
from coe.cost.sources.plain import rental
from coe.cost.sources.table import PriceRow, finite, rows
from coe.errors import InvalidInput, Problem
from coe.types import Offer

COLUMNS = (
    "node_type", "accelerator", "accelerators_per_node", "vcpus", "memory_gib", "count", "purchase_usd", "years"
)  # fmt: skip

HOURS_PER_YEAR = 8766
"""365.25 days."""


def read(path: Path, asked: PriceOptions) -> PriceReading:
    """One offer per kind of machine; its market is ``owned``."""
    reading = PriceReading(asked.source_of("own machines, amortised", path))
    day = asked.date(path)
    for line in rows(path, COLUMNS, reading.unusable, "a table of owned hardware"):
        offer = _offer(reading, line, day)
        if offer is not None and asked.keeps_row("", "", offer.node_type) and asked.keeps(rental(offer)):
            reading.offers.append(offer)
    return reading


def _offer(reading: PriceReading, line: PriceRow, day: str) -> Offer | None:
    called = line.text("accelerator")
    found = accelerators.find(called) if called else None
    if called and found is None:
        reading.unusable.append(accelerators.unknown(called, None, f"{line.where}: accelerator"))
        return None
    devices, count = line.whole("accelerators_per_node"), line.whole("count", least=1)
    vcpus, memory = line.number("vcpus", above=True), line.number("memory_gib", above=True)
    bought, years = line.number("purchase_usd"), line.number("years", above=True)
    if bool(called) != bool(devices):
        line.complain("accelerator", "must be set if and only if accelerators_per_node is not 0", f"'{called}'")
        return None
    if not finite(devices, count, vcpus, memory, bought, years):
        return None
    extra = {
        name: line.optional(name) or 0.0 for name in ("power_kw", "usd_per_kwh", "upkeep_usd_per_year", "residual_usd")
    }
    available = line.optional("available", above=True)
    try:
        usd = owned_usd_per_hour(bought, years, **extra, available=1.0 if available is None else available)
    except InvalidInput as error:
        reading.unusable += [Problem(f"{line.where}: {p.where}", p.rule, p.found, p.remedy) for p in error.problems]
        return None
    build = partial(
        Offer,
        node_type=line.text("node_type"),
        accelerator=found.name if found else cpu_name(line.text("node_type")),
        accelerators_per_node=int(devices),
        accelerator_memory_gib=found.memory_gib if found else 0.0,
        vcpus=vcpus,
        memory_gib=memory,
        usd_per_hour=usd,
        market="owned",
        quota=int(count),
        source=reading.source,
        date=day,
    )
    return checked(build, line.where, reading.unusable)


def owned_usd_per_hour(
    purchase_usd: float,
    years: float,
    power_kw: float = 0.0,
    usd_per_kwh: float = 0.0,
    upkeep_usd_per_year: float = 0.0,
    residual_usd: float = 0.0,
    available: float = 1.0,
) -> float:
    """Dollars per hour of a machine bought for `purchase_usd` and sold for `residual_usd` after `years`.

    Owned hardware is billed whether it works or not, as rented hardware is; so power counts at the average draw that the
    owner states, and the price is per hour of the calendar unless only part of the hours can be used.

    Straight-line depreciation plus upkeep, spread over the `available` share of all hours, plus `power_kw` (machine and
    cooling) at `usd_per_kwh`. Raises `InvalidInput` naming every figure that makes no sense.
    """
    rules = (
        ("purchase_usd", purchase_usd, purchase_usd >= 0, "must be >= 0"),
        ("years", years, years > 0, "must be > 0"),
        ("power_kw", power_kw, power_kw >= 0, "must be >= 0"),
        ("usd_per_kwh", usd_per_kwh, usd_per_kwh >= 0, "must be >= 0"),
        ("upkeep_usd_per_year", upkeep_usd_per_year, upkeep_usd_per_year >= 0, "must be >= 0"),
        ("residual_usd", residual_usd, 0 <= residual_usd <= purchase_usd, "must be between 0 and purchase_usd"),
        ("available", available, 0 < available <= 1, "must be in (0, 1]"),
    )
    problems = [Problem(name, rule, f"{value:g}") for name, value, holds, rule in rules if not holds]
    if problems:
        raise InvalidInput(problems)
    yearly = (purchase_usd - residual_usd) / years + upkeep_usd_per_year
    return yearly / (HOURS_PER_YEAR * available) + power_kw * usd_per_kwh
