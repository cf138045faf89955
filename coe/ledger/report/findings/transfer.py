"""The bytes and dollars that a cascade keeps off the links between its sites."""

from __future__ import annotations

from coe.cost import formatting
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.sites import transfer_saving
from coe.ledger.report.sums.usage import Usage
from coe.types import Plan
from coe.types.base import significant
from coe.types.workloads import TransferSaving

_UNITS = ("B", "kB", "MB", "GB", "TB", "PB")


def served_transfer(plan: Plan, usage: Usage) -> TransferSaving | None:
    """Return the traffic of the calls in a window, including audits and retries, or None without links."""
    calls = {(member, node_type): totals for (_, member, node_type), totals in usage.totals.calls.items()}
    items = {p.deployment: calls[key].items for p in plan.placements if (key := (p.member, p.node_type)) in calls}
    return transfer_saving(plan, usage.answers, items)


def planned_transfer(plan: Plan) -> TransferSaving | None:
    """Return the traffic of a month at the planned load, or None without links."""
    queries = plan.mean_rate_per_s * HOURS_PER_MONTH * SECONDS_PER_HOUR
    items = {p.deployment: queries * plan.stats.calls[p.member] * p.traffic for p in plan.placements}
    return transfer_saving(plan, queries, items)


def describe_transfer(plan: Plan, transfer: TransferSaving, period: str = "") -> str:
    """Return a sentence on what crosses the links and what does not. The bytes follow from the mean size of a query."""
    sites = plan.workload.sites
    assert sites is not None

    crossed = f"Links: about {_bytes(transfer.crossed_bytes)} ({formatting.usd(transfer.crossed_usd)}){period}"
    if sites.client_link is not None:
        slo = formatting.seconds(plan.workload.latency_s)
        return f"{crossed}. Every query goes to the routers at {sites.ingress}, which leaves them {slo} of the SLO."

    difference = f"{_bytes(abs(transfer.avoided_bytes))} ({formatting.usd(abs(transfer.avoided_usd))})"
    if transfer.reduction is None:
        return f"Links: unused; {difference}{period} stay at {sites.ingress}."
    if round(transfer.reduction, 1) == 1:
        return f"{crossed}, as for sending every query."
    if transfer.reduction < 1:
        return f"{crossed}, which is {difference} more than sending every query once."

    reduction = f"{transfer.reduction:.1f} times less than sending every query"
    return f"{crossed}, {reduction}; {difference} stay at {sites.ingress}."


def _bytes(count: float) -> str:
    power = min(len(_UNITS) - 1, (len(str(round(count))) - 1) // 3)
    return f"{significant(count / 1000**power)} {_UNITS[power]}"
