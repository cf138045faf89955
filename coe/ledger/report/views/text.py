"""The report for a terminal: its summary on one screen, or all of its sections as aligned tables."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Sequence

from coe.cost import formatting
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import dollars
from coe.errors import Command
from coe.ledger.report.findings.precision import BUCKETED
from coe.ledger.report.findings.shortfall import missed_slos, remaining_cause
from coe.ledger.report.types import Report
from coe.ledger.report.views.sections import Section, Table, TableRow, cascade, sections, traffic
from coe.ledger.report.views.summary_text import WIDTH, cost_table, summary_lines
from coe.types.base import significant

GAP = 2


def render_brief(report: Report) -> str:
    """Return what fits one screen: the summary, the cost by instance type, the objectives and any warnings."""
    paragraphs = [
        *_summary_paragraphs(report),
        [] if report.summary is None else cost_table(report.summary),
        _wrap_all([_period(report), *_objectives(report), *_other_findings(report)]),
        list(_section(Section("warnings", "Warnings", sentences=report.warnings)))[1:] if report.warnings else [],
        [f"More: {Command('report', '--details')}, or {Command('report', '--html', 'report.html')}"],
    ]
    return _join_paragraphs(paragraphs)


def render_text(report: Report) -> str:
    """Return the summary and all sections of a report."""
    head = _wrap_all([f"{report.plan}: {cascade(report)}", traffic(report)])
    return _join_paragraphs([*_summary_paragraphs(report), head, in_text([], sections(report)).splitlines()])


def _summary_paragraphs(report: Report) -> list[list[str]]:
    opening = [_wrap_all(_shadow_verdict(report)), _wrap_all(report.shortfall), _wrap_all(report.verdict)]
    if report.summary is None:
        return opening
    return [*opening, [*summary_lines(report.summary), *_wrapped(report.summary.guarantee)]]


def _shadow_verdict(report: Report) -> tuple[str, ...]:
    """Return the sentence in which labels judge a cascade in shadow mode, if there is one."""
    accuracy = report.live_accuracy
    return () if accuracy is None or not accuracy.has_verdict else accuracy.says[:1]


def _period(report: Report) -> str:
    span = formatting.span(report.window.start_s, report.window.end_s)
    load = f"{significant(report.served.rate_per_s)} {'answers' if report.served.failed else 'queries'}/s"
    return f"Period: {span}, at {load} (planned: {significant(report.served.planned_rate_per_s, 4)})."


def _objectives(report: Report) -> Iterator[str]:
    """Yield a sentence for each missed objective, then those that were met, and those that are unknown."""
    yield from (f"MISSED {objective}." for objective in report.missed)
    if cause := remaining_cause(report):
        yield cause

    kept = [promise for promise in report.promises if promise.kept and promise.name != "ledger"]
    met = [f"{p.name} ({p.observed})" if p.name in ("latency", "answers") else p.name for p in kept]
    if met:
        yield f"Met: {', '.join(met)}."

    unknown: dict[str, list[str]] = {}
    for promise in report.promises:
        if promise.kept is None:
            unknown.setdefault(promise.observed, []).append(promise.name)
    yield from (f"Unverified ({', '.join(names)}): {reason}" for reason, names in unknown.items())


def _other_findings(report: Report) -> Iterator[str]:
    """Yield the results of audits and late labels, and the cloud's other charges."""
    if report.audits is not None:
        yield f"{report.audits.says}."
    if report.live_accuracy is not None:
        yield from report.live_accuracy.says[len(_shadow_verdict(report)) :]

    if other_usd := sum(line.usd or 0.0 for line in report.cloud_lines):
        at_least = "at least " if any(line.usd is None for line in report.cloud_lines) else ""
        monthly_usd = dollars(other_usd * HOURS_PER_MONTH / report.window.hours)
        yield f"Other cloud charges, such as disks, add {at_least}{monthly_usd} a month (estimated)."


def _wrap_all(sentences: Iterable[str]) -> list[str]:
    return [line for sentence in sentences for line in _wrapped(sentence)]


def _join_paragraphs(paragraphs: Iterable[Sequence[str]]) -> str:
    return "\n\n".join("\n".join(lines) for lines in paragraphs if lines) + "\n"


def render_history(bills: Sequence[Report]) -> str:
    """A line for each bill, and their sum, as plain text; then what the sum lacks, and the basis of the dollars."""
    notes = [note for bill in bills for note in bill.ledger_notes if note != BUCKETED]
    for bill in bills:
        since = formatting.moment(bill.window.start_s)
        notes += [f"The plan served from {since} missed an objective ({objective})." for objective in bill.missed]

    if besides := sum(line.usd or 0.0 for bill in bills for line in bill.cloud_lines):
        command = Command("report", "--month", "YYYY-MM")
        notes.append(f"Other cloud charges add about {formatting.usd(besides)}; see {command}")
    bases = [bill.month.basis for bill in bills if bill.month is not None and bill.month.basis]
    unpriced = sum(row.unpriced for bill in bills for row in bill.calls)
    unknown = [f"The total excludes {unpriced:,} requests whose price is unknown."] if unpriced else []
    paid = [bill.cost("allocation").usd for bill in bills]
    answers = [bill.served.answered + bill.served.other for bill in bills]
    money = formatting.usd_column([*paid, sum(paid)])
    rows = [
        TableRow((formatting.moment(bill.window.start_s), f"{count:,}", usd, cascade(bill)))
        for bill, count, usd in zip(bills, answers, money, strict=False)
    ]
    total = TableRow(("= total", f"{sum(answers):,}", money[-1], ""), "sum")
    table = Table(("since", "answers", "cost", "cascade"), "lrrl", (*rows, total))
    said = tuple(dict.fromkeys([*notes, *bases, *unknown]))
    return in_text(list(missed_slos(bills)), [Section("history", "All deployed plans", table, said)])


def in_text(head: Sequence[str], parts: Iterable[Section]) -> str:
    """Sections under a head, as plain text. The first sentence of the head is the answer."""
    lines = [line for sentence in head for line in _wrapped(sentence)]
    lines[len(_wrapped(head[0])) if head else 0 : 0] = [""] if len(head) > 1 else []
    for section in parts:
        lines += _section(section)
    return "\n".join(lines).lstrip("\n") + "\n"


def _section(section: Section) -> Iterator[str]:
    yield ""
    yield section.title
    if section.table is not None:
        yield from _table(section.table)
    for sentence in section.sentences:
        yield from _wrapped(sentence, indent="  ")


def _wrapped(sentence: str, indent: str = "") -> list[str]:
    more = f"{indent}  " if indent else ""
    return textwrap.wrap(
        sentence, WIDTH, initial_indent=indent, subsequent_indent=more, break_long_words=False, break_on_hyphens=False
    )


def _table(table: Table) -> Iterator[str]:
    """Aligned columns under their titles. Where they are too wide together, titles and texts go on in the next line."""
    if sum(max(map(len, column)) + GAP for column in _columns(table)) > WIDTH:
        table = table.narrow()
    rows, widths = [table.titles, *(row.cells for row in table.rows)], _widths(table)
    for row in rows:
        cells = [textwrap.wrap(cell, width) or [""] for cell, width in zip(row, widths, strict=True)]
        for number in range(max(map(len, cells))):
            line = (cell[number] if number < len(cell) else "" for cell in cells)
            yield (" " * GAP + formatting.align_row(line, widths, table.sides)).rstrip()


def _columns(table: Table) -> list[tuple[str, ...]]:
    """The cells of each column, its title first."""
    return list(zip(table.titles, *(row.cells for row in table.rows), strict=True))


def _widths(table: Table) -> list[int]:
    """The width of each column: that of its longest cell, or less, down to its longest word.

    Long titles give way first, then the widest texts. Figures are never broken.
    """
    columns = _columns(table)
    widths = [max(map(len, column)) for column in columns]
    least = [
        max(max(map(len, title.split()), default=0), *(len(word) for cell in cells for word in _parts(cell, side)), 1)
        for (title, *cells), side in zip(columns, table.sides, strict=True)
    ]
    cells_need = [max([0, *map(len, cells)]) for _, *cells in columns]
    while sum(widths) + GAP * len(widths) > WIDTH:
        wide = [number for number, width in enumerate(widths) if width > least[number]]
        if not wide:
            break
        widths[max(wide, key=lambda number: (widths[number] > cells_need[number], widths[number]))] -= 1
    return widths


def _parts(cell: str, side: str) -> list[str]:
    return cell.split() if side == "l" else [cell]
