"""The dashboard's alerts. Each gives the amount, the start, the likely cause and the command to run next."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from coe.cost import formatting
from coe.ledger.report.findings.causes import CallsSeen, TierSeen, likely_cause
from coe.ledger.report.findings.monitoring import recovery_steps
from coe.ledger.report.findings.replanning import speed_rows
from coe.ledger.report.live.overdue import overdue_alert
from coe.ledger.report.live.types import Alert, AlertKind, LiveView, LiveWindow
from coe.ledger.report.pricing.timeline import is_autoscaled
from coe.ledger.report.speeds import measure_speeds
from coe.ledger.report.sums.activity import MINUTE_S
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.sums.running_totals import RunningTotals, Sums
from coe.types.base import significant
from coe.types.causes import losses
from coe.types.sums import HOUR_S

MIN_REQUESTS = 100
"""The requests that a window needs before its latency or load raises an alert."""
TOLERATED_SHARE = 0.01
"""The share of fallback answers or lost calls that raises none."""
TOLERATED_LOAD = 1.2
"""The multiple of the planned load that raises none."""


def alerts(
    running: RunningTotals,
    view: LiveView,
    raised: Mapping[str, str],
    pending: Mapping[str, int],
    *,
    samples_inputs: bool = False,
) -> Iterator[Alert]:
    """Yield the alerts, most serious first. See `live_view` for the arguments."""
    if view.overdue:
        yield Alert(kind="overdue", text=overdue_alert(view.overdue))

    steps = recovery_steps(running.plan, samples_inputs=samples_inputs)
    if view.audits is not None and view.audits.verdict == "drift":
        text = (
            f"Drift: {view.audits.says}{_since(view.audits.drift_since_s)}. Likely cause: the queries no longer match "
            f"the calibration data. Next: {steps}"
        )
        yield Alert(kind="drift", text=text)

    hour = view.window("hour")
    minute = view.window("minute")
    if view.audits is not None and view.audits.strictness:
        yield Alert(kind="tightened", text=f"{_describe_tightening(view.audits, minute)}Next, if this lasts: {steps}")

    for kind, problem in _query_problems(running, hour):
        yield Alert(kind=kind, text=f"{problem}. {_cause(running, view, raised, pending)}")

    yield from _voter_alerts(running)

    if minute.requests >= MIN_REQUESTS and minute.rate_per_s > TOLERATED_LOAD * view.planned_rate_per_s:
        planned = significant(view.planned_rate_per_s)
        text = f"Throughput in the last minute: {significant(minute.rate_per_s)} queries/s (planned for {planned})."
        yield Alert(kind="load", text=text)

    for row in view.window("all").calls:
        if row.unpriced:
            yield Alert(
                kind="unpriced_requests", subject=row.member, text=formatting.unpriced(row.member, row.unpriced)
            )

    for row in hour.calls:
        lost = row.failed + row.late
        if lost > TOLERATED_SHARE * row.calls:
            count = f"{formatting.number(lost)} of {formatting.number(row.calls)}"
            exception = f"; last exception: {raised[row.member]}" if row.member in raised else ""
            text = f"{count} calls to {row.member} on {row.node_type} failed or were late{exception}."
            yield Alert(kind="failed_calls", subject=row.member, text=text)


def _voter_alerts(running: RunningTotals) -> Iterator[Alert]:
    """Yield an alert for each voter without which queries were answered in the last minute."""
    latest = next((minute for _, minute in running.minutes()[:2] if minute.requests), None)
    for outage in running.plan.outages:
        voters = outage.label
        if latest is None or not latest.without[voters]:
            continue

        since = _since(_ongoing(running, partial(_answers_without, voters)).since_s)
        text = (
            f"{voters} is down{since}. The cascade that is certified without it answers, and escalates about "
            f"{outage.escalated:.0%} of the queries instead of {running.plan.stats.reach[-1]:.0%}."
        )
        yield Alert(kind="voter_down", subject=voters, text=text)


def _answers_without(voters: str, minute: Sums) -> int:
    return minute.without[voters]


def _describe_tightening(audits: Audited, minute: LiveWindow) -> str:
    text = (
        f"`tighten` escalates {audits.strictness}% of the early answers to keep the disagreement below "
        f"{formatting.percent(audits.alarm_above, 2)}, so the last tier has more load than planned. "
    )
    if any(tier.fallback for tier in minute.tiers):
        text += "It cannot take them all; the rest are answered early and marked as degraded. "
    if audits.failed:
        text += "Failed audits count as differing. "
    return text


def _query_problems(running: RunningTotals, hour: LiveWindow) -> Iterator[tuple[AlertKind, str]]:
    """Describe the failed, uncertified and late queries of the last hour."""
    if hour.failed:
        since = _ongoing(running, lambda minute: minute.failed).as_part_of(hour.failed)
        share = formatting.percent(hour.failed / hour.requests)
        yield "failed_queries", f"{hour.failed} of {hour.requests} queries in the last hour failed ({share}){since}"

    fallbacks = sum(tier.fallback for tier in hour.tiers)
    if fallbacks > TOLERATED_SHARE * hour.requests:
        since = _ongoing(running, lambda minute: sum(minute.fallback)).as_part_of(fallbacks)
        text = (
            f"{fallbacks} of {hour.answers} answers in the last hour came from models that disagreed{since}. The "
            "next tier was late, full or failed, and the certificate does not cover them"
        )
        yield "degraded_answers", text

    slo_s = running.plan.workload.latency_s

    def is_late(minute: Sums) -> bool:
        p99_s = minute.response_times().quantile(0.99, minute.requests)
        return p99_s is None or p99_s > slo_s

    # If over 1% failed, there is no p99, and the first alert says how many.
    limits_p99 = running.plan.workload.latency_quantile >= 0.99
    if limits_p99 and hour.requests >= MIN_REQUESTS and hour.p99_s is not None and hour.p99_s > slo_s:
        since = _since(_ongoing(running, is_late).since_s)
        text = (
            f"The p99 latency in the last hour was {formatting.seconds(hour.p99_s)}, "
            f"{formatting.seconds(hour.p99_s - slo_s)} above the SLO"
        )
        yield "latency", f"{text}. It is still too high{since}" if since else text


class _Ongoing(NamedTuple):
    """The start of a problem that lasts, and the queries that it has affected since."""

    since_s: float | None = None
    queries: int = 0

    def as_part_of(self, total: int) -> str:
        """Continue a sentence on a number of queries, which may include those of earlier problems."""
        if self.since_s is None or self.queries >= total:
            return _since(self.since_s)
        return f", {self.queries} of them since {formatting.moment(self.since_s)}"


def _ongoing(running: RunningTotals, count_affected: Callable[[Sums], int]) -> _Ongoing:
    """Return the run of minutes with a problem that ends with the latest one. Those without queries do not end it."""
    ongoing = _Ongoing()
    for start_s, minute in running.minutes():
        if not minute.requests:
            continue
        if not (affected := count_affected(minute)):
            break
        ongoing = _Ongoing(max(start_s, running.started_s), ongoing.queries + affected)
    return ongoing


def _since(moment_s: float | None) -> str:
    return "" if moment_s is None else f", since {formatting.moment(moment_s)}"


def _cause(running: RunningTotals, view: LiveView, raised: Mapping[str, str], pending: Mapping[str, int]) -> str:
    """Return the likely cause. While a problem lasts, the last minute shows it long before the hour's means do."""
    plan = running.plan
    hour, minute = view.window("hour"), view.window("minute")
    unanswered = minute.failed + sum(tier.fallback for tier in minute.tiers)
    is_ongoing = unanswered > 0 or (minute.latency_s or 0.0) > plan.workload.latency_s
    window = minute if is_ongoing and minute.requests >= MIN_REQUESTS else hour
    _, sums = running.window(MINUTE_S if window is minute else HOUR_S, view.now_s)

    planned = {
        (name, p.node_type): share * p.expected_busy_s
        for p in plan.placements
        for name, share in p.cost_shares().items()
    }
    calls = (
        CallsSeen(
            member=row.member,
            node_type=row.node_type,
            calls=row.calls,
            lost=row.failed + row.late,
            failed=row.failed,
            item_s=row.busy_s / row.items if row.items else None,
            item_planned_s=planned.get((row.member, row.node_type)),
            raised=raised.get(row.member, ""),
            tier=row.tier,
            queries=row.items + row.saved_items,
            busy_replicas=running.routers * row.busy_s / window.seconds if window.seconds else 0.0,
            utilization=row.busy,
        )
        for row in window.calls
    )
    tiers = [TierSeen(tier.answers - tier.fallback, tier.reach_planned) for tier in window.tiers]

    arriving_per_s = max(w.requests / w.seconds if w.seconds else 0.0 for w in (hour, minute))
    advice = likely_cause(
        arriving_per_s * running.routers,
        plan.workload.rate_per_s,
        calls,
        tiers=tiers,
        pending=pending if is_ongoing else None,
        is_autoscaled=is_autoscaled(plan),
        speeds=speed_rows(measure_speeds(plan, sums.calls, running.facts.simulated)),
        recorded=sums.causes,
    )

    counts = losses(sums.causes)
    if all(cause.description in advice for cause in counts):
        return advice

    recorded = "; ".join(f"{cause.description} ({queries:,})" for cause, queries in counts.items())
    return f"Recorded in the last {window.name}: {recorded}. {advice}"
