"""The plot of a report's latencies: the share of the queries that were answered within each time."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from html import escape

from coe.cost import formatting
from coe.ledger.report.findings.shortfall import misses_slo
from coe.ledger.report.types import Latency
from coe.ledger.report.views.axis import Axis

TOP_PX = 40
BOTTOM_PX = 190
HEIGHT_PX = 212
MAX_TICKS = 6
"""The most labels that fit on a phone."""
MIN_LATENCY_S = 1e-4
"""Shorter latencies are drawn at this one, since the axis is logarithmic."""


def latency_plot(latency: Latency | None) -> str:
    """Return the cumulative distribution with the SLO and the observed quantile, as HTML; empty without answers."""
    if latency is None or not latency.curve:
        return ""

    # The curve has few points in its tail, so the marked one is added.
    marked = [] if latency.observed_s is None else [(latency.observed_s, latency.quantile)]
    points = sorted((max(MIN_LATENCY_S, time_s), share) for time_s, share in (*latency.curve, *marked))

    # The SLO may be hundreds of times the latencies. Positions are percentages of the width.
    times_s = [points[0][0], points[-1][0], latency.promised_s]
    axis = Axis(min(times_s) / 1.5, max(times_s) * 1.5, 0, 100, is_log=True)

    shapes = [*_grid(axis), _curve(points, axis), *_marks(latency, axis)]
    description = f"Latencies: {_observed(latency)}; SLO: {formatting.seconds(latency.promised_s)}"
    return (
        f'<figure><svg class=latency height="{HEIGHT_PX}" role="img" aria-label="{escape(description)}">'
        f"{''.join(shapes)}</svg>"
        "<figcaption>Share of the queries that were answered within each time, on a logarithmic axis.</figcaption>"
        "</figure>\n"
    )


def _y_px(share: float) -> float:
    return BOTTOM_PX - share * (BOTTOM_PX - TOP_PX)


def _grid(axis: Axis) -> Iterator[str]:
    for share in (0.0, 0.5, 1.0):
        y = _y_px(share)
        yield f'<line x1="0" x2="100%" y1="{y:g}" y2="{y:g}" stroke="var(--line)"/>'
        yield f'<text x="-6" y="{y + 4:g}" text-anchor="end">{share:.0%}</text>'

    ticks_s = axis.ticks()
    if len(ticks_s) > MAX_TICKS:
        ticks_s = [tick_s for tick_s in ticks_s if f"{tick_s:e}".startswith("1")]

    for tick_s in ticks_s:
        x = f"{axis.position(tick_s):.2f}%"
        label = f"{tick_s:g} s" if tick_s >= 1 else f"{1000 * tick_s:g} ms"
        yield f'<line x1="{x}" x2="{x}" y1="{TOP_PX}" y2="{BOTTOM_PX + 4}" stroke="var(--line)"/>'
        yield f'<text x="{x}" y="{BOTTOM_PX + 18}" text-anchor="middle">{label}</text>'


def _curve(points: Sequence[tuple[float, float]], axis: Axis) -> str:
    """Return the steps of the distribution, in a box that stretches with the page."""
    steps = "".join(f"H{axis.position(time_s):.2f}V{_y_px(share):.1f}" for time_s, share in points)
    return (
        f'<svg viewBox="0 0 100 {HEIGHT_PX}" preserveAspectRatio="none"><path d="M0 {BOTTOM_PX}{steps}H100" '
        'fill="none" stroke="var(--tier1)" stroke-width="2.2" vector-effect="non-scaling-stroke"/></svg>'
    )


def _marks(latency: Latency, axis: Axis) -> Iterator[str]:
    """Yield the SLO's line and the observed quantile's dot. Their labels have a row each, so they cannot overlap."""
    color = "var(--bad)" if misses_slo(latency) else "var(--good)"

    slo = axis.position(latency.promised_s)
    yield f'<line x1="{slo:.2f}%" x2="{slo:.2f}%" y1="16" y2="{BOTTOM_PX}" stroke="var(--ink)" stroke-dasharray="4 4"/>'
    yield _label(f"SLO: {formatting.seconds(latency.promised_s)}", slo, 11, "var(--ink)")

    if latency.observed_s is None:
        yield _label(_observed(latency), 0, TOP_PX - 10, color)
        return

    observed = axis.position(max(MIN_LATENCY_S, latency.observed_s))
    yield f'<circle cx="{observed:.2f}%" cy="{_y_px(latency.quantile):.1f}" r="5" fill="{color}"/>'
    yield _label(_observed(latency), observed, TOP_PX - 10, color)


def _label(text: str, position: float, y_px: float, color: str) -> str:
    anchor = "start" if position < 25 else "end" if position > 75 else "middle"
    return f'<text x="{position:.2f}%" y="{y_px}" text-anchor="{anchor}" fill="{color}" font-weight="650">{text}</text>'


def _observed(latency: Latency) -> str:
    share = f"{100 * latency.quantile:.4g}%"
    if latency.observed_s is None:
        return f"fewer than {share} answered"
    return f"{share} within {formatting.seconds(latency.observed_s)}"
