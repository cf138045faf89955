"""Several plans side by side: as a table, as JSON, and as a page with a plot. The figures are their summaries'."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from coe.cost.formatting import align_columns
from coe.cost.money import dollars, monthly
from coe.ledger.report.summary import Summary, SummaryFigure, planned_summary
from coe.ledger.report.views.drawing import MARGIN_PX, WIDTH_PX, Canvas, shortened
from coe.ledger.report.views.html import page
from coe.ledger.report.views.month import node_ranges
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.types import Plan

_FORECAST_MARK = "~"
_FORECAST_NOTE = (
    f"{_FORECAST_MARK} Needs a new test. The cascade, its escalations and its accuracy are estimated from the "
    "calibration and test rows. To certify it, edit coe.yaml and run coe check."
)
_ROW_PX = 58
_BAR_PX = 14
_AMOUNT_PX = 130


@dataclass(frozen=True)
class ComparedPlan:
    """One row of a comparison.

    Attributes:
        name: The changes that lead to it, or ``now``.
        plan: Its plan, if it has one.
        is_forecast: Whether its cascade has not been tested on the certification rows.
        problem: Why it has no plan, or why its cascade does not pass.
    """

    name: str
    plan: Plan | None
    is_forecast: bool = False
    problem: str = ""

    @cached_property
    def summary(self) -> Summary | None:
        """The plan's key figures. A cascade that does not pass saves nothing, and a forecast measures nothing."""
        if self.plan is None:
            return None

        summary = planned_summary(self.plan)
        changes: dict[str, Any] = {"saved_usd_per_month": None} if self.problem else {}
        if self.is_forecast:
            changes |= {"escalated": _as_estimate(summary.escalated), "accuracy": _as_estimate(summary.accuracy)}
        return summary.model_copy(update=changes)

    def as_dict(self) -> dict[str, Any]:
        """Return the row as JSON-compatible values."""
        return {
            "name": self.name,
            "is_forecast": self.is_forecast,
            "problem": self.problem or None,
            "nodes": None if self.plan is None else _nodes(self.plan),
            "summary": None if self.summary is None else self.summary.model_dump(mode="json"),
            "plan": None if self.plan is None else self.plan.model_dump(mode="json", exclude_none=True),
        }


def comparison_lines(rows: Sequence[ComparedPlan]) -> list[str]:
    """Return the table, followed by its notes."""
    table = _table(rows)
    lines = align_columns([table.titles, *(row.cells for row in table.rows)], table.sides)
    return [*lines, "", *_notes(rows)]


def comparison_page(project: str, rows: Sequence[ComparedPlan]) -> str:
    """Return a self-contained page with the plot, the table and its notes."""
    passing = [(row.summary.cost.value, row) for row in rows if row.summary is not None and not row.problem]
    headline = "None of these options meets its guarantee"
    if passing:
        usd, cheapest = min(passing, key=lambda option: option[0])
        headline = f"Cheapest: {cheapest.name}, at about {dollars(usd)} a month"
        headline += ", if it is certified" if cheapest.is_forecast else ""

    return page(
        project,
        headline,
        "All costs are estimates for a month. The baseline is one model alone, under the same requirements.",
        [Section("options", "Options", _table(rows), tuple(_notes(rows)))],
        "coe plan --what-if … --json has the same figures",
        drawn={"options": _plot(rows)},
    )


def _table(rows: Sequence[ComparedPlan]) -> Table:
    accuracies = [row.summary.accuracy for row in rows if row.summary is not None]
    measure = next((figure.name for figure in accuracies if figure is not None), "accuracy")

    titles = ("a month", "cost", "baseline", "saved", "escalated", measure, "nodes")
    return Table(titles, "lrrrrrl", tuple(TableRow(_cells(row, measure)) for row in rows))


def _cells(row: ComparedPlan, measure: str) -> tuple[str, ...]:
    summary = row.summary
    if row.plan is None or summary is None:
        return row.name, "no plan", "-", "-", "-", "-", "-"

    mark = _FORECAST_MARK if row.is_forecast else ""
    saved = "fails" if row.problem else "-"
    if summary.saved_usd_per_month is not None:
        saved = mark + _signed_dollars(summary.saved_usd_per_month, monthly(row.plan).saved)

    accuracy = summary.accuracy
    other_measure = f" {accuracy.name}" if accuracy is not None and accuracy.name != measure else ""
    figures = (
        mark + summary.cost.text,
        _text(summary.baseline, ""),
        saved,
        _text(summary.escalated, mark),
        _text(accuracy, mark) + other_measure,
    )
    return row.name, *figures, _nodes(row.plan)


def _notes(rows: Sequence[ComparedPlan]) -> Iterator[str]:
    """Yield each row's cascade and baseline unless they are the first row's, its problem, and the mark's meaning."""
    first = _descriptions(rows[0])
    for row in rows:
        sentences = [sentence for sentence in _descriptions(row) if row is rows[0] or sentence not in first]
        if text := " ".join([*sentences, row.problem]).strip():
            yield f"{row.name}: {text}"

    if any(row.is_forecast for row in rows):
        yield _FORECAST_NOTE


def _descriptions(row: ComparedPlan) -> list[str]:
    if row.plan is None or row.summary is None:
        return []

    cascade = f"{row.plan.cascade.in_words}."
    baseline = monthly(row.plan).single_in_words
    return [cascade] if row.summary.baseline is None else [cascade, f"The baseline is {baseline}."]


def _plot(rows: Sequence[ComparedPlan]) -> str:
    """Draw a bar for each row's cost, above one for its baseline."""
    priced = [(row, row.summary) for row in rows if row.summary is not None]
    most_usd = max(figure.value for _, summary in priced for figure in (summary.cost, summary.baseline) if figure)
    px_per_usd = (WIDTH_PX - 2 * MARGIN_PX - _AMOUNT_PX) / (most_usd or 1.0)

    canvas = Canvas()
    for number, (row, summary) in enumerate(priced):
        y = MARGIN_PX + number * _ROW_PX
        status = " (fails its test)" if row.problem else " (not yet certified)" if row.is_forecast else ""
        canvas.add_text(MARGIN_PX, y, shortened(row.name + status, WIDTH_PX - 2 * MARGIN_PX), bold=True)

        for figure, color in ((summary.cost, "bad" if row.problem else "tier1"), (summary.baseline, "router")):
            y += _BAR_PX + 2
            if figure is not None:
                width_px = figure.value * px_per_usd
                canvas.add_box(MARGIN_PX, y - _BAR_PX / 2, width_px, _BAR_PX, color)
                canvas.add_text(MARGIN_PX + width_px + 6, y, f"{figure.text} {figure.name}", "soft")

    return canvas.document(MARGIN_PX + len(priced) * _ROW_PX, "The monthly cost and the baseline of each option")


def _nodes(plan: Plan) -> str:
    if plan.month is not None and plan.month.is_autoscaled:
        return node_ranges(plan.month.autoscaled)
    return ", ".join(f"{count} x {node_type}" for node_type, count in plan.node_counts.items())


def _as_estimate(figure: SummaryFigure | None) -> SummaryFigure | None:
    return figure and figure.model_copy(update={"kind": "estimated", "basis": "from the calibration and test rows"})


def _text(figure: SummaryFigure | None, mark: str) -> str:
    return "-" if figure is None else mark + figure.text


def _signed_dollars(usd: float, share: float | None) -> str:
    amount = f"{'-' if usd < 0 else ''}{dollars(abs(usd))}"
    return amount if share is None else f"{amount} ({share:.0%})"
