"""The baseline at the speed that the service has measured for its model.

A model that takes f times as long needs the nodes that were planned for f times the load. The plan has the baseline's
rent by load, so this estimate needs neither a solver nor the project. It keeps the planned batch size. A view
that has a `BaselineSolver` replaces it with the scheduler's own result.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from coe.cost.money import single_fees_usd_per_hour
from coe.ledger.report.speeds import TOLERANCE, Speed
from coe.ledger.report.sums.usage import Usage
from coe.types import Baseline, LoadPoint, Plan, PredictedCost
from coe.types.loads import RentSteps
from coe.types.sizes import RelativeWork

_NOISE = 0.05
"""A speed within this fraction of the planned one keeps the planned fleet."""

Rent = Callable[[float], float]
"""Returns the baseline's hourly rent at a load."""
BaselineSolver = Callable[[Usage, float], Plan | None]
"""Returns the served plan with the baseline of `coe check` for a window's speeds and a peak load, or None."""


class MeasuredBaseline(NamedTuple):
    """A plan whose baseline is priced from measurements, as far as there are any.

    Attributes:
        plan: The plan.
        basis: A sentence on the baseline's price; empty if its model was not measured.
        is_repriced: Whether the speed is not the planned one, so that the planned saving is not the real one.
    """

    plan: Plan
    basis: str = ""
    is_repriced: bool = False


def with_measured_baseline(plan: Plan, speeds: Sequence[Speed], load_per_s: float) -> MeasuredBaseline:
    """Price a served plan's baseline from the measured speed of its model, if the plan runs that model.

    Args:
        plan: The plan as it was served.
        speeds: The speeds of its deployments.
        load_per_s: The observed load, for which the result has an exact price.
    """
    baseline = plan.baseline
    own = [speed for speed in speeds if baseline is not None and speed.placement.members == (baseline.member,)]
    if baseline is None or not own or (plan.cascade.unmonitored.members == (baseline.member,) and not baseline.engine):
        return MeasuredBaseline(plan)
    if plan.month is not None and plan.month.single_autoscaled is not None and not plan.month.single_rent:
        return MeasuredBaseline(plan)

    speed = max(own, key=lambda speed: (_is_baseline_device(plan, baseline, speed), speed.calls))
    factor = speed.full_batch.factor if speed.full_batch.differs_from(1.0, _NOISE) else 1.0
    device = plan.device(speed.placement)
    device_name = device.accelerator if device.accelerators_per_node else device.node_type
    measured = baseline.model_copy(update={"measured_on": device_name})
    engines = ", and the planned ratio to its speed as served" if baseline.engine else ""
    basis = f"{baseline.in_words} is priced from its measured speed on {device_name}{engines}; it was not run alone."
    if speed.ambiguity > TOLERANCE:
        basis += f" Its replicas share a device, so it may be up to {1 + speed.ambiguity:.1f} times slower than that."

    if _is_baseline_device(plan, baseline, speed):
        return MeasuredBaseline(_scaled(plan, measured, factor, load_per_s), basis, factor != 1)

    if (
        factor < 1
        and not baseline.engine
        and (moved := _on_measured_nodes(plan, measured, speed, load_per_s)) is not None
    ):
        return MeasuredBaseline(moved, basis, is_repriced=True)

    # As in `coe check`, a model that is slower than expected on one device is assumed to be so on the others.
    basis = (
        f"{baseline.in_words} is priced on {baseline.node_type} from the plan's timings"
        f"{f' times {factor:.2g}' if factor > 1 else ''}; its speed was measured only on {device_name}."
    )
    return MeasuredBaseline(_scaled(plan, baseline, factor, load_per_s) if factor > 1 else plan, basis, factor > 1)


def with_solved_fleets(
    measured: MeasuredBaseline, at_full_load: Plan, at_load: Plan, load_per_s: float
) -> MeasuredBaseline:
    """Replace the estimated fleets with those of a `BaselineSolver`: for the full load, and for the observed one."""
    plan = measured.plan
    assert plan.baseline is not None
    assert at_full_load.baseline is not None
    assert at_load.baseline is not None

    node_type = at_load.baseline.node_type
    baseline = at_full_load.baseline.model_copy(update={"measured_on": plan.baseline.measured_on})
    basis = measured.basis
    if basis and node_type != plan.baseline.node_type:
        basis = (
            f"{baseline.in_words} is priced on {node_type}, which is the cheapest for this load given what the "
            "service has measured; it was not run alone."
        )

    if plan.month is not None:
        changes = {"baseline": baseline, "month": at_full_load.month}
        return measured._replace(plan=plan.model_copy(update=changes), basis=basis)

    plan = with_baseline_at(plan, load_per_s, at_load.baseline.cost.usd_per_hour_allocation)
    return measured._replace(plan=plan.model_copy(update={"baseline": baseline}), basis=basis)


def with_baseline_at(plan: Plan, load_per_s: float, usd_per_hour: float) -> Plan:
    """Return the plan with its baseline's cost at one more load."""
    added = LoadPoint(rate_per_s=load_per_s, single_usd_per_hour=usd_per_hour, is_single_exact=True)
    points = {point.rate_per_s: point for point in (*plan.loads, added)}
    return plan.model_copy(update={"loads": tuple(points[rate_per_s] for rate_per_s in sorted(points))})


def listed_rent(baseline: Baseline, rate_per_s: float) -> float | None:
    """Return the hourly rent for a load in `Baseline.rents`, or None if they do not reach it."""
    return next((usd for max_per_s, usd in baseline.rents if rate_per_s <= max_per_s), None)


def _is_baseline_device(plan: Plan, baseline: Baseline, speed: Speed) -> bool:
    if not plan.batch_curves:
        return speed.placement.node_type == baseline.node_type
    return any(curve.is_baseline and curve.deployment == speed.placement.deployment for curve in plan.batch_curves)


# --- On the planned instance type ---


def _scaled(plan: Plan, baseline: Baseline, factor: float, load_per_s: float) -> Plan:
    """Return the plan whose baseline takes `factor` times as long on its planned nodes."""
    node_usd_per_hour = _node_usd_per_hour(plan, baseline)
    planned_rent = _planned_rent(plan, baseline, node_usd_per_hour)

    steps = () if plan.month is None else plan.month.single_rent
    steps = tuple((rate_per_s / factor, usd) for rate_per_s, usd in _extended(steps, factor, node_usd_per_hour))
    return _repriced(plan, baseline, factor, lambda rate_per_s: planned_rent(factor * rate_per_s), steps, load_per_s)


def _node_usd_per_hour(plan: Plan, baseline: Baseline) -> float:
    known = [offer.usd_per_hour for offer in plan.offers if offer.node_type == baseline.node_type]
    return known[0] if known else _rent_usd_per_hour(plan, baseline) / baseline.nodes


def _rent_usd_per_hour(plan: Plan, baseline: Baseline) -> float:
    return max(0.0, baseline.cost.usd_per_hour_allocation - single_fees_usd_per_hour(plan))


def _planned_rent(plan: Plan, baseline: Baseline, node_usd_per_hour: float) -> Rent:
    """Return the planned rent as a function of the load: as listed, or else in whole nodes between `Plan.loads`."""
    planned_per_s = plan.workload.rate_per_s
    planned_usd = _rent_usd_per_hour(plan, baseline)
    fees_usd_per_query = single_fees_usd_per_hour(plan) / planned_per_s

    # Above the planned load, the table has only upper bounds, and so do copies of the planned fleet.
    rents = {planned_per_s: planned_usd}
    for point in plan.loads:
        if point.single_usd_per_hour is not None and not math.isclose(point.rate_per_s, planned_per_s):
            usd = point.single_usd_per_hour - fees_usd_per_query * point.rate_per_s
            rents[point.rate_per_s] = min(usd, planned_usd * max(1.0, point.rate_per_s / planned_per_s))

    without_models_usd = max(0.0, planned_usd - baseline.nodes * node_usd_per_hour)
    rents[0.0] = min(*rents.values(), without_models_usd + node_usd_per_hour)
    rates_per_s = sorted(rents)
    usds = np.maximum.accumulate([rents[rate_per_s] for rate_per_s in rates_per_s]).tolist()

    def rent(rate_per_s: float) -> float:
        if rate_per_s not in rents and (listed := listed_rent(baseline, rate_per_s)) is not None:
            return listed

        lower = int(np.searchsorted(rates_per_s, rate_per_s, side="right")) - 1
        if rate_per_s < planned_per_s and node_usd_per_hour:
            # Of the fleet for the next higher load, only the last node may be partly idle.
            nodes = round((usds[lower + 1] - without_models_usd) / node_usd_per_hour)
            needed = math.floor((nodes - 1) * rate_per_s / rates_per_s[lower + 1]) + 1
            return float(np.clip(without_models_usd + needed * node_usd_per_hour, usds[lower], usds[lower + 1]))

        if lower + 1 < len(usds):
            usd, max_usd = float(np.interp(rate_per_s, rates_per_s, usds)), usds[lower + 1]
        else:  # On average, a fleet's last node is half full.
            fixed_usd = without_models_usd + node_usd_per_hour / 2
            usd, max_usd = fixed_usd + (usds[-1] - fixed_usd) * rate_per_s / rates_per_s[-1], math.inf

        more_nodes = round((usd - usds[lower]) / node_usd_per_hour) if node_usd_per_hour else 0
        return float(min(max_usd, usds[lower] + max(0, more_nodes) * node_usd_per_hour))

    return rent


def _extended(steps: RentSteps, factor: float, node_usd_per_hour: float) -> RentSteps:
    """Add nodes to the sizes of an autoscaled fleet until they cover `factor` times its peak."""
    if not steps or not node_usd_per_hour or not steps[-1][1]:
        return steps

    peak_per_s, peak_usd = steps[-1]
    nodes = peak_usd / node_usd_per_hour
    added = range(1, math.ceil(nodes * (factor - 1)) + 1)
    return (*steps, *((peak_per_s * (1 + more / nodes), peak_usd + more * node_usd_per_hour) for more in added))


# --- On the instance type that was measured ---


def _on_measured_nodes(plan: Plan, baseline: Baseline, speed: Speed, load_per_s: float) -> Plan | None:
    """Return the plan whose baseline has replicas like the measured ones; None unless that lowers its rent."""
    placement = speed.placement
    offer = plan.offer(placement.node_type)
    work = (plan.stats.work or {}).get(placement.member, RelativeWork()).network
    query_s = speed.full_batch.factor * placement.full_s / placement.batch_size / work

    replicas_per_node = math.floor(plan.device(placement).devices_per_node / placement.reserved_share)
    node_per_s = replicas_per_node * plan.workload.target_utilisation / query_s
    spare = int(plan.workload.survive_node_loss)

    def nodes(rate_per_s: float) -> int:
        return spare + max(1, math.ceil(rate_per_s / node_per_s))

    def rent(rate_per_s: float) -> float:
        return offer.usd_per_hour * nodes(rate_per_s)

    peak_per_s = plan.workload.rate_per_s
    is_available = node_per_s > 0 and (offer.max_nodes is None or nodes(peak_per_s) <= offer.max_nodes)
    if not is_available or offer.paid or rent(peak_per_s) >= _rent_usd_per_hour(plan, baseline):
        return None

    sizes = range(1, nodes(peak_per_s) - spare + 1)
    steps = tuple((size * node_per_s, offer.usd_per_hour * (size + spare)) for size in sizes)
    moved = baseline.model_copy(update={"node_type": offer.node_type, "nodes": nodes(peak_per_s)})
    return _repriced(plan, moved, speed.full_batch.factor, rent, steps, load_per_s)


# --- The plan's fields ---


def _repriced(plan: Plan, baseline: Baseline, factor: float, rent: Rent, steps: RentSteps, load_per_s: float) -> Plan:
    """Return the plan with another rent of its baseline, on a fixed fleet and on an autoscaled one."""
    planned_per_s = plan.workload.rate_per_s
    fees_usd_per_hour = single_fees_usd_per_hour(plan)

    is_overloaded = load_per_s > (1 + TOLERANCE) * planned_per_s
    rent_usd_per_hour = rent(load_per_s if is_overloaded else planned_per_s)
    busy_usd_per_hour = factor * max(0.0, baseline.cost.usd_per_hour_usage - fees_usd_per_hour)
    usage_usd, allocation_usd = busy_usd_per_hour + fees_usd_per_hour, rent_usd_per_hour + fees_usd_per_hour

    more_nodes = (rent_usd_per_hour - _rent_usd_per_hour(plan, baseline)) / (_node_usd_per_hour(plan, baseline) or 1.0)
    is_moved = plan.baseline is not None and baseline.node_type != plan.baseline.node_type
    figures = {
        "cost": PredictedCost.of(usage_usd, allocation_usd, planned_per_s, baseline.accuracy),
        "nodes": baseline.nodes if is_moved else max(1, baseline.nodes + round(more_nodes)),
        "note": baseline.note if factor == 1 else "",
    }

    # The plan's own costs at other loads are upper bounds, which a slower model breaks.
    cascade_costs = {point.rate_per_s: point.cascade_usd_per_hour if factor <= 1 else None for point in plan.loads}
    loads = tuple(
        LoadPoint(
            rate_per_s=rate_per_s,
            cascade_usd_per_hour=cascade_costs.get(rate_per_s),
            single_usd_per_hour=rent(rate_per_s) + fees_usd_per_hour * rate_per_s / planned_per_s,
            is_single_exact=True,
        )
        for rate_per_s in sorted({*cascade_costs, load_per_s or planned_per_s})
    )
    changes = {
        "baseline": baseline.model_copy(update=figures),
        "loads": loads,
        "month": None if plan.month is None else plan.month.model_copy(update={"single_rent": steps}),
    }
    return plan.model_copy(update=changes)
