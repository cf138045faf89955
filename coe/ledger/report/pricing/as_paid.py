"""Prices a statement's lines by the reconciliation of the ledger with a billing export.

| Node-hours | Priced at | Source |
|---|---|---|
| in both | the export's dollars, divided among the lines by their rent | `export` |
| only in the export | the export's dollars, on lines of their own | `export` |
| only in the ledger, metered | the plan's prices | `ledger` |
| only in the ledger, assumed | the plan's prices; nothing if the export shows that no node ran | `estimate` |

Without an export, all node-hours are only in the ledger.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from coe.cost.charges import grouped, hour_of, merged, parts_of, scaled, summed, total_usd
from coe.ledger.report.pricing.differences import difference_notes, node_hours_by_type
from coe.ledger.report.pricing.reconciliation import Entry, reconcile
from coe.types.billing import BillingPeriod, Charge, Export, Source, Statement

_LineKey = tuple[float, str, str, str]
"""The day, the provider, the region and the instance type."""


def as_paid(
    lines: Sequence[Charge], usage: Sequence[Charge], export: Export | None, period: BillingPeriod
) -> Statement:
    """Return the lines with the dollars that were paid, so that no node-hour is billed twice.

    Args:
        lines: The daily lines at the plan's prices.
        usage: The node time of those lines, by the hour if there is an export.
        export: The cloud's charges, if there are any.
        period: The statement's period.
    """
    rows = () if export is None else export.charges
    machine_rows = [row for row in rows if row.kind == "machines"]
    other_rows = [row for row in rows if row.kind != "machines"]

    result = reconcile(usage, machine_rows)
    refuted = _drop_refuted(result.ledger, machine_rows)

    entries: dict[_LineKey, list[Entry]] = defaultdict(list)
    for entry in result.ledger:
        entries[_key(entry.first, period)].append(entry)

    charges: list[Charge] = []
    for key, same_type in grouped(filter(_is_rent, lines), lambda line: _key(line, period)).items():
        charges += _reprice(same_type, entries[key])
    charges += _with_estimates_reduced([line for line in lines if not _is_rent(line)], result.ledger, other_rows)

    surplus = [scaled(row, entry.unmatched) for entry in result.export if entry.unmatched for row in entry.charges]
    surplus = [replace(row, description=f"not in the ledger: {row.description}") for row in surplus]
    charges += merged(part for row in (*surplus, *other_rows) for part in parts_of(row, period.day_of))

    return Statement(
        charges=tuple(sorted(charges, key=lambda charge: charge.start_s)),
        notes=tuple(difference_notes(result, refuted, has_export=export is not None)),
        period=period,
        reconciliation=None if export is None else node_hours_by_type(result),
    )


def _is_rent(line: Charge) -> bool:
    return line.kind == "machines" and line.source == "ledger"


def _key(charge: Charge, period: BillingPeriod) -> _LineKey:
    start_s, _ = period.day_of(charge.start_s)
    return start_s, charge.provider, charge.region, charge.machine


def _drop_refuted(ledger: Sequence[Entry], rows: Sequence[Charge]) -> list[Charge]:
    """Stop billing, and return, the assumed time between the export's first and last row that it does not confirm."""
    first_s = min((row.start_s for row in rows), default=0.0)
    last_s = max((row.end_s for row in rows), default=0.0)

    refuted = []
    for entry in ledger:
        if entry.first.source == "estimate" and entry.unmatched and first_s <= entry.first.start_s < last_s:
            refuted.append(scaled(entry.first, entry.unmatched))
            entry.unmatched = 0.0
    return refuted


def _reprice(lines: Sequence[Charge], entries: Sequence[Entry]) -> Iterator[Charge]:
    """Divide one day's lines of one instance type into a part for each source of their node-hours."""
    hours = sum(entry.hours for entry in entries)
    if not hours:
        yield from lines
        return

    sources: tuple[Source, ...] = ("ledger", "estimate")
    rent_usd = total_usd(entry.first for entry in entries)
    for source in sources:
        own = [entry for entry in entries if entry.first.source == source]
        if rent_usd:
            share = sum(entry.unmatched * entry.first.usd for entry in own) / rent_usd
        else:
            share = sum(entry.unmatched * entry.hours for entry in own) / hours

        if share:
            yield from (replace(scaled(line, round(share, 14)), source=source) for line in lines)

    payments: dict[tuple[str, ...], list[tuple[float, Charge]]] = defaultdict(list)
    for entry in entries:
        for share, row in entry.payments:
            terms = row.provider, row.account, row.region, row.machine, row.pricing
            payments[terms].append((share * entry.hours / hours, row))

    for parts in payments.values():
        yield from _divide(summed([row for _, row in parts]), sum(share for share, _ in parts), lines)


def _divide(paid: Charge, share_of_hours: float, lines: Sequence[Charge]) -> Iterator[Charge]:
    """Divide an export's dollars among lines in proportion to their rent."""
    rent_usd = total_usd(lines)
    for line in lines:
        part = scaled(paid, line.usd / rent_usd if rent_usd else 1 / len(lines))
        yield replace(
            line,
            usd=part.usd,
            billed_usd=part.billed_usd,
            list_usd=part.list_usd,
            quantity=share_of_hours * line.quantity,
            source="export",
            pricing=paid.pricing,
            provider=paid.provider,
            account=paid.account,
            region=paid.region or line.region,
            machine=paid.machine or line.machine,
        )


def _with_estimates_reduced(
    lines: Sequence[Charge], ledger: Sequence[Entry], rows: Sequence[Charge]
) -> Iterator[Charge]:
    """Keep the estimates of disks and the like only for the node-hours in which the export has no row of that kind."""
    exported_hours: dict[tuple[str, str], set[float]] = defaultdict(set)
    for row in rows:
        starts_s = [part.start_s for part in parts_of(row, hour_of)]
        exported_hours[row.provider, row.kind].update(starts_s)
        exported_hours["", row.kind].update(starts_s)

    for line in lines:
        if line.source != "estimate" or line.kind in ("machines", "savings") or not ledger:
            yield line
            continue

        entries = [entry for entry in ledger if line.start_s <= entry.first.start_s < line.end_s]
        exported = exported_hours[line.provider, line.kind]
        hours = sum(entry.hours for entry in entries)
        remaining = sum(_billed_hours(entry) for entry in entries if entry.first.start_s not in exported)
        if share := round(remaining / hours, 12) if hours else 1.0:
            yield scaled(line, share)


def _billed_hours(entry: Entry) -> float:
    return entry.hours * (entry.unmatched + sum(payment.share for payment in entry.payments))
