"""The plot of a plan: its nodes with their replicas, and the hourly cost of each line of the bill, and its month."""

from __future__ import annotations

import textwrap
from collections import Counter
from typing import NamedTuple

from coe.cost import formatting
from coe.ledger.report.views.drawing import (
    MARGIN_PX,
    WIDTH_PX,
    Canvas,
    max_characters,
    shortened,
    text_width_px,
    tier_color,
)
from coe.ledger.report.views.month_plot import draw_month
from coe.placement.solver.packing import PackedNode, device_shares, free_devices, pack_nodes
from coe.types import Plan
from coe.types.loads import rate_text

MAX_ROWS = 24
"""The maximum number of node layouts that are drawn. The others are only counted."""
ROW_PX = 34
BAR_PX = 26
LINE_PX = 17
BOX_FONT_PX = 11
MAX_NAME_PX = 300
COST_LABEL_PX = 70
RIGHT_PX = WIDTH_PX - MARGIN_PX


class _Box(NamedTuple):
    """A part of a node. `start` and `width` are in devices."""

    name: str
    color: str
    start: float
    width: float


def plan_plot(plan: Plan) -> str:
    """Draw a plan's placement and node cost, as a self-contained SVG document."""
    layouts = _node_layouts(plan)
    rows = [(_node_name(plan, node, count), _boxes(plan, node)) for node, count in layouts[:MAX_ROWS]]
    costs = [(line.name, line.usd) for line in plan.allocation_lines if line.usd > 0]

    # Both parts share one column of names.
    name_px = max((text_width_px(name) for name, _ in (*rows, *costs)), default=0.0)
    left_px = MARGIN_PX + min(name_px + 1, MAX_NAME_PX) + 8

    canvas = Canvas()
    load = f"{plan.workload.rate_per_s:g} queries/s"
    if plan.month is not None and plan.month.load_kind != "constant":
        load = f"the peak of {rate_text(plan.workload.rate_per_s)}"
    title = f"Placement of {plan.cascade.in_words} at {load} (each box is a share of a device)"
    y = _draw_title(canvas, MARGIN_PX, title)
    y = _draw_nodes(canvas, left_px, y, rows)
    if len(layouts) > MAX_ROWS:
        canvas.add_text(left_px, y + LINE_PX / 2, f"and {len(layouts) - MAX_ROWS} more node layouts", "soft")
        y += LINE_PX

    total = formatting.usd(sum(usd for _, usd in costs))
    y = _draw_title(canvas, y + MARGIN_PX, f"Node cost: {total} per hour")
    y = _draw_costs(canvas, left_px, y, costs)
    y = draw_month(canvas, y, plan)
    return canvas.document(y + MARGIN_PX, "Placement and node cost")


def _node_layouts(plan: Plan) -> list[tuple[PackedNode, int]]:
    """Return one node of each layout, with the number of nodes that have this layout."""
    examples: dict[tuple[object, ...], PackedNode] = {}
    counts: Counter[tuple[object, ...]] = Counter()
    for node in pack_nodes(plan):
        replicas = tuple((placement.deployment, device) for placement, device in node.replicas)
        layout = (node.offer.node_type, node.routers, replicas)
        examples.setdefault(layout, node)
        counts[layout] += 1
    return [(node, counts[layout]) for layout, node in examples.items()]


def _node_name(plan: Plan, node: PackedNode, count: int) -> str:
    name = f"{count} × {node.offer.node_type}" if count > 1 else node.offer.node_type
    return f"{name} with router" if node.is_router and plan.router.shares_node else name


def _boxes(plan: Plan, node: PackedNode) -> list[_Box]:
    """Divide each device of a node into the shares of the router and the replicas, and the idle rest."""
    if node.is_router and not plan.router.shares_node:
        return [_Box("router", "router", 0.0, 1.0)]

    boxes = []
    empty_shares = free_devices(plan, node.offer, is_router=False)
    usable_shares = free_devices(plan, node.offer, is_router=node.is_router, routers=node.routers)
    for device, idle_share in enumerate(node.devices):
        router_share = empty_shares[device] - usable_shares[device]
        boxes.append(_Box("router", "router", device, router_share))

        start = device + router_share
        for placement, first_device in node.replicas:
            share = device_shares(placement, first_device).get(device, 0.0)
            name = f"{placement.label} (vCPU)" if placement.on_vcpus else placement.label
            boxes.append(_Box(name, _member_color(plan, placement.member), start, share))
            start += share

        boxes.append(_Box("idle", "idle", start, idle_share))
    return [box for box in boxes if box.width > 1e-9]


def _member_color(plan: Plan, member: str) -> str:
    first_tier = next(index for index, tier in enumerate(plan.cascade.tiers) if member in tier.members)
    return tier_color(first_tier)


def _draw_title(canvas: Canvas, y: float, title: str) -> float:
    """Draw a title from `y` downward, and return the `y` below it."""
    for line in textwrap.wrap(title, max_characters(RIGHT_PX - MARGIN_PX)):
        canvas.add_text(MARGIN_PX, y + LINE_PX / 2, line, bold=True)
        y += LINE_PX
    return y + 8


def _draw_nodes(canvas: Canvas, left_px: float, y: float, rows: list[tuple[str, list[_Box]]]) -> float:
    """Draw one row per node layout from `y` downward, and return the `y` below them."""
    max_devices = max((box.start + box.width for _, boxes in rows for box in boxes), default=1.0)
    device_px = (RIGHT_PX - left_px) / max_devices

    for name, boxes in rows:
        _draw_row_name(canvas, left_px, y, name)
        for box in boxes:
            x = left_px + box.start * device_px
            width = max(box.width * device_px - 1, 0.5)  # A gap of one pixel separates the boxes.
            canvas.add_box(x, y, width, BAR_PX, box.color, tooltip=box.name)

            label = shortened(box.name, width, BOX_FONT_PX)
            color = "soft" if box.color == "idle" else "paper"
            canvas.add_text(x + width / 2, y + BAR_PX / 2, label, color, font_px=BOX_FONT_PX, anchor="middle")
        y += ROW_PX
    return y


def _draw_costs(canvas: Canvas, left_px: float, y: float, costs: list[tuple[str, float]]) -> float:
    """Draw one bar per line of the bill from `y` downward, and return the `y` below them."""
    max_usd = max((usd for _, usd in costs), default=0.0)
    max_width = RIGHT_PX - COST_LABEL_PX - left_px

    for name, usd in costs:
        width = max_width * usd / max_usd
        _draw_row_name(canvas, left_px, y, name)
        canvas.add_box(left_px, y, width, BAR_PX, "router" if "router" in name else "tier1", tooltip=name)
        canvas.add_text(left_px + width + 6, y + BAR_PX / 2, formatting.usd(usd))
        y += ROW_PX
    return y


def _draw_row_name(canvas: Canvas, left_px: float, y: float, name: str) -> None:
    canvas.add_text(left_px - 8, y + BAR_PX / 2, shortened(name, MAX_NAME_PX), anchor="end")
