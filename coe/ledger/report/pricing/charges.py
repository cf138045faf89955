"""The lines of a statement at the plan's prices.

`coe.ledger.report.pricing.as_paid` then gives them the dollars of a billing export, and
`coe.ledger.report.pricing.chargeback` divides them among the teams.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from coe.cost.catalog import discount_of
from coe.ledger.report.pricing.bill import Bill, other_lines
from coe.ledger.report.types import CloudLine
from coe.types import Offer, Plan
from coe.types.billing import KINDS, NODE_HOURS, Charge, Pricing
from coe.types.sums import HOUR_S, Period

MIN_ASSUMED_HOURS = 1 / 60
"""Shorter gaps in a period's node time, as around a router's start, count as metered."""
_PRICING: dict[str, Pricing] = {"spot": "spot", "reserved": "committed"}


def service_charges(
    plan: Plan, bill: Bill, period: Period, cloud_lines: Sequence[CloudLine] = (), *, is_estimate: bool = False
) -> Iterator[Charge]:
    """Yield the lines of a bill.

    Args:
        plan: The served plan.
        bill: Its bill in the period.
        period: The period that the lines are booked in.
        cloud_lines: The cloud's other charges.
        is_estimate: Whether the plan's nodes were not really rented.
    """
    start_s, end_s = period
    charge = partial(Charge, start_s=start_s, end_s=end_s)

    def rent(node_type: str, description: str, usd: float, hours: float) -> Charge:
        line = _rent(plan.offer(node_type), period, usd, hours)
        return replace(line, description=description, source="estimate" if is_estimate else line.source)

    providers = {p.member: plan.api(p.api).provider for p in plan.placements if p.api is not None}
    for row in bill.calls:
        tier = row.tier + 1
        if node_hours := row.device_s / HOUR_S / plan.offer(row.node_type).devices_per_node:
            busy = rent(row.node_type, f"tier {tier}: {row.member} on {row.node_type}", row.usd, node_hours)
            yield replace(busy, tier=tier, model=row.member, use="calls")

        if row.usd_fees:
            yield charge(
                kind="fees",
                description=f"tier {tier}: fees of {row.member}",
                usd=row.usd_fees,
                quantity=row.items,
                unit="Requests",
                provider=providers.get(row.member, ""),
                tier=tier,
                model=row.member,
                use="calls",
            )

    for node in bill.nodes:
        for line in other_lines(node):
            units_per_node = 1 if line.unit == "node-h" else node.devices_per_node
            unused = rent(node.node_type, line.name, line.usd, line.quantity / units_per_node)
            yield replace(unused, use="idle" if line.name.startswith("idle") else "")

    for line in bill.idle_servers:
        yield charge(kind="fees", description=line.name, usd=line.usd, provider="own", use="idle")

    for other in cloud_lines:
        if other.usd:
            beside_router = rent(plan.router.node_type, f"{KINDS[other.kind]}, {other.source}", other.usd, other.hours)
            yield replace(
                beside_router, kind=other.kind, source="estimate", pricing="on demand", machine="", list_usd=None
            )


def node_usage(plan: Plan, bill: Bill, period: Period) -> Iterator[Charge]:
    """Yield the rent of each instance type in a bill. Time without records is separate, and marked as an estimate."""
    for node in bill.nodes:
        offer = plan.offer(node.node_type)
        if offer.market == "simulated":
            continue

        assumed_hours = node.unmetered_node_hours if node.unmetered_node_hours >= MIN_ASSUMED_HOURS else 0.0
        metered_hours = node.node_hours - assumed_hours

        if metered_hours > 0:
            yield _rent(offer, period, metered_hours * node.usd_per_hour, metered_hours)
        if assumed_hours:
            yield replace(_rent(offer, period, assumed_hours * node.usd_per_hour, assumed_hours), source="estimate")


def saving_charge(baseline: str, saved_usd: float, period: Period) -> Charge:
    """Return the line that states a period's saving. It costs nothing."""
    start_s, end_s = period
    return Charge(
        start_s=start_s,
        end_s=end_s,
        kind="savings",
        description=f"saved against {baseline}",
        usd=0.0,
        saved_usd=saved_usd,
        source="estimate",
    )


def _rent(offer: Offer, period: Period, usd: float, hours: float) -> Charge:
    start_s, end_s = period
    discount = discount_of(offer)
    return Charge(
        start_s=start_s,
        end_s=end_s,
        kind="machines",
        description="",
        usd=usd,
        list_usd=usd / (1 - discount) if discount else None,
        quantity=offer.machine_share * hours,
        unit=NODE_HOURS,
        source="estimate" if offer.market == "simulated" else "ledger",
        pricing=_PRICING.get(offer.market, "on demand"),
        provider=(offer.provider or "").lower(),
        region=offer.region,
        machine=offer.instance_type or offer.node_type,
    )
