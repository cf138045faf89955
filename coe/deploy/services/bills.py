"""Cost reports for a service of classifiers, computed from its ledgers."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from coe.cost import formatting
from coe.cost.machines import is_part_of_here
from coe.cost.money import dollars
from coe.cost.replay import memory_s
from coe.deploy.services.ledgers import fetch_from_store
from coe.deploy.services.on_cluster import collect_records, other_services_notice
from coe.deploy.up.deployed_project import DeployedProject
from coe.errors import PROJECT, Command, InvalidInput, Problem
from coe.io.storage import files
from coe.io.storage.migrations.plans import has_estimated_price
from coe.ledger import LedgerReader
from coe.ledger.reading import readers_by_plan, refuse_if_unwritten, unwritten_notes
from coe.ledger.report.findings.notes import LOCAL_RUN, cluster_notes
from coe.ledger.report.pricing.bill import Bill
from coe.ledger.report.pricing.cloud_lines import cloud_lines
from coe.ledger.report.pricing.timeline import is_autoscaled, is_local
from coe.ledger.report.summarise import gather, summarised
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.types import CloudLine, Report
from coe.project.history import pin_notice
from coe.project.plan_files import find_plan_file
from coe.project.served_plan import SERVED
from coe.project.stages.stored_baseline import baseline_solver
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.records import Bench
from coe.types.sums import HOUR_S, Period

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject
    from coe.types.tables import PredictionTable

log = logging.getLogger("coe")

BENCH = "bench.json"
"""The file in `.coe` with the last run of `coe bench`."""
NOT_AUTOSCALED = "This machine cannot autoscale, so both sides are priced as fixed fleets."
ESTIMATED_PRICE = (
    "The price of this machine is an estimate, based on a similar instance type. "
    "State its price with `machines: {here: 0.40}`."
)


class ServedPlan(NamedTuple):
    """A plan that has been served, and its ledger."""

    plan: Plan
    ledger: LedgerReader


def report(project: ClassifierProject, *, benched: bool = False) -> Report:
    """Return the current plan's bill so far, compared with the cost of the best single model.

    Args:
        project: The deployed project.
        benched: Report only on the last run of `coe bench`.
    """
    service = collect_records(project, every_line=benched)
    served_path = project.cache.path(SERVED)
    if not served_path.exists():
        # The project may have been deployed from elsewhere, to clusters that write their ledgers to a store.
        if not benched and (served := _plans_with_records(project)):
            latest = max(served, key=lambda entry: entry.ledger.started_s)
            return _bill(project, latest.plan, notes=[*filter(None, [service.unreachable])])
        raise InvalidInput(Problem(str(project.folder), "has not been deployed yet", remedy=_deploy_remedy(project)))

    try:
        plan = files.read(served_path, Plan)
    except InvalidInput:
        rule = "cannot be read, so the deployed plan is unknown"
        raise InvalidInput(Problem(str(served_path), rule, remedy=f"run: {Command('up')}")) from None

    notices = (service.unreachable, service.outdated, pin_notice(project.cache), other_services_notice(project))
    notes = [notice for notice in notices if notice]
    if not is_local(plan):
        notes += service.notes

    if benched:
        return _bill(project, plan, _read_last_bench(project, plan), project.stored_predictions(), notes=notes)

    fetch_from_store(project, project.cache.path(LEDGER))
    return _bill(project, plan, notes=notes)


def past_bills(project: ClassifierProject) -> tuple[Report, ...]:
    """Return the bills of all plans that the project has served, oldest first.

    Raises:
        InvalidInput: There are none, or a ledger or its plan cannot be read, which would make the total wrong.
    """
    bills = [_bill(project, plan, is_standalone=False) for plan, _ in served_plans(project)]
    if not bills:
        refuse_if_unwritten(project.cache.path(LEDGER))
        raise InvalidInput(
            Problem(str(project.folder), "has not answered any queries yet", remedy=_deploy_remedy(project))
        )
    return tuple(sorted(bills, key=lambda bill: bill.window.start_s))


def report_on_part(project: ClassifierProject, served: ServedPlan, totals: LedgerTotals, paused_s: float) -> Report:
    """Return the report on a part of a ledger that has been read, such as one month."""
    plan, ledger = served
    notes = [*ledger.notes, *cluster_notes(plan, ledger.unnamed_routers), *_notes_on_this_machine(plan)]
    bill = summarised(plan, totals, ledger_notes=notes, paused_s=paused_s, solver=baseline_solver(project.cache, plan))
    return bill.model_copy(update={"cloud_lines": other_charges(project, served, bill)})


def other_charges(project: ClassifierProject, served: ServedPlan, bill: Bill | Report) -> tuple[CloudLine, ...]:
    """Estimate the cloud's charges besides a bill, unless the plan ran on this machine."""
    if is_local(served.plan):
        return ()
    return cloud_lines(served.plan, bill, served.ledger.clusters, project.file.service.billing.usd_per_month)


def served_plans(project: ClassifierProject, *, every_line: bool = False) -> list[ServedPlan]:
    """Collect the ledgers from all clusters, and return every plan that has records.

    Args:
        project: The deployed project.
        every_line: Whether to fetch the lines of a large ledger, and not only its sums.

    Raises:
        InvalidInput: A ledger's plan is missing.
    """
    if notice := collect_records(project, every_line=every_line).unreachable:
        log.warning("%s", notice)
    return _plans_with_records(project)


def served_plans_in(project: ClassifierProject, period: Period) -> tuple[list[ServedPlan], list[str]]:
    """Collect the ledgers for a statement, whose readers skip the files that cannot concern its period.

    Returns:
        Every plan that has records, and notes on the records of any plan that could not be written.

    Raises:
        InvalidInput: A ledger's plan is missing.
    """
    service = collect_records(project)
    folder = project.cache.path(LEDGER)
    fetch_from_store(project, folder)

    served = []
    for plan, ledger in _with_plans(project, readers_by_plan(folder)):
        # An autoscaled baseline's fleet depends on the load before the period.
        lookback_s = HOUR_S + (0.0 if plan.month is None else memory_s(plan.month.scaling))
        ledger.limit_sums_to((period[0] - lookback_s, period[1]))
        served.append(ServedPlan(plan, ledger))
    return served, [*unwritten_notes(folder), *filter(None, [service.unreachable, other_services_notice(project)])]


def is_estimate(plan: Plan) -> bool:
    """Return whether the node prices are those of other machines than the ones that served the plan."""
    return is_local(plan) or has_estimated_price(plan)


def _deploy_remedy(project: ClassifierProject) -> str:
    if isinstance(project, DeployedProject):
        return "report on the head node, or copy its ledger here, as the header of the cluster file describes"
    return f"run: {Command('up')}"


def _read_last_bench(project: ClassifierProject, plan: Plan) -> Bench:
    """Read the last run of `coe bench`, which must have run against this plan."""
    run = files.read(project.cache.path(BENCH), Bench)
    if run.plan_fingerprint != plan.fingerprint():
        rule = "ran against a different plan than the one now served"
        raise InvalidInput(Problem("the last benchmark", rule, remedy=f"run: {Command('bench')}"))
    return run


def _bill(
    project: ClassifierProject,
    plan: Plan,
    run: Bench | None = None,
    table: PredictionTable | None = None,
    *,
    is_standalone: bool = True,
    notes: Sequence[str] = (),
) -> Report:
    """Return the report on one plan's ledger.

    Args:
        project: The deployed project.
        plan: The plan to report on.
        run: A benchmark of the plan, to which the report is then limited.
        table: The offline predictions for the benchmark's rows.
        is_standalone: Whether the report is shown without those of other plans.
        notes: Additional notes for the reader.
    """
    ledger = LedgerReader(project.cache.path(LEDGER), plan.fingerprint())
    is_partial = is_standalone and run is None and ledger.has_earlier_plans
    if is_partial and not ledger.has_records:
        remedy = f"for earlier plans, run: {Command('report', '--all')}"
        raise InvalidInput(Problem(str(project.folder), "has no records since its last update", remedy=remedy))

    totals = gather(plan, ledger, bench=run, table=table)

    notes = [*ledger.notes, *notes, *_notes_on_this_machine(plan)]
    if is_standalone and isinstance(project, DeployedProject):
        notes.append(f"This folder has no data. In commands, {PROJECT} stands for the folder with your coe.yaml.")
    if is_standalone and ledger.has_other_clusters:
        notes.append(
            f"Other clusters served different plans during this period. For the total: {Command('report', '--all')}"
        )

    bill = summarised(
        plan,
        totals,
        unaccounted=ledger.unaccounted,
        ledger_notes=notes,
        paused_s=ledger.paused_s,
        bench=run,
        table=table,
        solver=baseline_solver(project.cache, plan),
    )

    verdict = bill.verdict
    if is_local(plan) and plan.month is not None and plan.month.is_autoscaled:
        verdict = (*verdict[:1], _fixed_fleet_note(bill), *verdict[1:])
    if is_partial:
        verdict = (*verdict, _coverage_note(bill))

    lines = other_charges(project, ServedPlan(plan, ledger), bill)
    return bill.model_copy(update={"verdict": verdict, "cloud_lines": lines})


def _fixed_fleet_note(bill: Report) -> str:
    """Say that the headline of a local trial ignores autoscaling, which usually lowers the saving."""
    note = "These are the costs of fixed fleets, because one machine cannot autoscale."
    planned = bill.saving_breakdown
    if planned is None or planned.note:
        return note

    return (
        f"{note} On a cluster, the plan saves about {dollars(planned.saved_usd)} a month: "
        f"{dollars(planned.usd)} instead of {dollars(planned.baseline_usd)}."
    )


def _coverage_note(bill: Report) -> str:
    """Say that a report leaves out the time before an update. After a rollback, it has the plan's earlier time too."""
    since = formatting.moment(bill.window.start_s)
    return (
        f"The service was updated: this report covers only the current plan, since {since}. "
        f"For earlier costs and failures: {Command('report', '--all')}"
    )


def _notes_on_this_machine(plan: Plan) -> Iterator[str]:
    """Yield notes on this machine's estimated price and its GPUs. Other nodes are described by their instance type."""
    if is_estimate(plan):
        yield LOCAL_RUN if is_local(plan) else ESTIMATED_PRICE
    if plan.month is not None and plan.month.is_autoscaled and not is_autoscaled(plan):
        yield f"{NOT_AUTOSCALED} With autoscaling: {Command('check')}"

    for offer in plan.offers:
        is_this_machine = is_local(plan) or is_part_of_here(offer)
        placements = [p for p in plan.placements if p.node_type == offer.node_type and p.api is None]
        if not (is_this_machine and offer.accelerators_per_node and placements):
            continue

        replicas = ", ".join(
            f"{p.replicas} x {p.label} ({p.share:g} {'vCPU' if p.on_vcpus else 'GPU'} each)" for p in placements
        )
        yield f"Replicas on this machine's {offer.accelerators_per_node} x {offer.accelerator}: {replicas}."


def _plans_with_records(project: ClassifierProject) -> list[ServedPlan]:
    """Fetch the ledgers from the project's store, and return every plan that has records."""
    folder = project.cache.path(LEDGER)
    fetch_from_store(project, folder)
    return _with_plans(project, readers_by_plan(folder))


def _with_plans(project: ClassifierProject, ledgers: Sequence[LedgerReader]) -> list[ServedPlan]:
    served = []
    for ledger in ledgers:
        plan_path = find_plan_file(project, project.cache.path(LEDGER), ledger.plan_fingerprint)
        if ledger.has_records:  # a plan that has just been deployed has none
            served.append(ServedPlan(files.read(plan_path, Plan), ledger))
    return served
