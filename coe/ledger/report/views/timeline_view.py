"""A report's timeline as a table and as a plot."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from html import escape

from coe.cost import formatting
from coe.errors import Command
from coe.ledger.report.types import Interval, Timeline
from coe.ledger.report.views.drawing import tier_color
from coe.types.base import significant

MAX_ROWS = 24
TITLES = ("hour (UTC)", "queries/s", "nodes", "cost", "per 1M queries")

_THIN = 'vector-effect="non-scaling-stroke"'


def hourly_rows(timeline: Timeline) -> list[tuple[str, ...]]:
    """Return the cells of the latest hours, under `TITLES`."""
    hours = timeline.hours[-MAX_ROWS:]
    costs = formatting.usd_column([hour.usd for hour in hours])
    per_million = formatting.usd_column([None if h.usd_per_1k is None else 1000 * h.usd_per_1k for h in hours])

    return [
        (
            f"{datetime.fromtimestamp(hour.start_s, UTC):%Y-%m-%d %H:%M}",
            significant(hour.rate_per_s),
            f"{sum(hour.nodes.values()):.1f}",
            cost,
            "-" if hour.usd_per_1k is None else unit_cost,
        )
        for hour, cost, unit_cost in zip(hours, costs, per_million, strict=True)
    ]


def timeline_notes(timeline: Timeline) -> tuple[str, ...]:
    """Return the sentences below the table."""
    notes = []
    if len(timeline.hours) > MAX_ROWS:
        notes.append(
            f"The last {MAX_ROWS} of {len(timeline.hours):,} hours are listed. For all: {Command('report', '--json')}"
        )

    startup = timeline.startup
    if startup.nodes:
        nodes = "1 node" if startup.nodes == 1 else f"{startup.nodes:,} nodes"
        notes.append(
            f"Nodes are billed from when they join the cluster. Starting {nodes} cost an estimated "
            f"{formatting.usd(startup.usd)} more, at an assumed {formatting.seconds(startup.seconds)} each. "
            "The dashboard shows the observed time."
        )
    return tuple(notes)


def timeline_plot(timeline: Timeline | None) -> str:
    """Return the nodes against the load, above the cost per query, as HTML; empty if there is too little data."""
    if timeline is None:
        return ""
    unit = "minute" if timeline.minutes else "hour"
    points = timeline.minutes or timeline.hours
    if len(points) < 2:
        return ""

    step_s = 60.0 if timeline.minutes else 3600.0
    node_types = _steadiest_first(points)
    max_nodes = max(sum(point.nodes.values()) for point in points) or 1.0
    max_rate_per_s = max(point.rate_per_s for point in points) or 1.0

    # The tallest stack is drawn first, and each lower one covers its bottom.
    shapes = []
    for number in reversed(range(len(node_types))):
        stacked = [sum(point.nodes.get(name, 0.0) for name in node_types[: number + 1]) for point in points]
        color = f"color-mix(in srgb,var(--{tier_color(number)}) 55%,var(--paper))"
        shapes.append(f'<path d="{_steps(points, stacked, max_nodes, step_s)}V100H0Z" style="fill:{color}"/>')

    load = _steps(points, [point.rate_per_s for point in points], max_rate_per_s, step_s)
    shapes.append(f'<path d="{load}" fill="none" stroke="var(--ink)" stroke-width="2" {_THIN}/>')

    key = "".join(
        f'<li><i style="background:var(--{tier_color(number)});opacity:.55"></i>{escape(name)}</li>'
        for number, name in enumerate(node_types)
    )
    top = f"<span>area: nodes, up to {significant(max_nodes)}</span>"
    top += f"<span>line: load, up to {significant(max_rate_per_s)}/s</span>"
    return (
        f"<figure><div class=ends>{top}</div>{_svg(shapes, f'Nodes and load by the {unit}')}"
        f"<ul class=key>{key}</ul></figure>\n{_cost_plot(points, step_s, unit)}"
    )


def _steadiest_first(points: Sequence[Interval]) -> list[str]:
    """Return the instance types in the order of a stack in which the lower layers move least."""
    names = sorted({name for point in points for name, count in point.nodes.items() if count})
    counts = {name: [point.nodes.get(name, 0.0) for point in points] for name in names}
    return sorted(names, key=lambda name: round(max(counts[name]) - min(counts[name]), 2))


def _cost_plot(points: Sequence[Interval], step_s: float, unit: str) -> str:
    costs = [1000 * (point.usd_per_1k or 0.0) for point in points]
    answers = sum(point.answers for point in points)
    if not answers:
        return ""

    # A step with hardly any queries would flatten all others.
    mean = 1e6 * sum(point.usd for point in points) / answers
    top = min(max(costs), 4 * mean) or 1.0
    cut_off = " (higher values are cut off)" if top < max(costs) else ""

    area = f'<path d="{_steps(points, costs, top, step_s)}V100H0Z" fill="var(--good)" fill-opacity=".45"/>'
    first, last = (formatting.moment(time_s) for time_s in (points[0].start_s, points[-1].start_s + step_s))
    return (
        f"<figure><div class=ends><span>cost per 1M queries, up to {formatting.usd(top)}{cut_off}</span></div>"
        f"{_svg([area], f'Cost per million queries by the {unit}')}"
        f"<div class=ends><span>{first}</span><span>{last}</span></div>"
        f"<figcaption>Means by the {unit}. All axes start at zero.</figcaption></figure>\n"
    )


def _steps(points: Sequence[Interval], values: Sequence[float], top: float, step_s: float) -> str:
    """Return an SVG path with one level per interval in a box of 100 x 100. It is at zero while nothing was served."""
    first_s = points[0].start_s
    width_s = points[-1].start_s + step_s - first_s

    path = "M0 100"
    reached_s = first_s
    for point, value in zip(points, values, strict=True):
        if point.start_s > reached_s:
            path += f"V100H{100 * (point.start_s - first_s) / width_s:.2f}"
        reached_s = point.start_s + step_s
        path += f"V{100 - 98 * min(1.0, value / top):.1f}H{100 * (reached_s - first_s) / width_s:.2f}"
    return path


def _svg(shapes: Sequence[str], label: str) -> str:
    attributes = f'viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label="{escape(label)}"'
    return f"<svg class=curve {attributes}>{''.join(shapes)}</svg>"
