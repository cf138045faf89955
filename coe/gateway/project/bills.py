"""The bills of a gateway, from the files in its folder, and the deletion of a client's records."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from coe.cost import formatting
from coe.cost.charges import total_usd
from coe.deploy.services.ledgers import gateway_ledger, providers_of
from coe.errors import InvalidInput, Problem, Unavailable
from coe.gateway.accounting import retention
from coe.gateway.accounting.charges import daily_charges, gateway_charges, hourly_rent
from coe.gateway.project.config import STATE, gateway_config
from coe.gateway.project.served_entries import hosted_prices
from coe.gateway.replication.store import store_of
from coe.gateway.routes.money import is_of
from coe.gateway.routes.report import RoutesReport, routes_report, sections
from coe.io.web.clock import now_s
from coe.ledger.report.pricing.as_paid import as_paid
from coe.ledger.report.views.text import in_text
from coe.types.billing import BillingPeriod, Charge, Export, Statement
from coe.types.records import NodeSpan
from coe.types.sums import CallSums

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

ON_OTHER_MACHINES = (
    "Calls made by gateways on other nodes are not listed here, but the totals by route and client include them."
)


def report(project: ProjectFolder) -> RoutesReport:
    """The cost of the routes and what they saved, from the gateway's files on this machine; the gateway need not be running.
    Raises `Unavailable` where there are none."""
    folder = project.cache.path(STATE)
    states = list(retention.states_in(folder).values())
    if not states:
        raise Unavailable(
            f"no gateway has written to {folder}; run `coe up` here, or run this command on the gateway's node"
        )
    charges, notes, unaccounted = gateway_ledger(project, folder / "ledger")
    found = routes_report(states, charges, hosted_prices(project.file.models))
    found = found.model_copy(update={"unaccounted": unaccounted})
    if project.file.service.redis is None or project.file.service.ledger.parquet is not None:
        return found.model_copy(update={"ledger_notes": notes})
    return found.model_copy(update={"ledger_notes": (ON_OTHER_MACHINES, *notes), "ledger_usd": {}})


def in_words(found: RoutesReport) -> str:
    """The report for a terminal."""
    return in_text(found.sentences, sections(found))


def charges_of(project: ProjectFolder, export: Export | None, period: BillingPeriod) -> Statement:
    """Return the charges in a period. The routes' lines are monthly, and their months are always in UTC.

    Args:
        project: The gateway's project.
        export: A cloud's billing export, whose amounts replace the rent of the servers that `coe` runs.
        period: The period that the statement covers.
    """
    folder = project.cache.path(STATE)
    in_utc = BillingPeriod(period.month)
    both_periods = min(in_utc.bounds[0], period.bounds[0]), max(in_utc.bounds[1], period.bounds[1])
    ledger, notes, _ = gateway_ledger(project, folder / "ledger", both_periods)

    providers = providers_of(project.file)
    states = list(retention.states_in(folder).values())
    charges = [charge for charge in gateway_charges(states, ledger, providers) if in_utc.includes(charge.start_s)]
    notes = (*notes, *_gap_notes(project, ledger, charges, in_utc))

    if export is None:
        return Statement(tuple(charges), notes, period, daily_charges=tuple(daily_charges(ledger, in_utc)))

    rent = [entry for entry in ledger if isinstance(entry, NodeSpan) and entry.node_type not in providers]
    others = [entry for entry in ledger if not isinstance(entry, NodeSpan) or entry.node_type in providers]
    if hosted := sorted({entry.node_type for entry in others if isinstance(entry, NodeSpan)}):
        notes += (
            f"{', '.join(hosted)}: billed at the price in coe.yaml. If the export includes these nodes, they are "
            "counted twice.",
        )

    # The teams are charged at the plan's prices, so that rent is taken back, and listed again as it was paid.
    paid = as_paid(daily_charges(rent, period), hourly_rent(rent, period), export, period)
    name = "rent at the plan's prices, replaced by the reconciled rent"
    taken_back = [replace(day, description=name, usd=-day.usd) for day in daily_charges(rent, in_utc)]

    return replace(
        paid,
        charges=(*charges, *taken_back, *paid.charges),
        notes=(*paid.notes, *notes),
        daily_charges=(*daily_charges(others, in_utc), *paid.charges),
    )


def _gap_notes(
    project: ProjectFolder, ledger: Sequence[CallSums | NodeSpan], charges: Sequence[Charge], period: BillingPeriod
) -> Iterator[str]:
    calls = (entry for entry in ledger if isinstance(entry, CallSums) and period.includes(entry.start_s))
    if unpriced := sum(entry.unpriced for entry in calls):
        yield f"{unpriced:,} calls are not listed because their price is unknown."

    if unknown := [charge for charge in charges if charge.kind == "fees" and not charge.provider]:
        yield (
            f"The provider of {formatting.usd(total_usd(unknown))} in fees is unknown: their models are no longer in "
            "coe.yaml, or their calls are not in this ledger."
        )

    settings = project.file.service
    if settings.redis is not None and settings.ledger.parquet is None:
        yield ON_OTHER_MACHINES


def forget(project: ProjectFolder, client: str) -> None:
    """Delete what the project's gateway keeps under a client's name. `InvalidInput` for a client that it does not know."""
    folder = project.cache.path(STATE)
    known = sorted(retention.known_clients(folder))
    if not any(is_of(name, client) for name in known):
        remedy = (
            f"known clients: {', '.join(known[:20])}"
            if known
            else "run this command in the project folder on the gateway's node"
        )
        raise InvalidInput(Problem(f"{folder}", "has no data for that client", client, remedy))

    redis = project.file.service.redis
    names = () if redis is None else gateway_config(project).project_names
    retention.forget(folder, client, now_s(), store_of(folder, redis, names))
