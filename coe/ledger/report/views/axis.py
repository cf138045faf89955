"""The axis of a plot: its range, its ticks, and the mapping from values to pixels."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

PADDING = 0.1
"""The free space at each end of an axis, as a share of the data's range."""
MAX_STEPS = 7


@dataclass(frozen=True)
class Axis:
    """A linear or logarithmic axis on which `low` is at `start_px` and `high` is at `end_px`."""

    low: float
    high: float
    start_px: float
    end_px: float
    is_log: bool = False

    @classmethod
    def around(cls, values: Sequence[float], start_px: float, end_px: float, *, is_log: bool = False) -> Axis:
        """Return an axis that shows all values, with some space at both ends."""
        low = min(values)
        high = max(values)
        if is_log:
            factor = (high / low) ** PADDING
            return cls(low / factor, high * factor, start_px, end_px, is_log=True)

        extent = high - low
        if math.isclose(low, high):
            extent = abs(high) or 1.0  # Equal values have no range, so their size sets the scale.
        return cls(low - PADDING * extent, high + PADDING * extent, start_px, end_px)

    def position(self, value: float) -> float:
        """Return the pixel coordinate of a value."""
        if self.is_log:
            share = math.log(value / self.low) / math.log(self.high / self.low)
        else:
            share = (value - self.low) / (self.high - self.low)
        return self.start_px + share * (self.end_px - self.start_px)

    def ticks(self) -> list[float]:
        """Return round values within the axis's range."""
        return self._log_ticks() if self.is_log else self._linear_ticks()

    def _linear_ticks(self) -> list[float]:
        min_step = (self.high - self.low) / MAX_STEPS
        power = 10.0 ** math.floor(math.log10(min_step))
        step = next(multiple * power for multiple in (1, 2, 5, 10) if multiple * power >= min_step)

        first = math.ceil(self.low / step)
        last = math.floor(self.high / step)
        return [count * step for count in range(first, last + 1)]

    def _log_ticks(self) -> list[float]:
        decades = math.log10(self.high / self.low)
        multiples = (1, 2, 5) if decades <= 3 else (1,)
        stride = math.ceil(decades / MAX_STEPS)

        exponents = range(math.floor(math.log10(self.low)), math.ceil(math.log10(self.high)) + 1, stride)
        candidates = [multiple * 10.0**exponent for exponent in exponents for multiple in multiples]
        return [tick for tick in candidates if self.low <= tick <= self.high]
