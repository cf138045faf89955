"""The durations of a model's calls by batch size, in a histogram whose size does not grow with the number of calls."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import NamedTuple

_CLASSES_PER_DOUBLING = 2
_TIME_CLASSES = 100
_SHORTEST_S = 1e-6


class TimedBatch(NamedTuple):
    """The busy time of a full batch, which a replica has run after its warm-up."""

    items: int
    busy_s: float


class Cell(NamedTuple):
    """The sums of calls with about the same batch size and duration."""

    calls: float
    items: float
    busy_s: float

    @property
    def mean_s(self) -> float:
        """The mean duration of a call."""
        return self.busy_s / self.calls


@dataclass(slots=True)
class BatchTimes:
    """Calls by batch size and duration, each in classes that are a factor of √2 wide.

    Attributes:
        cells: The fields of each `Cell`. The key is 100 times the class of the size, plus the class of the duration.
    """

    cells: dict[int, list[float]] = field(default_factory=dict)

    def add(self, items: float, busy_s: float, calls: float = 1) -> None:
        """Count calls that each had `items` and took `busy_s`. Calls without items or time are ignored."""
        if items < 1 or busy_s <= 0:
            return

        size_class = round(_CLASSES_PER_DOUBLING * math.log2(items))
        time_class = round(_CLASSES_PER_DOUBLING * math.log2(busy_s / _SHORTEST_S))
        key = _TIME_CLASSES * size_class + min(max(time_class, 0), _TIME_CLASSES - 1)
        self._add_to(key, calls, calls * items, calls * busy_s)

    def merge(self, other: BatchTimes) -> None:
        """Add the calls of another histogram, which stays as it is."""
        for key, sums in other.cells.items():
            self._add_to(key, *sums)

    def by_size(self) -> dict[int, list[Cell]]:
        """Return the cells of each class of batch sizes, from the fastest to the slowest."""
        classes: dict[int, list[Cell]] = {}
        for key in sorted(self.cells):
            classes.setdefault(key // _TIME_CLASSES, []).append(Cell(*self.cells[key]))
        return classes

    def _add_to(self, key: int, calls: float, items: float, busy_s: float) -> None:
        sums = self.cells.get(key)
        if sums is None:
            self.cells[key] = [calls, items, busy_s]
            return

        sums[0] += calls
        sums[1] += items
        sums[2] += busy_s
