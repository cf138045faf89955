"""A plot of a fleet's nodes, with the GPUs and vCPUs that each project reserves on them."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from coe.ledger.report.pricing.timeline import is_local
from coe.ledger.report.views.drawing import MARGIN_PX, WIDTH_PX, Canvas, shortened, tier_color
from coe.types import Offer, Plan

ROW_PX = 40
LABEL_PX = 64
FONT_PX = 11
_ROUNDING = 1e-6


class _Reservation(NamedTuple):
    project: str
    name: str
    node_type: str
    is_gpu: bool
    amount: float


@dataclass
class _Bar:
    """One GPU, or the vCPUs of a node."""

    label: str
    is_gpu: bool
    capacity: float
    reservations: list[_Reservation] = field(default_factory=list)

    @property
    def free(self) -> float:
        return self.capacity - sum(reservation.amount for reservation in self.reservations)


def fleet_plot(plans: Mapping[str, Plan]) -> str:
    """Return an SVG document with the planned replicas of each project, on the first node that has room for them."""
    canvas = Canvas()
    colors = {project: tier_color(number) for number, project in enumerate(plans)}

    y = float(MARGIN_PX)
    for title, bars in _nodes(plans):
        canvas.add_text(MARGIN_PX, y + 6, title, bold=True)
        y += 20
        for bar in bars:
            _draw_bar(canvas, y, bar, colors)
            y += ROW_PX
        y += 10

    return canvas.document(y, f"The nodes that {', '.join(plans)} share")


def _draw_bar(canvas: Canvas, y: float, bar: _Bar, colors: Mapping[str, str]) -> None:
    x = float(MARGIN_PX + LABEL_PX)
    unit_px = (WIDTH_PX - MARGIN_PX - x) / (bar.capacity - min(0.0, bar.free))
    canvas.add_text(MARGIN_PX, y + ROW_PX / 2 - 2, bar.label, "soft")

    for project, name, _, _, amount in sorted(bar.reservations):
        width_px = amount * unit_px
        canvas.add_box(x, y, max(1.0, width_px - 2), ROW_PX - 4, colors[project], f"{project}: {name}, {amount:g}")
        canvas.add_text(x + 4, y + 11, shortened(project, width_px - 6, FONT_PX), "paper", font_px=FONT_PX, bold=True)
        canvas.add_text(x + 4, y + 25, shortened(name, width_px - 6, FONT_PX), "paper", font_px=FONT_PX)
        x += width_px

    if bar.free > _ROUNDING:
        width_px = bar.free * unit_px
        canvas.add_box(x, y, max(1.0, width_px - 2), ROW_PX - 4, "idle", f"free, {bar.free:g}")
        canvas.add_text(x + 4, y + ROW_PX / 2 - 2, shortened("free", width_px - 6, FONT_PX), "soft", font_px=FONT_PX)


def _nodes(plans: Mapping[str, Plan]) -> Iterator[tuple[str, list[_Bar]]]:
    """Yield the title and the bars of each node."""
    reservations = [each for project, plan in plans.items() for each in _reservations(project, plan)]
    reservations.sort(key=lambda reservation: (reservation.name != "router", -reservation.amount))

    for offer, count in _node_counts(plans):
        nodes = [_empty_node(offer) for _ in range(count)]
        for reservation in (each for each in reservations if each.node_type == offer.node_type):
            bars = [bar for node in nodes for bar in node if bar.is_gpu == reservation.is_gpu]
            with_room = (bar for bar in bars if bar.free >= reservation.amount - _ROUNDING)
            next(with_room, max(bars, key=lambda bar: bar.free)).reservations.append(reservation)

        for number, bars in enumerate(nodes, start=1):
            yield offer.node_type if count == 1 else f"{offer.node_type}, {number} of {count}", bars


def _node_counts(plans: Mapping[str, Plan]) -> list[tuple[Offer, int]]:
    """Return the fleet's nodes at the peak, or the parts of the machine that stands in for them."""
    counts = [(plan.offer(nodes.node_type), nodes.count) for plan in plans.values() for nodes in plan.nodes]
    for plan in plans.values():
        if plan.tenancy is not None and not is_local(plan):
            counts += [(nodes.offer, nodes.max_count) for nodes in plan.tenancy.nodes]

    largest = {offer.node_type: (offer, count) for offer, count in sorted(counts, key=lambda entry: entry[1])}
    return [largest[node_type] for node_type in sorted(largest)]


def _empty_node(offer: Offer) -> list[_Bar]:
    vcpus = offer.cpu_side.devices_per_node
    gpus = [_Bar(shortened(offer.accelerator, LABEL_PX), True, 1.0) for _ in range(offer.accelerators_per_node)]
    return [*gpus, _Bar(f"{vcpus} vCPUs", False, vcpus)]


def _reservations(project: str, plan: Plan) -> Iterator[_Reservation]:
    router = plan.router
    vcpus = router.vcpus or plan.offer(router.node_type).cpu_side.devices_per_node
    yield from [_Reservation(project, "router", router.node_type, False, vcpus)] * router.replicas

    for placement in (placement for placement in plan.placements if placement.api is None):
        is_gpu = plan.device(placement).accelerators_per_node > 0
        parts = math.ceil(placement.reserved_share) if is_gpu else 1
        part = _Reservation(project, placement.label, placement.node_type, is_gpu, placement.reserved_share / parts)
        yield from [part] * (parts * placement.replicas)
