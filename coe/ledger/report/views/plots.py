"""The plots on a report's page: bars and lines in HTML and SVG that fit a phone, a screen and paper, without any library.

Their colours are the page's CSS variables, `coe.ledger.report.views.drawing.PALETTE`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from html import escape
from typing import NamedTuple

from coe.cost import formatting
from coe.cost.money import SAME, dollars
from coe.cost.savings import NOTHING_SAVED
from coe.ledger.report.types import CallRow, Report
from coe.ledger.report.views.drawing import tier_color
from coe.ledger.report.views.latency_plot import latency_plot
from coe.ledger.report.views.timeline_view import timeline_plot

CSS = """
figure{--unused:repeating-linear-gradient(135deg,var(--single) 0 2px,var(--router) 2px 6px)}
.bar{display:grid;grid:"of track worth"/minmax(0,14em) 1fr 6.5em;gap:2px 14px;align-items:center;margin:0 0 9px;font-size:13.5px}
.of{grid-area:of;overflow-wrap:anywhere}
.worth{grid-area:worth;font-weight:650;text-align:right}
.track{grid-area:track;position:relative;height:24px}
.track i,.track u,.track b{position:absolute;top:0;bottom:0;border-radius:3px}
.track u{width:2px;top:-4px;bottom:-4px;background:var(--ink)}
.track b{width:11px;height:11px;margin:6px 0 0 -5px;border-radius:50%}
.key{display:flex;flex-wrap:wrap;gap:2px 16px;margin:10px 0 0;padding:0;list-style:none;color:var(--soft);font-size:12.5px}
.key i{display:inline-block;width:10px;height:10px;border-radius:2px;margin-right:6px}
.curve{display:block;width:100%;height:150px;border-bottom:1px solid var(--line);overflow:visible}
.waterfall{display:block;width:100%;font-size:13.5px;fill:var(--ink)}
.days{display:block;width:calc(100% - 56px);margin-left:56px;overflow:visible;font-size:11.5px;fill:var(--soft)}
.latency{display:block;width:calc(100% - 62px);margin-left:42px;overflow:visible;font-size:12px;fill:var(--soft)}
.ends{display:flex;justify-content:space-between;color:var(--soft);font-size:12.5px}
@media (max-width:700px){.bar{grid:"of worth" "track track"/1fr auto}}
@media print{.track i,.track b,.track u,.key i{print-color-adjust:exact;-webkit-print-color-adjust:exact}}
"""
WATERFALL_ROW_PX = 38


class Part(NamedTuple):
    """A part of a bar. start and width: shares of the track."""

    name: str
    colour: str
    start: float
    width: float


def report_plots(report: Report) -> dict[str, str]:
    """Key of a section -> its picture in HTML; sections without data have none."""
    found = {
        "savings": _savings(report),
        "sources": _saving_sources(report),
        "bill": _nodes(report),
        "timeline": timeline_plot(report.timeline),
        "tiers": _tiers(report),
        "members": _members(report),
        "accuracy": _accuracy(report),
        "latency": latency_plot(report.latency),
    }
    return {key: picture for key, picture in found.items() if picture}


# --- Bars ---------------------------------------------------------------------------------------------------------------


def bar(name: str, parts: Iterable[Part], worth: str, marks: Sequence[tuple[str, float]] = (), extra: str = "") -> str:
    """A row: its name, the bar, and its value. marks: names and places of upright lines."""
    pieces = "".join(
        f'<i title="{escape(p.name)}" style="left:{100 * p.start:.2f}%;width:{100 * p.width:.2f}%;'
        f'background:var(--{p.colour})"></i>'
        for p in parts
        if p.width > 0
    )
    lines = "".join(f'<u title="{escape(text)}" style="left:{100 * at:.2f}%"></u>' for text, at in marks)
    return (
        f"<div class=bar><span class=of>{escape(name)}</span><span class=track>{pieces}{lines}{extra}</span>"
        f"<span class=worth>{escape(worth)}</span></div>"
    )


def bars(rows: Iterable[str], key: Iterable[tuple[str, str]] = (), note: str = "") -> str:
    """Rows with a key of colours."""
    names = "".join(
        f'<li><i style="background:var(--{colour})"></i>{escape(name)}</li>' for name, colour in dict(key).items()
    )
    said = f"<figcaption>{escape(note)}</figcaption>" if note else ""
    return f"<figure>{''.join(rows)}{f'<ul class=key>{names}</ul>' if names else ''}{said}</figure>\n"


def stacked(values: Iterable[tuple[str, str, float]], of: float) -> list[Part]:
    """Parts behind each other, from (name, colour, value)."""
    found, start = [], 0.0
    for name, colour, value in values:
        width = max(0.0, value) / of if of else 0.0
        found.append(Part(name, colour, start, width))
        start += width
    return found


# --- Costs --------------------------------------------------------------------------------------------------------------


def _savings(report: Report) -> str:
    """The bill for a million queries over that of the best single model."""
    bill, answers = report.cost("allocation"), report.served.answered + report.served.other
    if bill.usd_per_1k is None:
        return ""
    parts = [(f"tier {t.tier + 1}", tier_color(t.tier), t.usd_per_1k or 0.0) for t in report.tiers]
    router, idle = (1000 * sum(getattr(n, key) for n in report.nodes) / answers for key in ("usd_router", "usd_idle"))
    parts += [("router", "router", router), ("idle", "unused", max(0.0, idle))]
    single_per_1k, _ = report.baseline_usd_per_1k
    single_usd = single_per_1k or 0.0
    widest = max(sum(usd for _, _, usd in parts), single_usd)
    texts = formatting.per_million_column([bill.usd_per_1k, single_usd])
    rows = [bar("cascade", stacked(parts, widest), texts[0])]
    if single_per_1k is not None and report.against is not None:
        alone = Part(report.against.in_words, "single", 0.0, single_usd / widest if widest else 0.0)
        rows.append(bar(f"{report.against.in_words}, estimated", [alone], texts[1]))
    return bars(rows, ((name, colour) for name, colour, usd in parts if usd > 0), "Cost per million queries.")


def _saving_sources(report: Report) -> str:
    """A waterfall from the baseline's monthly cost down to the plan's, unless the period has another baseline."""
    breakdown = report.saving_breakdown
    if breakdown is None:
        return ""

    baseline = None if report.summary is None else report.summary.baseline
    if baseline is not None and not math.isclose(baseline.value, breakdown.baseline_usd, rel_tol=SAME):
        return ""

    # Each row has a name, a color, the two ends of its bar in dollars, and a value.
    rows = [(breakdown.baseline, "single", 0.0, breakdown.baseline_usd, dollars(breakdown.baseline_usd))]
    for step in breakdown.waterfall():
        if step.label == NOTHING_SAVED:
            continue
        color = "good" if step.saved_usd >= 0 else "bad"
        value = f"{step.label} saved" if step.saved_usd >= 0 else f"{step.label.lstrip('-')} less saved"
        rows.append((step.name, color, step.usd, step.usd + step.saved_usd, value))
    rows.append(("plan", "tier1", 0.0, breakdown.usd, dollars(breakdown.usd)))
    range_usd = max(usd for _, _, start, end, _ in rows for usd in (start, end))

    shapes = []
    for number, (name, color, start_usd, end_usd, value) in enumerate(rows):
        top = number * WATERFALL_ROW_PX
        left = 100 * max(0.0, min(start_usd, end_usd)) / range_usd
        width = 100 * abs(end_usd - start_usd) / range_usd
        shapes.append(
            f'<text x="0" y="{top + 13}">{escape(name)}</text>'
            f'<text x="100%" y="{top + 13}" text-anchor="end" font-weight="650">{escape(value)}</text>'
            f'<rect y="{top + 18}" width="100%" height="12" rx="3" fill="var(--idle)" fill-opacity=".4"/>'
            f'<rect x="{left:.2f}%" y="{top + 18}" width="{width:.2f}%" height="12" rx="3" fill="var(--{color})"/>'
        )

    description = "; ".join(f"{name}: {value}" for name, _, _, _, value in rows)
    return (
        f'<figure><svg class=waterfall height="{len(rows) * WATERFALL_ROW_PX}" role="img" '
        f'aria-label="{escape(description)}">{"".join(shapes)}</svg>'
        "<figcaption>Monthly cost at the planned load, after one change at a time.</figcaption></figure>\n"
    )


def _nodes(report: Report) -> str:
    """Each machine's dollars: who used it, and what was rented and idle."""
    nodes = [n for n in report.nodes if n.usd > 0]
    widest, rows, key = max((n.usd for n in nodes), default=0.0), list[str](), dict[str, str]()
    for node, worth in zip(nodes, formatting.usd_column([n.usd for n in nodes]), strict=True):
        calls = [c for c in report.calls if c.node_type == node.node_type and c.usd > 0]
        parts = [(c.member, tier_color(c.tier), c.usd) for c in calls]
        parts += [("router", "router", node.usd_router), ("idle", "unused", max(0.0, node.usd_idle))]
        key |= {_of_tier(name, calls): colour for name, colour, usd in parts if usd > 0}
        name = node.node_type if report.timeline is not None else f"{node.planned} × {node.node_type}"
        rows.append(bar(name, stacked(parts, widest), worth))
    return bars(rows, key.items()) if rows else ""


def _members(report: Report) -> str:
    """Each model's dollars for a million queries; the upright line is the plan."""
    calls = [c for c in report.calls if c.usd_per_1k is not None]
    widest = max((max(c.usd_per_1k or 0.0, c.usd_per_1k_predicted) for c in calls), default=0.0)
    if not widest:
        return ""
    rows = [
        bar(
            f"{c.member} on {c.node_type}",
            [Part(c.member, tier_color(c.tier), 0.0, (c.usd_per_1k or 0.0) / widest)],
            worth,
            [("plan", min(0.998, c.usd_per_1k_predicted / widest))],
        )
        for c, worth in zip(calls, formatting.per_million_column([c.usd_per_1k for c in calls]), strict=True)
    ]
    return bars(rows, note="Usage cost per million queries. The vertical line marks the planned value.")


# --- Queries ------------------------------------------------------------------------------------------------------------


def _tiers(report: Report) -> str:
    """Draw the share of all queries that each tier answers, and those that fell back or failed."""
    served = report.served
    if not served.requests:
        return ""

    decided = served.decided / served.requests
    rows = []
    for tier in report.tiers:
        reach, accepted = (decided * (share or 0.0) for share in (tier.reach, tier.accepted))
        is_last = tier is report.tiers[-1]
        start = decided - reach

        parts = [
            Part("answered here", tier_color(tier.tier), start, accepted),
            Part("not answered here" if is_last else "escalated", "idle", start + accepted, reach - accepted),
        ]
        planned = min(0.998, decided * (1 - tier.reach_predicted + tier.accepted_predicted))
        name = f"tier {tier.tier + 1}: {' + '.join(tier.members)}"
        rows.append(bar(name, parts, formatting.percent(accepted), () if is_last else [("planned", planned)]))

    accepted = decided * sum(tier.accepted or 0.0 for tier in report.tiers)
    answered = served.answered / served.requests
    others = (("fell back on an earlier tier", "router", accepted, answered), ("failed", "bad", answered, 1.0))
    for name, color, start, end in others:
        if round((end - start) * served.requests):
            rows.append(bar(name, [Part(name, color, start, end - start)], formatting.percent(end - start)))

    return bars(rows, note="Share of all queries that each tier answers. The vertical line marks the planned value.")


def _accuracy(report: Report) -> str:
    """Points with 95% intervals, and the lowest accuracy that keeps the promise."""
    rows, reference = report.accuracy, next((r for r in report.accuracy if r.role == "reference"), None)
    if not rows:
        return ""
    floor = None if reference is None else reference.accuracy - report.max_accuracy_loss
    if report.loss is not None and report.loss.claim == "error":
        floor = 1 - report.loss.epsilon
    lowest = min([r.accuracy if r.low is None else r.low for r in rows] + ([] if floor is None else [floor]))
    left = max(0.0, lowest - 0.08 * (1 - lowest) - 1e-9)

    def at(share: float) -> float:
        return (share - left) / (1 - left)

    found = []
    for row in rows:
        colour = "tier1" if row.role == "cascade" else "single"
        known = row.low is not None and row.high is not None
        parts = (
            [Part("95% interval", "idle", at(row.low or 0.0), at(row.high or 0.0) - at(row.low or 0.0))]
            if known
            else []
        )
        dot = f'<b style="left:{100 * at(row.accuracy):.2f}%;background:var(--{colour})"></b>'
        name = row.role if row.role == "cascade" else f"{row.role}: {row.name}"
        marks = [] if floor is None or floor < left else [("guaranteed minimum", at(floor))]
        found.append(bar(name, parts, formatting.percent(row.accuracy, 2), marks, dot))
    promised = (
        "" if floor is None else f" The vertical line marks the guaranteed minimum: {formatting.percent(floor, 2)}."
    )
    return bars(
        found,
        note=f"{report.measure.title()} on the same queries, with 95% confidence intervals. The axis starts at "
        f"{formatting.percent(left, 0)}.{promised}",
    )


def _of_tier(name: str, calls: Sequence[CallRow]) -> str:
    """A model's name in the key, with those of its tier on the same machine, which have its colour."""
    tier = next((call.tier for call in calls if call.member == name), None)
    return name if tier is None else f"tier {tier + 1}"
