"""A project's statement for a company's books: all plans and clusters, at the prices that were paid where an export has them."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlsplit

from coe.cost.sources.exports import read_export
from coe.errors import InvalidInput, Problem
from coe.project import service
from coe.project.classifiers.results import ProjectResults
from coe.project.ledgers import gateway_ledger
from coe.report import formatting
from coe.report.charges import as_paid, by_period, by_team, periods_of, service_charges
from coe.report.hourly import BUCKETED, added_up
from coe.types.billing import KINDS, PROJECT_TAG, Charge, Statement, cost_tags, month_period
from coe.types.records import NodeSpan
from coe.types.sums import CallSums, Period


def statement(project: ProjectResults, *, month: str | None = None, exports: Sequence[Path] = ()) -> Statement:
    """All charges, or those of a month such as ``2026-12``. exports: files or folders with the cloud's own charges.

    Raises `InvalidInput` where there are none.
    """
    within = (-math.inf, math.inf) if month is None else month_period(month)
    settings = project.file.service.billing
    tags = [(PROJECT_TAG, cost_tags(project.name, settings.tags)[PROJECT_TAG]), *settings.export_tags.items()]
    paid = read_export(exports, tags, settings.usd_per_currency) if exports else Statement(())
    found = (_of_gateway if project.file.routes else _of_service)(project, paid.charges, within)
    if not found.charges:
        rule, remedy = (
            (f"has no charges in {month}", "leave out --month") if month else ("has no charges", "run: coe up")
        )
        raise InvalidInput(Problem(str(project.folder), rule, remedy=remedy))
    return Statement(found.charges, tuple(dict.fromkeys((*paid.notes, *found.notes))))


def _of_service(project: ProjectResults, paid: Sequence[Charge], within: Period) -> Statement:
    served = [(plan, ledger, ledger.sums().between(*within)) for plan, ledger in service.served_plans(project)]
    served = [(plan, ledger, sums) for plan, ledger, sums in served if not sums.is_empty]
    periods = periods_of([sums.extent_s for _, _, sums in served], paid)
    paid, charges, notes = _within(by_period(paid, periods), within), list[Charge](), list[str]()
    for plan, ledger, sums in served:
        whole = service.bill_of_sums(project, plan, ledger, sums)
        notes += [note for note in whole.ledger_notes if note != BUCKETED]
        notes += [formatting.unpriced(row.member, row.unpriced) for row in whole.calls if row.unpriced]
        if unknown := {line.kind for line in whole.cloud_lines if line.usd is None} - {row.kind for row in paid}:
            notes.append(f"Unknown, and so without a line: {', '.join(sorted(KINDS[kind] for kind in unknown))}.")
        for period in periods:
            if not (part := sums.between(*period)).is_empty:
                report = service.bill_of_sums(project, plan, ledger, part)
                own = list(service_charges(plan, report, period, is_estimate=service.is_local(plan)))
                if len(plan.cascade.members) > 1 and not any(line.kind == "savings" for line in own):
                    notes.append("Days on which the cost of one model alone is not known have no line of savings.")
                charges += own
    found = as_paid(charges, paid) if paid else Statement(tuple(charges))
    asked = {p[0]: added_up(hour for _, _, sums in served for hour in sums.between(*p).hours) for p in periods}
    return Statement(tuple(by_team(found.charges, asked)), (*found.notes, *notes))


def _of_gateway(project: ProjectResults, paid: Sequence[Charge], within: Period) -> Statement:
    from coe.gateway.accounting import retention
    from coe.gateway.accounting.charges import gateway_charges, with_export
    from coe.gateway.config import OPENAI
    from coe.project.gateway.routes import ON_OTHER_MACHINES, STATE

    folder, settings = project.cache.path(STATE), project.file.service
    ledger, notes = gateway_ledger(project, folder / "ledger")
    entries = {name: entry for name, entry in project.file.models.items() if isinstance(entry, dict)}
    providers = {name: _host(entry.get("at") or OPENAI) for name, entry in entries.items() if "openai" in entry}
    charges = list(gateway_charges(list(retention.states_in(folder).values()), ledger, providers))
    spans = [each for each in ledger if isinstance(each, NodeSpan)]
    charges += with_export(by_period(paid, periods_of((), paid)), [s for s in spans if s.node_type not in providers])
    if paid and (others := sorted({span.node_type for span in spans} & providers.keys())):
        notes += (
            f"{', '.join(others)}: billed at the price in coe.yaml. If the export has these machines, they count twice.",
        )
    calls = (each for each in ledger if isinstance(each, CallSums) and within[0] <= each.start_s < within[1])
    if unpriced := sum(each.unpriced for each in calls):
        notes += (f"The price of {unpriced:,} calls is unknown: they are in no line.",)
    if settings.redis is not None and settings.ledger.parquet is None:
        notes += (ON_OTHER_MACHINES,)
    return Statement(_within(charges, within), notes)


def _within(charges: Sequence[Charge], period: Period) -> tuple[Charge, ...]:
    return tuple(charge for charge in charges if period[0] <= charge.start_s < period[1])


def _host(addresses: str | Sequence[str]) -> str:
    return urlsplit(addresses if isinstance(addresses, str) else addresses[0]).hostname or ""
