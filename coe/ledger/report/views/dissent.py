"""The voters' lone dissents as a table, which the HTML report shows in place of a note."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost import formatting
from coe.ledger.report.decisions import dissent_sentences
from coe.ledger.report.types import Report
from coe.ledger.report.views.sections import Section, Table, TableRow, sections

TITLES = ("voter", "tier", "escalations", "dissented alone", "last tier sided with it")
EXPLANATION = (
    "A voter dissents alone if all others agree on another answer. A range allows for votes that were not awaited."
)


def sections_with_dissent(report: Report) -> Iterator[Section]:
    """Yield a report's sections, with the table after the tiers."""
    as_notes = set(dissent_sentences(report.decisions))
    notes = tuple(note for note in report.notes if note not in as_notes)

    for section in sections(report.model_copy(update={"notes": notes})):
        yield section
        if section.key == "tiers" and as_notes:
            yield Section("dissent", "Dissent", _table(report), (EXPLANATION,))


def _table(report: Report) -> Table:
    rows = []
    for voter in () if report.decisions is None else report.decisions.dissent:
        upheld = "-" if voter.upheld is None else formatting.percent(voter.upheld, 0)
        rows.append(TableRow((voter.model, str(voter.tier + 1), f"{voter.escalations:,}", voter.alone_text, upheld)))
    return Table(TITLES, "lrrrr", tuple(rows))
