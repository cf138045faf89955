"""The points of the dashboard's time charts."""

from __future__ import annotations

from collections.abc import Iterator

from coe.ledger.report.live.types import LiveMoment, WindowName
from coe.ledger.report.pricing.bill import per_1k, rent_usd
from coe.ledger.report.summary import escalation_tier
from coe.ledger.report.sums.activity import MINUTE_S
from coe.ledger.report.sums.running_totals import SHORTEST_SLOT_S, RunningTotals
from coe.ledger.report.sums.tier_flow import tier_flow
from coe.types.sums import HOUR_S

MIN_STEP_SHARE = 0.25
"""The smallest part of a step that is plotted."""


def course(running: RunningTotals, name: WindowName, now_s: float) -> Iterator[LiveMoment]:
    """Yield the steps of a window, earliest first. Each has the shortest length at which the whole window is kept."""
    plan = running.plan
    last_tier = escalation_tier(plan.cascade)
    step_s = _step_s(name, now_s - running.started_s)

    for start_s, sums in running.slots(step_s, now_s):
        usage = running.recent_usage(start_s, min(start_s + step_s, now_s), sums)
        seconds = usage.window.seconds
        if seconds < MIN_STEP_SHARE * min(step_s, MINUTE_S):
            continue

        reach = tier_flow(plan, usage).reach
        latencies = sums.response_times()
        own_usd = rent_usd(plan, usage) / usage.routers + sums.fee_usd
        yield LiveMoment(
            at_s=start_s,
            seconds=seconds,
            rate_per_s=sums.requests / seconds,
            failed=sums.failed,
            latency_s=latencies.quantile(plan.workload.latency_quantile, sums.requests),
            usd_per_1k=per_1k(own_usd, sums.answers),
            escalated=reach[last_tier] if last_tier and reach else None,
        )


def _step_s(name: WindowName, uptime_s: float) -> float:
    if name == "minute" or uptime_s <= MINUTE_S:
        return SHORTEST_SLOT_S
    return MINUTE_S if name == "hour" or uptime_s <= HOUR_S else HOUR_S
