"""Paid capacity: reserved and owned nodes that are on the invoice whether or not a plan uses them.

Their price is a constant in the cost of every plan and of its baseline, so they fill before anything is rented.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from coe.io.storage.migrations.plans import idle_node_type
from coe.types import CostLine, Offer, Plan
from coe.types.hardware import ALWAYS_PAID

RESERVED_SUFFIX = "-reserved"
IDLE_UNIT = "idle node-h"


def may_be_paid(offer: Offer) -> bool:
    """Return whether an offer is a known number of reserved or owned nodes, and does not set `paid`."""
    return offer.paid is None and offer.market in ALWAYS_PAID and bool(offer.quota)


def named_by_market(offers: Sequence[Offer]) -> list[Offer]:
    """Rename each reservation whose instance type is also listed on demand, as in ``g6.xlarge-reserved``.

    Such a reservation is paid by default if it has a quota.
    """
    on_demand = {(offer.node_type, offer.region) for offer in offers if offer.market == "on_demand"}

    def renamed(offer: Offer) -> Offer:
        if offer.market != "reserved" or (offer.node_type, offer.region) not in on_demand:
            return offer

        changes = {
            "node_type": offer.node_type + RESERVED_SUFFIX,
            "instance_type": offer.instance_type or offer.node_type,
            "paid": True if may_be_paid(offer) else offer.paid,
        }
        return offer.model_copy(update=changes)

    return list(map(renamed, offers))


def paid_usd_per_hour(offers: Iterable[Offer]) -> float:
    """Return the price of all paid nodes."""
    return sum((offer.quota or 0) * offer.usd_per_hour for offer in offers if offer.paid)


def idle_lines(offers: Iterable[Offer], nodes: Mapping[str, int]) -> tuple[CostLine, ...]:
    """Return the hourly cost lines of the paid nodes that are not among `nodes`."""
    lines = []
    for offer in offers:
        idle = (offer.quota or 0) - nodes.get(offer.node_type, 0)
        if offer.paid and idle > 0:
            name = f"paid, unused: {offer.node_type}"
            usd = offer.usd_per_hour
            lines.append(
                CostLine(
                    name=name,
                    quantity=idle,
                    unit=IDLE_UNIT,
                    unit_price_usd=usd,
                    usd=idle * usd,
                    idle_node_type=offer.node_type,
                )
            )
    return tuple(lines)


def idle_nodes(plan: Plan) -> dict[str, int]:
    """Return the paid nodes that a plan does not use, by instance type."""
    lines = (line for line in plan.allocation_lines if line.unit == IDLE_UNIT)
    return {idle_node_type(line): round(line.quantity) for line in lines}


def idle_usd_per_hour(plan: Plan) -> float:
    """Return the price of `idle_nodes`, which is part of the plan's allocation cost."""
    return sum(line.usd for line in plan.allocation_lines if line.unit == IDLE_UNIT)
