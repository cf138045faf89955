"""The prices of nodes that several services share: of a node's GPUs and vCPUs, and of a plan that pays only a part."""

from __future__ import annotations

from typing import NamedTuple

from coe.cost.applications import baseline_application
from coe.cost.model import HOURS_PER_MONTH, TYPICAL_VCPU_USD_PER_HOUR
from coe.cost.money import fees_usd_per_hour, single_fees_usd_per_hour, with_extra_rent
from coe.types import Baseline, LoadPoint, Offer, Plan, PredictedCost
from coe.types.loads import Month, MonthCost, RentSteps
from coe.types.plan_parts import SavingStep

MAX_VCPU_PART = 0.5
"""The most that the vCPUs of a GPU node cost, as a fraction of its price. This matters for spot and owned nodes."""


class NodeParts(NamedTuple):
    """An amount for GPUs, and one for vCPUs with their memory."""

    gpus: float = 0.0
    vcpus: float = 0.0

    @property
    def total(self) -> float:
        """The sum of both."""
        return self.gpus + self.vcpus

    def times(self, factor: float) -> NodeParts:
        """Return both amounts multiplied by a factor."""
        return NodeParts(factor * self.gpus, factor * self.vcpus)

    def plus(self, other: NodeParts) -> NodeParts:
        """Return the sums with other amounts."""
        return NodeParts(self.gpus + other.gpus, self.vcpus + other.vcpus)


def price_fractions(offer: Offer) -> NodeParts:
    """Return the fractions of a node's price. Its vCPUs cost as much as those of a CPU node, and its GPUs the rest."""
    if not offer.accelerators_per_node:
        return NodeParts(vcpus=1.0)

    typical_usd_per_hour = TYPICAL_VCPU_USD_PER_HOUR * offer.vcpus
    is_limited = typical_usd_per_hour >= MAX_VCPU_PART * offer.usd_per_hour
    vcpus = MAX_VCPU_PART if is_limited else typical_usd_per_hour / offer.usd_per_hour
    return NodeParts(1 - vcpus, vcpus)


def at_rent_share(plan: Plan, share: float) -> Plan:
    """Return the costs of a plan and of its baseline if both pay only a share of their nodes' rent.

    Fees stay whole. The plan's nodes and cost lines are not updated.
    """
    if share == 1:
        return plan

    # The replicas of the user's own application have their own nodes, and share only those of the routers.
    if baseline_application(plan) is not None:
        return with_extra_rent(plan, (share - 1) * sum(node.count * node.usd_per_hour for node in plan.nodes))

    changes = {
        "cost": _cost(plan, plan.cost, fees_usd_per_hour(plan), plan.stats.accuracy, share),
        "baseline": plan.baseline and _baseline(plan, plan.baseline, share),
        "month": plan.month and _month(plan.month, share),
        "saving_steps": tuple(_saving_step(step, share) for step in plan.saving_steps),
        "loads": tuple(_load_point(plan, point, share) for point in plan.loads),
    }
    return plan.model_copy(update=changes)


def _reduced(usd: float, fees_usd: float, share: float) -> float:
    return usd - (1 - share) * max(0.0, usd - fees_usd)


def _cost(plan: Plan, cost: PredictedCost, fees_usd: float, accuracy: float, share: float) -> PredictedCost:
    usage_usd = _reduced(cost.usd_per_hour_usage, fees_usd, share)
    allocation_usd = _reduced(cost.usd_per_hour_allocation, fees_usd, share)
    return PredictedCost.of(usage_usd, allocation_usd, plan.workload.rate_per_s, accuracy)


def _baseline(plan: Plan, baseline: Baseline, share: float) -> Baseline:
    fees_usd = single_fees_usd_per_hour(plan)
    cost = _cost(plan, baseline.cost, fees_usd, baseline.accuracy, share)
    return baseline.model_copy(
        update={"cost": cost, "fees_usd_per_hour": fees_usd, "rents": _steps(baseline.rents, share)}
    )


def _month(month: Month, share: float) -> Month:
    def reduced(cost: MonthCost) -> MonthCost:
        amounts = {
            "usd": _reduced(cost.usd, cost.fees_usd, share),
            "min_usd_per_hour": share * cost.min_usd_per_hour,
            "peak_usd_per_hour": _reduced(cost.peak_usd_per_hour, cost.fees_usd / HOURS_PER_MONTH, share),
        }
        return cost.model_copy(update=amounts)

    costs = {name: reduced(cost) for name, cost in month if isinstance(cost, MonthCost)}
    rents = {"rent": _steps(month.rent, share), "single_rent": _steps(month.single_rent, share)}
    return month.model_copy(update={**costs, **rents})


def _saving_step(step: SavingStep, share: float) -> SavingStep:
    return step.model_copy(update={"usd_per_hour": _reduced(step.usd_per_hour, step.variable_usd_per_hour, share)})


def _load_point(plan: Plan, point: LoadPoint, share: float) -> LoadPoint:
    load = point.rate_per_s / plan.workload.rate_per_s
    fees_usd = {"cascade_usd_per_hour": fees_usd_per_hour(plan), "single_usd_per_hour": single_fees_usd_per_hour(plan)}

    costs = {name: getattr(point, name) for name in fees_usd}
    reduced = {name: _reduced(usd, load * fees_usd[name], share) for name, usd in costs.items() if usd is not None}
    return point.model_copy(update=reduced)


def _steps(steps: RentSteps, share: float) -> RentSteps:
    return tuple((rate_per_s, share * usd) for rate_per_s, usd in steps)
