"""The dashboard's figures for the last minute, the last hour and the whole time, served as `/live.json`.

Each window is priced and compared with the baseline as a report is. The view of one router among several has its own
queries and its part of the rent, so that the metrics of all routers add up.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from coe.cost import formatting
from coe.cost.applications import baseline_scaling_notes
from coe.cost.money import SAME
from coe.cost.savings import saving_breakdown
from coe.errors import Command
from coe.ledger.report.decisions import decision_sentences, decisions_of
from coe.ledger.report.findings.against_plan import rule_in_words
from coe.ledger.report.findings.headline import below_headline, headline
from coe.ledger.report.findings.latency import running_latency
from coe.ledger.report.findings.monitoring import needs_monitoring, not_monitored, shadow_findings, shift_alert
from coe.ledger.report.findings.notes import LOCAL_RUN, hourly_load_notes, sharing_notes, startup_notes
from coe.ledger.report.findings.quality import Quality, claimed
from coe.ledger.report.findings.replanning import replanning, speed_rows
from coe.ledger.report.findings.served_summary import served_summary, utilization
from coe.ledger.report.findings.shortfall import describe_missed_slo, load_warning, misses_slo
from coe.ledger.report.live.alerts import alerts
from coe.ledger.report.live.overdue import Overdue, describe_overdue
from coe.ledger.report.live.types import LiveCalls, LiveCost, LiveMoment, LiveTier, LiveView, LiveWindow, WindowName
from coe.ledger.report.pricing.baseline import Comparison, compare, planned_usd_per_1k
from coe.ledger.report.pricing.bill import Bill, per_1k, price_usage, rent_usd
from coe.ledger.report.pricing.measured_baseline import with_measured_baseline
from coe.ledger.report.pricing.timeline import build_timeline, is_autoscaled, is_local
from coe.ledger.report.reach import measure_reach
from coe.ledger.report.speeds import Speed, measure_speeds
from coe.ledger.report.summary import escalation_tier
from coe.ledger.report.sums.activity import MINUTE_S
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.sums.running_totals import SHORTEST_SLOT_S, RunningTotals, Sums
from coe.ledger.report.sums.tier_flow import planned_accepted, planned_reach, tier_flow
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import Basis, CallRow, Replanning
from coe.types import Placement, Plan
from coe.types.base import significant
from coe.types.sums import HOUR_S

PERIODS: dict[WindowName, str] = {"minute": "in the last minute", "hour": "in the last hour", "all": "since startup"}
LENGTHS_S: dict[WindowName, float] = {"minute": MINUTE_S, "hour": HOUR_S}

MIN_STEP_SHARE = 0.25
"""The smallest part of a step that is plotted."""


def live_view(
    running: RunningTotals,
    now_s: float,
    *,
    router: str = "",
    waiting: Sequence[int] = (),
    audits: Audited | None = None,
    certificate: str = "",
    raised: Mapping[str, str] | None = None,
    samples_inputs: bool = False,
    pending: Mapping[str, int] | None = None,
    overdue: Overdue | None = None,
    has_charts: bool = True,
) -> LiveView:
    """Return the dashboard's figures.

    Args:
        running: The sums of one router, or of all.
        now_s: The end of the windows.
        router: The name of the router that serves the view.
        waiting: The queries in each tier's queue.
        audits: The audits to show in place of those in `running`.
        certificate: The certificate's claim, in words.
        raised: The last exception of each model.
        samples_inputs: Whether the service keeps a sample of its inputs.
        pending: The replicas that wait for a node, by deployment.
        overdue: The requests that are still waiting beyond the SLO.
        has_charts: Whether to compute the time charts, which take half of the time.
    """
    plan = running.plan
    total = running.total()
    is_simulated = running.is_simulated
    facts = running.facts
    speeds = [] if is_simulated else measure_speeds(plan, total.calls, facts.simulated, full_batches=facts.full_batches)
    advice = None if is_simulated else _replanning(running, speeds, now_s)
    audits = audits or audits_so_far(running)

    findings = _Findings(speeds, advice, audits)
    windows = tuple(_window(running, name, now_s, findings) for name in PERIODS)
    if has_charts:
        windows = tuple(w.model_copy(update={"course": tuple(course(running, w.name, now_s))}) for w in windows)

    in_time = total.answers_within()[plan.workload.latency_s]

    is_unmonitored = audits is None and needs_monitoring(plan) and not is_simulated
    monitoring = not_monitored(plan) if is_unmonitored else ""

    decisions = decisions_of(plan, total.decisions)
    last_tier = escalation_tier(plan.cascade)
    breakdown = saving_breakdown(plan, is_repriced=with_measured_baseline(plan, speeds, 0.0).is_repriced)
    view = LiveView(
        plan=plan.name,
        plan_fingerprint=plan.fingerprint(),
        router=router,
        is_simulated=is_simulated,
        routers=running.routers,
        baseline=None if plan.baseline is None else f"{plan.baseline.member} on {plan.baseline.node_type}",
        now_s=now_s,
        started_s=running.started_s,
        promised_s=plan.workload.latency_s,
        quantile=plan.workload.latency_quantile,
        in_time=in_time / total.requests if total.requests else None,
        planned_rate_per_s=plan.workload.rate_per_s / running.routers,
        escalated_planned=None if last_tier is None else planned_reach(plan)[last_tier],
        windows=windows,
        waiting=tuple(waiting) or (0,) * len(plan.cascade.tiers),
        overdue=describe_overdue(plan, overdue or Overdue(), windows[0].rate_per_s),
        decisions=decisions,
        decision_notes=tuple(decision_sentences(plan, decisions)),
        audits=audits,
        certificate=certificate,
        accuracy=". ".join(filter(None, [_accuracy_in_words(plan), monitoring])),
        monitoring=monitoring,
        measure=plan.workload.measure,
        is_certified=plan.cascade.certificate is not None,
        tried=plan.tried,
        saving_breakdown=breakdown,
        saving_waterfall=() if breakdown is None else breakdown.waterfall(),
        least_accuracy=_least_accuracy(plan),
        timeline=build_timeline(plan, running.activity, is_live=True) if running.routers == 1 else None,
        speeds=speed_rows(speeds),
        replanning=advice,
        shift=running.facts.shift,
        shift_alert=shift_alert(plan, running.facts.shift, has_audits=audits is not None),
    )
    return view.with_alerts(alerts(running, view, raised or {}, pending or {}, samples_inputs=samples_inputs))


def audits_so_far(running: RunningTotals) -> Audited | None:
    """Return the figures of the audits since the start; None if none are made."""
    if running.audits.settings is None:
        return None

    bill = price_usage(running.plan, running.usage(running.end_s))
    return running.audits.figures(bill.audits_usd, running.routers)


def _replanning(running: RunningTotals, speeds: Sequence[Speed], now_s: float) -> Replanning | None:
    """Return the advice to plan again, from the speeds since the start and the queries of the last hour."""
    plan = running.plan
    _, hour = running.window(HOUR_S, now_s)
    is_missed = hour.answers_within()[plan.workload.latency_s] < plan.workload.latency_quantile * hour.requests
    return replanning(plan, speeds, measure_reach(plan, hour), misses_slo=is_missed)


# --- One window ---


class _Findings(NamedTuple):
    """The speeds, advice and audits since the start, which all windows share."""

    speeds: Sequence[Speed]
    advice: Replanning | None
    audits: Audited | None


def _window(running: RunningTotals, name: WindowName, now_s: float, findings: _Findings) -> LiveWindow:
    plan = running.plan
    speeds, advice, audits = findings
    if name == "all":
        sums = running.total()
        usage = running.usage(now_s)
        own_rent_usd = running.own_rent_usd(rent_usd(plan, usage))
    else:
        since_s, sums = running.window(LENGTHS_S[name], now_s)
        usage = running.recent_usage(since_s, now_s, sums)
        own_rent_usd = rent_usd(plan, usage) / usage.routers

    bill = price_usage(plan, usage)
    own_usd = own_rent_usd + sums.fee_usd
    comparison = compare(plan, usage, usage.routers * own_usd, speeds)
    verdict = headline(comparison.plan, comparison.month, comparison.load_per_s, has_failures=sums.failed > 0)

    seconds = usage.window.seconds
    is_partial = now_s - running.started_s < LENGTHS_S.get(name, 0.0)
    latencies = sums.response_times()
    latency = running_latency(plan, sums)
    return LiveWindow(
        name=name,
        is_partial=is_partial,
        since_s=usage.window.start_s,
        seconds=seconds,
        startup_s=seconds - usage.served_s,
        requests=sums.requests,
        answers=sums.answers,
        failed=sums.failed,
        degraded=sums.degraded,
        rate_per_s=usage.rate_per_s / usage.routers,
        p50_s=latencies.quantile(0.5, sums.requests),
        p99_s=latencies.quantile(0.99, sums.requests),
        latency_s=latencies.quantile(plan.workload.latency_quantile, sums.requests),
        tiers=tuple(_tiers(plan, usage, sums)),
        calls=tuple(_calls(plan, usage, bill, speeds)),
        costs=_costs(comparison, usage, bill.usage_usd, own_usd),
        month=comparison.month,
        baseline=comparison.baseline,
        summary=served_summary(plan, usage, bill, comparison, speeds, Quality(audits=audits)),
        is_saving=sums.answers > 0 and _is_saving(comparison),
        saving=verdict.sentence,
        headline=verdict,
        shortfall=describe_missed_slo(latency, sums.answers, sums.requests),
        warnings=tuple(load_warning(latency, sums.answers)),
        notes=(
            *_shadow_notes(running, now_s),
            *_period_notes(comparison.plan, usage, name, is_partial=is_partial),
            *([LOCAL_RUN] if is_local(plan) else []),
            *filter(None, [advice and advice.text]),
        ),
        baseline_notes=tuple(_baseline_notes(comparison, usage, may_shrink=not misses_slo(latency))),
    )


def _is_saving(comparison: Comparison) -> bool:
    baseline = comparison.baseline
    if baseline is None or baseline.usd is None or baseline.saved_usd is None:
        return False
    return baseline.saved_usd > SAME * baseline.usd


def _shadow_notes(running: RunningTotals, now_s: float) -> Iterator[str]:
    """Yield the results of shadow mode since startup, whatever the window."""
    if running.plan.cascade.shadow_of is not None:
        yield from shadow_findings(running.plan, running.usage(now_s), audits_so_far(running))


def _period_notes(plan: Plan, usage: Usage, name: WindowName, *, is_partial: bool) -> Iterator[str]:
    """Yield the load that the saving rests on, and the time that the window really covers."""
    length = formatting.duration(usage.window.seconds)
    period = f"in the last {length}" if is_partial else PERIODS[name]
    subject = "Answered" if usage.totals.failed else "Mean load"
    label = "planned for" if plan.month is None else "planned peak:"
    planned = significant(plan.workload.rate_per_s, 4)
    yield f"{subject} {period}: {significant(usage.served_per_s)} queries/s ({label} {planned})."

    if is_partial and not usage.window.is_simulated:
        yield f"The figures begin at the last start or update; for earlier queries, run `{Command('report', '--all')}`."


def _baseline_notes(comparison: Comparison, usage: Usage, *, may_shrink: bool) -> Iterator[str]:
    plan = comparison.plan
    yield from below_headline(plan, comparison.month, comparison.load_per_s, may_shrink=may_shrink)
    if comparison.baseline is not None and comparison.baseline.sizing:
        yield comparison.baseline.sizing

    yield from sharing_notes(plan, usage)
    yield from baseline_scaling_notes(plan)
    yield from hourly_load_notes(plan, usage)
    yield from startup_notes(usage)


def _costs(comparison: Comparison, usage: Usage, usage_usd: float, allocation_usd: float) -> tuple[LiveCost, LiveCost]:
    """Return this router's dollars on both bases, beside its part of the plan's and the baseline's."""
    plan = comparison.plan
    hours = usage.window.hours
    answers = usage.answers

    single_usd: dict[Basis, float] = {}
    if plan.baseline is not None and comparison.single_usd_per_hour is not None:
        single_usd["usage"] = plan.baseline.cost.usd_per_1k_usage * answers / 1000
        single_usd["allocation"] = comparison.single_usd_per_hour * hours / usage.routers

    def cost(basis: Basis, usd: float, planned_per_hour: float) -> LiveCost:
        baseline_usd = single_usd.get(basis)
        return LiveCost(
            basis=basis,
            usd=usd,
            usd_per_hour=usd / hours if hours else 0.0,
            usd_per_hour_planned=planned_per_hour / usage.routers,
            usd_per_1k=per_1k(usd, answers),
            usd_per_1k_planned=planned_usd_per_1k(plan, basis),
            baseline_usd_per_1k=per_1k(baseline_usd, answers),
            saved=1 - usd / baseline_usd if baseline_usd and answers else None,
            saved_usd=None if baseline_usd is None else baseline_usd - usd,
        )

    return (
        cost("usage", usage_usd, plan.cost.usd_per_hour_usage),
        cost("allocation", allocation_usd, plan.cost.usd_per_hour_allocation),
    )


def _tiers(plan: Plan, usage: Usage, sums: Sums) -> Iterator[LiveTier]:
    seconds = usage.window.seconds
    flow = tier_flow(plan, usage)
    escalations = (*flow.answered[1:], 0)

    for number, tier in enumerate(plan.cascade.tiers):
        arrivals = flow.answered[number]
        reached = flow.reached[number]
        reach = planned_reach(plan)[number]

        yield LiveTier(
            tier=number,
            members=tier.members,
            rule=rule_in_words(tier),
            arrivals=arrivals,
            arrivals_per_s=arrivals / seconds if seconds else 0.0,
            reach=reached / flow.queries if flow.queries else None,
            reach_planned=reach,
            lost=reached - arrivals,
            answers=sums.answered[number],
            escalations=escalations[number],
            agreement=flow.accepted[number] / reached if reached else None,
            agreement_planned=min(1.0, planned_accepted(plan)[number] / reach) if reach else None,
            degraded=sums.degraded_by_tier[number],
            fallback=sums.fallback[number],
            p50_s=sums.latency[number].quantile(0.5),
            p99_s=sums.latency[number].quantile(0.99),
        )


def _calls(plan: Plan, usage: Usage, bill: Bill, speeds: Sequence[Speed]) -> Iterator[LiveCalls]:
    """Yield the bill's rows for the models that were called."""
    for row in bill.calls:
        totals = usage.totals.calls.get((row.tier, row.member, row.node_type))
        if totals is None:
            continue

        placements = [p for p in plan.placements if row.member in p.cost_shares() and p.node_type == row.node_type]
        limited = [p for p in placements if p.api is None or p.servers]
        yield LiveCalls(
            **row.model_dump(include=LiveCalls.model_fields.keys() - {"usd"}),
            usd=row.usd + row.usd_fees,
            ok_items=totals.ok_items,
            busy=_busy(plan, usage, row, [p for p in placements if p.api is None]),
            utilization=max((utilization(plan, p, usage, speeds) for p in limited), default=None),
        )


def _busy(plan: Plan, usage: Usage, row: CallRow, placements: Sequence[Placement]) -> float | None:
    """Return the share of the time that a model's replicas worked; None if it is hosted, or their number varies."""
    replica_s = usage.window.seconds * sum(placement.replicas for placement in placements)
    if is_autoscaled(plan) or not replica_s:
        return None
    return usage.routers * row.busy_s / replica_s


# --- Labels ---


def _least_accuracy(plan: Plan) -> float | None:
    if not plan.workload.limits_loss:
        return None if plan.cascade.certificate is None else plan.cascade.certificate.min_accuracy

    reference = next((tried for tried in plan.tried if tried.name == plan.workload.reference), None)
    return None if reference is None else reference.accuracy - plan.workload.max_accuracy_loss


def _accuracy_in_words(plan: Plan) -> str:
    certificate = plan.cascade.certificate
    measured = f"{formatting.percent(plan.stats.accuracy)} accuracy on labeled rows"
    if certificate is None:
        return f"{measured}; not certified"

    if plan.workload.is_label_free:
        measured = f"{certificate.losses:,} of {certificate.items:,} held-out answers differed"
    return f"{measured}; {claimed(certificate)}, with {1 - certificate.delta:.0%} confidence"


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
