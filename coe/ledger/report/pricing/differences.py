"""The result of a reconciliation for the reader: node-hours by instance type, and a note on each difference."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from coe.cost import formatting
from coe.cost.charges import grouped, list_usd, node_hours, total_usd
from coe.ledger.report.pricing.reconciliation import Entry, Reconciliation
from coe.types.billing import Charge, NodeHours
from coe.types.sums import union

UNNAMED = "unnamed types"
PERIODS_NAMED = 3
MIN_PRICE_SHARE = 0.9
"""Below this share of the plan's list price, an export probably lacks a part of each node's charges."""


def node_hours_by_type(result: Reconciliation) -> tuple[NodeHours, ...]:
    """Add up the node-hours. Those in both sources are listed under the ledger's instance type, if it has one."""
    in_both: dict[str, float] = defaultdict(float)
    for entry in result.ledger:
        for share, row in entry.payments:
            in_both[entry.first.machine or _name(row)] += share * entry.hours

    in_ledger = _unmatched_hours(result.ledger)
    in_export = _unmatched_hours(result.export)
    names = sorted({*in_both, *in_ledger, *in_export})
    return tuple(NodeHours(name, in_both[name], in_ledger[name], in_export[name]) for name in names)


def difference_notes(result: Reconciliation, refuted: Sequence[Charge], *, has_export: bool) -> Iterator[str]:
    """Yield a note on all node-hours that are not both metered and in the export.

    Args:
        result: The reconciliation.
        refuted: The assumed time that the export shows not to have been rented.
        has_export: Whether an export was given. Without one, only assumed time gets a note.
    """
    metered = _unmatched_by_type(entry for entry in result.ledger if entry.first.source == "ledger")
    assumed = _unmatched_by_type(entry for entry in result.ledger if entry.first.source == "estimate")
    surplus = _unmatched_by_type(result.export)

    for name, entries in assumed.items():
        yield (
            f"{_amount(name, entries)} are an estimate: the ledger has no records, so the planned nodes are assumed to "
            f"have run ({_when(entry.first for entry in entries)})."
        )
    if not has_export:
        return

    for name, entries in metered.items():
        yield (
            f"{_amount(name, entries)} are only in the ledger, and are billed at the plan's prices "
            f"({_when(entry.first for entry in entries)}). Check that the export is complete and every node is tagged."
        )

    for name, entries in surplus.items():
        yield (
            f"{_amount(name, entries)} are only in the export, and are included in the total "
            f"({_when(entry.first for entry in entries)}). Nodes are also billed while they start and stop; otherwise, "
            "check that the tags select only this project."
        )

    for name in sorted(metered.keys() & surplus.keys()):
        yield f"Each source has hours of {name} that the other lacks. If the export is shifted, they count twice."

    for name, charges in grouped(refuted, _name).items():
        yield (
            f"{formatting.node_hours(node_hours(charges))} node-hours of {name} are not billed: `coe report` assumes "
            f"them, but neither the ledger nor the export has them ({_when(charges)})."
        )

    yield from _notes_on_matches(result)


def _notes_on_matches(result: Reconciliation) -> Iterator[str]:
    """Yield what is doubtful about the node-hours that are in both sources."""
    hours: dict[tuple[str, str], float] = defaultdict(float)
    planned_usd: dict[tuple[str, str], float] = defaultdict(float)
    paid: dict[tuple[str, str], list[Charge]] = defaultdict(list)
    for entry in result.ledger:
        for share, row in entry.payments:
            types = entry.first.machine, row.machine
            hours[types] += share * entry.hours
            planned_usd[types] += share * entry.first.usd
            paid[types].append(row)

    for (planned, billed), rows in paid.items():
        amount = f"{formatting.node_hours(hours[planned, billed])} node-hours of {planned or billed or UNNAMED}"
        if planned and billed and planned != billed:
            yield f"{amount} are in the export as {billed}, and are billed at its price."
        elif list_usd(rows) < MIN_PRICE_SHARE * planned_usd[planned, billed]:
            yield (
                f"{amount} cost {formatting.usd(list_usd(rows))} before discounts in the export, but "
                f"{formatting.usd(planned_usd[planned, billed])} at the plan's prices. Check that no row is missing."
            )

    if any(entry.hours and not entry.is_counted for entry in result.export):
        yield "The export states no usage for some instances, so their node-hours are inferred from the ledger."
    if result.export and not all(entry.is_counted for entry in result.ledger):
        yield "The ledger has only the servers' rent, so its node-hours are estimated at the export's list prices."


def _name(charge: Charge) -> str:
    return charge.machine or UNNAMED


def _unmatched_by_type(entries: Iterable[Entry]) -> dict[str, list[Entry]]:
    groups: dict[str, list[Entry]] = defaultdict(list)
    for entry in entries:
        if entry.unmatched:
            groups[_name(entry.first)].append(entry)
    return groups


def _unmatched_hours(entries: Iterable[Entry]) -> dict[str, float]:
    hours = {name: _hours(group) for name, group in _unmatched_by_type(entries).items()}
    return defaultdict(float, hours)


def _hours(entries: Sequence[Entry]) -> float:
    return sum(entry.unmatched * entry.hours for entry in entries)


def _amount(name: str, entries: Sequence[Entry]) -> str:
    usd = sum(entry.unmatched * total_usd(entry.charges) for entry in entries)
    return f"{formatting.node_hours(_hours(entries))} node-hours of {name} ({formatting.usd(usd)})"


def _when(charges: Iterable[Charge]) -> str:
    periods = union((charge.start_s, charge.end_s) for charge in charges)
    if len(periods) <= PERIODS_NAMED:
        return "within " + ", ".join(formatting.span(*period) for period in periods)
    return f"in {len(periods)} periods; the first is {formatting.span(*periods[0])}"
