"""The rule by which a cost gate, such as `coe plan --at-most`, compares a plan with an earlier one.

Gates limit rent and fees. The scheduler may accept a higher rent to save disks and addresses, so a plan that does save
them also passes if its invoice is within the limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from coe.types import Offer

_TOLERANCE = 1e-9


@dataclass(frozen=True)
class FleetCost:
    """A plan's cost at its mean load.

    Attributes:
        usd_per_hour: Rent and fees.
        nodes: Each instance type, with its mean number of nodes.
        rate_per_s: The mean load.
    """

    usd_per_hour: float
    nodes: Sequence[tuple[Offer, float]]
    rate_per_s: float


def invoice_exemption(before: FleetCost, after: FleetCost, max_increase: float) -> str:
    """Return why a plan passes although its rent per query rose by more than a fraction; empty if it does not."""
    old_charges = _charges_usd_per_hour(before, after) / before.rate_per_s
    new_charges = _charges_usd_per_hour(after, after) / after.rate_per_s
    if new_charges >= (1 - _TOLERANCE) * old_charges:
        return ""

    old_invoice = before.usd_per_hour / before.rate_per_s + old_charges
    new_invoice = after.usd_per_hour / after.rate_per_s + new_charges
    increase = new_invoice / old_invoice - 1
    if increase > max_increase + _TOLERANCE:
        return ""
    return f"within the limit: with fewer disks and addresses, the invoice per query changes by {increase:+.1%}"


def _charges_usd_per_hour(fleet: FleetCost, current: FleetCost) -> float:
    """Price a fleet's disks and addresses as the current one does, so that both have the user's own prices."""

    def kind(offer: Offer) -> tuple[object, ...]:
        return offer.provider, offer.paid, offer.part_of, offer.machine_share

    prices = {kind(offer): offer.charges_usd_per_hour for offer, _ in current.nodes}
    return sum(count * prices.get(kind(offer), offer.charges_usd_per_hour) for offer, count in fleet.nodes)
