"""The path from records to a report: sum them, price the sums, compare with the baseline, and add the findings."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from coe.cost.money import side_by_side
from coe.cost.savings import saving_breakdown
from coe.errors import Command, InvalidInput, Problem
from coe.ledger.report.decisions import decision_sentences, decisions_of, dissent_sentences
from coe.ledger.report.findings.against_plan import best_single, metered_costs, planned_and_metered, tier_rows
from coe.ledger.report.findings.headline import verdict
from coe.ledger.report.findings.latency import bucketed_latency, exact_latency, running_latency
from coe.ledger.report.findings.monitoring import (
    cleared_shift_notes,
    needs_monitoring,
    not_monitored,
    shadow_findings,
    shift_alert,
)
from coe.ledger.report.findings.notes import (
    LOCAL_RUN,
    client_notes,
    cluster_notes,
    report_notes,
    report_warnings,
    router_notes,
)
from coe.ledger.report.findings.precision import precision_notes
from coe.ledger.report.findings.promises import check_promises
from coe.ledger.report.findings.quality import Quality, claim_in_words, judge
from coe.ledger.report.findings.replanning import replanning, speed_rows
from coe.ledger.report.findings.served_summary import served_summary
from coe.ledger.report.findings.shortfall import misses_slo, shortfall
from coe.ledger.report.findings.transfer import describe_transfer, served_transfer
from coe.ledger.report.pricing.baseline import at_paid_share, compare, speeds_in
from coe.ledger.report.pricing.bill import Bill, price_usage
from coe.ledger.report.pricing.measured_baseline import BaselineSolver
from coe.ledger.report.pricing.timeline import build_timeline, is_local
from coe.ledger.report.reach import measure_reach
from coe.ledger.report.sums.audits import audited_by_hour
from coe.ledger.report.sums.ledger_totals import LedgerTotals, added_up, gather
from coe.ledger.report.sums.quantile_sketch import QuantileSketch
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.ledger.report.sums.tier_flow import tier_flow
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import Latency, Report, ServedQueries
from coe.types import Plan
from coe.types.notes import RoutineNote
from coe.types.records import Bench, Record
from coe.types.tables import PredictionTable

__all__ = ["Report", "gather", "report_so_far", "summarise", "summarised"]

NOTHING_ANSWERED = "No queries were answered in this period, so there is no cost per query."
SIMULATION = "This is a simulation. No model has run, so the costs and the latencies are estimates."
MAX_STATUS_LAG_S = 60.0
"""The time after its last query by which a router has tested it for a shift."""


def summarise(
    plan: Plan,
    records: Iterable[Record],
    *,
    bench: Bench | None = None,
    table: PredictionTable | None = None,
    unaccounted: int = 0,
    ledger_notes: Sequence[str] = (),
) -> Report:
    """Report on a plan's ledger.

    Args:
        plan: The served plan.
        records: Its records, or a `LedgerReader`.
        bench: A benchmark, to whose run the report is then limited.
        table: The offline predictions for the served items, matched by ID. With them, the report compares the accuracy
            with that of single models, checks the certificate's claim, and compares each answer with the offline one.
        unaccounted: The number of records that are known to be lost, such as torn lines.
        ledger_notes: Descriptions of the ledger's gaps.

    Raises:
        InvalidInput: The ledger is empty, or its records do not fit the plan.
    """
    gathered = gather(plan, records, bench, table)
    return summarised(plan, gathered, bench=bench, table=table, unaccounted=unaccounted, ledger_notes=ledger_notes)


def summarised(
    plan: Plan,
    gathered: LedgerTotals,
    *,
    bench: Bench | None = None,
    table: PredictionTable | None = None,
    unaccounted: int = 0,
    ledger_notes: Sequence[str] = (),
    paused_s: float = 0.0,
    solver: BaselineSolver | None = None,
) -> Report:
    """Report on the result of `gather`, with the same `bench` and `table`.

    `paused_s` is the time between the ledgers in which the plan was not served. Without a `solver`, the baseline
    at another load or speed is estimated from the plan. See `summarise` for the rest.
    """
    usage = gathered.usage(paused_s)
    bill = price_usage(plan, usage)
    notes = [*client_notes(bench), *ledger_notes, *cluster_notes(plan, gathered.unnamed_routers)]

    if gathered.hours is None:
        latency = exact_latency(plan, gathered.queries.latency_s, "router" if bench is None else "client")
        audits = gathered.audits.figures(bill.audits_usd)
    else:
        total = added_up(gathered.hours)
        latency = bucketed_latency(plan, QuantileSketch(total.latency), total.requests - total.starting)
        audits = audited_by_hour(plan.cascade, gathered.hours, bill.audits_usd)
        notes += precision_notes(total, bill.nodes)

    quality = judge(plan, gathered.queries, table, audits)
    return _assemble(plan, usage, bill, latency, quality, max(unaccounted, gathered.missing_answers), notes, solver)


def report_so_far(running: RunningTotals, warnings: Sequence[str] = ()) -> Report:
    """Report on the sums of a running service, with further warnings for the reader.

    Raises:
        InvalidInput: Nothing is recorded yet, or the sums are those of one router among several.
    """
    if running.routers > 1:
        rule = f"needs the records of all {running.routers} routers of the service"
        raise InvalidInput(Problem("report", rule, remedy=f"run `{Command('report')}`, which reads all ledgers"))

    usage = running.usage(running.end_s)
    if not usage.window.seconds:
        raise InvalidInput(Problem("report", "needs at least one record, but there are none yet"))

    bill = price_usage(running.plan, usage)
    latency = running_latency(running.plan, running.total())
    quality = Quality(audits=running.audits.figures(bill.audits_usd))

    report = _assemble(running.plan, usage, bill, latency, quality)
    if is_local(running.plan):
        warnings = (*warnings, LOCAL_RUN)

    if running.is_simulated:
        warnings = (SIMULATION, *warnings)

    notes = (*report.notes, *warnings, *(() if running.is_simulated else router_notes()))
    return report.model_copy(update={"notes": notes, "warnings": (*warnings, *report.warnings)})


def _assemble(
    plan: Plan,
    usage: Usage,
    bill: Bill,
    latency: Latency | None,
    quality: Quality,
    unaccounted: int = 0,
    ledger_notes: Sequence[str] = (),
    solver: BaselineSolver | None = None,
) -> Report:
    is_simulated = usage.window.is_simulated
    speeds = [] if is_simulated else speeds_in(plan, usage)
    reach = measure_reach(plan, usage.totals)
    advice = None if is_simulated else replanning(plan, speeds, reach, misses_slo=misses_slo(latency))

    comparison = compare(plan, usage, bill.usd, speeds, solver)
    served_plan = comparison.plan

    served = ServedQueries(
        requests=usage.totals.requests,
        answered=usage.totals.answers,
        failed=usage.totals.failed,
        degraded=usage.totals.degraded,
        without=dict(usage.totals.without) or None,
        causes=dict(usage.totals.causes) or None,
        failed_after_escalation=tier_flow(plan, usage).queries - usage.totals.answers,
        other=usage.other_answers,
        unaccounted=unaccounted,
        rate_per_s=usage.served_per_s,
        planned_rate_per_s=served_plan.workload.rate_per_s,
        starting=usage.totals.starting,
        startup_s=usage.startup_s,
    )
    costs = metered_costs(served_plan, usage, bill, quality)
    tiers = tuple(tier_rows(plan, usage, bill, quality))

    sentences: tuple[str, ...] = (NOTHING_ANSWERED,)
    if usage.answers:
        may_shrink = usage.window.source != "bench" and not misses_slo(latency)
        sentences = verdict(served_plan, comparison.month, comparison.load_per_s, may_shrink=may_shrink)
    if advice is not None:
        sentences = (*sentences, advice.text)

    if (transfer := served_transfer(plan, usage)) is not None and usage.answers:
        sentences = (*sentences, describe_transfer(plan, transfer))

    decisions = decisions_of(plan, usage.totals.decisions)
    sentences = (*sentences, *decision_sentences(plan, decisions))

    # The ledger has only the alert's latest state, which may be from after the report's period.
    shift = usage.facts.shift
    if shift is not None and (shift.since_s or 0.0) > usage.window.end_s + MAX_STATUS_LAG_S:
        shift = None
    if alert := shift_alert(plan, shift, has_audits=quality.audits is not None):
        sentences = (*sentences, alert)

    notes = list(report_notes(comparison, usage, bill, served, latency))
    notes += cleared_shift_notes(shift, usage.window)
    notes += dissent_sentences(decisions)
    if quality.audits is None and needs_monitoring(plan) and not is_simulated:
        notes.append(f"{not_monitored(plan)} To detect drift, set `monitoring: audits` in coe.yaml.")

    ledger_warnings = [note for note in ledger_notes if not isinstance(note, RoutineNote)]
    report = Report(
        plan=plan.name,
        plan_fingerprint=plan.fingerprint(),
        window=usage.window,
        verdict=(*sentences, *usage.facts.device_alerts, *shadow_findings(plan, usage, quality.audits)),
        summary=served_summary(plan, usage, bill, comparison, speeds, quality),
        served=served,
        # The bill
        costs=costs,
        usage_lines=bill.usage_lines,
        other_lines=bill.other_lines,
        calls=bill.calls,
        nodes=bill.nodes,
        transfer=transfer,
        timeline=build_timeline(plan, usage.activity),
        # The baseline
        baseline=comparison.baseline,
        month=comparison.month if usage.answers else None,
        against=best_single(comparison, usage, costs, quality),
        saving_breakdown=saving_breakdown(
            at_paid_share(side_by_side(plan, usage.window.clusters), usage), is_repriced=comparison.is_repriced
        ),
        # Accuracy and latency
        promises=tuple(check_promises(plan, served, latency, quality, comparison.month)),
        measure=plan.workload.measure,
        max_accuracy_loss=plan.workload.max_accuracy_loss,
        certificate=claim_in_words(plan),
        accuracy=quality.rows,
        loss=quality.loss,
        mismatch=quality.mismatch,
        audits=quality.audits,
        shift=shift,
        decisions=decisions,
        classes=quality.classes,
        latency=latency,
        # Deviations from the plan
        speeds=speed_rows(speeds),
        replanning=advice,
        tiers=tiers,
        comparisons=tuple(planned_and_metered(plan, costs, quality, tiers, bill.calls)),
        notes=(*notes, *ledger_notes),
        ledger_notes=tuple(ledger_notes),
        warnings=(*report_warnings(served_plan, usage, bill, served), *ledger_warnings),
    )
    return report.model_copy(update={"shortfall": tuple(shortfall(report, usage.failures))})
