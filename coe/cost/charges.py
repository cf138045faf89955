"""Sums and parts of the lines of a statement."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from coe.types.billing import NODE_HOURS, BillingPeriod, Charge
from coe.types.sums import HOUR_S, Period

PeriodOf = Callable[[float], Period]
"""A division of time, such as hours or days: returns the period that contains an instant."""


def total_usd(charges: Iterable[Charge]) -> float:
    """Return the effective cost."""
    return math.fsum(charge.usd for charge in charges)


def billed_usd(charges: Iterable[Charge]) -> float:
    """Return the amount on the invoice."""
    return math.fsum(billed for _, billed, _ in (charge.costs for charge in charges))


def list_usd(charges: Iterable[Charge]) -> float:
    """Return the cost before discounts."""
    return math.fsum(listed for _, _, listed in (charge.costs for charge in charges))


def node_hours(charges: Iterable[Charge]) -> float:
    """Return the node-hours of the charges that count them."""
    return math.fsum(charge.quantity for charge in charges if charge.unit == NODE_HOURS)


def grouped[K](charges: Iterable[Charge], key: Callable[[Charge], K]) -> dict[K, list[Charge]]:
    """Group charges by a key. Any other key gives an empty list."""
    groups: dict[K, list[Charge]] = defaultdict(list)
    for charge in charges:
        groups[key(charge)].append(charge)
    return groups


def scaled(charge: Charge, share: float) -> Charge:
    """Return a share of a charge's quantity and dollars."""
    if share == 1:
        return charge

    def part(usd: float | None) -> float | None:
        return None if usd is None else share * usd

    return replace(
        charge,
        quantity=share * charge.quantity,
        usd=share * charge.usd,
        billed_usd=part(charge.billed_usd),
        list_usd=part(charge.list_usd),
        saved_usd=part(charge.saved_usd),
    )


def summed(charges: Sequence[Charge]) -> Charge:
    """Return the first charge with the dollars of all. Only node-hours are added up; other rows count as one unit."""
    hours = node_hours(charges)
    return replace(
        charges[0],
        usd=total_usd(charges),
        billed_usd=billed_usd(charges),
        list_usd=list_usd(charges),
        quantity=hours or 1.0,
        unit=NODE_HOURS if hours else "Units",
    )


def merged(charges: Iterable[Charge]) -> list[Charge]:
    """Add up the charges that differ only in their amounts."""
    alike = grouped(charges, lambda charge: replace(charge, usd=0.0, billed_usd=None, list_usd=None, quantity=1.0))
    return [summed(group) for group in alike.values()]


def hour_of(at_s: float) -> Period:
    """Return the full hour that contains an instant."""
    start_s = at_s // HOUR_S * HOUR_S
    return start_s, start_s + HOUR_S


def parts_of(charge: Charge, period_of: PeriodOf) -> list[Charge]:
    """Spread a charge evenly over the periods that it touches. Each part gets the start and end of its period."""
    parts: list[Charge] = []
    at_s = charge.start_s
    length_s = charge.end_s - charge.start_s

    while not parts or at_s < charge.end_s:
        start_s, end_s = period_of(at_s)
        share = (min(end_s, charge.end_s) - at_s) / length_s if length_s > 0 else 1.0
        parts.append(replace(scaled(charge, share), start_s=start_s, end_s=end_s))
        at_s = end_s
    return parts


def part_within(charge: Charge, period: BillingPeriod) -> Charge | None:
    """Return the part of a charge that lies in a billing period, or None if there is none."""
    if charge.end_s <= charge.start_s:
        return charge if period.includes(charge.start_s) else None

    start_s = max(charge.start_s, period.bounds[0])
    end_s = min(charge.end_s, period.bounds[1])
    if end_s <= start_s:
        return None

    share = (end_s - start_s) / (charge.end_s - charge.start_s)
    return charge if share == 1 else replace(scaled(charge, share), start_s=start_s, end_s=end_s)
