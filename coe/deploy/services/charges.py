"""The billing statement of a project of classifiers: the charges of its service and of its scoring jobs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from coe.cost import formatting
from coe.cost.applications import baseline_scaling_notes
from coe.cost.charges import PeriodOf, hour_of, part_within, parts_of
from coe.cost.instance_types import SPOT_SUFFIX
from coe.deploy.services import bills
from coe.deploy.services.ledgers import providers_of
from coe.deploy.services.project import ClassifierProject
from coe.errors import InvalidInput
from coe.ledger.report.findings.notes import hourly_load_notes, sharing_notes
from coe.ledger.report.findings.precision import BUCKETED
from coe.ledger.report.findings.shortfall import missed_slos
from coe.ledger.report.pricing.as_paid import as_paid
from coe.ledger.report.pricing.baseline import as_served, split_saving
from coe.ledger.report.pricing.bill import Bill, price_usage
from coe.ledger.report.pricing.chargeback import by_team, split_notes
from coe.ledger.report.pricing.charges import node_usage, saving_charge, service_charges
from coe.ledger.report.pricing.timeline import build_timeline
from coe.ledger.report.sums.activity import Activity
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import Report
from coe.project.job_records import charges_of_jobs
from coe.types import MISSING_VOTE, ApiPrice, Offer, Plan
from coe.types.billing import KINDS, BillingPeriod, Charge, Export, Statement
from coe.types.hardware import age_days, is_dated
from coe.types.records import Answer
from coe.types.sums import HOUR_S, HourSums, LedgerSums, Period, seconds_in


class _Part(NamedTuple):
    """A day or an hour of one plan's ledger."""

    period: Period
    sums: LedgerSums
    usage: Usage
    bill: Bill


class _PlanCharges(NamedTuple):
    """One plan's daily lines at its own prices, their node time, notes, and the report behind them."""

    lines: list[Charge]
    usage: list[Charge]
    notes: list[str]
    report: Report


def charges_of(project: ClassifierProject, export: Export | None, period: BillingPeriod) -> Statement:
    """Return the charges of all plans and jobs in a period.

    Args:
        project: The deployed project.
        export: A cloud's billing export, whose amounts replace the plan's prices.
        period: The period that the statement covers.
    """
    served_plans, notes = bills.served_plans_in(project, period.bounds)
    lines: list[Charge] = []
    usage: list[Charge] = []
    reports: list[Report] = []
    days: dict[float, HourSums] = {}

    for served in served_plans:
        history = served.ledger.sums()
        sums = history.between(*period.bounds)
        if sums.is_empty:
            continue

        planned = _plan_charges(project, served, history, export, period)
        lines += planned.lines
        usage += planned.usage
        notes += planned.notes
        reports.append(planned.report)

        for hour in sums.hours:
            start_s, _ = period.day_of(hour.start_s)
            days.setdefault(start_s, HourSums(start_s)).merge(hour)

    job_lines, job_usage = _job_charges(project, lines, export, period)
    paid = as_paid([*lines, *job_lines], [*usage, *job_usage], export, period)

    settings = project.file.service.billing
    notes += split_notes(days, settings)
    charges = tuple(by_team(paid.charges, days, settings, period))
    return replace(paid, charges=charges, notes=(*paid.notes, *notes), shortfall=tuple(missed_slos(reports)))


def _plan_charges(
    project: ClassifierProject,
    served: bills.ServedPlan,
    history: LedgerSums,
    export: Export | None,
    period: BillingPeriod,
) -> _PlanCharges:
    """Report on one plan's sums in a period, and divide that report's costs and saving among the days."""
    plan = served.plan
    sums = history.between(*period.bounds)
    activity = _load_over_time(served, history)
    totals = replace(LedgerTotals.of_sums(plan, sums), activity=activity)
    report = bills.report_on_part(project, served, totals, seconds_in(sums.pauses))

    days = list(_parts(plan, sums, period.day_of))
    savings = split_saving(plan, report.baseline, [(replace(day.usage, activity=activity), day.bill) for day in days])
    is_estimate = bills.is_estimate(plan)

    lines: list[Charge] = []
    for day, saved_usd in zip(days, savings, strict=True):
        cloud_lines = bills.other_charges(project, served, day.bill)
        lines += service_charges(plan, day.bill, day.period, cloud_lines, is_estimate=is_estimate)
        if report.baseline is not None and saved_usd is not None:
            lines.append(saving_charge(report.baseline.name, saved_usd, day.period))

    # Only an export needs the node time by the hour.
    parts = days if export is None else (hour for day in days for hour in _parts(plan, day.sums, hour_of))
    usage = [] if is_estimate else [charge for part in parts for charge in node_usage(plan, part.bill, part.period)]

    notes = [*_bill_notes(report, export), *_startup_notes(plan, history, period, export), *_price_notes(plan, report)]
    whole = totals.usage(seconds_in(sums.pauses))
    notes += sharing_notes(plan, whole)
    if None not in savings:
        if report.baseline is not None and report.baseline.measured_on and report.month is not None:
            notes.append(report.month.basis)
        notes += baseline_scaling_notes(plan)
        notes += hourly_load_notes(as_served(plan, whole), whole)
    elif len(plan.cascade.members) > 1:
        notes.append("Savings are not listed for days on which the baseline cost is unknown.")
    return _PlanCharges(lines, usage, notes, report)


def _parts(plan: Plan, sums: LedgerSums, period_of: PeriodOf) -> Iterator[_Part]:
    """Yield the days or hours in which a plan was served, with their bills."""
    at_s, last_s = sums.extent_s
    while at_s <= last_s:
        period = period_of(at_s)
        part = sums.between(*period)
        if not part.is_empty:
            usage = LedgerTotals.of_sums(plan, part).usage(seconds_in(part.pauses))
            yield _Part(period, part, usage, price_usage(plan, usage))
        _, at_s = period


def _load_over_time(served: bills.ServedPlan, history: LedgerSums) -> Activity:
    """Return a plan's traffic as `coe report` sees it: by the minute if the ledger is small."""
    plan, ledger = served
    if plan.month is not None and not ledger.needs_sums:
        with suppress(InvalidInput):  # Damaged records are no obstacle, since the hourly sums have been read.
            activity = Activity()
            for record in ledger.records_of_sums():
                if isinstance(record, Answer):
                    activity.add_queries(record.done_s, 1, record.answer != MISSING_VOTE)
            activity.add_spans(history.spans)
            return activity
    return LedgerTotals.of_sums(plan, history).activity


def _job_charges(
    project: ClassifierProject, service_lines: Sequence[Charge], export: Export | None, period: BillingPeriod
) -> tuple[list[Charge], list[Charge]]:
    """Return the lines of the scoring jobs, and their node time if an export may have it too."""
    providers = providers_of(project.file) | {
        line.model: line.provider for line in service_lines if line.kind == "fees"
    }
    jobs = [replace(charge, use="job") for charge in charges_of_jobs(project)]
    jobs = [replace(job, provider=providers.get(job.model, "")) if job.kind == "fees" else job for job in jobs]
    jobs = [part for job in jobs if (part := part_within(job, period)) is not None]
    if export is None:
        return jobs, []

    lines = [job for job in jobs if job.kind != "machines" or job.source != "ledger"]
    rent = [replace(job, machine=job.machine.removesuffix(SPOT_SUFFIX)) for job in jobs if job not in lines]
    lines += [day for job in rent for day in parts_of(job, period.day_of)]
    return lines, [hour for job in rent for hour in parts_of(job, hour_of)]


# --- Notes ---


def _bill_notes(bill: Report, export: Export | None) -> Iterator[str]:
    """Yield the notes on one plan's bill, including the costs that neither the bill nor the export states."""
    yield from (note for note in bill.ledger_notes if note != BUCKETED)
    yield from (formatting.unpriced(row.member, row.unpriced) for row in bill.calls if row.unpriced)

    unpriced_kinds = {line.kind for line in bill.cloud_lines if line.usd is None}
    if export is not None:
        unpriced_kinds -= {charge.kind for charge in export.charges}
    if unpriced_kinds:
        yield f"Not listed because the cost is unknown: {', '.join(sorted(KINDS[kind] for kind in unpriced_kinds))}."


def _startup_notes(plan: Plan, history: LedgerSums, period: BillingPeriod, export: Export | None) -> Iterator[str]:
    """Yield the estimated rent of autoscaled nodes before they joined, which the cloud bills and the ledger lacks."""
    start_s, end_s = period.bounds
    activity = Activity(keep_minutes_s=0)
    activity.add_spans(history.between(start_s - 1, end_s).spans)  # a node may join in the first second

    timeline = build_timeline(plan, activity)
    if timeline is None or not timeline.startup.nodes:
        return

    startup = timeline.startup
    hours = formatting.node_hours(startup.nodes * startup.seconds / HOUR_S)
    place = "The total excludes them." if export is None else "They are among the hours that only the export has."
    yield (
        f"The start-up of {startup.nodes:,} autoscaled nodes took an estimated {hours} node-hours "
        f"({formatting.usd(startup.usd)}), which the cloud bills. {place}"
    )


def _price_notes(plan: Plan, bill: Report) -> Iterator[str]:
    """Yield the age of the plan's oldest dated price."""
    prices: list[Offer | ApiPrice] = [plan.offer(node.node_type) for node in bill.nodes]
    prices += [plan.api(placement.api) for placement in plan.placements if placement.api is not None]
    dated = [price for price in prices if is_dated(price.source)]
    if not dated:
        return

    oldest = min(dated, key=lambda price: price.date)
    days = age_days(oldest, formatting.day(bill.window.end_s))
    age = f"{days:,} days old at the end of this period" if days >= 0 else "after this period"
    yield f"The plan's prices are as of {oldest.date}, {age}."
