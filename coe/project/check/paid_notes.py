"""The lines of `coe check` on reserved and owned nodes that are paid for whether or not the plan uses them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import dollars
from coe.cost.paid_capacity import idle_nodes, idle_usd_per_hour, may_be_paid
from coe.types import Offer, Plan
from coe.types.hardware import ALWAYS_PAID
from coe.types.notes import Note


def paid_capacity_line(plan: Plan) -> str:
    """State the part of the invoice that is paid in any case, and name its idle nodes. Empty if there is none."""
    idle_usd = HOURS_PER_MONTH * idle_usd_per_hour(plan)
    used = [nodes for nodes in plan.nodes if plan.offer(nodes.node_type).paid]
    paid_usd = idle_usd + HOURS_PER_MONTH * sum(nodes.count * nodes.usd_per_hour for nodes in used)
    if not paid_usd:
        return ""

    line = f"Paid in any case: {dollars(paid_usd)} a month of each cost, for reserved or owned nodes."
    if idle := idle_nodes(plan):
        names = ", ".join(f"{count} x {node_type}" for node_type, count in idle.items())
        line += f" Idle: {names} ({dollars(idle_usd)})."
    return f"{line} If they are only on offer, write `paid: false` in their entries in `machines`."


def paid_key_notes(plan: Plan, offers: Sequence[Offer]) -> Iterator[Note]:
    """Point to the keys `quota` and `paid` for reserved or owned nodes that the costs may leave out."""
    counts = {nodes.node_type: nodes.count for nodes in plan.nodes}
    rents_nodes = any(nodes.market in ("on_demand", "spot") for nodes in plan.nodes)

    uncounted = [
        offer for offer in offers if offer.market in ALWAYS_PAID and offer.quota is None and offer.paid is None
    ]
    if rents_nodes and uncounted:
        yield Note(
            "paid_nodes_uncounted",
            f"{_names(uncounted)}: priced only if used. If you already pay for such nodes, give their number in "
            "`machines`, as in `quota: 1, paid: true`, and they fill first. Otherwise, add `paid: false`.",
        )

    spare = [offer for offer in offers if may_be_paid(offer) and counts.get(offer.node_type) != offer.quota]
    if spare and rents_nodes:
        hourly_usd = sum(((offer.quota or 0) - counts.get(offer.node_type, 0)) * offer.usd_per_hour for offer in spare)
        yield Note(
            "paid_nodes_idle",
            f"The plan rents nodes while {_names(spare)} stays idle, and the costs leave out those "
            f"{dollars(HOURS_PER_MONTH * hourly_usd)} a month. If you already pay for it, add `paid: true` to its "
            "entry in `machines`, and it fills first. Otherwise, add `paid: false`.",
        )
    elif spare:
        yield Note(
            "spare_paid_nodes",
            f"The costs leave out the unused nodes of {_names(spare)}. To compare whole invoices, add `paid: true` to "
            "their entries in `machines`.",
        )


def _names(offers: Sequence[Offer]) -> str:
    return ", ".join(dict.fromkeys(offer.part_of or offer.node_type for offer in offers))
