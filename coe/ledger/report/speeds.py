"""The measured speed of a service's replicas, beside the speed that was expected of them.

Reports, the dashboard and `coe check` all take it from `measure_speeds`. It leaves out what says nothing about the
planned hardware:

- a machine that stands in for the planned nodes, and replicas that imitate a device;
- calls that failed or were canceled, whose duration is the router's wait;
- the few slow calls with which a replica warms up.

On a shared GPU, replicas already report their time without their neighbors' turns (`coe.serving.gpu_turns`).
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from coe.io.storage.migrations.plans import busy_time_includes_gpu_turns
from coe.ledger.report.pricing.timeline import is_stand_in
from coe.ledger.report.sums.totals import CallKey, CallTotals
from coe.types import FloatArray, Placement, Plan
from coe.types.batch_times import BatchTimes, Cell, TimedBatch
from coe.types.observations import BatchCurve

MIN_CALLS = 100
"""The calls of a deployment from which its speed counts as measured."""
TOLERANCE = 0.1
"""The relative deviation from the plan that counts as noise, however many calls confirm it."""
SIMILAR_FACTOR = 1.25
"""Batch sizes within this factor count as the same, and so do their times per item."""

_MIN_CLASS_CALLS = 5
_MIN_GROUP_CALLS = 30
_MIN_GROUP_SHARE = 0.1
"""Batch sizes are pooled until they have this share of the busy time. Rare sizes occur when the node is disturbed."""
_WARM_UP_CALLS = 10
_WARM_UP_FACTOR = 2.5
"""Up to `_WARM_UP_CALLS` for each replica count as warm-up if they took this many times the median of their size."""
_MIN_SPREAD = 0.05
"""The relative standard deviation of calls that the histogram cannot resolve."""
_CALL_NOISE_S = 0.2e-3
"""The time per call by which caches and the scheduler can move even a mean. It matters only for tiny models."""
_Z95 = 1.96
_Z99 = 2.326


class Slowdown(NamedTuple):
    """The measured time of a group of calls, as a multiple of the expected time.

    Attributes:
        batch_size: Their mean batch size.
        factor: The multiple.
        error: The relative half-width of its 95% confidence interval.
        min_factor: The smallest multiple that the calls allow, if busy neighbors slowed them down.
        max_factor: The largest multiple that the calls allow. It exceeds `factor` if a replica has a share of a device,
            and may have kept its planned time only because its neighbors were idle.
        call_s: The mean measured time of a call.
    """

    batch_size: float
    factor: float
    error: float
    min_factor: float
    max_factor: float
    call_s: float

    def differs_from(self, factor: float, tolerance: float = TOLERANCE) -> bool:
        """Return whether noise cannot explain the difference from another factor."""
        return is_deviation(self.factor / factor, self.error + _CALL_NOISE_S / self.call_s, tolerance)


@dataclass(frozen=True)
class Speed:
    """The measured speed of one deployment.

    Attributes:
        placement: The deployment.
        slowdowns: The results for increasing batch sizes.
        batch_range: The smallest and the largest batch size that was measured.
        calls: The calls that were used.
        item_s: The measured time per item in the largest batches.
        tail_factor: The 99th percentile of a call's time, as a multiple of the median, if the times are lognormal.
        curve: The expected times.
        timed_at_start: The result of the replicas' own full batches, if those are larger than the clients'.
    """

    placement: Placement
    slowdowns: tuple[Slowdown, ...]
    batch_range: tuple[int, int]
    calls: int
    item_s: float
    tail_factor: float
    curve: BatchCurve
    timed_at_start: Slowdown | None = None

    @cached_property
    def all_slowdowns(self) -> tuple[Slowdown, ...]:
        """`slowdowns`, followed by `timed_at_start`."""
        return self.slowdowns if self.timed_at_start is None else (*self.slowdowns, self.timed_at_start)

    @property
    def full_batch(self) -> Slowdown:
        """The slowdown in the planned batches, which decide a replica's throughput."""
        largest = self.all_slowdowns[-1]
        return largest._replace(factor=float(slowdown_of_larger(largest.factor, self._batching_gain)))

    @property
    def has_full_batches(self) -> bool:
        """Whether the measured batches are about as efficient as the planned ones."""
        return self._batching_gain <= SIMILAR_FACTOR

    @cached_property
    def _batching_gain(self) -> float:
        size = self.all_slowdowns[-1].batch_size
        sizes, busy_s = self.curve.batch_sizes, self.curve.busy_s
        return float(np.interp(size, sizes, busy_s)) / size / (busy_s[-1] / sizes[-1])

    @property
    def factor(self) -> float:
        """The slowdown in the largest batches that clients have sent."""
        return self.slowdowns[-1].factor

    @property
    def error(self) -> float:
        """The relative error of `factor`."""
        return self.slowdowns[-1].error

    @property
    def ambiguity(self) -> float:
        """The relative amount by which the slowdown may be larger than `factor`; see `Slowdown.max_factor`."""
        return self.slowdowns[-1].max_factor / self.factor - 1

    @property
    def deviates(self) -> bool:
        """Whether noise cannot explain the difference from the expected speed."""
        return self.all_slowdowns[-1].differs_from(1.0)


class _SizeClass(NamedTuple):
    """A deployment's calls with about the same batch size. The times are those of one call."""

    calls: float
    batch_size: float
    mean_s: float
    deviation_s: float

    @property
    def busy_s(self) -> float:
        return self.calls * self.mean_s


def is_deviation(factor: float, error: float, tolerance: float = TOLERANCE) -> bool:
    """Return whether a factor is further from 1 than its error plus a tolerance, in either direction."""
    return abs(math.log(factor)) > math.log1p(tolerance + error)


def slowdown_of_larger(factor: float, batching_gain: ArrayLike, assumed: ArrayLike = 1.0) -> FloatArray:
    """Return the slowdown of batches that are larger than all measured ones.

    A small batch mostly shows the time per call, such as that of launching kernels. It proves only that a larger one
    takes no longer per item. So a model that is slow counts as slow at every size, but a speed-up needs that proof.

    Args:
        factor: The slowdown of the largest measured batch.
        batching_gain: Its expected time per item, as a multiple of that in the larger batches.
        assumed: Their slowdown as far as it was known before.
    """
    gain = np.asarray(batching_gain, dtype=np.float64)
    proved = factor * np.where(gain > 1 + TOLERANCE, gain, 1.0)
    slowdown: FloatArray = np.maximum(factor, np.minimum(assumed, proved))
    return slowdown


def measure_speeds(
    plan: Plan,
    calls: Mapping[CallKey, CallTotals],
    simulated: Collection[str] = (),
    curves: Iterable[BatchCurve] | None = None,
    full_batches: Iterable[tuple[str, TimedBatch]] = (),
) -> list[Speed]:
    """Return the speed of each deployment that has enough calls on its real hardware.

    Args:
        plan: The served plan.
        calls: The sums of its calls.
        simulated: The deployments whose replicas only imitate their device.
        curves: The times to compare with. The default is the plan's.
        full_batches: See `RouterFacts`.
    """
    if is_stand_in(plan):
        return []

    expected = {curve.deployment: curve for curve in (plan.batch_curves if curves is None else curves)}
    timed = dict(full_batches)
    speeds = []
    for placement in plan.all_placements:
        if placement.deployment in simulated or not _reports_own_time(plan, placement):
            continue

        curve = expected.get(placement.deployment)
        if curve is None and curves is not None:
            continue

        classes = _size_classes(plan, placement, calls)
        if curve is None:
            curve, classes = _within_placement(plan, placement, classes)
        if sum(size.calls for size in classes) >= MIN_CALLS:
            speeds.append(_speed(placement, classes, curve, timed.get(placement.deployment)))
    return speeds


def _reports_own_time(plan: Plan, placement: Placement) -> bool:
    """Return whether the duration of a placement's calls is that of a batch on its device."""
    if placement.api is not None or placement.calls_at_once is not None or not placement.expected_busy_s:
        return False

    shares_gpu = placement.share < 1 and plan.device(placement).accelerators_per_node > 0
    return not (shares_gpu and busy_time_includes_gpu_turns(plan))


def _within_placement(
    plan: Plan, placement: Placement, classes: Sequence[_SizeClass]
) -> tuple[BatchCurve, list[_SizeClass]]:
    """Return the times of a plan without curves, which begin at its mean batch, and the calls that they cover."""
    sizes = sorted({placement.expected_batch, float(placement.batch_size)})
    planned_s = tuple(map(placement.batch_s, sizes))
    vcpus = 1.0 if plan.device(placement).accelerators_per_node else min(1.0, placement.share)

    busy_s = tuple(vcpus * seconds for seconds in planned_s)
    curve = BatchCurve(deployment=placement.deployment, batch_sizes=tuple(sizes), busy_s=busy_s, max_busy_s=planned_s)
    return curve, [size for size in classes if (1 + TOLERANCE) * size.batch_size >= sizes[0]]


# --- From histograms to classes of batch sizes ---


def _size_classes(plan: Plan, placement: Placement, calls: Mapping[CallKey, CallTotals]) -> list[_SizeClass]:
    """Return a placement's calls by increasing size. A shared replica's call is recorded in parts, which are added."""
    tier = plan.cascade.tier_of(placement.member)

    # Audits have other items than the escalations that the plan expects, which matters if the items differ in work.
    has_sized_items = not (plan.stats.work or {}).keys().isdisjoint(placement.members)
    uses_audits = not has_sized_items or plan.stats.reach[tier] == 0

    parts = []
    for name in placement.cost_shares():
        totals = calls.get((tier, name, placement.node_type), CallTotals())
        times = BatchTimes()
        times.merge(totals.times)
        if uses_audits:
            times.merge(totals.audit_times)
        parts.append(_without_warm_up(times.by_size(), _WARM_UP_CALLS * placement.replicas))

    classes = (_summed([_size_class(part[key]) for part in parts if key in part]) for key in sorted(parts[-1]))
    return [size for size in classes if size.calls >= _MIN_CLASS_CALLS]


def _without_warm_up(by_size: Mapping[int, list[Cell]], max_calls: float) -> dict[int, list[Cell]]:
    """Remove the slowest outliers, up to a number of calls. More of them are part of the model's real time."""
    outliers = []
    for key, cells in by_size.items():
        median_s = _median_s(cells)
        outliers += [(cell.mean_s / median_s, key, cell) for cell in cells if cell.mean_s > _WARM_UP_FACTOR * median_s]

    kept = {key: list(cells) for key, cells in by_size.items()}
    for _, key, cell in sorted(outliers, reverse=True):
        max_calls -= cell.calls
        if max_calls < 0:
            break
        kept[key].remove(cell)
    return kept


def _median_s(cells: Sequence[Cell]) -> float:
    calls_up_to = np.cumsum([cell.calls for cell in cells])
    return cells[int(np.searchsorted(calls_up_to, calls_up_to[-1] / 2))].mean_s


def _size_class(cells: Sequence[Cell]) -> _SizeClass:
    total = Cell(*map(sum, zip(*cells, strict=True)))
    variance = sum(cell.calls * (cell.mean_s - total.mean_s) ** 2 for cell in cells) / total.calls
    deviation_s = max(math.sqrt(variance), _MIN_SPREAD * total.mean_s)
    return _SizeClass(total.calls, total.items / total.calls, total.mean_s, deviation_s)


def _summed(parts: Sequence[_SizeClass]) -> _SizeClass:
    return parts[-1]._replace(
        mean_s=sum(part.mean_s for part in parts),
        deviation_s=sum(part.deviation_s for part in parts),
    )


# --- From classes to slowdowns ---


def _speed(placement: Placement, classes: Sequence[_SizeClass], curve: BatchCurve, timed: TimedBatch | None) -> Speed:
    groups = list(_groups(classes))[::-1]
    calls = sum(size.calls for size in classes)
    largest = groups[-1]
    relative_variance = sum(size.calls * (size.deviation_s / size.mean_s) ** 2 for size in classes) / calls

    slowdowns = tuple(_slowdown(group, curve) for group in groups)
    timed_at_start = None
    if timed is not None and SIMILAR_FACTOR * slowdowns[-1].batch_size < timed.items <= placement.batch_size:
        batches = _SizeClass(_MIN_CLASS_CALLS, timed.items, timed.busy_s, _MIN_SPREAD * timed.busy_s)
        timed_at_start = _slowdown([batches], curve)

    return Speed(
        placement,
        slowdowns=slowdowns,
        curve=curve,
        timed_at_start=timed_at_start,
        batch_range=(round(classes[0].batch_size), round(classes[-1].batch_size)),
        calls=round(calls),
        item_s=sum(size.busy_s for size in largest) / sum(size.calls * size.batch_size for size in largest),
        tail_factor=math.exp(_Z99 * math.sqrt(math.log1p(relative_variance))),
    )


def _groups(classes: Sequence[_SizeClass]) -> Iterator[Sequence[_SizeClass]]:
    """Pool neighboring sizes into groups with enough calls, starting with the largest sizes."""
    min_busy_s = _MIN_GROUP_SHARE * sum(size.busy_s for size in classes)

    def is_enough(group: Sequence[_SizeClass]) -> bool:
        calls = sum(size.calls for size in group)
        return calls >= _MIN_GROUP_CALLS and sum(size.busy_s for size in group) >= min_busy_s

    end = len(classes)
    for start in range(len(classes) - 1, 0, -1):
        if is_enough(classes[start:end]) and is_enough(classes[:start]):
            yield classes[start:end]
            end = start
    yield classes[:end]


def _slowdown(group: Sequence[_SizeClass], curve: BatchCurve) -> Slowdown:
    """Compare a group of calls with the nearest time that the curve allows."""
    busy_s = sum(size.busy_s for size in group)

    def expected_s(seconds: Sequence[float]) -> float:
        return sum(size.calls * float(np.interp(size.batch_size, curve.batch_sizes, seconds)) for size in group)

    shortest_s = expected_s(curve.busy_s)
    longest_s = expected_s(curve.max_busy_s or curve.busy_s)
    standard_error_s = math.sqrt(sum(size.calls * size.deviation_s**2 for size in group))

    return Slowdown(
        batch_size=sum(size.busy_s * size.batch_size for size in group) / busy_s,
        factor=busy_s / min(max(busy_s, shortest_s), longest_s),
        error=_Z95 * standard_error_s / busy_s,
        min_factor=busy_s / longest_s,
        max_factor=busy_s / shortest_s,
        call_s=busy_s / sum(size.calls for size in group),
    )
