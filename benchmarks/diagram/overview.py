"""The picture of a cascade in one look: who answers how many queries, on which machines, and what a month costs."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from coe.project.classifiers.check.plan_text import acceptance_condition
from coe.report.money import Monthly, dollars
from coe.report.views.drawing import TIERS, palette_css
from coe.types import Plan

WIDTH = 800
MARGIN = 20
GAP = 84
"""Between two tiers: room for an arrow with its share."""
LINE = 22
TOP = 16
BAR = 26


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
    parts += _bill(month, top)
    bottom = top + (2 if month.single_usd and not month.is_single else 1) * (BAR + 10) + 24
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
        places = dict.fromkeys("hosted" if p.api else p.node_type for p in plan.placements if p.member == member)
        parts.append(_text(left + 12, TOP + LINE * row, member, colour=colour, bold=True))
        parts.append(_text(left + width - 12, TOP + LINE * row, ", ".join(places), "end", colour="soft", size=13))
    return parts


def _arrow(start: float, end: float, y: float, share: str, told: str) -> list[str]:
    middle = (start + end) / 2
    return [
        f'<path d="M{start:.1f} {y:.1f}H{end:.1f}m-8 -5l8 5l-8 5" fill="none" stroke="var(--soft)" stroke-width="2"/>',
        _text(middle, y - 12, share, "middle", bold=True),
        _text(middle, y + 22, told, "middle", colour="soft", size=12),
    ]


def _bill(month: Monthly, top: float) -> list[str]:
    """A bar for what a month costs, and one for the single model that would do it alone."""
    bars = [("coe", month.usd, "good")]
    if month.single is not None and month.single_usd is not None and not month.is_single:
        bars.append((f"{month.single} alone", month.single_usd, "single"))
    left, most = MARGIN + 130, max(usd for _, usd, _ in bars)
    parts = []
    for row, (name, usd, colour) in enumerate(bars):
        y = top + row * (BAR + 10)
        length = (WIDTH - left - 170) * usd / most if most else 0.0
        told = f"{dollars(usd)} a month"
        if row == 0 and month.saved is not None and month.saved > 0 and not month.is_single:
            told += f", {month.saved:.0%} less"
        parts.append(_text(left - 10, y + 18, name, "end", bold=row == 0))
        parts.append(
            f'<rect x="{left}" y="{y:.1f}" width="{length:.1f}" height="{BAR}" rx="3" fill="var(--{colour})"/>'
        )
        parts.append(_text(left + length + 10, y + 18, told, bold=row == 0))
    if month.basis:
        footer_y = top + len(bars) * (BAR + 10) + 10
        parts.append(_text(WIDTH / 2, footer_y, month.basis, "middle", colour="soft", size=12))
    return parts


def _text(
    x: float, y: float, text: str, anchor: str = "start", *, colour: str = "ink", size: int = 14, bold: bool = False
) -> str:
    weight = ' font-weight="600"' if bold else ""
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}"{weight} fill="var(--{colour})">'
        f"{escape(text)}</text>"
    )
