"""A statement's cost by day, and its plot: one column for each day, divided by the source of the dollars."""

from __future__ import annotations

import math
from collections.abc import Sequence
from html import escape
from typing import NamedTuple

from coe.cost import formatting
from coe.cost.charges import grouped, parts_of, total_usd
from coe.ledger.report.views.axis import Axis
from coe.ledger.report.views.plots import bars
from coe.types.base import significant
from coe.types.billing import Statement

COLORS = {"export": "tier1", "ledger": "good", "estimate": "tier2"}
HEIGHT_PX = 200
TOP_PX = 8
LABEL_PX = 18
MAX_LABELS = 8


class Day(NamedTuple):
    """The cost of one day, by source."""

    date: str
    by_source: dict[str, float]

    @property
    def usd(self) -> float:
        """The day's total."""
        return math.fsum(self.by_source.values())


def days_of(statement: Statement) -> list[Day]:
    """Return every day from the statement's first charge to its last, including those without charges."""
    period = statement.period
    charges = statement.charges if statement.daily_charges is None else statement.daily_charges
    by_start = grouped((part for charge in charges for part in parts_of(charge, period.day_of)), lambda c: c.start_s)

    days = []
    start_s = min(by_start, default=math.inf)
    last_s = max(by_start, default=0.0)
    while start_s <= last_s:
        parts = by_start[start_s]
        by_source = {source: total_usd(part for part in parts if part.source == source) for source in COLORS}
        days.append(Day(period.date_of(start_s), by_source))
        _, start_s = period.day_of(start_s)
    return days


def daily_plot(days: Sequence[Day]) -> str:
    """Return the plot as HTML, or an empty string if no day has a cost. Credits appear only in the table."""
    highest_usd = max((sum(max(0.0, usd) for usd in day.by_source.values()) for day in days), default=0.0)
    if not highest_usd:
        return ""

    bottom_px = HEIGHT_PX - LABEL_PX
    axis = Axis(0.0, 1.05 * highest_usd, bottom_px, TOP_PX)
    labels = []
    shapes = []
    for tick in axis.ticks():
        y = axis.position(tick)
        labels.append(f'<text x="-6" y="{y + 4:.1f}" text-anchor="end">${significant(tick) or 0}</text>')
        shapes.append(f'<line x2="100%" y1="{y:.1f}" y2="{y:.1f}" stroke="var(--line)"/>')

    width = 100 / len(days)
    stride = math.ceil(len(days) / MAX_LABELS)
    for number, day in enumerate(days):
        shapes += _column(day, number * width, width, axis)
        if number % stride == 0:
            x = (number + 0.5) * width
            labels.append(f'<text x="{x:.2f}%" y="{HEIGHT_PX - 2}" text-anchor="middle">{day.date[5:]}</text>')

    description = f"Cost by day, from {days[0].date} to {days[-1].date}"
    plot = (
        f'<svg class=days height="{HEIGHT_PX}" role="img" aria-label="{escape(description)}">'
        f"{''.join(shapes)}{''.join(labels)}</svg>"
    )
    legend = [(source, color) for source, color in COLORS.items() if any(day.by_source[source] > 0 for day in days)]
    return bars([plot], legend)


def _column(day: Day, left: float, width: float, axis: Axis) -> list[str]:
    """Return a day's stacked boxes. `left` and `width` are percentages of the plot's width."""
    boxes = []
    below_usd = 0.0
    for source, usd in day.by_source.items():
        if usd <= 0:
            continue

        top = axis.position(below_usd + usd)
        height = axis.position(below_usd) - top
        below_usd += usd
        boxes.append(
            f'<rect x="{left + 0.1 * width:.2f}%" width="{0.8 * width:.2f}%" y="{top:.1f}" height="{height:.1f}" '
            f'fill="var(--{COLORS[source]})"><title>{day.date}, {source}: {escape(formatting.usd(usd))}</title></rect>'
        )
    return boxes
