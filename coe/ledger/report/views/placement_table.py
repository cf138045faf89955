"""The table of each model on each GPU type, for `coe plan` and the HTML report."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from coe.cost.formatting import align_columns, usd
from coe.cost.money import dollars
from coe.ledger.report.views.sections import Section, Table, TableRow


@dataclass(frozen=True)
class PlacementOption:
    """One model on one GPU type, or on CPUs.

    Attributes:
        model: The model's name.
        device: The GPU type, or ``CPU``.
        is_planned: Whether the plan runs the model there.
        obstacle: Why it cannot run there; empty if it can.
        usd_per_million: The cost of a million calls on busy nodes; None if there is an obstacle.
        is_estimated: Whether that cost rests on an estimated timing.
        fleet_usd_per_month: The cost of the whole plan with the model forced there, if one has been found.
    """

    model: str
    device: str
    is_planned: bool = False
    obstacle: str = ""
    usd_per_million: float | None = None
    is_estimated: bool = False
    fleet_usd_per_month: float | None = None


def placement_section(options: Sequence[PlacementOption], *, has_fleets: bool) -> Section:
    """Return a table with a row for each device and a column for each model, and its legend."""
    models = tuple(dict.fromkeys(option.model for option in options))
    cells: dict[str, list[str]] = {}
    for option in options:
        cells.setdefault(option.device, []).append(_cell(option, has_fleet=has_fleets))

    estimated = "; ~ estimated timing" if any(option.is_estimated for option in options) else ""
    legend = [f"* in this plan{estimated}"]
    if has_fleets:
        legend += [
            "In parentheses: the monthly cost of this cascade with the model forced there.",
            "`--what-if placement.MODEL=TYPE` tries all certified cascades, and may cost less.",
        ]

    rows = tuple(TableRow((device, *row)) for device, row in cells.items())
    table = Table(("on", *models), "l" * (1 + len(models)), rows)
    return Section("placement", "Cost per 1M calls, on busy nodes and in batches within the SLO", table, tuple(legend))


def placement_lines(options: Sequence[PlacementOption], *, has_fleets: bool) -> list[str]:
    """Return `placement_section` as text, or nothing without options."""
    if not options:
        return []

    section = placement_section(options, has_fleets=has_fleets)
    assert section.table is not None
    rows = [section.table.titles, *(row.cells for row in section.table.rows)]
    return [section.title, *align_columns(rows, section.table.sides), *(f"  {line}" for line in section.sentences)]


def _cell(option: PlacementOption, *, has_fleet: bool) -> str:
    if option.obstacle:
        return option.obstacle

    text = f"{'~' if option.is_estimated else ''}{usd(option.usd_per_million)}"
    if has_fleet:
        fleet_usd = option.fleet_usd_per_month
        text += " (no plan)" if fleet_usd is None else f" ({dollars(fleet_usd)})"
    return f"{text} *" if option.is_planned else text
