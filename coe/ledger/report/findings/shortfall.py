"""The sentences that precede a report's dollars if the service missed its SLO, its guarantee or its budget."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from coe.cost import formatting
from coe.errors import Command
from coe.ledger.report.findings.causes import CallsSeen, TierSeen, likely_cause
from coe.ledger.report.sums.failures import Failures
from coe.ledger.report.types import Latency, Report

_LIMIT_NAMES = {
    "accuracy": "accuracy target",
    "certificate": "certified bound",
    "differs": "limit on differing answers",
    "budget": "budget",
}


def misses_slo(latency: Latency | None) -> bool:
    """Return whether too many queries were late or got no answer."""
    return latency is not None and (latency.observed_s is None or latency.observed_s > latency.promised_s)


def shortfall(report: Report, failures: Failures) -> Iterator[str]:
    """Yield the missed SLO with its outage and cause, and then the other missed limits.

    Failed queries that the SLO allows for, and gaps in the ledger, are left to the list of objectives.
    """
    if report.latency is not None and misses_slo(report.latency):
        yield from _missed_slo(report, report.latency, failures)

    for promise in report.promises:
        if promise.kept is False and promise.name in _LIMIT_NAMES:
            yield f"MISSED the {_LIMIT_NAMES[promise.name]}: {promise.observed} (target: {promise.promised})."


def describe_missed_slo(latency: Latency | None, answered: int, requests: int) -> str:
    """Return the sentence with which every view begins if the SLO was missed; otherwise an empty string."""
    if latency is None or not misses_slo(latency):
        return ""
    if latency.observed_s is None:
        return f"MISSED the SLO: {answered:,} of {requests:,} queries were answered."

    observed = f"p{100 * latency.quantile:.4g} latency was {formatting.seconds(latency.observed_s)}"
    return f"MISSED the SLO: {observed} (target: {formatting.seconds(latency.promised_s)})."


def load_warning(latency: Latency | None, answered: int) -> Iterator[str]:
    """Yield a warning if so many queries failed that the answers do not show the load."""
    if latency is not None and latency.observed_s is None and answered:
        yield "The load below counts only the answers, so do not rely on its saving."


def missed_slos(reports: Iterable[Report]) -> Iterator[str]:
    """Yield a sentence for each of several plans that missed its SLO."""
    for report in reports:
        if missed := describe_missed_slo(report.latency, report.served.answered, report.served.requests):
            yield f"The plan served from {formatting.moment(report.window.start_s)} {missed}"


def _missed_slo(report: Report, latency: Latency, failures: Failures) -> Iterator[str]:
    served = report.served
    yield describe_missed_slo(latency, served.answered, served.requests)
    yield from _outage(failures)
    if latency.observed_s is not None:
        yield _likely_cause(report)
        return

    yield from load_warning(latency, served.answered)

    if 2 * failures.unreceived > served.failed:
        why = f"the service was down or unreachable; no router recorded {failures.unreceived:,} of the queries"
        yield f"Likely cause: {why}. Next: {Command('doctor')}"
    else:
        yield _likely_cause(report)


def _outage(failures: Failures) -> Iterator[str]:
    """Yield the period in which the most queries failed, if any did."""
    periods = failures.periods()
    if not periods:
        return

    worst = max(periods, key=lambda period: period.queries)
    title = "Outage" if len(periods) == 1 else f"Worst of {len(periods):,} outages"
    queries = "1 query" if worst.queries == 1 else f"{worst.queries:,} queries"
    yield f"{title}: {queries} failed within {formatting.span(worst.start_s, worst.end_s)}."


def remaining_cause(report: Report) -> str:
    """Return the likely cause of late or missing answers; empty without any, or if the report begins with it."""
    if report.shortfall and misses_slo(report.latency):
        return ""

    is_missed = any(promise.kept is False and promise.name in ("latency", "answers") for promise in report.promises)
    return _likely_cause(report) if is_missed else ""


def _likely_cause(report: Report) -> str:
    served = report.served
    calls = (
        CallsSeen(
            member=row.member,
            node_type=row.node_type,
            calls=row.calls,
            lost=row.late + row.failed,
            failed=row.failed,
            item_s=row.busy_per_item_s,
            item_planned_s=row.busy_per_item_predicted_s,
            tier=row.tier,
            queries=row.items + row.saved_items,
            busy_replicas=row.busy_s / report.window.seconds if report.window.seconds else 0.0,
        )
        for row in report.calls
    )
    tiers = [TierSeen((tier.accepted or 0.0) * served.decided, tier.reach_predicted) for tier in report.tiers]

    arriving_per_s = served.rate_per_s * served.requests / max(1, served.answered)
    is_autoscaled = report.timeline is not None
    return likely_cause(
        arriving_per_s,
        served.planned_rate_per_s,
        calls,
        tiers=tiers,
        is_autoscaled=is_autoscaled,
        speeds=report.speeds,
        recorded=served.causes,
    )
