"""The baseline on the traffic that a service received. Every saving in a report comes from `compare`.

The baseline was never run. Its speed is the one that the service has measured for the same model, if there is one
(`coe.ledger.report.pricing.measured_baseline`), and otherwise the planned one. Its nodes follow from the plan:

1. If the plan has a `month`, the baseline autoscales. The traffic is replayed as in the forecast (`coe.cost.replay`).
   Like the bill, the result includes empty nodes and excludes their start-up.
2. Otherwise it has its planned nodes.
3. Below `FULL_LOAD` of the planned load, those would flatter the service. The baseline is then priced at the mean load.

For another load or speed, the scheduler plans the baseline again. A router has no solver, so the dashboard reads
`Baseline.rents`. If a plan has none, it rounds down between the few loads in `Plan.loads`.

If other services have paid for a part of the nodes, the baseline pays the same share of its rent as the service.

Fees always follow the number of answers. Under rules 1 and 2, an application scales by its own settings
(`coe.cost.applications`).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from coe.cost.applications import Application, baseline_application, planned_applications
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.money import (
    SAME,
    Monthly,
    dollars,
    fees_usd_per_hour_at,
    monthly,
    monthly_against,
    side_by_side,
    single_fees_usd_per_hour,
    single_usd_per_hour_at,
    steady_usd_per_hour,
    usd_per_hour_at,
    without_idle_nodes,
)
from coe.cost.replay import memory_s, replay_rent
from coe.cost.shared_nodes import at_rent_share
from coe.ledger.report.pricing.bill import Bill, per_1k, rent_share
from coe.ledger.report.pricing.measured_baseline import (
    BaselineSolver,
    MeasuredBaseline,
    listed_rent,
    with_baseline_at,
    with_measured_baseline,
    with_solved_fleets,
)
from coe.ledger.report.pricing.timeline import is_autoscaled
from coe.ledger.report.speeds import TOLERANCE, Speed, measure_speeds
from coe.ledger.report.sums.usage import Usage
from coe.ledger.report.types import BaselineCost, Basis
from coe.types import FloatArray, Plan
from coe.types.base import significant
from coe.types.loads import LoadCurve, Month, MonthCost, RentSteps

FULL_LOAD = 0.9
"""The fraction of the planned load from which an observed load counts as the planned one, since it fluctuates."""


@dataclass(frozen=True)
class Comparison:
    """A window's bill beside its baseline.

    Attributes:
        plan: The plan as it was served; see `as_served` and `at_paid_share`. Its baseline has the measured speed.
        month: Both costs, scaled to a month. The baseline follows rules 1 and 2.
        single_usd_per_hour: The baseline's rent and fees by rules 1 and 2; None if there is no baseline.
        baseline: Its cost by all three rules, and the saving.
        load_per_s: The load that the baseline is sized for.
        is_repriced: See `MeasuredBaseline`.
    """

    plan: Plan
    month: Monthly
    single_usd_per_hour: float | None
    baseline: BaselineCost | None
    load_per_s: float
    is_repriced: bool = False


def speeds_in(plan: Plan, usage: Usage) -> list[Speed]:
    """Return the speeds of a plan's deployments in a window."""
    return measure_speeds(plan, usage.totals.calls, usage.facts.simulated, full_batches=usage.facts.full_batches)


def compare(
    plan: Plan, usage: Usage, usd: float, speeds: Sequence[Speed] | None = None, solver: BaselineSolver | None = None
) -> Comparison:
    """Compare the dollars that all routers together were billed in a window with the plan's baseline.

    Args:
        plan: The served plan.
        usage: What it used in the window.
        usd: The bill for that.
        speeds: The speeds of its deployments. The default is those in the window.
        solver: Plans the baseline's fleet for another load or speed. Without it, that is estimated.
    """
    hours = usage.window.hours
    rate_per_s = usage.rate_per_s
    load_per_s = _load_per_s(plan, usage)

    speeds = speeds_in(plan, usage) if speeds is None else speeds
    plan, basis, is_repriced = _priced_baseline(as_served(plan, usage), usage, speeds, load_per_s, solver)
    plan = at_paid_share(plan, usage)

    single_usd_per_hour = _single_usd_per_hour(plan, usage)
    month = monthly_against(plan, single_usd_per_hour, usd / hours if hours else None, rate_per_s)
    month = month.model_copy(update={"basis": basis or month.basis})
    if plan.baseline is None:
        return Comparison(plan, month, None, None, load_per_s)

    fair_usd_per_hour = single_usd_per_hour
    if is_underused(plan, load_per_s):
        fair_usd_per_hour = _downsized_usd_per_hour(plan, load_per_s)
    single_usd = None if fair_usd_per_hour is None else fair_usd_per_hour * hours

    monthly_mistakes_usd = (month.mistakes_usd or 0.0) - (month.single_mistakes_usd or 0.0)
    extra_mistakes_usd = monthly_mistakes_usd * hours / HOURS_PER_MONTH

    baseline = BaselineCost(
        name=month.single_in_words,
        usd=single_usd,
        usd_per_1k=per_1k(single_usd, usage.routers * usage.answers),
        saved_usd=None if single_usd is None or month.is_single else single_usd - usd - extra_mistakes_usd,
        extra_mistakes_usd=extra_mistakes_usd,
        measured_on=plan.baseline.measured_on,
        sizing=_sizing(plan, month, load_per_s, is_repriced=is_repriced),
    )
    return Comparison(plan, month, single_usd_per_hour, baseline, load_per_s, is_repriced)


def _priced_baseline(
    plan: Plan, usage: Usage, speeds: Sequence[Speed], load_per_s: float, solver: BaselineSolver | None
) -> MeasuredBaseline:
    """Return the plan with its baseline for this traffic: as planned, or else solved, or else estimated."""
    measured = with_measured_baseline(plan, speeds, load_per_s)
    is_lower = is_underused(plan, load_per_s)
    is_higher = plan.month is None and bool(measured.basis) and load_per_s > (1 + TOLERANCE) * plan.workload.rate_per_s
    if not load_per_s or not (measured.basis or is_rounded_down(plan, load_per_s)):
        return measured

    if solver is not None and usage.window.clusters == 1:
        full_per_s = load_per_s if is_higher else plan.workload.rate_per_s
        at_full_load = _solved(solver, usage, full_per_s) if measured.basis else plan
        at_load = _solved(solver, usage, load_per_s) if is_lower else at_full_load
        if at_full_load is not None and at_load is not None:
            return with_solved_fleets(measured, at_full_load, at_load, load_per_s)

    if is_rounded_down(measured.plan, load_per_s) and (rent := _listed_rent(plan, usage, load_per_s)) is not None:
        basis = measured.basis or monthly(plan, rate_per_s=load_per_s).basis
        basis = f"{basis} The baseline's fleet for this load is estimated from the plan.".strip()
        return measured._replace(plan=with_baseline_at(measured.plan, load_per_s, rent), basis=basis)

    if measured.basis and (measured.is_repriced or is_higher or is_rounded_down(plan, load_per_s)):
        return measured._replace(basis=f"{measured.basis} Its fleet is estimated from the planned one.")
    return measured


def _listed_rent(plan: Plan, usage: Usage, load_per_s: float) -> float | None:
    """Return the baseline's rent at a lower load, from its replicas if it is an application; None if it is unknown."""
    assert plan.baseline is not None
    if (application := baseline_application(plan)) is None:
        return listed_rent(plan.baseline, load_per_s)

    clusters = usage.window.clusters
    released = application.planned - application.replica.count_for(load_per_s / clusters)
    return plan.baseline.cost.usd_per_hour_allocation - clusters * released * application.replica.usd_per_hour


def _solved(solver: BaselineSolver, usage: Usage, load_per_s: float) -> Plan | None:
    plan = solver(usage, load_per_s)
    return None if plan is None else as_served(plan, usage)


def _load_per_s(plan: Plan, usage: Usage) -> float:
    """Return the load after the start-up. A baseline with fees is priced on the whole window, like the bill."""
    return usage.rate_per_s if single_fees_usd_per_hour(plan) else usage.served_per_s


def split_saving(plan: Plan, baseline: BaselineCost | None, parts: Sequence[tuple[Usage, Bill]]) -> list[float | None]:
    """Divide a window's saving among its parts, such as days, so that they add up to it.

    The baseline's cost is divided in proportion to its cost in each part by rules 1 and 2. Rule 3 does not apply to
    single parts, because a fixed fleet is not resized every day.
    """
    if baseline is None or baseline.usd is None or baseline.saved_usd is None:
        return [None] * len(parts)

    def weight_of(usage: Usage) -> float:
        served = at_paid_share(as_served(plan, usage), usage)
        return (_single_usd_per_hour(served, usage) or 0.0) * usage.window.hours

    weights = [weight_of(usage) for usage, _ in parts]
    total_weight = sum(weights) or 1.0
    answers = sum(usage.answers for usage, _ in parts) or 1

    savings: list[float | None] = []
    for (usage, bill), weight in zip(parts, weights, strict=True):
        single_usd = baseline.usd * weight / total_weight
        extra_mistakes_usd = baseline.extra_mistakes_usd * usage.answers / answers
        savings.append(single_usd - bill.usd - extra_mistakes_usd)
    return savings


def as_served(plan: Plan, usage: Usage) -> Plan:
    """Return the plan of all clusters together. If one machine stands in for its nodes, neither side autoscales."""
    if plan.month is not None and plan.month.is_autoscaled and not is_autoscaled(plan):
        plan = plan.model_copy(update={"month": None})
    return side_by_side(without_idle_nodes(plan), usage.window.clusters)


def at_paid_share(plan: Plan, usage: Usage) -> Plan:
    """Return a plan whose costs and baseline pay the same share of their nodes as its service has in a window."""
    return at_rent_share(plan, rent_share(plan, usage))


def planned_usd_per_1k(plan: Plan, basis: Basis) -> float:
    """Return the plan's dollars per 1,000 queries at the planned load. If that varies, they are the month's mean."""
    if basis == "usage":
        return plan.cost.usd_per_1k_usage
    if plan.month is None:
        return plan.cost.usd_per_1k_allocation
    return 1000 * plan.month.served.usd / (HOURS_PER_MONTH * SECONDS_PER_HOUR * plan.mean_rate_per_s)


def planned_usd_per_hour(plan: Plan, usage: Usage) -> float:
    """Return what the plan itself should have cost on the traffic, or at its planned load if there was none."""
    month = plan.month
    if month is None or not month.is_autoscaled:
        applications = planned_applications(plan) if usage.rate_per_s else ()
        released_usd_per_hour = sum(_released_usd_per_hour(plan, application, usage) for application in applications)
        return usd_per_hour_at(plan, usage.rate_per_s or plan.workload.rate_per_s) - released_usd_per_hour
    if not usage.rate_per_s:
        return month.autoscaled.usd / HOURS_PER_MONTH
    return _replayed_usd_per_hour(month, month.autoscaled, month.rent, usage)


# --- Fixed fleets ---


def is_underused(plan: Plan, rate_per_s: float) -> bool:
    """Return whether rule 3 applies."""
    return plan.month is None and rate_per_s < FULL_LOAD * plan.workload.rate_per_s


def downsized_month(plan: Plan, month: Monthly, rate_per_s: float) -> Monthly:
    """Return a month with the baseline of rule 3, whose cost may be unknown."""
    usd_per_hour = _downsized_usd_per_hour(plan, rate_per_s)
    single_usd = None if usd_per_hour is None else HOURS_PER_MONTH * usd_per_hour + (month.single_mistakes_usd or 0.0)
    return month.model_copy(update={"single_usd": single_usd})


def rounded_up_month(plan: Plan, month: Monthly, rate_per_s: float) -> Monthly:
    """Return `downsized_month` with the highest rent that its baseline can have."""
    month = downsized_month(plan, month, rate_per_s)
    rents = _rent_range(plan, rate_per_s)
    if rents is None or month.single_usd is None:
        return month
    return month.model_copy(update={"single_usd": month.single_usd + HOURS_PER_MONTH * (rents[1] - rents[0])})


def is_rounded_down(plan: Plan, rate_per_s: float) -> bool:
    """Return whether the baseline of rule 3 may need more nodes than it is priced with."""
    rents = _rent_range(plan, rate_per_s) if is_underused(plan, rate_per_s) else None
    return rents is not None and not math.isclose(*rents)


def _sizing(plan: Plan, month: Monthly, rate_per_s: float, *, is_repriced: bool) -> str:
    """Explain why the baseline of rule 3 changes in steps, with the loads of the nearest steps if they are known."""
    rents = _rent_range(plan, rate_per_s) if rate_per_s and is_underused(plan, rate_per_s) else None
    if plan.baseline is None or rents is None or not rents[0] or month.is_single:
        return ""

    rule = f"The saving changes in steps, because {month.single_in_words} is priced in whole nodes"
    steps = plan.baseline.rents
    step = next((number for number, (max_per_s, _) in enumerate(steps) if rate_per_s <= max_per_s), None)
    if is_repriced or step is None or not math.isclose(steps[step][1], rents[0]):
        return f"{rule}."

    changes = []
    if step:
        lower_per_s, lower_usd = steps[step - 1]
        added_usd = dollars(HOURS_PER_MONTH * (rents[0] - lower_usd))
        changes.append(f"above {significant(lower_per_s)} queries/s ({added_usd} a month more)")

    # From the full load on, the baseline has its planned nodes.
    if rents[0] < (1 - SAME) * plan.baseline.cost.usd_per_hour_allocation:
        next_per_s = min(steps[step][0], FULL_LOAD * plan.workload.rate_per_s)
        changes.append(f"above {significant(next_per_s)} queries/s")

    return f"{rule}: it needs another or a larger node {', and again '.join(changes)}." if changes else ""


def _downsized_usd_per_hour(plan: Plan, rate_per_s: float) -> float | None:
    rents = _rent_range(plan, rate_per_s)
    return None if rents is None else rents[0] + _single_fees_at(plan, rate_per_s)


def _rent_range(plan: Plan, rate_per_s: float) -> tuple[float, float] | None:
    """Return the lowest and the highest hourly rent that the baseline can have below the planned load, if known."""
    planned_per_s = plan.workload.rate_per_s
    if plan.baseline is None or (not plan.loads and rate_per_s < planned_per_s / 2):
        return None

    costs = {point.rate_per_s: point.single_usd_per_hour for point in plan.loads}
    costs[planned_per_s] = plan.baseline.cost.usd_per_hour_allocation
    rents = {load: max(0.0, usd - _single_fees_at(plan, load)) for load, usd in costs.items() if usd is not None}

    if plan.baseline.measured_on:  # The table then has the observed load.
        nearest = rents[min(rents, key=lambda load: abs(load - rate_per_s))]
        return nearest, nearest

    highest = rents[min(load for load in rents if load >= rate_per_s)]

    # A cost that is not exact is an upper bound, from which no lower bound follows.
    exact_loads = rents.keys() & {planned_per_s, *(point.rate_per_s for point in plan.loads if point.is_single_exact)}
    higher_per_s = min(load for load in exact_loads if load >= rate_per_s)

    # The fleet for a lower load is needed at least, and one node at any load.
    node_usd_per_hour = rents[planned_per_s] / (plan.baseline.servers or plan.baseline.nodes)
    lower_loads = [load for load in exact_loads if load <= rate_per_s]
    if lower_loads:
        at_lower_load = rents[max(lower_loads)]
    elif any(load <= rate_per_s for load in rents):
        # A smaller instance type may do, so the one node costs no more than the cascade's smallest fleet.
        cascade_costs = filter(None, (point.cascade_usd_per_hour for point in plan.loads))
        at_lower_load = min(node_usd_per_hour, *rents.values(), *cascade_costs)
    else:
        at_lower_load = node_usd_per_hour

    # Of the fleet for the higher load, all nodes but the last are full.
    in_proportion = (rents[higher_per_s] - node_usd_per_hour) * rate_per_s / higher_per_s
    return min(highest, max(at_lower_load, in_proportion)), highest


def _single_fees_at(plan: Plan, rate_per_s: float) -> float:
    return single_fees_usd_per_hour(plan) * rate_per_s / plan.workload.rate_per_s


# --- Autoscaled fleets ---


def _single_usd_per_hour(plan: Plan, usage: Usage) -> float | None:
    if plan.baseline is not None and (application := baseline_application(plan)) is not None:
        return plan.baseline.cost.usd_per_hour_allocation - _released_usd_per_hour(plan, application, usage)

    month = plan.month
    if plan.baseline is None or month is None or month.single_autoscaled is None:
        return single_usd_per_hour_at(plan, usage.rate_per_s)
    return _replayed_usd_per_hour(month, month.single_autoscaled, month.single_rent, usage)


def _replayed_usd_per_hour(month: Month, forecast: MonthCost, fleets: RentSteps, usage: Usage) -> float:
    """Return the mean rent and fees of the plan or its baseline in a window."""
    traffic = _traffic(usage, memory_s(month.scaling))
    if not fleets or traffic is None:
        return steady_usd_per_hour(month, forecast, fleets, usage.rate_per_s)

    rent_usd_per_hour = replay_rent(fleets, traffic.load, month.scaling, forecast.gpu_start_s)
    return traffic.mean(rent_usd_per_hour) + fees_usd_per_hour_at(month, forecast, usage.rate_per_s)


def _released_usd_per_hour(plan: Plan, application: Application, usage: Usage) -> float:
    """Return the mean rent that an application's autoscaling saves. Without a month, the load counts as constant."""
    if (scaling := application.scaling) is None:
        return 0.0

    clusters = usage.window.clusters
    traffic = None if plan.month is None else _traffic(usage, scaling.upscale_delay_s + scaling.downscale_delay_s)
    traffic = traffic or _Traffic(LoadCurve.constant(usage.served_per_s), np.ones(1))

    per_cluster = LoadCurve(traffic.load.rate_per_s / clusters, traffic.load.bin_s)
    return clusters * traffic.mean(application.released_by_bin(per_cluster))


class _Traffic(NamedTuple):
    """The load up to the end of a window, and the seconds of service that each of its bins has within the window."""

    load: LoadCurve
    served_s: FloatArray

    def mean(self, by_bin: FloatArray) -> float:
        return float(np.average(by_bin, weights=self.served_s))


def _traffic(usage: Usage, lookback_s: float) -> _Traffic | None:
    """Return a window's traffic, or None if none is recorded. The fleet at its start depends on the load before it."""
    window = usage.window
    slots = usage.activity.finest_since(window.start_s)

    served = slots.served_between(window.start_s - lookback_s, window.end_s)
    if not served or max(served) + slots.length_s <= window.start_s:
        return None

    first_s = min(served)
    bins = [round((start_s - first_s) / slots.length_s) for start_s in served]
    requests = np.bincount(bins, weights=[slot.requests for slot in served.values()])
    served_s = np.bincount(bins, weights=[slot.served_s for slot in served.values()])

    # A sliver of a bin would turn a few queries into a burst.
    min_bin_s = min(slots.length_s, served_s.sum()) / 4
    rate_per_s = usage.routers * requests / np.maximum(served_s, min_bin_s)

    first_bin = max(0, int((window.start_s - first_s) // slots.length_s))
    served_s[:first_bin] = 0.0
    return _Traffic(LoadCurve(rate_per_s, slots.length_s), served_s.astype(np.float64))
