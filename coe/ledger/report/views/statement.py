"""A statement as text, as a page and as JSON. `coe.ledger.report.views.focus` has its FOCUS rows."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, astuple
from operator import attrgetter
from typing import Any

from coe.cost import formatting
from coe.cost.charges import billed_usd, grouped, list_usd, total_usd
from coe.ledger.report.findings.notes import LOCAL_RUN
from coe.ledger.report.views.daily_plot import Day, daily_plot, days_of
from coe.ledger.report.views.html import card, page
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.ledger.report.views.text import in_text
from coe.types.billing import KINDS, Charge, NodeHours, Statement

ROUNDING = 1e-9
"""A share of the total that is only the error of floating-point sums."""


def render_statement(statement: Statement) -> str:
    """Return the total and the costs by category, model and team as plain text."""
    total = f"{formatting.usd(total_usd(statement.charges))} in total, {_time(statement)}."
    return in_text(
        [*statement.shortfall, total, *_saving(statement), *_basis(statement)],
        [*_breakdowns(statement), *_reconciliation(statement), *_notes(statement)],
    )


def statement_page(project: str, statement: Statement) -> str:
    """Return a self-contained page, which adds a table and a plot by day to the text."""
    days = days_of(statement)
    sections = [_by_day(statement, days), *_reconciliation(statement), *_notes(statement), *_breakdowns(statement)]

    total = f"{formatting.usd(total_usd(statement.charges))} in total"
    answer, *faults = statement.shortfall or (total,)
    period = f"{total}, {_time(statement)}." if statement.shortfall else f"{_time(statement)}."

    return page(
        f"{project}, {statement.period.month}" if statement.period.month else project,
        answer,
        " ".join([period, *_saving(statement)]),
        sections,
        "--json and --focus list the same charges line by line",
        faults=faults,
        warnings=_basis(statement),
        cards=f"<div class=cards>{''.join(_cards(statement))}</div>\n",
        drawn={"days": daily_plot(days)},
    )


def statement_as_dict(statement: Statement) -> dict[str, Any]:
    """Return a statement as JSON-compatible values."""
    charges = statement.charges
    reconciliation = statement.reconciliation
    return {
        "month": statement.period.month,
        "time_zone": statement.period.time_zone,
        "total": {
            "usd": total_usd(charges),
            "billed_usd": billed_usd(charges),
            "list_usd": list_usd(charges),
            "estimated_usd": total_usd(charge for charge in charges if charge.source == "estimate"),
            "saved_usd": _saved_usd(statement),
        },
        "days": [{"date": day.date, "usd": day.usd} for day in days_of(statement)],
        "reconciliation": None if reconciliation is None else list(map(asdict, reconciliation)),
        "charges": list(map(asdict, charges)),
        "notes": list(statement.notes),
    }


def reconciliation_notes(statement: Statement) -> Iterator[str]:
    """Yield the reconciliation as sentences, for outputs that have no room for its table."""
    for row in statement.reconciliation or ():
        both, in_ledger, in_export = _hours(row)
        yield (
            f"{row.machine}: {both} node-hours are in both sources, {in_ledger} only in the ledger, and {in_export} "
            "only in the export."
        )


def _time(statement: Statement) -> str:
    charges = statement.charges
    return formatting.span(min(charge.start_s for charge in charges), max(charge.end_s for charge in charges))


def _saving(statement: Statement) -> list[str]:
    saved_usd = _saved_usd(statement)
    if saved_usd is None:
        return []
    if abs(saved_usd) <= ROUNDING * total_usd(statement.charges):
        return ["A single model would have cost the same, at the plan's prices."]

    amount = f"{formatting.usd(abs(saved_usd))} {'saved' if saved_usd > 0 else 'lost'}"
    return [f"About {amount} compared with a single model, at the plan's prices."]


def _basis(statement: Statement) -> list[str]:
    """Return the note that belongs at the top, because nobody was charged these dollars."""
    return [LOCAL_RUN] if LOCAL_RUN in statement.notes else []


def _saved_usd(statement: Statement) -> float | None:
    savings = [charge.saved_usd for charge in statement.charges if charge.saved_usd is not None]
    return math.fsum(savings) if savings else None


def _cards(statement: Statement) -> Iterator[str]:
    by_source = grouped(statement.charges, attrgetter("source"))
    descriptions = {
        "export": ("from the export", "as the cloud billed it"),
        "ledger": ("from the ledger", "metered, at the plan's prices"),
        "estimate": ("estimated", "neither metered nor in an export"),
    }
    for source, (label, detail) in descriptions.items():
        usd = total_usd(by_source[source])
        if abs(usd) > ROUNDING * abs(total_usd(statement.charges)):
            yield card(label, formatting.usd(usd), detail, "")


# --- Sections ---


def _breakdowns(statement: Statement) -> Iterator[Section]:
    spent = [charge for charge in statement.charges if charge.kind != "savings"]
    spent.sort(key=lambda charge: list(KINDS).index(charge.kind))

    def category(charge: Charge) -> tuple[str, ...]:
        return f"machines, {charge.pricing}" if charge.kind == "machines" else KINDS[charge.kind], charge.source

    yield Section("kinds", "By category", _sums(("item", "source"), grouped(spent, category)))

    for name in ("model", "team", "region"):
        if len(set(map(attrgetter(name), spent))) > 1:
            yield Section(name, f"By {name}", _sums((name,), _grouped_by(name, spent)))


def _grouped_by(name: str, charges: Sequence[Charge]) -> dict[tuple[str, ...], list[Charge]]:
    def label(charge: Charge) -> tuple[str, ...]:
        is_idle = name == "team" and charge.use == "idle"
        return (getattr(charge, name) or ("(idle)" if is_idle else "(shared)"),)

    return grouped(charges, label)


def _sums(titles: tuple[str, ...], groups: Mapping[tuple[str, ...], Sequence[Charge]]) -> Table:
    """Return a row for each group of charges, whose key has the row's first cells."""
    listed = formatting.usd_column([list_usd(charges) for charges in groups.values()])
    paid = formatting.usd_column([total_usd(charges) for charges in groups.values()])
    rows = tuple(TableRow((*cells, *usd)) for cells, *usd in zip(groups, listed, paid, strict=True))
    return Table((*titles, "before discounts", "cost"), "l" * len(titles) + "rr", rows)


def _reconciliation(statement: Statement) -> Iterator[Section]:
    if not statement.reconciliation:
        return

    rows = [TableRow((row.machine, *_hours(row))) for row in statement.reconciliation]
    if len(rows) > 1:
        _, *columns = zip(*map(astuple, statement.reconciliation), strict=True)
        rows.append(TableRow(("= total", *(formatting.node_hours(sum(column)) for column in columns)), "sum"))

    titles = ("instance type", "in both", "only in the ledger", "only in the export")
    yield Section("reconciliation", "Node-hours", Table(titles, "lrrr", tuple(rows)))


def _hours(row: NodeHours) -> list[str]:
    return [formatting.node_hours(hours) for hours in (row.in_both, row.only_in_ledger, row.only_in_export)]


def _by_day(statement: Statement, days: Sequence[Day]) -> Section:
    """Return the table by day. A gateway's routes may know of calls that its ledger cannot date."""
    usd = total_usd(statement.charges)
    sources = [source for source in ("export", "ledger", "estimate") if any(day.by_source[source] for day in days)]

    amounts = {day.date: [*(day.by_source[source] for source in sources), day.usd] for day in days}
    totals = [math.fsum(day.by_source[source] for day in days) for source in sources]
    undated_usd = usd - math.fsum(totals)
    if abs(undated_usd) > ROUNDING * abs(usd):
        amounts["without a date"] = [*(0.0 for _ in sources), undated_usd]
    amounts["= total"] = [*totals, usd]

    decimals = len(formatting.usd(max((day.usd for day in days), default=usd)).partition(".")[2])
    rows = tuple(
        TableRow((name, *(formatting.usd_with(decimals, usd) for usd in row)), "sum" if name == "= total" else "plain")
        for name, row in amounts.items()
    )
    titles = (f"day ({statement.period.time_zone})", *sources, "cost")
    return Section("days", "By day", Table(titles, "l" + "r" * (len(titles) - 1), rows))


def _notes(statement: Statement) -> list[Section]:
    notes = tuple(note for note in statement.notes if note not in _basis(statement))
    return [Section("notes", "Notes", sentences=notes)] if notes else []
