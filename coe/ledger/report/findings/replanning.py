"""Whether a new plan would pay or is needed for the SLO, judged from a service's own sums.

This is a quick estimate that resizes the planned deployments. `coe check` finds the new plan and its price.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from coe.cost import formatting
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import dollars
from coe.errors import Command
from coe.ledger.report.pricing.timeline import is_autoscaled, is_stand_in
from coe.ledger.report.reach import Reach
from coe.ledger.report.speeds import Speed
from coe.ledger.report.types import MeasuredSpeed, Replanning
from coe.router.scaling import nodes_for_replicas
from coe.types import Plan
from coe.types.base import significant

MAX_UTILIZATION = 0.9
"""The utilization at the planned load from which a deployment cannot be expected to meet the SLO."""
MIN_SAVING = 0.05
"""The share of the rent from which a saving is worth a new plan."""


def replanning(plan: Plan, speeds: Sequence[Speed], reach: Reach | None, *, misses_slo: bool) -> Replanning | None:
    """Return the advice to plan again, or None if the measurements give no reason to.

    Args:
        plan: The served plan.
        speeds: The measured speeds of its deployments.
        reach: The measured reach of its tiers.
        misses_slo: Whether too many queries were late or got no answer.
    """
    if is_stand_in(plan):
        return None

    factors = _work_factors(plan, speeds, reach)
    reasons = "; ".join(describe_deviations(plan, speeds, reach))
    next_step = f"Next: {Command('check')}"

    with_more_work = [placement for placement in plan.placements if factors[placement.deployment] > 1]
    is_overloaded = any(p.utilisation * factors[p.deployment] >= MAX_UTILIZATION for p in with_more_work)
    if with_more_work and (misses_slo or (is_overloaded and not is_autoscaled(plan))):
        return Replanning(is_needed=True, text=f"The SLO needs a new plan: {reasons}. {next_step}")

    # An autoscaled fleet already follows the measured work.
    saved_usd = 0.0 if is_autoscaled(plan) or misses_slo else HOURS_PER_MONTH * _saved_usd_per_hour(plan, factors)
    planned_usd = HOURS_PER_MONTH * plan.cost.usd_per_hour_allocation
    if saved_usd <= MIN_SAVING * planned_usd:
        return None

    costs = f"about {dollars(planned_usd - saved_usd)} instead of {dollars(planned_usd)} a month"
    text = f"A new plan would cost {costs}: {reasons}. {next_step}"
    return Replanning(saved_usd_per_month=saved_usd, text=text)


def describe_deviations(plan: Plan, speeds: Sequence[Speed], reach: Reach | None) -> Iterator[str]:
    """Yield a clause for each speed and each share of escalations that differs from the plan's."""
    for speed in speeds:
        if speed.deviates:
            factor = significant(speed.all_slowdowns[-1].factor, 2)
            placement = speed.placement
            yield f"{placement.label} on {placement.node_type} takes {factor}x its planned time"

    for tier in [] if reach is None else reach.deviating_tiers(plan.stats.reach):
        assert reach is not None
        observed, planned = (formatting.percent(shares[tier], 0) for shares in (reach.shares, plan.stats.reach))
        yield f"{observed} of the queries reach {' + '.join(plan.cascade.tiers[tier].members)} (planned: {planned})"


def speed_rows(speeds: Sequence[Speed]) -> tuple[MeasuredSpeed, ...]:
    """Return the speeds as a report or the dashboard states them."""
    return tuple(
        MeasuredSpeed(
            member=speed.placement.label,
            node_type=speed.placement.node_type,
            calls=speed.calls,
            batch_range=speed.batch_range,
            item_s=speed.item_s,
            slowdown=speed.factor,
            error=max(speed.error, speed.ambiguity),
        )
        for speed in speeds
    )


def _work_factors(plan: Plan, speeds: Sequence[Speed], reach: Reach | None) -> dict[str, float]:
    """Return each deployment's work per query as a multiple of the planned one, which is 1 within the noise."""
    slowdowns = {s.placement.deployment: s.full_batch.factor for s in speeds if s.full_batch.differs_from(1.0)}
    escalations = {}
    if reach is not None:
        tiers = [tier for tier in reach.deviating_tiers(plan.stats.reach) if plan.stats.reach[tier]]
        escalations = {tier: reach.shares[tier] / plan.stats.reach[tier] for tier in tiers}

    return {
        p.deployment: slowdowns.get(p.deployment, 1.0) * escalations.get(plan.cascade.tier_of(p.member), 1.0)
        for p in plan.placements
    }


def _saved_usd_per_hour(plan: Plan, factors: Mapping[str, float]) -> float:
    """Return the rent that is saved if each deployment's replicas follow its work."""
    fewest = max(plan.workload.min_replicas, 1 + plan.workload.survive_node_loss)
    planned = {p.deployment: np.array(p.replicas) for p in plan.placements}
    needed = {
        p.deployment: np.array(max(min(fewest, p.replicas), math.ceil(round(p.replicas * factors[p.deployment], 1))))
        for p in plan.placements
    }

    before, after = nodes_for_replicas(plan, planned), nodes_for_replicas(plan, needed)
    return sum(plan.offer(name).marginal_usd_per_hour * int(before[name] - after[name]) for name in before)
