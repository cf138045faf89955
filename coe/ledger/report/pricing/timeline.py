"""The load, the nodes and the cost of an autoscaled service, by the hour and by the minute."""

from __future__ import annotations

from coe.cost.fees import deployment_placements, replica_usd_per_hour, servers_usd_per_hour
from coe.cost.machines import MODELS_HERE
from coe.ledger.report.pricing.bill import per_1k
from coe.ledger.report.sums.activity import Activity, Slot, Slots
from coe.ledger.report.sums.running_totals import PLOTTED_HOURS
from coe.ledger.report.types import Interval, NodeStartup, Timeline
from coe.types import Plan
from coe.types.loads import Month
from coe.types.sums import HOUR_S

MAX_MINUTES = 180
"""A longer report has only hourly figures."""
LIVE_MINUTES = 60
MIN_MINUTE_S = 15.0
"""The shortest part of a minute that is listed. In a sliver, a few queries would look like a burst."""


def is_autoscaled(plan: Plan) -> bool:
    """Return whether a served plan's nodes follow the load. They do not if one machine stands in for them."""
    return plan.month is not None and plan.month.is_autoscaled and not is_stand_in(plan)


def is_stand_in(plan: Plan) -> bool:
    """Return whether one machine stands in for a served plan's nodes."""
    return is_local(plan) or any(offer.market == "simulated" for offer in plan.offers)


def is_local(plan: Plan) -> bool:
    """Return whether this machine stands in for the planned instance types, so that the costs are estimates."""
    return any(offer.node_type.startswith(MODELS_HERE) for offer in plan.offers)


def build_timeline(plan: Plan, activity: Activity, *, is_live: bool = False) -> Timeline | None:
    """Return the timeline of a service, or None for a fixed fleet.

    Args:
        plan: The served plan.
        activity: The sums of its records.
        is_live: Whether to include only the latest hours and minutes, for the dashboard.
    """
    if plan.month is None or not is_autoscaled(plan):
        return None

    minutes: tuple[Interval, ...] = ()
    if activity.minutes is not None and (is_live or len(activity.minutes.by_start) <= MAX_MINUTES):
        intervals = _intervals(plan, activity.minutes, LIVE_MINUTES if is_live else None)
        minutes = tuple(minute for minute in intervals if minute.seconds >= MIN_MINUTE_S)

    return Timeline(
        hours=_intervals(plan, activity.hours, PLOTTED_HOURS if is_live else None),
        minutes=minutes,
        startup=_startup(plan, plan.month, activity),
    )


def _startup(plan: Plan, month: Month, activity: Activity) -> NodeStartup:
    """Estimate the rent of nodes before they joined, from the start-up times that the plan assumed."""
    gpu_start_s = month.autoscaled.gpu_start_s
    total_s = 0.0
    usd = 0.0
    replicas = {placement.api for placement in deployment_placements(plan)}
    node_starts = {name: count for name, count in activity.node_starts.items() if name not in replicas}
    for node_type, count in node_starts.items():
        offer = plan.offer(node_type)
        start_s = gpu_start_s if offer.accelerators_per_node and gpu_start_s is not None else month.scaling.node_start_s
        total_s += count * start_s
        usd += count * offer.usd_per_hour * start_s / HOUR_S

    nodes = sum(node_starts.values())
    return NodeStartup(nodes=nodes, seconds=total_s / nodes if nodes else month.scaling.node_start_s, usd=usd)


def _intervals(plan: Plan, slots: Slots, latest: int | None) -> tuple[Interval, ...]:
    """Return the slots in which the plan was served, or only the latest ones, in order."""
    starts_s = sorted(start_s for start_s, slot in slots.by_start.items() if slot.served_s)
    return tuple(_interval(plan, start_s, slots.by_start[start_s]) for start_s in starts_s[-(latest or 0) :])


def _interval(plan: Plan, start_s: float, slot: Slot) -> Interval:
    seconds = slot.served_s
    nodes = dict(slot.nodes)

    servers_usd = servers_usd_per_hour(plan) * seconds / HOUR_S
    for placement in deployment_placements(plan):
        if (counted := nodes.pop(str(placement.api), None)) is not None:
            planned_hours = (placement.servers or 0) * counted.covered_s / HOUR_S
            servers_usd += counted.usd - planned_hours * replica_usd_per_hour(plan, placement)

    # The fees of calls to servers that are paid by the hour are shares of their rent.
    usd = max(slot.fee_usd, servers_usd) + sum(time.usd for time in nodes.values())

    return Interval(
        start_s=start_s,
        seconds=seconds,
        answers=slot.answers,
        rate_per_s=slot.requests / seconds,
        nodes={node_type: time.node_s() / seconds for node_type, time in nodes.items()},
        usd=usd,
        usd_per_1k=per_1k(usd, slot.answers),
    )
