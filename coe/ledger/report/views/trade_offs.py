"""Monthly rent against accuracy for a few plans, as a table and as a panel of the front's plot."""

from __future__ import annotations

from dataclasses import dataclass

from coe.cost.formatting import align_columns
from coe.cost.money import dollars
from coe.ledger.report.views.axis import Axis
from coe.ledger.report.views.drawing import MARGIN_PX, WIDTH_PX, Canvas, shortened
from coe.types.base import significant

LEFT_PX = 60
RIGHT_PX = WIDTH_PX - MARGIN_PX
PANEL_PX = 180
LINE_PX = 17
LOG_COST_RATIO = 8

_DISC = "M-9 0a9 9 0 1 0 18 0a9 9 0 1 0-18 0"


@dataclass(frozen=True)
class TradeOff:
    """A cascade with its monthly rent and fees, and its accuracy."""

    name: str
    usd: float
    accuracy: float
    is_plan: bool = False
    is_reference: bool = False

    @property
    def role(self) -> str:
        """The label of the cascade in the table; empty for one that is only an alternative."""
        return ", ".join(
            name for name, is_so in (("this plan", self.is_plan), ("reference", self.is_reference)) if is_so
        )


@dataclass(frozen=True)
class TradeOffs:
    """Several cascades, cheapest first.

    Attributes:
        rows: The cascades.
        measure: ``accuracy`` or ``agreement``.
        split: The split on which it was measured.
        items: The number of rows of that split.
    """

    rows: tuple[TradeOff, ...]
    measure: str
    split: str
    items: int

    @property
    def title(self) -> str:
        """The heading of the table and of the panel."""
        return f"Rent against {self.measure} on {self.items:,} {self.split} rows"

    def lines(self) -> list[str]:
        """Return the table, or nothing if there is only one cascade.

        It has differences from the plan, because the summary has stated the plan's accuracy on other rows.
        """
        if len(self.rows) < 2:
            return []

        planned = next(row.accuracy for row in self.rows if row.is_plan)
        cells = [("a month", self.measure, "cascade", "")]
        for row in self.rows:
            difference = "-" if row.is_plan else f"{100 * (row.accuracy - planned):+.1f}"
            cells.append((dollars(row.usd), difference, row.name, row.role))

        lines = [f"{self.title}, in points from this plan", *align_columns(cells, "rrll")]
        if not all(row.role for row in self.rows):
            lines.append("  The other cascades are not certified, and their rents are estimates without a simulation.")
        return lines


def draw_trade_offs(canvas: Canvas, y: float, trade_offs: TradeOffs) -> float:
    """Draw the cascades as numbered points with a key from `y` downward, and return the `y` below them."""
    rows = trade_offs.rows
    if len(rows) < 2:
        return y

    canvas.add_text(MARGIN_PX, y + LINE_PX / 2, trade_offs.title)
    top_px = y + LINE_PX + 10
    bottom_px = top_px + PANEL_PX

    costs = [row.usd for row in rows]
    is_log = min(costs) > 0 and max(costs) > LOG_COST_RATIO * min(costs)
    cost_axis = Axis.around(costs, LEFT_PX, RIGHT_PX, is_log=is_log)
    accuracy_axis = Axis.around([row.accuracy for row in rows], bottom_px, top_px)
    _draw_grid(canvas, cost_axis, accuracy_axis)

    y = bottom_px + 56
    for number, row in enumerate(rows, start=1):
        _draw_point(canvas, cost_axis.position(row.usd), accuracy_axis.position(row.accuracy), number, row)
        _draw_point(canvas, MARGIN_PX + 9, y, number, row)

        key = f"{dollars(row.usd)}, {row.accuracy:.1%}, {row.role or 'not certified'}: {row.name}"
        canvas.add_text(MARGIN_PX + 24, y, shortened(key, RIGHT_PX - MARGIN_PX - 24), "ink" if row.role else "soft")
        y += LINE_PX + 5
    return y


def _draw_grid(canvas: Canvas, cost_axis: Axis, accuracy_axis: Axis) -> None:
    bottom_px, top_px = accuracy_axis.start_px, accuracy_axis.end_px

    for usd in cost_axis.ticks():
        if usd >= 0:
            x = cost_axis.position(usd)
            canvas.add_line([(x, top_px), (x, bottom_px)], "line")
            canvas.add_text(x, bottom_px + 12, f"${significant(usd, 4)}", "soft", anchor="middle")

    for accuracy in accuracy_axis.ticks():
        if 0 <= round(accuracy, 9) <= 1:
            y = accuracy_axis.position(accuracy)
            canvas.add_line([(LEFT_PX, y), (RIGHT_PX, y)], "line")
            canvas.add_text(LEFT_PX - 6, y, f"{significant(100 * accuracy, 4)}%", "soft", anchor="end")

    canvas.add_text((LEFT_PX + RIGHT_PX) / 2, bottom_px + 32, "Rent and fees per month", anchor="middle")


def _draw_point(canvas: Canvas, x: float, y: float, number: int, row: TradeOff) -> None:
    canvas.add_marker(x, y, _DISC, "bad" if row.is_plan else "tier2" if row.is_reference else "tier1")
    canvas.add_text(x, y, str(number), "paper", anchor="middle", bold=True)
