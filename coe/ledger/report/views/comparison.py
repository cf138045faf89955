"""Several plans side by side: as tables, as JSON, and as a page with a plot. The figures are their summaries'."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any, NamedTuple

from coe.cost import formatting
from coe.cost.money import dollars
from coe.ledger.report.summary import Summary, SummaryFigure, planned_summary
from coe.ledger.report.views.html import page
from coe.ledger.report.views.month import node_ranges
from coe.ledger.report.views.plots import Part, bar, bars
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.types import Plan
from coe.types.base import significant

_FORECAST_MARK = "~"
_FORECAST_NOTE = (
    f"{_FORECAST_MARK} Estimated from the calibration and test rows. The range holds at least nine times in ten. "
    "To certify an option, edit coe.yaml and run coe check."
)
_CENT = 0.005


@dataclass(frozen=True)
class Outlook:
    """The uncertainty of a plan whose cascade has not been tested on the certification rows.

    Attributes:
        chance_to_pass: The probability that the written cascade passes, or any searched one but the reference model.
        low_usd_per_month: The lower end of the cost of the plan after that test.
        high_usd_per_month: Its upper end.
    """

    chance_to_pass: float
    low_usd_per_month: float
    high_usd_per_month: float

    @property
    def chance_in_words(self) -> str:
        """The chance, no more precisely than it is known."""
        rounded = round(self.chance_to_pass, 1)
        return {0.0: "below 10%", 1.0: "over 90%"}.get(rounded, f"about {rounded:.0%}")

    @property
    def range_in_words(self) -> str:
        """Both ends, or one amount if they are equal."""
        return " to ".join(dict.fromkeys(map(dollars, (self.low_usd_per_month, self.high_usd_per_month))))


@dataclass(frozen=True)
class ComparedPlan:
    """One row of a comparison.

    Attributes:
        name: The changes that lead to it, or ``now``.
        plan: Its plan, if it has one.
        title: The same in words.
        problem: Why it has no plan, or why its cascade does not pass.
        outlook: None unless its cascade needs a new test.
        measured: For such a row, a plan of the same cascade whose accuracy on the certification rows is known.
    """

    name: str
    plan: Plan | None
    title: str = ""
    problem: str = ""
    outlook: Outlook | None = None
    measured: Plan | None = None

    @property
    def is_forecast(self) -> bool:
        """Whether its cascade needs a new test."""
        return self.outlook is not None

    @cached_property
    def summary(self) -> Summary | None:
        """The plan's key figures. A cascade that does not pass saves nothing, and stand-ins measure nothing."""
        if self.plan is None:
            return None

        summary = planned_summary(self.plan)
        changes: dict[str, Any] = {"saved_usd_per_month": None} if self.problem else {}
        if self.measured is not None:
            changes["accuracy"] = planned_summary(self.measured).accuracy
        elif self.is_forecast:
            changes |= {name: _as_estimate(getattr(summary, name)) for name in ("baseline", "escalated", "accuracy")}
        return summary.model_copy(update=changes)

    def as_dict(self) -> dict[str, Any]:
        """Return the row as JSON-compatible values."""
        return {
            "name": self.name,
            "title": self.title,
            "is_forecast": self.is_forecast,
            "outlook": None if self.outlook is None else asdict(self.outlook),
            "problem": self.problem or None,
            "nodes": None if self.plan is None else _nodes(self.plan),
            "summary": None if self.summary is None else self.summary.model_dump(mode="json"),
            "plan": None if self.plan is None else self.plan.model_dump(mode="json", exclude_none=True),
        }


class _Priced(NamedTuple):
    """A row that has a plan."""

    row: ComparedPlan
    plan: Plan
    summary: Summary

    @property
    def usd(self) -> float:
        return self.summary.cost.value

    @property
    def usd_per_million(self) -> float:
        return self.summary.usd_per_million or 0.0

    @property
    def mark(self) -> str:
        return _FORECAST_MARK if self.row.is_forecast else ""

    def has_load_of(self, other: _Priced) -> bool:
        has_same_peak = math.isclose(self.plan.workload.rate_per_s, other.plan.workload.rate_per_s)
        return has_same_peak and math.isclose(self.plan.mean_rate_per_s, other.plan.mean_rate_per_s)


def comparison_lines(rows: Sequence[ComparedPlan]) -> list[str]:
    """Return the headline, and the tables with their notes."""
    lines = [_headline(rows)]
    for section in _sections(rows):
        assert section.table is not None
        cells = [section.table.titles, *(row.cells for row in section.table.rows)]
        lines += ["", *formatting.align_columns(cells, section.table.sides), "", *section.sentences]
    return lines


def comparison_page(project: str, rows: Sequence[ComparedPlan]) -> str:
    """Return a self-contained page with the same content, and a plot."""
    return page(
        project,
        _headline(rows),
        "All costs are estimates. The latency is estimated at the peak load.",
        _sections(rows),
        "coe plan --what-if … --json has the same figures",
        drawn={"options": _plot(_priced(rows))},
    )


def _priced(rows: Sequence[ComparedPlan]) -> list[_Priced]:
    return [_Priced(row, row.plan, row.summary) for row in rows if row.plan is not None and row.summary is not None]


def _headline(rows: Sequence[ComparedPlan]) -> str:
    """Name the cheapest option. Only those with the load of the first compete."""
    passing = [option for option in _priced(rows) if not option.row.problem]
    if not passing:
        return "None of these options meets its guarantee."

    rivals = [option for option in passing if option.has_load_of(passing[0])]
    if len(rivals) == 1 < len(passing):
        return "The loads differ, so compare the cost per 1M queries."

    cheapest = min(rivals, key=lambda option: round(option.usd, 2))
    load = "" if len(rivals) == len(passing) else f" at {significant(cheapest.plan.mean_rate_per_s, 4)} queries/s"
    if (outlook := cheapest.row.outlook) is None:
        return f"Cheapest{load}: {cheapest.row.title}, at about {dollars(cheapest.usd)} a month."
    return f"Cheapest{load}, if it is certified: {cheapest.row.title}, at {outlook.range_in_words} a month."


def _sections(rows: Sequence[ComparedPlan]) -> Iterator[Section]:
    yield Section("options", "Options", _options_table(rows), tuple(_notes(rows)))

    outlooks = [(row.title, row.outlook) for row in rows if row.outlook is not None]
    if outlooks:
        cells = (TableRow((title, each.chance_in_words, each.range_in_words)) for title, each in outlooks)
        table = Table(("needs a new test", "chance to pass", "range, a month"), "lrr", tuple(cells))
        yield Section("tests", "Options that need a new test", table, (_FORECAST_NOTE,))


# --- The table of the options ---


def _options_table(rows: Sequence[ComparedPlan]) -> Table:
    first, *_ = _priced(rows)
    titles = ("option", "a month", f"vs. {first.row.title}", "per 1M queries", _measure(first), _quantile(first))

    def cells(row: ComparedPlan) -> tuple[str, ...]:
        options = _priced([row])
        return _figures(options[0], first) if options else ("no plan", "", "", "", "")

    return Table(titles, "lrrrrr", tuple(TableRow((row.title, *cells(row))) for row in rows))


def _figures(option: _Priced, first: _Priced) -> tuple[str, ...]:
    per_million = option.mark + formatting.usd(option.usd_per_million)
    if first.usd_per_million and (change := round(option.usd_per_million / first.usd_per_million - 1, 2)):
        per_million += f" ({change:+.0%})"

    latency = formatting.seconds(option.plan.latency_bound_s)
    accuracy = _accuracy(option)
    return (
        option.mark + option.summary.cost.text,
        _difference(option, first),
        per_million,
        accuracy if _measure(option) == _measure(first) else f"{accuracy} {_measure(option)}",
        latency if _quantile(option) == _quantile(first) else f"{latency} {_quantile(option)}",
    )


def _difference(option: _Priced, first: _Priced) -> str:
    usd = option.usd - first.usd
    if option.row.problem:
        return "fails"
    if option.row is first.row:
        return ""
    if abs(usd) < _CENT:
        return "about the same" if option.mark else "the same"
    return f"{option.mark}{dollars(abs(usd))} {'more' if usd > 0 else 'less'}"


def _accuracy(option: _Priced) -> str:
    figure = option.summary.accuracy
    if figure is None:  # The reference model does not differ from itself.
        return formatting.percent(0.0)
    return figure.text if figure.kind == "measured" else option.mark + figure.text


def _measure(option: _Priced) -> str:
    return "differs" if option.plan.workload.is_label_free else "accuracy"


def _quantile(option: _Priced) -> str:
    return f"p{100 * option.plan.workload.latency_quantile:.4g} latency"


def _notes(rows: Sequence[ComparedPlan]) -> Iterator[str]:
    """Yield each row's cascade and nodes, and its problem."""
    for row in rows:
        descriptions = map(_describe, _priced([row]))
        yield f"{row.title}: {' '.join([*descriptions, row.problem])}".rstrip()


def _describe(option: _Priced) -> str:
    text = option.plan.cascade.in_words
    if (escalated := option.summary.escalated) is not None:
        text += f" ({'' if option.row.measured else option.mark}{escalated.text} escalated)"

    nodes = _nodes(option.plan)
    return f"{text}, on {nodes}." if nodes else f"{text}."


def _nodes(plan: Plan) -> str:
    if plan.month is not None and plan.month.is_autoscaled:
        return node_ranges(plan.month.autoscaled)
    return ", ".join(f"{count} x {node_type}" for node_type, count in plan.node_counts.items())


def _as_estimate(figure: SummaryFigure | None) -> SummaryFigure | None:
    return figure and figure.model_copy(update={"kind": "estimated", "basis": "from the calibration and test rows"})


# --- The plot ---


def _plot(options: Sequence[_Priced]) -> str:
    """Draw each option's cost with its range: for a month or, if the loads differ, per million queries."""
    is_monthly = all(option.has_load_of(options[0]) for option in options)

    def in_unit(option: _Priced, usd_per_month: float) -> float:
        return usd_per_month if is_monthly else option.usd_per_million * usd_per_month / (option.usd or 1.0)

    widest = max(in_unit(option, usd) for option in options for usd in (option.usd, *_range_usd(option))) or 1.0

    rows = []
    for option in options:
        cost = in_unit(option, option.usd)
        name = option.row.title + (" (fails its test)" if option.row.problem else "")
        part = Part(name, "bad" if option.row.problem else "tier1", 0.0, cost / widest)
        ends = [("range", min(0.998, in_unit(option, usd) / widest)) for usd in _range_usd(option)]
        rows.append(bar(name, [part], option.mark + (dollars if is_monthly else formatting.usd)(cost), ends))

    note = "Cost per month." if is_monthly else "Cost per million queries."
    if any(map(_range_usd, options)):
        note += " The vertical lines mark the range of an option that needs a new test."
    return bars(rows, note=note)


def _range_usd(option: _Priced) -> tuple[float, ...]:
    outlook = option.row.outlook
    return () if outlook is None else (outlook.low_usd_per_month, outlook.high_usd_per_month)
