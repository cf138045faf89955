"""What the loss of each voter costs a plan: the queries that then escalate, and whether its replicas can take them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

import numpy as np

from coe.cascade.evaluate import route, routing_stats
from coe.cost.deployments import full_load_per_s
from coe.placement.acceptance import Judge
from coe.placement.request import PlanRequest
from coe.placement.solver.problem import latency_path
from coe.router.outages import is_voter
from coe.types import SURVIVING_UTILISATION, Cascade, CascadeStats, Placement, Plan
from coe.types.outages import VoterOutage
from coe.types.tables import Outputs, PredictionTable


def with_outages(plan: Plan, request: PlanRequest) -> Plan:
    """Return a plan with its response to the loss of each voter. In shadow mode, no client depends on the voters."""
    if request.certify_without is None or plan.cascade.shadow_of is not None:
        return plan

    judge = Judge(request)
    replicas = dict.fromkeys(placement.members for placement in plan.placements)
    outages = [_outage(plan, without, request, judge) for without in replicas if is_voter(plan.cascade, without)]
    return plan.model_copy(update={"outages": tuple(outages)})


def _outage(plan: Plan, without: tuple[str, ...], request: PlanRequest, judge: Judge) -> VoterOutage:
    assert request.certify_without is not None
    sample = request.sample
    served = plan.cascade.unmonitored
    reduced = request.certify_without(served, without)

    if reduced is None:
        stats = routing_stats(served, route(served, _MissingVotes(sample, without)), sample)
    else:
        stats = routing_stats(reduced, route(reduced, sample), sample)

    remaining = [p for p in plan.placements if p.member in stats.calls and p.member not in without]
    busier = [p for p in remaining if stats.calls[p.member] > plan.stats.calls[p.member]]
    utilizations = {p.label: _utilization(plan, p, stats) for p in sorted(busier, key=lambda p: p.utilisation)}
    bottleneck = max(busier, key=lambda placement: utilizations[placement.label], default=None)
    utilization = max(utilizations.values(), default=0.0)

    fits = reduced is not None and utilization <= SURVIVING_UTILISATION
    if reduced is not None and fits and busier:
        fits = _meets_slo(_during_outage(plan, reduced, stats, remaining), request, judge)

    return VoterOutage(
        without=without,
        cascade=reduced,
        escalated=stats.reach[-1],
        bottleneck=None if bottleneck is None else bottleneck.member,
        utilization=utilization,
        fits=fits,
    )


def _utilization(plan: Plan, placement: Placement, stats: CascadeStats) -> float:
    """Return a placement's utilization under other calls. The planner sizes a model for at least half an item."""
    if placement.calls_deployment:
        return plan.workload.rate_per_s * stats.calls[placement.member] / full_load_per_s(plan, placement)

    planned = plan.stats
    planned_calls = max(planned.calls[placement.member], 1 / (2 * planned.items))
    return placement.utilisation * stats.calls[placement.member] / planned_calls


def _during_outage(plan: Plan, reduced: Cascade, stats: CascadeStats, remaining: Sequence[Placement]) -> Plan:
    """Return the plan of a reduced cascade on the remaining replicas. Its nodes and costs are not updated."""
    latencies_s = tuple(plan.tier_latency_s[plan.cascade.tier_of(tier.members[0])] for tier in reduced.tiers)
    changes = {
        "cascade": reduced,
        "stats": stats.model_copy(update={"work": plan.stats.work}),
        "placements": tuple(remaining),
        "tier_latency_s": latencies_s,
    }
    return plan.model_copy(update=changes)


def _meets_slo(outage: Plan, request: PlanRequest, judge: Judge) -> bool:
    """Return whether a plan meets its SLO in a short simulation, or else by its latency bound."""
    slo_s = outage.workload.latency_s
    if request.is_simulated:
        return judge.latency_s(outage, {}) <= slo_s
    return sum(outage.tier_latency_s[tier] for tier in latency_path(outage.stats, outage.workload)) <= slo_s


@dataclass(frozen=True)
class _MissingVotes:
    """A prediction table in which some models never vote."""

    table: PredictionTable
    absent: Collection[str]

    def __len__(self) -> int:
        return len(self.table)

    def outputs(self, members: Sequence[str]) -> Outputs:
        return self.table.outputs(members).without(np.array([member in self.absent for member in members]))
