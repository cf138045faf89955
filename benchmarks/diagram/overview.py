"""The picture of a plan: which models answer how many queries, on which hardware, and the monthly rent of each type."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from textwrap import wrap

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import Monthly, dollars
from coe.ledger.report.views.drawing import TIERS, paint, text_width_px, theme_style
from coe.types import Placement, Plan, Tier

WIDTH_PX = 800
MARGIN_PX = 20
ENTRY_PX = 92
"""The room for the arrow of the incoming queries."""
TAGS_PX = 76
"""The room in a model's box besides its name."""
DECISION_PX = 58
"""Half the width of a decision."""
TOP_PX = 38
MODEL_PX = 50
"""The height of a model's box."""
GAP_PX = 12
BAR_PX = 28
BAR_LEFT_PX = MARGIN_PX + ENTRY_PX
BAR_WIDTH_PX = WIDTH_PX - BAR_LEFT_PX - 140
"""The length of the longer bar, which leaves room for its label."""
NOTE_PX = 17
NOTE_CHARACTERS = 125


def overview(plan: Plan, month: Monthly, notes: Sequence[str] = ()) -> str:
    """Return a standalone SVG document of a plan with a fixed fleet. The notes stand below the bars."""
    flow_px = max(len(tier.members) for tier in plan.cascade.tiers) * (MODEL_PX + GAP_PX) - GAP_PX
    parts = _flow(plan, TOP_PX + flow_px / 2)

    top = TOP_PX + max(flow_px, 2 * MODEL_PX + GAP_PX) + 52
    parts += _bill(plan, month, top)

    top += 2 * BAR_PX + 44
    for line in (line for note in notes for line in wrap(note, NOTE_CHARACTERS)):
        top += NOTE_PX
        parts.append(_text(MARGIN_PX, top, line, color="soft", size=12))

    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH_PX} {top + 14:.0f}" role="img" '
        f'font-family="system-ui, sans-serif" font-size="14">'
        f"<title>{escape(month.sentence)}</title>{theme_style()}"
        f'<rect width="100%" height="100%" rx="8" {paint("fill", "paper")}/>{"".join(parts)}</svg>\n'
    )


def _flow(plan: Plan, y: float) -> list[str]:
    """Draw the tiers from left to right, with a decision after each but the last."""
    tiers = plan.cascade.tiers
    reach = (*plan.stats.reach, 0.0)
    widths = [TAGS_PX + max(60, *(text_width_px(member, 14) for member in tier.members)) for tier in tiers]
    between_px = (WIDTH_PX - 2 * MARGIN_PX - ENTRY_PX - sum(widths)) / max(1, len(tiers) - 1)

    parts = [
        _text(MARGIN_PX, y - 2, f"{plan.workload.rate_per_s:,.0f}", size=15, bold=True),
        _text(MARGIN_PX, y + 14, "queries/s", color="soft", size=12),
    ]
    source = MARGIN_PX + 58.0
    for number, (tier, width) in enumerate(zip(tiers, widths, strict=True)):
        left = MARGIN_PX + ENTRY_PX + sum(widths[:number]) + number * between_px
        right = left + width
        rows = [y + (row - (len(tier.members) - 1) / 2) * (MODEL_PX + GAP_PX) for row in range(len(tier.members))]

        heading = f"Tier {number + 1}" + (": ensemble" if len(tier.members) > 1 else "")
        parts.append(_text(left, rows[0] - MODEL_PX / 2 - 9, heading, color="soft", size=12))
        for member, row_y in zip(tier.members, rows, strict=True):
            parts.append(_line(f"M{source:.1f} {y:.1f}H{left - 22:.1f}V{row_y:.1f}H{left - 3:.1f}m-7 -5l7 5l-7 5"))
            parts += _model(plan, member, left, row_y, width)

        if not tier.always_answers:
            parts += [_line(f"M{right:.1f} {row_y:.1f}h16V{y:.1f}h16") for row_y in rows]
            parts += _decision(tier, right + 32 + DECISION_PX, y, reach[number] - reach[number + 1], reach[number + 1])
            source = right + 32 + 2 * DECISION_PX
    return parts


def _model(plan: Plan, member: str, left: float, y: float, width: float) -> list[str]:
    """Draw a model's box, with a colored tag for each device that it runs on."""
    parts = [
        f'<rect x="{left:.1f}" y="{y - MODEL_PX / 2:.1f}" width="{width:.1f}" height="{MODEL_PX}" rx="8" '
        f'fill="none" {paint("stroke", "soft")} stroke-width="1.5"/>',
        _text(left + 12, y + 5, member, bold=True),
    ]

    right = left + width - 10
    tags = {_device(plan, placement): placement for placement in plan.placements if member in placement.members}
    for device, placement in tags.items():
        tag_px = text_width_px(device, 14) + 20
        color = "single" if placement.api else _node_color(plan, placement.node_type)
        parts.append(_bar(right - tag_px, y - 13, tag_px, color, height=26, radius=5))
        parts.append(_text(right - tag_px / 2, y + 5, device, "middle", color="paper", bold=True))
        right -= tag_px + 4
    return parts


def _decision(tier: Tier, x: float, y: float, answered: float, escalated: float) -> list[str]:
    """Draw a tier's condition, with the shares of all queries that it answers and that escalate."""
    is_vote = tier.quorum is not None and len(tier.members) > 1
    conditions = ["agree"] * is_vote + ["confident"] * (not is_vote or tier.threshold is not None)
    lines = (" and\n".join(conditions) + "?").splitlines()

    edge_px = 2 * (DECISION_PX - 16)
    parts = [_line(f"M{x - DECISION_PX:.1f} {y:.1f}l16 -26h{edge_px}l16 26l-16 26h-{edge_px}z")]
    for row, line in enumerate(lines):
        parts.append(_text(x, y + 5 + 16 * row - 8 * (len(lines) - 1), line, "middle", size=13, bold=True))

    label_x = x + DECISION_PX + 66
    return [
        *parts,
        _line(f"M{x:.1f} {y + 26:.1f}v34m-5 -7l5 7l5 -7"),
        _text(x + 10, y + 46, "yes", color="soft", size=12),
        _text(x, y + 78, f"{answered:.0%} answered", "middle", size=15, bold=True),
        _text(label_x, y - 9, f"{escalated:.0%} escalate", "middle", bold=True),
        _text(label_x, y + 18, "no", "middle", color="soft", size=12),
    ]


def _bill(plan: Plan, month: Monthly, top: float) -> list[str]:
    """Draw a bar for the monthly rent, split by node type, and one for the baseline."""
    baseline_usd = None if month.is_single else month.single_usd
    pixels_per_usd = BAR_WIDTH_PX / (max(month.usd, baseline_usd or 0.0) or 1.0)

    total = f"{dollars(month.usd)} a month"
    if month.saved is not None and month.saved > 0:
        total += f", {month.saved:.0%} less"

    parts = [_text(MARGIN_PX, top + 19, "Cascade", bold=True)]
    parts.append(_bar(BAR_LEFT_PX, top, month.usd * pixels_per_usd, "idle"))
    parts += _rent_by_node_type(plan, top, pixels_per_usd)
    parts.append(_text(BAR_LEFT_PX + month.usd * pixels_per_usd + 10, top + 19, total, size=15, bold=True))

    if baseline_usd:
        top += BAR_PX + 34
        length = baseline_usd * pixels_per_usd
        parts.append(_text(MARGIN_PX, top + 19, f"{month.single} alone"))
        parts.append(_bar(BAR_LEFT_PX, top, length, "router"))
        parts.append(_text(BAR_LEFT_PX + length + 10, top + 19, f"{dollars(baseline_usd)} a month"))
    return parts


def _rent_by_node_type(plan: Plan, top: float, pixels_per_usd: float) -> list[str]:
    """Draw a segment of the bar for each node type, and a legend below it."""
    parts = []
    left = float(BAR_LEFT_PX)
    legend_left = float(BAR_LEFT_PX)
    for nodes in sorted(plan.nodes, key=lambda nodes: nodes.usd_per_hour):
        color = _node_color(plan, nodes.node_type)
        usd = HOURS_PER_MONTH * nodes.count * nodes.usd_per_hour
        parts.append(_bar(left, top, usd * pixels_per_usd, color))
        left += usd * pixels_per_usd

        label = f"{nodes.count} x {_node_device(plan, nodes.node_type)}: {dollars(usd)}"
        parts.append(_bar(legend_left, top + BAR_PX + 8, 12, color, height=12))
        parts.append(_text(legend_left + 18, top + BAR_PX + 19, label, size=13))
        legend_left += text_width_px(label, 13) + 30
    return parts


def _node_device(plan: Plan, node_type: str) -> str:
    offer = plan.offer(node_type)
    return str(offer.accelerator) if offer.accelerators_per_node else "CPU"


def _device(plan: Plan, placement: Placement) -> str:
    if placement.api:
        return "hosted"
    return "CPU" if placement.on_vcpus else _node_device(plan, placement.node_type)


def _node_color(plan: Plan, node_type: str) -> str:
    by_price = sorted(plan.nodes, key=lambda nodes: nodes.usd_per_hour)
    colors = ("good", *TIERS[::2], *TIERS[1::2])
    return colors[[nodes.node_type for nodes in by_price].index(node_type) % len(colors)]


def _line(path: str) -> str:
    return f'<path d="{path}" fill="none" {paint("stroke", "soft")} stroke-width="1.5" stroke-linejoin="round"/>'


def _bar(left: float, top: float, length: float, color: str, height: int = BAR_PX, radius: int = 0) -> str:
    size = f'width="{length:.1f}" height="{height}" rx="{radius}"'
    return f'<rect x="{left:.1f}" y="{top:.1f}" {size} {paint("fill", color)}/>'


def _text(
    x: float, y: float, text: str, anchor: str = "start", *, color: str = "ink", size: int = 14, bold: bool = False
) -> str:
    weight = ' font-weight="600"' if bold else ""
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}"{weight} {paint("fill", color)}>'
        f"{escape(text)}</text>"
    )
