"""The plot of a Pareto front: accuracy against cost for the single models, the cascades and the chosen cascade."""

from __future__ import annotations

import textwrap
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from coe.cost import formatting
from coe.ledger.report.views.axis import Axis
from coe.ledger.report.views.drawing import (
    FONT_PX,
    MARGIN_PX,
    WIDTH_PX,
    Canvas,
    max_characters,
    shortened,
    text_width_px,
)
from coe.ledger.report.views.trade_offs import TradeOffs, draw_trade_offs
from coe.types import Front, FrontPoint
from coe.types.provenance import price_citation

LEFT_PX = 60
RIGHT_PX = WIDTH_PX - MARGIN_PX
TOP_PX = 38
BOTTOM_PX = 340
LINE_PX = 15
NOTE_FONT_PX = 10
LABEL_OFFSETS_PX = (11, -11, 26, -26, 41)
"""How far below its point a label may stand, in order of preference."""
LOG_COST_RATIO = 8
"""The cost axis is logarithmic if the highest cost is more than this multiple of the lowest."""

CIRCLE = "M-3.5 0a3.5 3.5 0 1 0 7 0a3.5 3.5 0 1 0-7 0"
DIAMOND = "M0-6.5 6.5 0 0 6.5-6.5 0Z"
STAR = "M0-11 2.6-3.6 10.5-3.4 4.2 1.4 6.5 8.9 0 4.4-6.5 8.9-4.2 1.4-10.5-3.4-2.6-3.6Z"


def front_plot(front: Front, trade_offs: TradeOffs | None = None) -> str:
    """Draw the Pareto front with the single models and the chosen cascade, as a self-contained SVG document.

    `trade_offs` adds a panel with the monthly rent of a few plans.
    """
    plot = _FrontPlot(front)
    plot.draw_axes()
    plot.draw_accuracy_floor()
    plot.draw_points()
    plot.draw_names()
    height_px = plot.draw_footer()
    if trade_offs is not None:
        height_px = draw_trade_offs(plot.canvas, height_px, trade_offs)
    return plot.canvas.document(height_px, "Accuracy versus cost")


@dataclass(frozen=True)
class _Area:
    """The space that a label, a marker or a line occupies. `y` is its vertical center."""

    left: float
    y: float
    width: float
    height: float = FONT_PX

    def overlaps(self, other: _Area) -> bool:
        is_level = abs(self.y - other.y) < (self.height + other.height) / 2
        return is_level and self.left < other.left + other.width and other.left < self.left + self.width


class _FrontPlot:
    """The canvas and the axes of one plot, and the areas that labels should avoid."""

    def __init__(self, front: Front) -> None:
        self.canvas = Canvas()
        self._front = front
        self._floor = _accuracy_floor(front)
        self._occupied: list[_Area] = []

        points = [*front.points, *front.singles]
        if front.chosen is not None:
            points.append(front.chosen)

        costs = [point.cost_per_1k for point in points]
        is_log = min(costs) > 0 and max(costs) > LOG_COST_RATIO * min(costs)
        self._cost_axis = Axis.around(costs, LEFT_PX, RIGHT_PX, is_log=is_log)

        accuracies = [point.stats.accuracy for point in points]
        if self._floor is not None:
            accuracies.append(self._floor)
        self._accuracy_axis = Axis.around(accuracies, BOTTOM_PX, TOP_PX)

    def draw_axes(self) -> None:
        front = self._front
        currency = "$" if front.cost_unit == "usd" else ""
        for cost in self._cost_axis.ticks():
            if cost >= 0:
                x = self._cost_axis.position(cost)
                self.canvas.add_line([(x, TOP_PX), (x, BOTTOM_PX)], "line")
                self.canvas.add_text(x, BOTTOM_PX + 12, currency + _decimal(cost), "soft", anchor="middle")

        for accuracy in self._accuracy_axis.ticks():
            if 0 <= round(accuracy, 9) <= 1:
                y = self._accuracy_axis.position(accuracy)
                self.canvas.add_line([(LEFT_PX, y), (RIGHT_PX, y)], "line")
                self.canvas.add_text(LEFT_PX - 6, y, f"{_decimal(100 * accuracy)}%", "soft", anchor="end")

        # If the reference model's answers are the labels, accuracy is agreement with that model.
        is_agreement = front.claim == "disagreement" and front.alone.stats.accuracy == 1
        measure = "Agreement" if is_agreement else "Accuracy"
        self.canvas.add_text(MARGIN_PX, 20, f"{measure} on {front.items:,} {front.split} items")

        unit = "Usage cost (USD)" if front.cost_unit == "usd" else front.cost_unit
        self.canvas.add_text((LEFT_PX + RIGHT_PX) / 2, BOTTOM_PX + 32, f"{unit} per 1,000 queries", anchor="middle")

    def draw_accuracy_floor(self) -> None:
        if self._floor is None:
            return

        y = self._accuracy_axis.position(self._floor)
        self.canvas.add_line([(LEFT_PX, y), (RIGHT_PX, y)], "good", width=1.5, dashed=True)
        self._occupied.append(_Area(LEFT_PX, y, RIGHT_PX - LEFT_PX, height=2))

    def draw_points(self) -> None:
        positions = [self._position(point) for point in self._front.points]

        # The front is a staircase: paying more gains nothing until the next cascade is affordable.
        stairs = positions[:1]
        for x, y in positions[1:]:
            _, previous_y = stairs[-1]
            stairs += [(x, previous_y), (x, y)]
        self.canvas.add_line(stairs, "tier1", width=1.5)

        for (left, start_y), (right, end_y) in pairwise(stairs):
            self._occupied.append(_Area(left, (start_y + end_y) / 2, right - left, height=abs(end_y - start_y)))

        for point in self._front.points:
            self._draw_marker(point, CIRCLE, "tier1", size_px=8)
        for single in self._front.singles:
            self._draw_marker(single, DIAMOND, "tier2", size_px=10)
        if self._front.chosen is not None:
            self._draw_marker(self._front.chosen, STAR, "bad", size_px=20)

    def draw_names(self) -> None:
        if self._floor is not None:
            epsilon = self._front.epsilon
            text = f"{self._front.reference} {'plus' if epsilon < 0 else 'minus'} {formatting.points(abs(epsilon))}"
            self._draw_label(RIGHT_PX, self._accuracy_axis.position(self._floor), text, "good", gap_px=0)

        chosen = self._front.chosen
        if chosen is not None:
            tiers = chosen.cascade.tiers
            name = ", then ".join(" + ".join(tier.members) for tier in tiers)
            self._draw_label(*self._position(chosen), name, "ink", gap_px=12, bold=True)

        for single in self._front.singles:
            self._draw_label(*self._position(single), single.cascade.members[0], "soft", gap_px=8)

    def draw_footer(self) -> float:
        """Draw the legend and the source of the prices, and return the height of the whole plot."""
        entries = [("Pareto front", CIRCLE, "tier1"), ("single model", DIAMOND, "tier2")]
        if self._front.chosen is not None:
            entries.append(("chosen", STAR, "bad"))

        x = MARGIN_PX + 8.0
        y = BOTTOM_PX + 58.0
        for name, outline, color in entries:
            self.canvas.add_marker(x, y, outline, color)
            self.canvas.add_text(x + 14, y, name, "soft")
            x += text_width_px(name) + 36

        y += 8
        line_length = max_characters(RIGHT_PX - MARGIN_PX, NOTE_FONT_PX)
        source = price_citation(self._front.cost_source)
        for line in textwrap.wrap(f"Prices: {source}", line_length):
            y += LINE_PX
            self.canvas.add_text(MARGIN_PX, y, line, "soft", font_px=NOTE_FONT_PX)
        return y + MARGIN_PX

    def _position(self, point: FrontPoint) -> tuple[float, float]:
        return self._cost_axis.position(point.cost_per_1k), self._accuracy_axis.position(point.stats.accuracy)

    def _draw_marker(self, point: FrontPoint, outline: str, color: str, *, size_px: float) -> None:
        x, y = self._position(point)
        self.canvas.add_marker(x, y, outline, color)
        self._occupied.append(_Area(x - size_px / 2, y, width=size_px, height=size_px))

    def _draw_label(self, x: float, y: float, text: str, color: str, *, gap_px: float, bold: bool = False) -> None:
        """Draw text beside a point, within the plot, where it covers the least of what is already drawn."""
        text = shortened(text, RIGHT_PX - LEFT_PX)
        width = text_width_px(text)
        right_of_point = min(x + gap_px, RIGHT_PX - width)
        left_of_point = max(x - gap_px - width, LEFT_PX)

        candidates = [
            _Area(left, y + offset_px, width)
            for offset_px in LABEL_OFFSETS_PX
            for left in (right_of_point, left_of_point)
        ]
        label = min(candidates, key=lambda candidate: sum(map(candidate.overlaps, self._occupied)))
        self._occupied.append(label)

        # The width is an estimate, so the text is anchored at its end that is nearer to the point.
        if label.left + width / 2 < x:
            self.canvas.add_text(label.left + width, label.y, text, color, anchor="end", bold=bold)
        else:
            self.canvas.add_text(label.left, label.y, text, color, bold=bold)


def _accuracy_floor(front: Front) -> float | None:
    """Return the lowest accuracy that meets the guarantee, or None if there is none or it cannot be plotted."""
    if front.is_for_budget:
        return None

    for single in front.singles:
        if single.cascade.members == (front.reference,):
            return single.stats.accuracy - front.epsilon
    return None


def _decimal(value: float) -> str:
    """Format a tick's value without an exponent or trailing zeros."""
    return np.format_float_positional(value, precision=9, fractional=False, trim="-")
