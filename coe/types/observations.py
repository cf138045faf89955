"""The times that a plan expects of its replicas, and what earlier services have shown of the real ones."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, model_validator

from coe.types.base import Day, ExtendedModel, Fraction, FrozenModel, Name, NotNegative, Positive, PositiveCount
from coe.types.cascades import Cascade


class BatchCurve(FrozenModel):
    """The busy time that a plan expects of one replica, by batch size.

    Attributes:
        deployment: The name of the replica's deployment.
        batch_sizes: Increasing batch sizes.
        busy_s: The time for each of them.
        max_busy_s: On a shared device, the longest time that the same work may be recorded with; otherwise empty. A
            replica on a share of a vCPU runs at full speed until its neighbors are busy. One on a share of a GPU is
            billed for all of it beside idle neighbors, even while it uses only a vCPU.
        is_baseline: Whether the baseline runs the same model on the same kind of device.
    """

    deployment: str
    batch_sizes: tuple[Positive, ...]
    busy_s: tuple[Positive, ...]
    max_busy_s: tuple[Positive, ...] = ()
    is_baseline: bool = False


class ObservedTiming(ExtendedModel):
    """A model's time on one kind of device, as a service has measured it.

    Attributes:
        member: The model's name.
        accelerator: The device's name in profiles.
        model_version: The fingerprint of the model that `seconds` holds for, with the options that affect its speed.
        batch_sizes: Increasing batch sizes. The times of those outside `batch_range` are inferred.
        seconds: The time of a whole device for each of them.
        batch_range: The smallest and the largest batch size that was measured.
        tail_factor: The 99th percentile of a call's time, as a multiple of the median.
        calls: The number of calls behind it.
        error: The relative uncertainty at the largest batches: the 95% confidence interval, or that of a shared device.
        date: The day of the last of those calls.
        ratios: Each time as a multiple of its estimate, which carries over to another version or input size. Empty
            until `current_timings` has completed a timing that was stored without them.
        item_size: The mean length of the rows that `seconds` holds for; None if all inputs have one size.
        is_inherited: Whether the measurement is of another version or input size, so that the times are estimates.
        has_full_batches: Whether the measured batches show the throughput of the planned ones.
        is_trial: Whether it was measured on a node that was rented for that. `calls` then counts the batch sizes.
        group: The models of the shared replica in which all of it was measured, if there was one.
    """

    added: ClassVar[tuple[str, ...]] = ("ratios", "item_size", "is_inherited", "has_full_batches", "is_trial", "group")
    member: Name
    accelerator: Name
    model_version: str
    batch_sizes: Annotated[tuple[Positive, ...], Field(min_length=1)]
    seconds: tuple[Positive, ...]
    batch_range: tuple[PositiveCount, PositiveCount]
    tail_factor: Positive
    calls: PositiveCount
    error: NotNegative
    date: Day
    ratios: tuple[Positive, ...] = ()
    item_size: Positive | None = None
    is_inherited: bool = False
    has_full_batches: bool = True
    is_trial: bool = False
    group: tuple[Name, ...] = ()

    @model_validator(mode="after")
    def _check_lengths(self) -> Self:
        if len(self.seconds) != len(self.batch_sizes) or len(self.ratios) not in (0, len(self.batch_sizes)):
            raise ValueError("seconds and ratios must have one value for each of batch_sizes")
        return self


class ObservedReach(ExtendedModel):
    """The share of a service's queries that reached each tier of its cascade.

    Attributes:
        cascade: The cascade. Its certificate identifies the rows and predictions whose shares this replaces.
        reach: The share for each tier; the first is 1.
        queries: The number of queries behind it.
        rows: The fingerprint of the project's data. The shares carry over to other model versions on the same data.
        expected: The shares on that data. Both are empty if they were not recorded.
    """

    added: ClassVar[tuple[str, ...]] = ("rows", "expected")
    cascade: Cascade
    reach: tuple[Fraction, ...]
    queries: PositiveCount
    rows: str = ""
    expected: tuple[Fraction, ...] = ()

    @model_validator(mode="after")
    def _check_lengths(self) -> Self:
        if len(self.reach) != len(self.cascade.tiers) or len(self.expected) not in (0, len(self.reach)):
            raise ValueError("reach and expected must have one share for each tier of the cascade")
        return self


class Observations(ExtendedModel):
    """The measurements of a project's services that its plans use in place of estimates.

    Attributes:
        version: As it was stored, since it is part of a plan's fingerprint.
        timings: At most one for each model and kind of device.
        reaches: Those of the cascades whose escalations differed from the data's, the latest last.
        observed_rows: The fingerprint of the project's data, once the service has shown a whole daily cycle with it.
        burst_per_s: From then on, the load in the last week's largest burst, if that exceeded the planned peak.
    """

    added: ClassVar[tuple[str, ...]] = ("observed_rows", "burst_per_s")
    kind: Literal["observations"] = "observations"
    version: Literal[1, 2] = 2
    timings: tuple[ObservedTiming, ...] = ()
    reaches: tuple[ObservedReach, ...] = ()
    observed_rows: str = ""
    burst_per_s: NotNegative = 0.0

    def __bool__(self) -> bool:
        return bool(self.timings or self.reaches or self.observed_rows)
