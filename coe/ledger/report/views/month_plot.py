"""The panels of a plan's plot that show the load, the nodes and the dollars over time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from coe.cost.model import HOURS_PER_MONTH
from coe.ledger.report.views.axis import Axis
from coe.ledger.report.views.drawing import MARGIN_PX, WIDTH_PX, Canvas, shortened, text_width_px
from coe.types import Plan
from coe.types.base import significant
from coe.types.loads import DAY_S

LEFT_PX = MARGIN_PX + 52
RIGHT_PX = WIDTH_PX - MARGIN_PX
PANEL_PX = 110
LINE_PX = 17
TICK_FONT_PX = 11
MAX_LABEL_PX = 180


class _Curve(NamedTuple):
    name: str
    color: str
    values: Sequence[float]
    dashed: bool = False


def draw_month(canvas: Canvas, y: float, plan: Plan) -> float:
    """Draw the replay of a plan's load from `y` downward, and return the `y` below it. A constant load has none."""
    month = plan.month
    if month is None or month.series is None:
        return y

    series = month.series
    steps = len(series.rate_per_s)
    single = "baseline" if plan.baseline is None else plan.baseline.in_words
    own = "this plan, autoscaled"

    load = [_Curve("mean", "tier2", series.rate_per_s)]
    if month.load_kind == "trace" and series.peak_per_s != series.rate_per_s:
        load.insert(0, _Curve("highest", "router", series.peak_per_s))

    def fleet_curves(fixed: float, singles: Sequence[float], values: Sequence[float]) -> list[_Curve]:
        return [
            _Curve("this plan, fixed", "soft", [fixed] * steps, dashed=True),
            *([_Curve(f"{single}, autoscaled", "tier4", singles)] if singles and singles != values else []),
            _Curve(own, "tier1", values),
        ]

    fixed_nodes = sum(most for _, most in month.fixed.nodes.values())
    fixed_usd_per_hour = month.fixed.usd / HOURS_PER_MONTH
    panels = {
        "Queries per second" if month.load_kind == "trace" else "Queries per second (assumed shape)": load,
        "Nodes": fleet_curves(fixed_nodes, series.single_nodes, series.nodes),
        "Dollars per hour": fleet_curves(fixed_usd_per_hour, series.single_usd_per_hour, series.usd_per_hour),
    }

    duration_s = steps * series.step_s
    unit_s, unit = (DAY_S, "days") if duration_s > 3 * DAY_S else (3600.0, "hours")
    time_axis = Axis(0.0, duration_s / unit_s, LEFT_PX, RIGHT_PX)

    for title, curves in panels.items():
        y = _draw_panel(canvas, y + MARGIN_PX, title, curves, time_axis)

    for tick in time_axis.ticks():
        x = time_axis.position(tick)
        canvas.add_text(x, y + LINE_PX / 2 + 2, f"{tick:g}", "soft", font_px=TICK_FONT_PX, anchor="middle")
    canvas.add_text(RIGHT_PX, y + 1.5 * LINE_PX, unit, "soft", font_px=TICK_FONT_PX, anchor="end")
    return y + 2 * LINE_PX


def _draw_panel(canvas: Canvas, y: float, title: str, curves: list[_Curve], time_axis: Axis) -> float:
    """Draw a title with a legend, and the curves below it. Return the `y` of the panel's lower edge."""
    canvas.add_text(MARGIN_PX, y + LINE_PX / 2, title, bold=True)
    _draw_legend(canvas, y + LINE_PX / 2, curves)

    top = y + LINE_PX + 8
    highest = max(max(curve.values) for curve in curves) or 1.0
    axis = Axis(0.0, 1.05 * highest, top + PANEL_PX, top)
    for tick in axis.ticks():
        if title == "Nodes" and tick != round(tick):
            continue
        height = axis.position(tick)
        canvas.add_line([(LEFT_PX, height), (RIGHT_PX, height)], "line")
        canvas.add_text(LEFT_PX - 6, height, significant(tick) or "0", "soft", font_px=TICK_FONT_PX, anchor="end")

    for curve in curves:
        step = time_axis.high / len(curve.values)
        points = [
            (time_axis.position((index + 0.5) * step), axis.position(value)) for index, value in enumerate(curve.values)
        ]
        canvas.add_line(
            [points[0], points[-1]] if curve.dashed else points, curve.color, width=1.4, dashed=curve.dashed
        )
    return top + PANEL_PX


def _draw_legend(canvas: Canvas, y: float, curves: list[_Curve]) -> None:
    """Draw the names of the curves from right to left."""
    x: float = RIGHT_PX
    for curve in curves:
        name = shortened(curve.name, MAX_LABEL_PX, TICK_FONT_PX)
        x -= text_width_px(name, TICK_FONT_PX)
        canvas.add_text(x, y, name, "soft", font_px=TICK_FONT_PX)
        canvas.add_line([(x - 22, y), (x - 4, y)], curve.color, width=2, dashed=curve.dashed)
        x -= 30
