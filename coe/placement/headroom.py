"""Chooses the cheapest target utilization and floor with which a replayed trace still meets the latency SLO.

Simulating every query of a month would take hours. Instead, the simulator measures the share of late queries for a few
fleet sizes and utilizations. The replay (`coe.placement.simulator.month`) gives the fleet size and utilization of every
step, and the measurements are interpolated between them.

Both are chosen on the first half of the trace, and evaluated on the second. If the SLO is missed there, the
target is lowered until it is met.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from typing import NamedTuple

import numpy as np

from coe.cascade.evaluate import route
from coe.cost.money import SAME
from coe.placement.floors import can_choose_floor, with_floor_for_load
from coe.placement.request import PlanRequest
from coe.placement.simulator import verify
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.memo import SIMULATIONS
from coe.placement.simulator.month import (
    Replay,
    fleet_capacity_per_s,
    replay_load,
    resize,
    resize_for_peak,
    running_replicas,
)
from coe.placement.simulator.network import as_called, external_capacity_per_s, network_of
from coe.types import FloatArray, Plan, Profiles, Scaling
from coe.types.fingerprints import fingerprint_of
from coe.types.loads import Headroom, LoadCurve
from coe.types.tables import PredictionTable

TARGETS = tuple(percent / 100 for percent in range(90, 25, -5))
"""The target utilizations to try, highest first."""
FLOOR_QUANTILES = (0.25, 0.5, 0.75, 0.9)
"""The floors to try besides none, as quantiles of the load. A floor absorbs the burst that follows a dip."""
MAX_ABOVE_CAPACITY = 0.001
"""The share of requests that may be shed for lack of capacity, even if the SLO would allow more."""
TUNING_BUDGET = 0.25
"""The share of both limits that the first half may use. A few bursts cause most misses, so two halves differ widely."""

MIN_BINS = 24
MIN_DURATION_S = 2 * 3600.0
"""A trace with fewer bins or a shorter duration says too little about bursts."""
COARSE_BIN_S = 900.0
MAX_COARSE_TARGET = 0.75
"""The highest target if the bins are longer than `COARSE_BIN_S`, since they hide bursts."""

_CLOSE_SIZES = 5
_NEGLIGIBLE = 0.01
"""A fleet hardly queues if, at the highest target, it has less than this share of the allowed late queries."""

UTILIZATIONS = (0.1, 0.3, 0.45, 0.6, 0.7, 0.8, 0.85, 0.9, 0.95, 0.99)
_MAX_QUERIES = 300_000
_SAME_SHARE = 0.1
"""Two late shares that differ by less than this fraction are within the noise of one run."""


@dataclass(frozen=True)
class LateShares:
    """The simulated share of queries that miss the latency SLO.

    Attributes:
        capacity_per_s: The capacity of each simulated fleet, in increasing order.
        late: The shares, with a row for each fleet and a column for each of `UTILIZATIONS`.
        max_per_s: The capacity of the links and the hosted models, which limits that of every fleet.
    """

    capacity_per_s: FloatArray
    late: FloatArray
    max_per_s: float = math.inf

    def late_per_s(self, replay: Replay) -> FloatArray:
        """Return the queries per second that are late or above capacity, for each step of a replay."""
        capacity_per_s = np.maximum(replay.capacity_per_s, 1e-12)
        utilization = replay.rate_per_s / np.minimum(capacity_per_s, self.max_per_s)
        log_capacity = np.log(capacity_per_s)

        late = np.zeros(len(utilization))
        for is_this_fleet, row in zip(np.eye(len(self.late)), self.late, strict=True):
            if row.any():
                weight = np.interp(log_capacity, np.log(self.capacity_per_s), is_this_fleet)
                late += weight * np.interp(utilization, UTILIZATIONS, row)

        excess_per_s = replay.excess_per_s
        return excess_per_s + late * (replay.rate_per_s - excess_per_s)


class _Half(NamedTuple):
    """One half of a replay: its shares of late requests and of those above capacity, and its mean cost."""

    late: float
    above_capacity: float
    usd_per_hour: float


def choose_headroom(
    plan: Plan, load: LoadCurve, scaling: Scaling, profiles: Profiles, sample: PredictionTable
) -> Headroom | None:
    """Choose a plan's target utilization and floor for a trace.

    Returns:
        The choice and its result on the second half of the trace. None if the target is not to be chosen: the user has
        set it, the load is not a trace or is too short, or a model has token rates.
    """
    if not can_choose_headroom(plan, load, scaling, profiles):
        return None

    late_shares = simulate_late_shares(plan, load, scaling, profiles, sample)
    max_target = MAX_COARSE_TARGET if load.bin_s > COARSE_BIN_S else TARGETS[0]
    targets = [target for target in TARGETS if target <= max_target]
    default = plan.workload.target_utilisation

    @cache
    def halves_at(target: float, floor_per_s: float) -> tuple[_Half, _Half]:
        settings = scaling.model_copy(update={"target_utilization": target})
        fleet = with_floor_for_load(resize_for_peak(plan, settings), floor_per_s, settings)
        return _halves(replay_load(fleet, load, settings, profiles), late_shares)

    def first_within(candidates: Iterable[float], floor_per_s: float, half: int, budget: float) -> float | None:
        within = (t for t in candidates if _is_within_limits(halves_at(t, floor_per_s)[half], plan, budget))
        return next(within, None)

    # If no target has the margin, a lower one than the default is worth its price only if it meets the limits.
    from_default = [default, *(target for target in targets if target < default)]
    usd_per_hour = {}
    for floor_per_s in _floors_per_s(load, scaling):
        target = first_within(targets, floor_per_s, 0, TUNING_BUDGET) or first_within(from_default, floor_per_s, 0, 1.0)
        if target is not None:
            usd_per_hour[target, floor_per_s] = halves_at(target, floor_per_s)[0].usd_per_hour

    # Of the choices that cost about the same, the lowest floor wins.
    same_usd_per_hour = (1 + SAME) * min(usd_per_hour.values(), default=0.0)
    cheapest = (choice for choice, usd in usd_per_hour.items() if usd <= same_usd_per_hour)
    utilization, floor_per_s = next(cheapest, (default, 0.0))
    _, second = halves_at(utilization, floor_per_s)

    first_choice_late = None
    max_late = 1 - plan.workload.latency_quantile
    if usd_per_hour and second.late > max_late:
        safer = (t for t in targets if t < utilization and halves_at(t, floor_per_s)[1].late <= max_late)
        if (target := next(safer, None)) is not None:
            first_choice_late = second.late
            utilization = target
            _, second = halves_at(utilization, floor_per_s)

    # A user's own target comes without a floor.
    advised = None
    if usd_per_hour and not _is_within_limits(second, plan):
        advised = first_within((target for target in targets if target < utilization), 0.0, 1, 1.0)

    return Headroom(
        utilization=utilization,
        floor_per_s=floor_per_s,
        first_choice_late=first_choice_late,
        is_met=bool(usd_per_hour),
        advised=advised,
        late=second.late,
        above_capacity=second.above_capacity,
    )


def _is_within_limits(shares: _Half, plan: Plan, budget: float = 1.0) -> bool:
    """Return whether the shares of late requests and of those above capacity are within a part of their limits."""
    max_late = 1 - plan.workload.latency_quantile
    return shares.late <= budget * max_late and shares.above_capacity <= budget * MAX_ABOVE_CAPACITY


def _floors_per_s(load: LoadCurve, scaling: Scaling) -> list[float]:
    """Return the floors to try, lowest first."""
    if not can_choose_floor(scaling):
        return [0.0]

    first_half, _ = np.array_split(load.rate_per_s, 2)
    return sorted({0.0, *np.quantile(first_half, FLOOR_QUANTILES).tolist()})


def evaluate_headroom(
    plan: Plan,
    load: LoadCurve,
    scaling: Scaling,
    profiles: Profiles,
    sample: PredictionTable,
    choice: Headroom | None = None,
) -> Headroom:
    """Return the second half's results of a plan, with the choice that it was placed for, if there was one."""
    late_shares = simulate_late_shares(plan, load, scaling, profiles, sample)
    first, second = _halves(replay_load(plan, load, scaling, profiles), late_shares)

    result = Headroom(
        utilization=plan.workload.target_utilisation,
        is_met=_is_within_limits(first, plan) and second.late <= 1 - plan.workload.latency_quantile,
        late=second.late,
        above_capacity=second.above_capacity,
    )
    if choice is None:
        return result
    return choice.model_copy(update=result.model_dump(include={"utilization", "late", "above_capacity"}))


def can_choose_headroom(plan: Plan, load: LoadCurve, scaling: Scaling, profiles: Profiles) -> bool:
    """Return whether a trace determines the target utilization of a plan's own replicas."""
    own_models = [placement.member for placement in plan.placements if placement.api is None]
    return can_trace_choose_target(own_models, load, scaling, profiles)


def can_trace_choose_target(models: Collection[str], load: LoadCurve, scaling: Scaling, profiles: Profiles) -> bool:
    """Return whether these models' target utilization is open, and the load is a trace that can determine it."""
    if not models or any(profile.token_rates for profile in profiles.profiles if profile.member in models):
        return False
    if scaling.policy != "reach" or scaling.target_utilization is not None:
        return False
    if load.kind != "trace" or len(load.rate_per_s) < MIN_BINS or load.duration_s < MIN_DURATION_S:
        return False

    return all(half.any() for half in np.array_split(load.rate_per_s, 2))


def has_target_from_trace(request: PlanRequest) -> bool:
    """Return whether a request autoscales under a trace that determines its target utilization."""
    if request.load is None or request.scaling is None:
        return False

    models = {member for cascade in request.cascades for member in cascade.members}
    return can_trace_choose_target(models, request.load, request.scaling, request.profiles)


def simulate_late_shares(
    plan: Plan, load: LoadCurve, scaling: Scaling, profiles: Profiles, sample: PredictionTable
) -> LateShares:
    """Simulate fleets of increasing size with Poisson arrivals, until one hardly queues, and then the largest."""
    fleets = list(_fleets(plan, load, scaling))
    max_per_s = external_capacity_per_s(plan, profiles)
    negligible = _NEGLIGIBLE * (1 - plan.workload.latency_quantile)

    capacities = []
    late: list[FloatArray] = []
    for number, (capacity_per_s, fleet) in enumerate(fleets, start=1):
        hardly_queues = bool(late) and late[-1][UTILIZATIONS.index(TARGETS[0])] < negligible
        if hardly_queues and number < len(fleets):
            continue

        capacities.append(capacity_per_s)
        late.append(late_by_utilization(fleet, min(capacity_per_s, max_per_s), profiles, sample))
    return LateShares(np.array(capacities), np.array(late), max_per_s)


def _fleets(plan: Plan, load: LoadCurve, scaling: Scaling) -> Iterator[tuple[float, Plan]]:
    """Yield fleets that the policy may choose, with their capacities, from that of quiet times to that of the peak.

    One more replica shortens the queues of a small fleet a lot, so the first sizes are close together.
    """
    # At the highest target, the policy uses the fleet that a lower load has at the planned one.
    quiet_per_s = max(float(np.quantile(load.rate_per_s, 0.02)), 1e-3 * load.peak_per_s)
    rate_per_s = quiet_per_s * min(1.0, plan.workload.target_utilisation / TARGETS[0])

    sizes = 0
    previous_per_s = 0.0
    while True:
        replicas = running_replicas(plan, rate_per_s, scaling)
        capacity_per_s = float(fleet_capacity_per_s(plan, replicas))
        if capacity_per_s > previous_per_s:
            yield capacity_per_s, resize(plan, replicas)
            previous_per_s = capacity_per_s
            sizes += 1

        if rate_per_s >= load.peak_per_s:
            return
        rate_per_s = min(load.peak_per_s, rate_per_s * (1.25 if sizes < _CLOSE_SIZES else 2.0))


def _halves(replay: Replay, late_shares: LateShares) -> tuple[_Half, _Half]:
    """Return the results of both halves of a replay."""
    series = np.stack([late_shares.late_per_s(replay), replay.excess_per_s, replay.rate_per_s, replay.usd_per_hour])

    halves = []
    for half in np.array_split(series, 2, axis=1):
        late, excess, requests, usd_per_hour = half.mean(axis=1).tolist()
        requests = requests or 1.0
        halves.append(_Half(min(1.0, late / requests), excess / requests, usd_per_hour))
    return halves[0], halves[1]


def late_by_utilization(fleet: Plan, capacity_per_s: float, profiles: Profiles, sample: PredictionTable) -> FloatArray:
    """Return a fleet's share of late queries at each of `UTILIZATIONS`."""
    network = network_of(fleet, profiles, sample)
    routing = as_called(fleet, route(fleet.cascade, sample))
    key = fingerprint_of(
        ("late", network, routing, sample.prevalence, sample.weights, capacity_per_s, fleet.workload.latency_s)
    )

    late_at = partial(_simulate_late_share, fleet, capacity_per_s, profiles, sample)
    return np.array(SIMULATIONS.get(key, partial(late_shares, late_at)))


def late_shares(late_at: Callable[[int], float]) -> tuple[float, ...]:
    """Return the late share at each of `UTILIZATIONS`, given a function of its index, which is seldom called for all.

    The share rises with the utilization. So it is zero below any zero, and known between two that are about equal.
    """
    known: dict[int, float] = {}

    def is_level(low: int, high: int) -> bool:
        if low not in known:
            known[low] = late_at(low)
        return math.isclose(known[low], known[high], rel_tol=_SAME_SHARE)

    def bisect(low: int, high: int) -> None:
        if not is_level(low, high) and high - low > 1:
            middle = (low + high) // 2
            bisect(middle, high)
            bisect(low, middle)

    highest = len(UTILIZATIONS) - 1
    known[highest] = late_at(highest)
    for index in range(highest, 0, -1):
        if known[index] == 0:
            break
        if is_level(index - 1, index):
            bisect(0, index - 1)
            break

    indices = sorted(known)
    return tuple(np.interp(range(len(UTILIZATIONS)), indices, [known[index] for index in indices]).tolist())


def _simulate_late_share(
    fleet: Plan, capacity_per_s: float, profiles: Profiles, sample: PredictionTable, index: int
) -> float:
    rate_per_s = UTILIZATIONS[index] * capacity_per_s
    queries = min(max(verify.QUERIES, verify.MIN_S * rate_per_s), _MAX_QUERIES)
    duration_s = queries / rate_per_s

    arrival_s = poisson(stream(index, "arrivals"), rate_per_s, duration_s)
    run = run_compiled(fleet, profiles, sample, arrival_s, seed=index, warm_up_s=duration_s / 10)
    return 1 - run.figures.goodput
