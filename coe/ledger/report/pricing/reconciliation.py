"""Matches the node-hours in a billing export with those in the ledger.

The two are compared hour by hour, or over a row's whole period if the export is coarser. Each node-hour ends up in one
of three places: in both sources, only in the ledger, or only in the export. Metered time is matched before assumed
time, and the same instance type before a substitute.

Some exports state no usage, and a gateway's ledger has only its rent. The sides are then compared by their list
costs. A lower cost may be a lower price, so it never makes the ledger's hours count a second time.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from coe.cost.charges import PeriodOf, grouped, hour_of, list_usd, node_hours, parts_of, scaled, summed
from coe.cost.instance_types import has_gpus
from coe.types.billing import NODE_HOURS, Charge
from coe.types.sums import HOUR_S, Period

ROUNDING_HOURS = 1e-3
"""Exports round their usage, so smaller differences within one period are ignored."""
PRICE_TOLERANCE = 0.25
"""A list cost that is higher by at most this share stands for the same node-hours, since prices vary by region."""


class Payment(NamedTuple):
    """The part of an export's rows that pays for a share of an entry of the ledger."""

    share: float
    charge: Charge


@dataclass
class Entry:
    """One instance type's usage in one period, according to one source.

    Attributes:
        charges: The ledger's rent, or the export's rows with one charge for each pricing and account.
        hours: Its node-hours.
        is_counted: Whether the source states them. Otherwise they are estimated from the list cost.
        unmatched: The share that the other source lacks.
        payments: For an entry of the ledger, what the export has for the rest.
    """

    charges: list[Charge]
    hours: float
    is_counted: bool
    unmatched: float = 1.0
    payments: list[Payment] = field(default_factory=list)

    @property
    def first(self) -> Charge:
        """A charge with the period, the provider, the region and the instance type of all."""
        return self.charges[0]


class Reconciliation(NamedTuple):
    """The entries of both sources, after matching."""

    ledger: list[Entry]
    export: list[Entry]


class _Rule(NamedTuple):
    """Entries match if they have the same key. A key of None matches nothing."""

    of_ledger: Callable[[Charge], Hashable | None]
    of_export: Callable[[Charge], Hashable | None]


def reconcile(usage: Sequence[Charge], rows: Sequence[Charge]) -> Reconciliation:
    """Match the ledger's node time with an export's.

    Args:
        usage: The ledger's rent by hour and instance type. Assumed time has the source ``estimate``.
        rows: The export's rows for instances.
    """
    period_of = _periods_of(rows)
    parts = [part for row in rows for part in parts_of(row, period_of)]
    by_type = grouped(parts, lambda part: (part.start_s, part.provider, part.region, part.machine))

    usd_per_hour = _list_price(rows) or _list_price(usage)
    ledger = [_entry([charge], usd_per_hour) for charge in usage]
    export = [_entry(_by_pricing(group), usd_per_hour) for group in by_type.values()]

    by_period: dict[Period, Reconciliation] = defaultdict(lambda: Reconciliation([], []))
    for entry in ledger:
        by_period[period_of(entry.first.start_s)].ledger.append(entry)
    for entry in export:
        by_period[period_of(entry.first.start_s)].export.append(entry)

    rules = list(_rules(usage))
    for entries in by_period.values():
        for source in ("ledger", "estimate"):
            candidates = [entry for entry in entries.ledger if entry.first.source == source]
            for rule in rules:
                _apply(rule, candidates, entries.export)
    return Reconciliation(ledger, export)


def _rules(usage: Sequence[Charge]) -> Iterator[_Rule]:
    """Yield the rules from the strictest to the loosest. Each one gets what the earlier ones have left."""
    recorded_types = {charge.machine for charge in usage}

    def type_and_region(charge: Charge) -> Hashable | None:
        return (charge.machine, charge.region) if charge.machine else None

    def instance_type(charge: Charge) -> Hashable | None:
        return charge.machine or None

    yield _Rule(type_and_region, type_and_region)
    yield _Rule(instance_type, instance_type)

    # A node pool may supply another type than the planned one, but not a CPU node for a GPU node.
    def hardware(charge: Charge) -> Hashable:
        return charge.provider, has_gpus(charge.provider, charge.machine)

    yield _Rule(hardware, lambda row: hardware(row) if row.machine and row.machine not in recorded_types else None)

    # Some exports name no instance types.
    def place(charge: Charge) -> Hashable:
        return charge.provider, charge.region

    yield _Rule(place, lambda row: None if row.machine else place(row))
    yield _Rule(lambda charge: charge.provider, lambda row: None if row.machine else row.provider)

    # Neither do a gateway's ledger, and a plan whose nodes the user has described.
    if not any(charge.provider for charge in usage):
        yield _Rule(lambda _: "any", lambda row: None if row.machine and row.machine in recorded_types else "any")


def _apply(rule: _Rule, ledger: Sequence[Entry], export: Sequence[Entry]) -> None:
    groups: dict[Hashable, list[Entry]] = defaultdict(list)
    for entry in export:
        if entry.unmatched and (key := rule.of_export(entry.first)) is not None:
            groups[key].append(entry)

    for key, billed in groups.items():
        if recorded := [entry for entry in ledger if entry.unmatched and rule.of_ledger(entry.first) == key]:
            _match(recorded, billed)


def _match(recorded: Sequence[Entry], billed: Sequence[Entry]) -> None:
    """Match as much of two groups as the smaller one has, and divide the export's dollars by the ledger's rent."""
    ratio = _ratio(recorded, billed)
    if ratio is None:
        return

    paid = [scaled(charge, entry.unmatched * min(1.0, 1 / ratio)) for entry in billed for charge in entry.charges]
    paid_shares = _shares([list_usd([charge]) for charge in paid])
    rent_shares = _shares([entry.unmatched * entry.first.usd for entry in recorded])

    for entry, rent_share in zip(recorded, rent_shares, strict=True):
        matched = entry.unmatched * min(1.0, ratio)
        entry.unmatched -= matched
        for charge, paid_share in zip(paid, paid_shares, strict=True):
            entry.payments.append(Payment(matched * paid_share, scaled(charge, rent_share)))

    for entry in billed:
        entry.unmatched *= 1 - min(1.0, 1 / ratio)


def _ratio(recorded: Sequence[Entry], billed: Sequence[Entry]) -> float | None:
    """Return the export's unmatched usage as a multiple of the ledger's, or None if one of them has none."""
    if all(entry.is_counted for entry in (*recorded, *billed)):
        in_ledger, in_export = (sum(entry.unmatched * entry.hours for entry in side) for side in (recorded, billed))
        is_equal = abs(in_export - in_ledger) <= ROUNDING_HOURS
    else:
        in_ledger, in_export = (sum(e.unmatched * list_usd(e.charges) for e in side) for side in (recorded, billed))
        is_equal = in_export <= (1 + PRICE_TOLERANCE) * in_ledger

    if min(in_ledger, in_export) <= 0:
        return None
    return 1.0 if is_equal else in_export / in_ledger


def _shares(weights: Sequence[float]) -> list[float]:
    total = sum(weights)
    return [weight / total if total > 0 else 1 / len(weights) for weight in weights]


# --- Entries ---


def _entry(charges: list[Charge], usd_per_hour: float) -> Entry:
    """Return an entry. Hours that are not stated are estimated at this list price, or else as those of one node."""
    if (hours := node_hours(charges)) > 0:
        return Entry(charges, hours, is_counted=True)

    listed_usd = max(0.0, list_usd(charges))
    if usd_per_hour or not listed_usd:
        return Entry(charges, listed_usd / (usd_per_hour or 1.0), is_counted=False)
    return Entry(charges, (charges[0].end_s - charges[0].start_s) / HOUR_S, is_counted=False)


def _by_pricing(rows: Sequence[Charge]) -> list[Charge]:
    groups = grouped(rows, lambda row: (row.pricing, row.account))
    return [summed(group) for group in groups.values()]


def _list_price(charges: Sequence[Charge]) -> float:
    """Return the mean list price of a node-hour, or 0 if the charges count no hours."""
    counted_types = {charge.machine for charge in charges if charge.unit == NODE_HOURS}
    hours = node_hours(charges)
    return list_usd(charge for charge in charges if charge.machine in counted_types) / hours if hours > 0 else 0.0


def _periods_of(rows: Sequence[Charge]) -> PeriodOf:
    """Return the finest division into full hours that cuts through no row of usage. Discounts are spread over it."""
    joined_s: set[float] = set()
    for start_s, end_s in {(row.start_s, row.end_s) for row in rows if list_usd([row]) > 0}:
        _, first_edge_s = hour_of(start_s)
        joined_s.update(range(int(first_edge_s), math.ceil(end_s), int(HOUR_S)))

    @cache
    def around(hour: Period) -> Period:
        start_s, end_s = hour
        while start_s in joined_s:
            start_s -= HOUR_S
        while end_s in joined_s:
            end_s += HOUR_S
        return start_s, end_s

    return lambda at_s: around(hour_of(at_s))
