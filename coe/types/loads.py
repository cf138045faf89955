"""The load over time, and what a month of it costs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal, Self

import numpy as np
from pydantic import Field

from coe.types.base import ExtendedModel, FloatArray, Fraction, FrozenModel, NotNegative, Positive, significant
from coe.types.scenarios import Scaling
from coe.utils.bisection import bisect

DAY_S = 86_400.0
TYPICAL_PEAK_TO_MEAN = 3
"""In public traces, the peak is three to six times the mean."""
MAX_PEAK_TO_MEAN = 100
"""The highest ratio that `LoadCurve.daily` accepts. Its peak then lasts about a quarter of an hour."""

LoadKind = Literal["constant", "daily", "trace"]

RentSteps = tuple[tuple[float, float], ...]
"""For each size of a fleet, from the smallest: the highest load that it is sized for, and its dollars per hour."""


def rate_text(rate_per_s: float) -> str:
    """Format a load, such as ``1,170/s``."""
    return f"{significant(rate_per_s, 4 if rate_per_s >= 1000 else 3)}/s"


@dataclass(frozen=True, eq=False)
class LoadCurve:
    """The load in consecutive bins of equal length. It is constant within a bin.

    Attributes:
        rate_per_s: The mean load of each bin, in queries/s.
        bin_s: The length of a bin.
        kind: `trace` if the load was recorded. The other kinds are assumptions.
        origin: For a trace, the file and how it was read.
        warnings: For a trace, the reasons to doubt its peak.
    """

    rate_per_s: FloatArray
    bin_s: float
    kind: LoadKind = "trace"
    origin: str = ""
    warnings: tuple[str, ...] = ()

    @classmethod
    def constant(cls, rate_per_s: float) -> Self:
        """Return a load that never changes."""
        return cls(np.array([rate_per_s], dtype=np.float64), 3600.0, "constant")

    @classmethod
    def daily(cls, mean_per_s: float, peak_per_s: float) -> Self:
        """Return a day with one smooth peak at noon, in the shape of a von Mises density."""
        if mean_per_s >= peak_per_s:
            return cls.constant(peak_per_s)

        minutes = np.arange(24 * 60)
        distance = 1 + np.cos(2 * np.pi * minutes / len(minutes))

        # The mean falls as the concentration rises.
        def is_narrow_enough(concentration: float) -> bool:
            return bool(np.exp(-concentration * distance).mean() <= mean_per_s / peak_per_s)

        concentration = bisect(is_narrow_enough, 0.0, MAX_PEAK_TO_MEAN**2, max_steps=60).high
        return cls(peak_per_s * np.exp(-concentration * distance), 60.0, "daily")

    @property
    def mean_per_s(self) -> float:
        """The mean load."""
        return float(self.rate_per_s.mean())

    @property
    def peak_per_s(self) -> float:
        """The load of the busiest bin."""
        return float(self.rate_per_s.max())

    @property
    def duration_s(self) -> float:
        """The length of all bins together."""
        return self.bin_s * len(self.rate_per_s)

    def with_peak(self, peak_per_s: float) -> Self:
        """Return the same shape, scaled to another peak."""
        if peak_per_s == self.peak_per_s:
            return self

        origin = self.origin and f"{self.origin}; scaled to a peak of {rate_text(peak_per_s)}"
        return replace(self, rate_per_s=self.rate_per_s / self.peak_per_s * peak_per_s, origin=origin)

    def __str__(self) -> str:
        if self.kind == "constant":
            return f"assumed constant at {rate_text(self.peak_per_s)}"

        rates = f"mean {rate_text(self.mean_per_s)}, peak {rate_text(self.peak_per_s)}"
        if self.kind == "trace":
            return f"{rates} ({self.origin})" if self.origin else rates

        night_per_s = round(float(self.rate_per_s.min()), 3)
        return f"{rates} (assumed shape: one smooth peak a day, and {rate_text(night_per_s)} at night)"


class MonthCost(ExtendedModel):
    """A month of one plan under a load, on a fixed or an autoscaled fleet."""

    added: ClassVar[tuple[str, ...]] = ("gpu_start_s",)
    usd: NotNegative
    """Rent and fees, without the cost of misclassifications."""
    fees_usd: NotNegative
    """The part of `usd` that is paid by the call."""
    busy_usd: NotNegative
    """The part of `usd` for the time that the queries would occupy the replicas in full batches."""
    startup_usd: NotNegative
    """The part of `usd` for nodes that are starting."""
    idle_usd: NotNegative
    """The part of `usd` for empty nodes that have not been released yet."""
    min_usd_per_hour: NotNegative
    """The rent of the smallest fleet that the settings allow."""
    peak_usd_per_hour: NotNegative
    """The highest rent, with the fees at the peak load."""
    nodes: dict[str, tuple[int, int]]
    """The fewest and the most nodes, by instance type."""
    node_hours: dict[str, NotNegative]
    """The rented hours, by instance type."""
    target_utilization: Fraction
    above_capacity: Fraction
    """The share of the requests that exceed the throughput of the running replicas."""
    overload_minutes: NotNegative
    """The time in which that happens."""
    gpu_start_s: NotNegative | None = None
    """The assumed start-up time of its GPU nodes; None if all its nodes take `node_start_s`."""


class Headroom(ExtendedModel):
    """The target utilization and floor chosen on a trace's first half, and their results on the second half."""

    added: ClassVar[tuple[str, ...]] = ("floor_per_s", "first_choice_late")
    utilization: Fraction
    floor_per_s: NotNegative = 0.0
    """The fleet never shrinks below the size for this load."""
    first_choice_late: Fraction | None = None
    """If the first half's choice missed the SLO on the second half and was lowered, its share of late requests."""
    is_met: bool
    """False if no target meets the SLO on the first half, so that `utilization` is the default."""
    advised: Fraction | None = None
    """If `utilization` falls short on the second half, the highest target that does not."""
    late: Fraction
    """The share of the second half's requests that miss the latency SLO, including those above capacity."""
    above_capacity: Fraction
    """The share of the second half's requests above capacity."""


class Commitment(FrozenModel):
    """The nodes that run long enough to be cheaper if they are paid for all month at a discount."""

    nodes: dict[str, int]
    rate_per_s: NotNegative
    """The base load: the fleet is sized for at least this load while all these nodes run."""
    discount: Fraction
    saved_usd: NotNegative
    """The saving per month."""


class MonthSeries(FrozenModel):
    """A replay over time, averaged over steps of equal length, for plots."""

    step_s: Positive
    rate_per_s: tuple[float, ...]
    peak_per_s: tuple[float, ...]
    """The highest load within each step."""
    nodes: tuple[float, ...]
    usd_per_hour: tuple[float, ...]
    single_nodes: tuple[float, ...] = ()
    single_usd_per_hour: tuple[float, ...] = ()


class Month(FrozenModel):
    """The monthly cost of a plan and of its baseline under the project's load, each with and without autoscaling.

    Each of the four costs is that of the best placement for its case, so their instance types may differ.
    """

    load: str
    """A description of the load and its source."""
    load_kind: LoadKind
    mean_per_s: Positive
    is_autoscaled: bool
    """Whether the plan is served with autoscaling. If so, it is the one that `autoscaled` describes."""
    fixed: MonthCost
    autoscaled: MonthCost
    single_fixed: MonthCost | None = None
    single_autoscaled: MonthCost | None = None
    other_singles: dict[str, MonthCost] = Field(default_factory=dict)
    """The autoscaled costs of the plan's `cheapest_single` and `unproven`, by model."""
    usd_range: tuple[float, float] | None = None
    """The range of `autoscaled.usd` within the error of estimated timings."""
    headroom: Headroom | None = None
    single_headroom: Headroom | None = None
    commitment: Commitment | None = None
    series: MonthSeries | None = None
    scaling: Scaling = Scaling()
    """The settings of the autoscaled costs."""
    rent: RentSteps = ()
    single_rent: RentSteps = ()
    """The autoscaled fleets of the plan and of its baseline, from which reports price the observed traffic."""

    @property
    def served(self) -> MonthCost:
        """The cost of the plan as it is served."""
        return self.autoscaled if self.is_autoscaled else self.fixed
