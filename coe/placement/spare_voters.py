"""With `survive_node_loss`, lets voters protect each other instead of having spare replicas.

A *covered* voter has one replica, and the other models are sized for the reduced cascade without it; see
`coe.placement.solver.covered_voters`. The autoscaler keeps spare replicas only for one fault at a time. So in an
autoscaled plan, a covered voter fills its node, and the loss of that node takes no other replica with it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from coe.cascade.evaluate import route, routing_stats
from coe.placement.request import PlanRequest
from coe.placement.solver.candidates import OutageCalls
from coe.placement.solver.pins import Pin
from coe.router.outages import is_voter
from coe.types import SURVIVING_UTILISATION, Cascade, Plan, Tier


def covering_requests(request: PlanRequest) -> Iterator[PlanRequest]:
    """Yield the requests in which voters may be covered, first with the least headroom. There may be none.

    The second sizes an outage for the target utilization, in case the first misses the latency SLO.
    """
    if not request.workload.survive_node_loss or request.certify_without is None or request.workload.min_replicas > 1:
        return

    for utilization in (SURVIVING_UTILISATION, request.workload.target_utilisation):
        calls: dict[tuple[Tier, ...], OutageCalls] = {}
        for cascade in request.cascades:
            if by_voter := _outage_calls(cascade, request, SURVIVING_UTILISATION / utilization):
                calls[cascade.tiers] = by_voter

        if not calls:
            return
        yield replace(request, outage_calls=calls, covers_shared_nodes=request.scaling is None, progress=None)


def _outage_calls(cascade: Cascade, request: PlanRequest, factor: float) -> OutageCalls:
    """Return the calls to the other models without each voter that has a reduced cascade, times a safety factor."""
    assert request.certify_without is not None
    if cascade != cascade.unmonitored:
        return {}

    calls = {}
    for voter in cascade.members:
        reduced = request.certify_without(cascade, (voter,)) if is_voter(cascade, (voter,)) else None
        if reduced is not None:
            stats = routing_stats(reduced, route(reduced, request.sample), request.sample)
            calls[voter] = {member: factor * share for member, share in stats.calls.items()}
    return calls


def with_covered_voters_pinned(request: PlanRequest, plan: Plan) -> PlanRequest:
    """Return the request for a plan's month, in which its covered voters keep their one replica."""
    covered = [placement for placement in plan.placements if placement.is_covered]
    if not covered:
        return replace(request, outage_calls={})

    names = {placement.member for placement in covered}
    pins = [pin for pin in request.pins if pin.member not in names]
    pins += [Pin(p.member, frozenset([p.node_type]), replicas=1, share=p.share) for p in covered]

    tiers = plan.cascade.tiers
    cascades = tuple(cascade for cascade in request.cascades if cascade.tiers == tiers)
    calls = {voter: others for voter, others in request.outage_calls[tiers].items() if voter in names}
    return replace(request, cascades=cascades, pins=tuple(pins), outage_calls={tiers: calls})


def survives_loss_of_covered_voters(plan: Plan) -> bool:
    """Return whether each covered voter's outage fits. With autoscaling, the vCPUs of its node must be free."""
    is_autoscaled = plan.month is not None and plan.month.is_autoscaled
    outages = {outage.without: outage for outage in plan.outages}
    for voter in (placement for placement in plan.placements if placement.is_covered):
        has_neighbors = any(p.on_vcpus and p.node_type == voter.node_type for p in plan.placements)
        if (is_autoscaled and has_neighbors) or not outages[voter.members].fits:
            return False
    return True
