"""The plot of `replay`: the rent and the differing share of each task, by the position in its log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from coe.ledger.report.views.axis import Axis
from coe.ledger.report.views.drawing import MARGIN_PX, WIDTH_PX, Canvas, text_width_px

Periods = Sequence[Mapping[str, float]]

LEGEND_PX = 36
ROW_PX = 140
LABEL_PX = 40
LINES = {
    "static": ("single", "static"),
    "retrained": ("tier1", "retrained"),
    "total": ("tier2", "retrained, with the cost of its samples"),
    "limit": ("bad", "limit"),
}
"""The color and the label of each line."""
PAPER_TASK = "hate speech, Llama 2"
PAPER_RECALL = {
    0.0753: 0.5674,
    0.0912: 0.6306,
    0.1171: 0.6922,
    0.4031: 0.7554,
    0.4233: 0.7621,
    0.4767: 0.7654,
    0.5351: 0.7754,
    0.5769: 0.7637,
    0.7103: 0.7953,
    0.7355: 0.7937,
    0.8741: 0.8203,
    0.9535: 0.8270,
}
"""The recall of Online Cascade Learning on that task, by its share of calls, as the authors' notebook prints it:
`visualizer_hatespeech.ipynb` in Flitternie/online_cascade_learning, at commit 29fe3cb9."""


def replay_plot(results: Sequence[Mapping[str, Any]], epsilon: float) -> str:
    """Return an SVG document with two panels for each task, and one that compares with the paper."""
    canvas = Canvas()
    x = float(MARGIN_PX)
    for color, label in LINES.values():
        canvas.add_line([(x, MARGIN_PX), (x + 20, MARGIN_PX)], color, width=2)
        canvas.add_text(x + 26, MARGIN_PX, label)
        x += 40 + text_width_px(label)

    top = LEGEND_PX
    for result in results:
        periods = result["periods"]
        rent = {"total": "retrained total", "static": "static rent", "retrained": "retrained rent"}
        _add_panel(canvas, (0, top), f"{result['task']}: rent", periods, rent, [0.0, 0.5, 1.0])

        with_limit = [{**period, "limit": epsilon} for period in periods]
        differing = {"limit": "limit", "static": "static differing", "retrained": "retrained differing"}
        _add_panel(canvas, (WIDTH_PX / 2, top), "differing", with_limit, differing, [0.0, epsilon, 2 * epsilon])
        top += ROW_PX

    for result in results:
        if result["task"] == PAPER_TASK:
            _add_paper_panel(canvas, top, result["whole log: retrained calls"], result["recall of hate"])
            top += ROW_PX

    return canvas.document(top, "Rent and differing share by the row of each log")


def _add_paper_panel(canvas: Canvas, top: float, call_share: float, recall: float) -> None:
    calls = Axis(0.0, 1.0, MARGIN_PX + LABEL_PX, WIDTH_PX - 2 * MARGIN_PX)
    recalls = Axis(0.5, 0.9, top + ROW_PX - 30, top + 26)

    canvas.add_text(
        MARGIN_PX, top + 8, f"{PAPER_TASK}: recall of hate, by the share of calls in the whole log", bold=True
    )
    _add_grid(canvas, calls, recalls, [0.5, 0.7, 0.9])
    for tick in calls.ticks():
        canvas.add_text(calls.position(tick), recalls.start_px + 12, f"{tick:.0%}", "soft", font_px=11, anchor="middle")

    points = [(calls.position(share), recalls.position(value)) for share, value in PAPER_RECALL.items()]
    canvas.add_line(points, "tier3", width=2)
    canvas.add_text(calls.position(0.42), recalls.position(0.65), "Online Cascade Learning", "tier3")

    x = calls.position(call_share)
    y = recalls.position(recall)
    canvas.add_marker(x, y, "M-5 0L0 5L5 0L0 -5Z", "tier1")
    canvas.add_text(x - 10, y - 9, "retrained", "tier1", anchor="end")


def _add_grid(canvas: Canvas, across: Axis, shares: Axis, ticks: Sequence[float]) -> None:
    for tick in ticks:
        y = shares.position(tick)
        canvas.add_line([(across.start_px, y), (across.end_px, y)], "line")
        canvas.add_text(across.start_px - 6, y, f"{tick:.0%}", "soft", font_px=11, anchor="end")


def _add_panel(
    canvas: Canvas,
    corner: tuple[float, float],
    title: str,
    periods: Periods,
    lines: Mapping[str, str],
    ticks: Sequence[float],
) -> None:
    left, top = corner
    highest = max(ticks[-1], *(period[key] for period in periods for key in lines.values()))
    rows = Axis(
        periods[0]["start"], periods[-1]["end"], left + MARGIN_PX + LABEL_PX, left + WIDTH_PX / 2 - 2 * MARGIN_PX
    )
    shares = Axis(0.0, highest, top + ROW_PX - 30, top + 26)

    canvas.add_text(left + MARGIN_PX, top + 8, title, bold=True)
    _add_grid(canvas, rows, shares, ticks)
    for row in (periods[0]["start"], *(period["end"] for period in periods)):
        canvas.add_text(rows.position(row), shares.start_px + 12, f"{row:,}", "soft", font_px=11, anchor="middle")

    for name, key in lines.items():
        steps = [(period[edge], period[key]) for period in periods for edge in ("start", "end")]
        points = [(rows.position(row), shares.position(share)) for row, share in steps]
        canvas.add_line(points, LINES[name][0], width=2, dashed=name in ("total", "limit"))
