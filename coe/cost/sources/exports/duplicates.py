"""Counts each charge once, however many files have it.

Clouds deliver a month again several times a day, in several parts, and on request in several formats.

1. Files are grouped into *deliveries*. The parts of one delivery share a folder and a format, and do not overlap.
2. The deliveries are ranked: hourly before daily, then the most complete, then the newest.
3. For each hour and resource, only the first delivery that has it counts. The others fill its gaps.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from coe.cost.charges import hour_of, node_hours, parts_of, total_usd
from coe.types.billing import Charge
from coe.types.sums import HOUR_S

ROUNDING_HOURS = 1e-3


class ExportRow(NamedTuple):
    """A charge, with what identifies its row.

    Attributes:
        charge: The charge, in dollars.
        format_name: The name of its export's format.
        resource: The ID of its resource, if the export has IDs.
        invoice_month: The month of its invoice, if the export has it.
        digest: A hash of all its cells.
    """

    charge: Charge
    format_name: str
    resource: str
    invoice_month: str
    digest: int


@dataclass
class _Delivery:
    """Files that together have each charge once."""

    paths: list[Path] = field(default_factory=list)
    rows: list[ExportRow] = field(default_factory=list)
    repeated: list[ExportRow] = field(default_factory=list)
    """Rows that it has twice."""
    digests: set[int] = field(default_factory=set)
    hours: dict[tuple[str, float, float], float] = field(default_factory=lambda: defaultdict(float))
    """The node-hours of each resource in each period."""

    def add(self, path: Path, rows: Iterable[ExportRow]) -> None:
        self.paths.append(path)
        for row in rows:
            if self._is_repeat(row):
                self.repeated.append(row)
            else:
                self.rows.append(row)
                self.digests.add(row.digest)
                self.hours[_resource_period(row)] += node_hours([row.charge])

    def has_room_for(self, path: Path, rows: Sequence[ExportRow]) -> bool:
        """Return whether a file can be a further part of this delivery, rather than another version of it."""
        if (path.parent, rows[0].format_name) != (self.paths[0].parent, self.rows[0].format_name):
            return False

        digests = {row.digest for row in rows}
        if digests <= self.digests or digests >= self.digests:
            return False
        return not any(map(self._exceeds_period, rows))

    def rank(self) -> tuple[float, float, float, Path]:
        """Return a key by which the best delivery sorts last."""
        charges = [row.charge for row in self.rows]
        resolution_s = max(HOUR_S, min(charge.end_s - charge.start_s for charge in charges))
        modified_s = max(path.stat().st_mtime for path in self.paths)
        return -resolution_s, round(node_hours(charges), 3), modified_s, self.paths[0]

    def _is_repeat(self, row: ExportRow) -> bool:
        """Rows without a resource ID may be equal and yet belong to different nodes."""
        if node_hours([row.charge]):
            return self._exceeds_period(row)
        return bool(row.resource) and row.digest in self.digests

    def _exceeds_period(self, row: ExportRow) -> bool:
        """Return whether an instance would run for longer than the row's period lasts."""
        hours = node_hours([row.charge])
        if not row.resource or hours <= 0:
            return False

        earlier_hours = self.hours[_resource_period(row)]
        period_hours = (row.charge.end_s - row.charge.start_s) / HOUR_S
        return earlier_hours > 0 and earlier_hours + hours > period_hours + ROUNDING_HOURS


class _Index:
    """The rows that have been counted, by hour and resource."""

    def __init__(self) -> None:
        self._rows: dict[float, dict[str, list[ExportRow]]] = {}

    def add(self, rows: Iterable[ExportRow]) -> None:
        for row in rows:
            for hour in parts_of(row.charge, hour_of):
                self._rows.setdefault(hour.start_s, {}).setdefault(row.resource, []).append(row)

    def compare(self, row: ExportRow) -> Iterator[tuple[ExportRow, bool]]:
        """Yield a row, or its hours if they differ, each with whether it has been counted already."""
        hours = parts_of(row.charge, hour_of) if self._rows else []
        repeats = [self._has(row, hour.start_s) for hour in hours]

        if all(repeats) or not any(repeats):
            yield row, any(repeats)
        else:
            yield from zip((row._replace(charge=hour) for hour in hours), repeats, strict=True)

    def _has(self, row: ExportRow, start_s: float) -> bool:
        by_resource = self._rows.get(start_s, {})
        resources = (row.resource, "") if row.resource else by_resource
        return any(_is_same(row, other) for resource in resources for other in by_resource.get(resource, ()))


def without_duplicates(rows_by_file: dict[Path, list[ExportRow]]) -> tuple[list[ExportRow], list[str]]:
    """Return the rows that count, and a note for each delivery that repeats some."""
    deliveries = sorted(_deliveries(rows_by_file), key=_Delivery.rank, reverse=True)
    counted: list[ExportRow] = []
    index = _Index()
    notes = []

    for delivery in deliveries:
        new: list[ExportRow] = []
        repeated = list(delivery.repeated)
        for row in delivery.rows:
            for part, is_repeat in index.compare(row):
                (repeated if is_repeat else new).append(part)

        counted += new
        if delivery is not deliveries[-1]:
            index.add(new)

        if repeated:
            notes.append(_describe(delivery, repeated))
    return counted, notes


def _deliveries(rows_by_file: dict[Path, list[ExportRow]]) -> list[_Delivery]:
    deliveries: list[_Delivery] = []
    for path, rows in rows_by_file.items():
        if not rows:
            continue

        delivery = next((delivery for delivery in deliveries if delivery.has_room_for(path, rows)), None)
        if delivery is None:
            delivery = _Delivery()
            deliveries.append(delivery)
        delivery.add(path, rows)
    return deliveries


def _is_same(row: ExportRow, other: ExportRow) -> bool:
    """Return whether nothing tells apart two deliveries' rows for the same hour and resource."""
    first = row.charge
    second = other.charge
    for name in ("provider", "account", "region", "machine"):
        if len({getattr(first, name), getattr(second, name)} - {""}) > 1:
            return False

    # The formats describe the smaller charges in different words.
    if row.format_name != other.format_name:
        return (first.kind == "machines") == (second.kind == "machines")
    return first.kind == second.kind


def _resource_period(row: ExportRow) -> tuple[str, float, float]:
    return row.resource, row.charge.start_s, row.charge.end_s


def _describe(delivery: _Delivery, repeated: Sequence[ExportRow]) -> str:
    charges = [row.charge for row in repeated]
    amount = f"${total_usd(charges):,.2f}"
    if hours := node_hours(charges):
        amount = f"{round(hours, 2):,g} node-hours and {amount}"

    files = str(delivery.paths[0]) + (f" (in {len(delivery.paths)} parts)" if delivery.paths[1:] else "")
    return f"{files} repeats {amount} of other rows in the export. They are counted once."
