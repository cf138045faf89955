"""The picture of a cascade in one look: who answers how many queries, on which machines, and what a month costs."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from coe.cost.model import HOURS_PER_MONTH
from coe.project.classifiers.check.plan_text import acceptance_condition
from coe.report.money import Monthly, dollars
from coe.report.views.drawing import TIERS, palette_css
from coe.types import Placement, Plan

WIDTH = 800
MARGIN = 20
GAP = 84
"""Between two tiers: room for an arrow with its share."""
LINE = 22
TOP = 16
BAR = 26
BAR_LEFT = MARGIN + 84
BAR_WIDTH = WIDTH - BAR_LEFT - 130
"""The length of the longer bar, which leaves room for its label."""
LEGEND = 26
NODE_COLORS = ("router", "tier3", "good", "tier4")
"""The colors of the node types, cheapest first."""


def overview(plan: Plan, month: Monthly, reach: Sequence[float] | None = None) -> str:
    """An SVG document that stands alone.

    reach: the share of queries that came to each tier; by default what the plan expects.
    """
    reach = plan.stats.reach if reach is None else reach
    tiers = plan.cascade.tiers
    width = (WIDTH - 2 * MARGIN - GAP * len(tiers)) / len(tiers)
    height = LINE * (max(len(tier.members) for tier in tiers) + 1) + 18
    parts = []
    for t, tier in enumerate(tiers):
        left = MARGIN + GAP + t * (width + GAP)
        parts += _arrow(
            left - GAP + 8, left - 8, TOP + height / 2, f"{reach[t]:.0%}", "queries" if t == 0 else "escalated"
        )
        parts += _tier(plan, t, left, width, height)
        answered = reach[t] - (reach[t + 1] if t + 1 < len(tiers) else 0.0)
        when = "" if tier.always_answers else f": {acceptance_condition(tier).removeprefix('if ')}"
        told = f"{answered:.0%} answered here{when}"
        parts.append(_text(left + width / 2, TOP + height + 24, told, "middle", size=15, bold=True))
    top = TOP + height + 58
    parts += _bill(plan, month, top)
    bottom = top + (2 if month.single_usd and not month.is_single else 1) * (BAR + 10) + LEGEND + 24
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom:.0f}" role="img" '
        f'font-family="system-ui, sans-serif" font-size="14">'
        f"<title>{escape(month.sentence)}</title><style>{palette_css('svg')}</style>"
        f'<rect width="100%" height="100%" fill="var(--paper)"/>{"".join(parts)}</svg>\n'
    )


def _tier(plan: Plan, t: int, left: float, width: float, height: float) -> list[str]:
    """A box with a line for each member: its name, and the machines that it runs on."""
    tier = plan.cascade.tiers[t]
    colour = TIERS[t % len(TIERS)]
    heading = "ensemble" if len(tier.members) > 1 else "first tier" if t == 0 else "last tier"
    box = (
        f'<rect x="{left:.1f}" y="{TOP}" width="{width:.1f}" height="{height}" rx="8" fill="none" '
        f'stroke="var(--{colour})" stroke-width="2"/>'
    )
    parts = [box, _text(left + 12, TOP + LINE, heading, colour="soft", size=12)]
    for row, member in enumerate(tier.members, start=2):
        places = dict.fromkeys(_location(plan, p) for p in plan.placements if member in p.members)
        parts.append(_text(left + 12, TOP + LINE * row, member, colour=colour, bold=True))
        parts.append(_text(left + width - 12, TOP + LINE * row, ", ".join(places), "end", size=13))
    return parts


def _arrow(start: float, end: float, y: float, share: str, told: str) -> list[str]:
    middle = (start + end) / 2
    return [
        f'<path d="M{start:.1f} {y:.1f}H{end:.1f}m-8 -5l8 5l-8 5" fill="none" stroke="var(--soft)" stroke-width="2"/>',
        _text(middle, y - 12, share, "middle", bold=True),
        _text(middle, y + 22, told, "middle", colour="soft", size=12),
    ]


def _device(plan: Plan, node_type: str) -> str:
    offer = plan.offer(node_type)
    return f"{offer.accelerator} GPU" if offer.accelerators_per_node else "CPU"


def _location(plan: Plan, placement: Placement) -> str:
    if placement.api:
        return "hosted"

    device = "CPU" if placement.on_vcpus else _device(plan, placement.node_type)
    return f"on {device}"


def _bill(plan: Plan, month: Monthly, top: float) -> list[str]:
    """Draw a bar for the monthly cost, split by node type, and one for the baseline."""
    baseline_usd = None if month.is_single else month.single_usd
    pixels_per_usd = BAR_WIDTH / (max(month.usd, baseline_usd or 0.0) or 1.0)

    total = f"{dollars(month.usd)} a month"
    if baseline_usd and month.saved is not None and month.saved > 0:
        total += f", {month.saved:.0%} less"

    parts = [_text(BAR_LEFT - 10, top + 18, "coe", "end", bold=True)]
    parts.append(_bar(BAR_LEFT, top, month.usd * pixels_per_usd, "idle"))
    parts += _rent_by_node_type(plan, top, pixels_per_usd)
    parts.append(_text(BAR_LEFT + month.usd * pixels_per_usd + 10, top + 18, total, bold=True))
    top += BAR + 10 + LEGEND

    if baseline_usd:
        length = baseline_usd * pixels_per_usd
        parts.append(_text(BAR_LEFT - 10, top + 18, f"{month.single} alone", "end"))
        parts.append(_bar(BAR_LEFT, top, length, "single"))
        parts.append(_text(BAR_LEFT + length + 10, top + 18, f"{dollars(baseline_usd)} a month"))
        top += BAR + 10

    # Later sentences name commands, which mean nothing in a picture.
    basis = month.basis.partition(". ")[0]
    parts.append(_text(WIDTH / 2, top + 10, basis, "middle", colour="soft", size=12))
    return parts


def _rent_by_node_type(plan: Plan, top: float, pixels_per_usd: float) -> list[str]:
    """Draw a segment of the bar for each node type, and a legend below it. Autoscaled plans have no fixed split."""
    if plan.month is not None and plan.month.is_autoscaled:
        return []

    parts = []
    left = float(BAR_LEFT)
    for number, nodes in enumerate(sorted(plan.nodes, key=lambda nodes: nodes.usd_per_hour)):
        color = NODE_COLORS[number % len(NODE_COLORS)]
        usd = HOURS_PER_MONTH * nodes.count * nodes.usd_per_hour
        parts.append(_bar(left, top, usd * pixels_per_usd, color))
        left += usd * pixels_per_usd

        legend_left = BAR_LEFT + 160 * number
        label = f"{nodes.count} x {_device(plan, nodes.node_type)}: {dollars(usd)}"
        parts.append(_bar(legend_left, top + BAR + 9, 12, color, height=12))
        parts.append(_text(legend_left + 18, top + BAR + 20, label, size=13))
    return parts


def _bar(left: float, top: float, length: float, color: str, height: int = BAR) -> str:
    return f'<rect x="{left:.1f}" y="{top:.1f}" width="{length:.1f}" height="{height}" fill="var(--{color})"/>'


def _text(
    x: float, y: float, text: str, anchor: str = "start", *, colour: str = "ink", size: int = 14, bold: bool = False
) -> str:
    weight = ' font-weight="600"' if bold else ""
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}"{weight} fill="var(--{colour})">'
        f"{escape(text)}</text>"
    )
