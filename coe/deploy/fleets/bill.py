"""`coe report` for a fleet: collects the ledgers of its projects, and prices them together."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from coe.deploy.fleets.folder import FleetFolder, naming_project
from coe.deploy.services import bills
from coe.deploy.services.project import ClassifierProject
from coe.errors import Command, InvalidInput, Problem
from coe.ledger.report.findings.notes import LOCAL_RUN
from coe.ledger.report.findings.precision import BUCKETED
from coe.ledger.report.findings.shortfall import missed_slos
from coe.ledger.report.pricing.fleet_bill import TenantUsage, fleet_bill, with_whole_nodes
from coe.ledger.report.pricing.timeline import is_local
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.views.fleet_bill import FleetReport
from coe.types import Plan
from coe.types.billing import BillingPeriod
from coe.types.fleets import FleetPlan
from coe.types.notes import RoutineNote
from coe.types.sums import seconds_in

STOPPED_AFTER_S = 60.0
"""A service whose last record is this much older than another's had stopped by then."""


def fleet_report(fleet: FleetFolder, month: str | None = None) -> FleetReport:
    """Return the bill for all plans that the projects have served in a fleet, in one month or at any time.

    Raises:
        InvalidInput: There are no such records.
    """
    period = BillingPeriod(month)
    usages: list[TenantUsage] = []
    warnings: list[str] = []
    for name, project in fleet.projects.items():
        with naming_project(project.folder):
            own, notes = _read_ledgers(name, project, period)
        usages += own
        warnings += [note if note == LOCAL_RUN else f"{name}: {note}" for note in notes]

    if not usages:
        rule = "has no charges" if month is None else f"has no charges in {month}"
        remedy = f"run: {Command('up')}" if month is None else "remove --month"
        raise InvalidInput(Problem(str(fleet.folder), rule, remedy=remedy))

    bill = fleet_bill(usages)
    planned = fleet.stored_plan()
    return FleetReport(
        name=fleet.name,
        bill=bill,
        saving=bill.saving_by_source(None if planned is None else planned.saving),
        plans=_last_plans(usages, bill.period[1], planned),
        shortfall=tuple(f"{usage.project}: {text}" for usage in usages for text in missed_slos([usage.report])),
        warnings=tuple(dict.fromkeys(warnings)),
    )


def _read_ledgers(name: str, project: ClassifierProject, period: BillingPeriod) -> tuple[list[TenantUsage], list[str]]:
    """Return the usage of each plan that a project has served in a fleet, and notes on what that lacks."""
    served_plans, notes = bills.served_plans_in(project, period.bounds)

    usages = []
    for served in served_plans:
        sums = served.ledger.sums().between(*period.bounds)
        if sums.is_empty:
            continue
        if served.plan.tenancy is None:
            notes.append(f"The plans that it has served alone are not included: {Command('report', '--all')}")
            continue

        totals = LedgerTotals.of_sums(served.plan, replace(sums, spans=with_whole_nodes(served.plan, sums)))
        report = bills.report_on_part(project, served, totals, seconds_in(sums.pauses))
        usages.append(TenantUsage(name, served.plan, sums, report))
        notes += _gaps(report.ledger_notes)

    return usages, notes if usages else [*notes, "It has no records in this fleet."]


def _gaps(ledger_notes: Sequence[str]) -> Iterator[str]:
    return (note for note in ledger_notes if note != BUCKETED and not isinstance(note, RoutineNote))


def _last_plans(usages: Sequence[TenantUsage], end_s: float, planned: FleetPlan | None) -> dict[str, Plan]:
    """Return the latest plan of each project that was running at the end; after a local trial, as it is planned."""
    running = [usage for usage in usages if usage.sums.extent_s[1] >= end_s - STOPPED_AFTER_S]
    latest = {usage.project: usage.plan for usage in sorted(running, key=lambda usage: usage.sums.extent_s[1])}

    parts = {} if planned is None else planned.tenants
    return {
        name: parts[name].plan.model_copy(update={"tenancy": plan.tenancy})
        if is_local(plan) and name in parts
        else plan
        for name, plan in sorted(latest.items())
    }
