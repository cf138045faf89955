"""The notes below a report: whatever a reader needs to judge its figures."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from coe.cost import formatting
from coe.cost.applications import baseline_scaling_notes
from coe.cost.fees import deployment_placements
from coe.errors import Command
from coe.ledger.report.pricing.baseline import Comparison, is_rounded_down, is_underused
from coe.ledger.report.pricing.bill import Bill, rent_share
from coe.ledger.report.pricing.timeline import is_autoscaled
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import CallRow, Latency, NodeRow, ServedQueries, TimeWindow
from coe.types import Plan
from coe.types.base import significant
from coe.types.causes import losses
from coe.types.hardware import is_dated
from coe.types.records import Bench
from coe.types.sums import ACCURACY

OLD_PRICE_DAYS = 90
UNMETERED = 0.01
"""Share of node time without a span above which a note says so."""
SPARE_REPLICAS = 0.5
"""The mean difference from a deployment's planned replicas from which a note advises on them."""
LOCAL_RUN = "All models ran on one machine; costs are estimates for the planned instance types."


def report_notes(
    comparison: Comparison, usage: Usage, bill: Bill, served: ServedQueries, latency: Latency | None
) -> Iterable[str]:
    """Yield the notes on the baseline, the start-up, the queries, the load, the nodes and the calls."""
    plan = comparison.plan
    yield from _baseline_notes(plan, usage, comparison.load_per_s)
    yield from startup_notes(usage)
    yield from _query_notes(served)
    yield from _load_notes(plan, served, latency)
    yield from _price_age_notes(bill.nodes)
    yield from sharing_notes(plan, usage)
    yield from _node_notes(plan, bill.nodes, bill.window)
    yield from _deployment_notes(plan, usage)
    yield from _call_notes(bill.calls)


def report_warnings(plan: Plan, usage: Usage, bill: Bill, served: ServedQueries) -> Iterable[str]:
    """Yield those of `report_notes` that concern faults, gaps in the bill, or a fleet that differs from the plan."""
    yield from _query_notes(served)
    yield from sharing_notes(plan, usage)
    yield from _node_notes(plan, bill.nodes, bill.window)
    yield from _deployment_notes(plan, usage)
    yield from _unpriced_notes(bill.calls)


def _baseline_notes(plan: Plan, usage: Usage, load_per_s: float) -> Iterable[str]:
    if plan.baseline is None:
        return

    subject = f"The cost of {plan.baseline.member} alone"
    if scaling_notes := baseline_scaling_notes(plan):
        yield " ".join([*scaling_notes, "It was not run alone.", *hourly_load_notes(plan, usage)])
    elif plan.month is not None and plan.month.single_autoscaled is not None:
        note = f"{subject} is computed with autoscaling on the same traffic; it was not run alone."
        yield " ".join([note, *hourly_load_notes(plan, usage)])
    elif not plan.baseline.measured_on:  # The headline states a measured basis.
        load = f"{significant(plan.workload.rate_per_s, 4)}/s"
        sized = "on the nodes that this load needs" if is_underused(plan, load_per_s) else f"at {load}"
        sized += ", rounded down" if is_rounded_down(plan, load_per_s) else ""
        yield f"{subject} comes from the plan, {sized}; that model was not run alone."

    if plan.baseline.is_uncertified:
        yield f"{plan.baseline.member} alone is not certified: it only met the accuracy target on the sample."


def startup_notes(usage: Usage) -> Iterable[str]:
    """Yield a note on the time in which the models were loading, if it affects the figures."""
    starting = usage.totals.starting
    if not starting and usage.startup_s <= UNMETERED * usage.window.seconds:
        return

    length = f" for {formatting.duration(usage.startup_s)}" if usage.startup_s else ""
    queries = f", and {starting:,} {'query' if starting == 1 else 'queries'} got no answer" if starting else ""
    yield f"Start-up: models were loading{length}{queries}. That time is billed, but does not count toward the SLO."


def hourly_load_notes(plan: Plan, usage: Usage) -> Iterable[str]:
    """Yield a note if the baseline is autoscaled on a load that is only known by the hour."""
    is_hourly = usage.activity.finest_since(usage.window.start_s) is usage.activity.hours
    if is_hourly and plan.month is not None and plan.month.single_autoscaled is not None:
        yield "The baseline follows hourly means, which hide bursts, so the real saving is probably higher."


def _query_notes(served: ServedQueries) -> Iterable[str]:
    if served.failed:
        failed = f"{served.failed} of {served.requests} requests failed"
        yield f"{failed}. They count as unanswered in the latency figures and are excluded from the accuracy."

    if served.degraded:
        yield (
            f"{served.degraded} answers were degraded (a vote was missing, or the models disagreed and the next tier "
            "was late); the certificate does not cover them."
        )

    for cause, queries in losses(served.causes or {}).items():
        yield f"{queries} of the failed or degraded queries: {cause.description}. Next: {cause.remedy}."

    for voters, answers in (served.without or {}).items():
        yield f"{answers} answers came from the cascade that is certified without {voters}, which was down."

    if served.unaccounted:
        missing = f"{served.unaccounted} answers or records are missing from the ledger"
        yield f"{missing}, so their calls are not billed here."

    if served.other:
        yield f"{served.other} answers in this period went to other clients; the cost per query includes them."


def _call_notes(calls: Sequence[CallRow]) -> Iterable[str]:
    wasted = sum(row.usd_wasted for row in calls)
    if wasted > 0:
        count = formatting.number(sum(row.late + row.failed + row.cancelled for row in calls))
        yield f"The cost includes {formatting.usd(wasted)} for late, failed or canceled calls ({count})."

    yield from _unpriced_notes(calls)
    if saved := sum(row.saved_items for row in calls):
        usd = sum(row.saved_items * (row.usd + row.usd_fees) / row.items for row in calls if row.items)
        what = "busy time and fees" if any(row.usd_fees for row in calls) else "busy time"
        yield f"Early decisions saved {formatting.number(saved)} model calls, about {formatting.usd(usd)} of {what}."


def _unpriced_notes(calls: Sequence[CallRow]) -> Iterable[str]:
    return (formatting.unpriced(row.member, row.unpriced) for row in calls if row.unpriced)


def _load_notes(plan: Plan, served: ServedQueries, latency: Latency | None) -> Iterable[str]:
    ratio = served.rate_per_s / served.planned_rate_per_s
    if served.requests and not is_autoscaled(plan) and not 0.8 <= ratio <= 1.2:
        answered = significant(served.rate_per_s, 4)
        planned = significant(served.planned_rate_per_s, 4)
        yield (
            f"Throughput was {answered} queries/s (planned for {planned}). Node costs are fixed, so the cost per query "
            f"is {'higher' if ratio < 1 else 'lower'} than planned."
        )

    if latency is not None and latency.observed_s is not None and latency.observed_s > 1.01 * latency.bound_s:
        yield (
            f"The observed {100 * latency.quantile:.4g}% latency was {formatting.seconds(latency.observed_s)}, above "
            f"the plan's bound of {formatting.seconds(latency.bound_s)}: the service was slower than its profiles."
        )

    if latency is not None and latency.requests * (1 - latency.quantile) < 5:
        share = f"{100 * latency.quantile:.4g}%"
        yield f"With {latency.requests} requests, the {share} quantile is based on fewer than five slow requests."


def _price_age_notes(nodes: Sequence[NodeRow]) -> Iterable[str]:
    old = [n for n in nodes if is_dated(n.source) and n.age_days > OLD_PRICE_DAYS]
    if old:
        which = ", ".join(n.node_type for n in old)
        age_days = max(n.age_days for n in old)
        yield f"Prices are up to {age_days} days old ({which}); a newer price list may change all costs."


def sharing_notes(plan: Plan, usage: Usage) -> Iterable[str]:
    """Yield a note on the other services that have paid for a part of the nodes."""
    share = rent_share(plan, usage)
    if share == 1:
        return

    tenants = ", ".join(usage.facts.tenants) or "other services"
    note = f"The nodes were shared with {tenants}, so this service paid {formatting.percent(share)} of their rent."
    yield note if plan.baseline is None else f"{note} {plan.baseline.member} alone is priced at the same share."


def _node_notes(plan: Plan, nodes: Sequence[NodeRow], window: TimeWindow) -> Iterable[str]:
    planned = {n.node_type: n.usd_per_hour for n in plan.rentable_nodes}
    for node in nodes:
        if not node.planned:
            yield (
                f"{node.node_type} ran as a fallback, because planned replicas could not start: "
                f"{node.node_hours:.3g} node-hours, included in the costs."
            )

        mean = node.node_hours / window.hours / window.clusters if window.hours > 0 else node.planned
        if abs(mean - node.planned) > UNMETERED * node.planned and not is_autoscaled(plan):
            used = f"{formatting.number(mean, 2)} nodes of {node.node_type}"
            yield f"Replicas ran on {used} ({node.planned} planned), and all of them are billed."

        if node.node_hours and node.unmetered_node_hours > UNMETERED * node.node_hours:
            share = formatting.percent(node.unmetered_node_hours / node.node_hours)
            yield (
                f"{share} of the node time of {node.node_type} is missing from the ledger and is billed at the "
                f"planned node count ({node.planned})."
            )

        if node.usd_per_hour > (1 + 1e-9) * planned[node.node_type]:
            prices = (
                f"{formatting.usd(node.usd_per_hour)} per hour (planned: {formatting.usd(planned[node.node_type])})"
            )
            yield f"{node.node_type} was billed at {prices}."

        if node.usd_idle < -1e-9 * max(node.usd, 1e-12):
            yield f"The busy time of {node.node_type} exceeds its billed time, so its idle cost is negative."

        if is_dated(node.source) and node.age_days < 0:
            yield f"The price of {node.node_type} is dated after the reporting period ({node.date})."


def _deployment_notes(plan: Plan, usage: Usage) -> Iterable[str]:
    """Yield the replicas that each Ray Serve deployment is billed for, with advice if the plan needs another number."""
    for placement in deployment_placements(plan):
        name = placement.member
        planned = placement.servers or 1
        counted = usage.nodes.get(str(placement.api))
        if counted is None or not counted.span_s:
            yield f"The replicas of {name} were not counted, so the planned number ({planned}) is billed."
            continue

        mean = counted.node_s() / counted.span_s
        note = f"{name} ran on {significant(mean, 2)} replicas on average ({planned} planned), and all are billed."
        if mean >= planned + SPARE_REPLICAS:
            note += (
                " Unless it has other clients or is still scaling down, lower its `num_replicas` or `min_replicas`, or "
                "raise its `target_ongoing_requests`."
            )
        elif mean <= planned - SPARE_REPLICAS:
            note += f" For the planned load, let it scale to {planned}."
        yield note


def client_notes(bench: Bench | None) -> Iterable[str]:
    """Yield a note if a benchmark's client distorted the latencies."""
    if bench is not None and not bench.has_kept_up:
        yield (
            f"The client could not keep up and sent queries up to {bench.late_p99_s:.3f} s late, so the latencies are "
            "overestimated."
        )


def router_notes() -> Iterable[str]:
    """Yield the limits of a report that a running service makes from its own sums."""
    yield f"This covers only the time since the last start or update. For the rest: {Command('report', '--all')}"
    yield f"Latencies are counted in histogram buckets, so quantiles are accurate to within {100 * ACCURACY:g}%."


def cluster_notes(plan: Plan, unnamed_routers: float) -> Iterable[str]:
    """Yield a note if more routers wrote at once than a cluster has, and their ledgers name no cluster."""
    if unnamed_routers > (1 + UNMETERED) * plan.router.replicas:
        yield (
            "More routers ran concurrently than the plan has, and their ledgers name no cluster, so only one cluster "
            "is billed. If there were several clusters, move the files of each into a separate subfolder."
        )
