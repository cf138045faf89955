"""Facts that the plans of earlier releases record only indirectly.

A plan cannot be migrated, because ledgers name it by the fingerprint of its content. So these functions are asked
instead of its fields.
"""

from __future__ import annotations

import math

from coe.types import Plan
from coe.types.plan_parts import Baseline, CostLine


def has_estimated_price(plan: Plan) -> bool:
    """Return whether a node has the price of another instance type. Up to 0.5.0, only `source` says so."""
    return any(
        offer.is_priced_by_analogy or offer.source.startswith("this machine, priced like") for offer in plan.offers
    )


def idle_node_type(line: CostLine) -> str:
    """Return the instance type of a line for unused paid nodes. Up to 0.8.0, only the line's name has it."""
    return line.idle_node_type or line.name.removeprefix("paid, unused: ")


def busy_time_includes_gpu_turns(plan: Plan) -> bool:
    """Return whether the plan's ledgers count the turns of a shared GPU's other replicas as busy time.

    They did up to 0.3.0, whose plans have neither batch curves nor `is_certified`.
    """
    return not plan.batch_curves and all(tried.is_certified is None for tried in plan.tried)


def unrecorded_fees_usd_per_hour(plan: Plan, baseline: Baseline) -> float:
    """Return the fees of a baseline that has none on record. If it rents only the router's nodes, all usage is fees."""
    if baseline.servers or plan.router.shares_node:
        return 0.0

    usage_usd = baseline.cost.usd_per_hour_usage
    router_usd = plan.router.replicas * plan.offer(plan.router.node_type).usd_per_hour
    return usage_usd if math.isclose(baseline.cost.usd_per_hour_allocation - usage_usd, router_usd) else 0.0
