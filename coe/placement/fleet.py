"""The cheapest fleet for a constant load. Cascades and baselines both get theirs here.

A *candidate* is one cascade in one cluster. Each has a lower bound on its cost, and is skipped if that exceeds the best
placement so far. The passes (`coe.placement.fleet_passes`) are:

1. The solver finds the cheapest placement within the analytic latency bound. Such a plan scales to any load. With many
   instance types, it solves only a shortlist (`coe.placement.solver.shortlist`).
2. `FleetSearch` tries the fleets whose price is between the lower bound and the best so far.
3. The solver looks for a cheaper placement beyond the shortlist. Usually one program shows that there is none. Advice
   skips this pass, and so does a fleet that would take minutes; see `Entry.is_large`.
4. A plan that will be served takes the fewest GPUs: the same search runs on its nodes, with a limit on their GPUs.
5. It also gets the exact bounds of large candidates, if those could prove it optimal.

A placement counts only if `Judge` accepts it. It is proved optimal only if it costs no more than every lower bound.

Two results make all passes run again. Without any placement, they admit deployments that are late for less traffic
than the SLO allows. If they have added routers that the request allows only when needed, they keep to one router.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import replace

from coe.errors import Unavailable
from coe.placement.acceptance import Judge
from coe.placement.effort import Effort
from coe.placement.fleet_entries import (
    CHEAPER_USD_PER_HOUR,
    Entry,
    bounded_entry,
    calls_per_s,
    entries_of,
    may_gain,
    searches_fleets,
)
from coe.placement.fleet_passes import search_fleets, solve_beyond_shortlist, solve_within_bound, try_proof
from coe.placement.fleet_state import FleetResult, SearchState
from coe.placement.request import PlanRequest
from coe.placement.solver.branch_and_bound import USD_TOLERANCE
from coe.placement.solver.candidates import (
    PlacedCandidate,
    build_candidate,
)
from coe.placement.solver.packing import planned_gpus
from coe.placement.solver.plan_builder import build_plan


def cheapest_fleet(request: PlanRequest, *, frees_gpus: bool = False) -> FleetResult:
    """Return the cheapest placement of any of the request's cascades, at its peak load.

    The cost is the invoice plus misclassifications. At equal cost the reference model alone ranks with the most
    accurate cascade. Among these, the one with the fewest GPUs wins if `frees_gpus` is set, then the reference model,
    then the one with the fewest models, then the lowest usage cost.

    Raises:
        InvalidInput: The request lacks something that a cascade's problem needs.
        Unavailable: The request's time limit ran out before any placement was found.
    """
    if request.effort.is_short:
        request = replace(request, remaining=request.work.metered(request.remaining))

    fleet = _timely_or_late_fleet(request, frees_gpus=frees_gpus)
    if request.extra_routers == "if needed":
        return _with_one_router(fleet, request, frees_gpus=frees_gpus) or fleet
    return fleet


def cheaper_fleet(request: PlanRequest, known: PlacedCandidate) -> PlacedCandidate:
    """Return the cheapest placement of one cascade: a `known` one for a higher load, unless another costs less."""
    if request.effort.is_short:
        request = replace(request, remaining=request.work.metered(request.remaining))

    if request.extra_routers == "if needed" and known.problem.router_replicas == 1:
        request = replace(request, extra_routers="never")

    max_usd_per_hour = replace(known, workload=request.workload).total_usd_per_hour - CHEAPER_USD_PER_HOUR
    state = SearchState(request, entries_of(request), Judge(request), max_usd_per_hour)
    _search(state)
    return state.best or known


def may_have_fleet(request: PlanRequest) -> bool:
    """Return whether any cascade's relaxation is feasible. If none is, `cheapest_fleet` finds nothing."""
    return any(entry.bound_usd_per_hour < math.inf for entry in entries_of(request))


# --- The passes ---


def _search_with(judge: Judge, request: PlanRequest, *, frees_gpus: bool) -> FleetResult:
    state = SearchState(request, entries_of(request), judge)
    _search(state)
    if frees_gpus:
        _free_gpus(state)
    if frees_gpus and request.effort is Effort.FULL and not request.is_price_only:
        try_proof(state)
    return state.result()


def _search(state: SearchState) -> None:
    """Search all candidates. Those with fitted shares come last, and so must be cheaper."""
    standard = [entry for entry in state.entries if not entry.candidate.problem.is_fitted]
    _make_passes(state, standard, state.request.progress)

    fitted = [entry for entry in state.entries if entry not in standard and may_gain(entry, standard)]
    _make_passes(state, fitted, None)


def _make_passes(state: SearchState, entries: list[Entry], progress: Callable[[int, int], None] | None) -> None:
    for done, entry in enumerate(entries, start=1):
        solve_within_bound(state, entry)
        if progress:
            progress(done, len(entries))

    # A cascade that calls its models less often shows which fleets are too small for the others.
    for entry in sorted(entries, key=lambda entry: (entry.total_bound_usd_per_hour, calls_per_s(entry))):
        if searches_fleets(entry.candidate.problem, state.request):
            search_fleets(state, entry)

    for entry in entries:
        if entry.is_shortlisted:
            solve_beyond_shortlist(state, entry)


# --- Repeated searches ---


def _with_one_router(fleet: FleetResult, request: PlanRequest, *, frees_gpus: bool) -> FleetResult | None:
    """Return the cheapest fleet with one router, if there is one and the search has added routers to this fleet."""
    if fleet.best is None or fleet.problem is None:
        return None
    if fleet.best.problem.router_replicas <= fleet.problem.router_replicas:
        return None
    if all(build_candidate(cascade, request).problem.router_replicas > 1 for cascade in request.cascades):
        return None

    single = _timely_or_late_fleet(replace(request, extra_routers="never"), frees_gpus=frees_gpus)
    if single.best is None or single.best.problem.router_replicas > 1:
        return None
    if single.best.total_usd_per_hour <= fleet.best.total_usd_per_hour + CHEAPER_USD_PER_HOUR:
        return single

    saving = 1 - fleet.best.total_usd_per_hour / single.best.total_usd_per_hour
    return single.with_remark(describe_extra_routers(saving), extra_routers_saving=saving)


def _timely_or_late_fleet(request: PlanRequest, *, frees_gpus: bool) -> FleetResult:
    judge = Judge(request, limits_nodes=frees_gpus)  # only a baseline may be larger than any cluster
    fleet = _search_with(judge, request, frees_gpus=frees_gpus)
    if fleet.best is not None or not judge.has_rejected_late:
        return fleet

    late = _search_with(Judge(request, allows_late=True), request, frees_gpus=frees_gpus)
    return fleet if late.best is None else replace(late, is_late=True)


def describe_extra_routers(saving: float) -> str:
    """Return the sentence on `SolverReport.extra_routers_saving`."""
    return f"With routers on several nodes, the fleet for the peak load costs {saving:.1%} less."


# --- The fewest GPUs ---


def _free_gpus(state: SearchState) -> None:
    """Replace the best placement by one with the fewest GPUs, at no higher cost and with the same accuracy."""
    if state.leader is None or state.best is None:
        return

    nodes = state.best.solution.nodes
    offers = state.leader.candidate.problem.offers
    quota = {o.node_type: nodes.get(o.node_type, 0) if o.usd_per_hour else o.quota for o in offers}
    gpu_offers = [offer for offer in offers if offer.accelerators_per_node and quota[offer.node_type] != 0]

    # If each GPU adds to the rent, the cheapest plan has none to spare.
    if all(offer.accelerators_per_node == 1 and offer.usd_per_hour and not offer.part_of for offer in gpu_offers):
        return

    # Each type gives up what it can, the most expensive first. Then each tries to do without the others.
    gpu_offers.sort(key=lambda offer: -offer.usd_per_hour / offer.accelerators_per_node)
    no_gpus = {offer.node_type: 0 for offer in gpu_offers}
    for node_type in no_gpus:
        _lower_gpus(state, node_type, no_gpus | _used_gpus(state), quota)
    for node_type in no_gpus:
        if (used := _used_gpus(state)).keys() - {node_type}:
            _lower_gpus(state, node_type, no_gpus | {node_type: sum(used.values())}, quota)


def _used_gpus(state: SearchState) -> dict[str, int]:
    assert state.best is not None
    return planned_gpus(build_plan(state.best, state.request))


def _lower_gpus(
    state: SearchState, node_type: str, max_gpus: Mapping[str, int], quota: Mapping[str, int | None]
) -> None:
    """Find one type's lowest limit below that in `max_gpus`, by bisection. A plan keeps at least one GPU."""
    has_other_gpus = sum(max_gpus.values()) > max_gpus[node_type]
    limits = range(0 if has_other_gpus else 1, max_gpus[node_type])
    bisect_left(limits, True, key=lambda limit: _place_within(state, {**max_gpus, node_type: limit}, quota))


def _place_within(state: SearchState, max_gpus: Mapping[str, int], quota: Mapping[str, int | None]) -> bool:
    """Return whether a candidate matches the best one's cost and accuracy within limits. It becomes the best."""
    best = state.leader
    assert best is not None
    assert best.placed is not None
    max_usd_per_hour = best.placed.total_usd_per_hour + USD_TOLERANCE

    originals = {}
    for entry in state.entries:
        problem = entry.candidate.problem
        may_tie = entry.precedence[0] == best.precedence[0] and entry.total_bound_usd_per_hour <= max_usd_per_hour
        if may_tie and problem.quota.keys() == quota.keys():
            limited = replace(entry.candidate, problem=replace(problem, max_gpus=max_gpus, quota=quota))
            originals[bounded_entry(limited, entry.precedence, state.request)] = entry

    within = SearchState(replace(state.request, progress=None), originals, state.judge, max_usd_per_hour)
    try:
        _search(within)
    except Unavailable:  # the time limit has run out
        return False
    if within.leader is None or within.best is None:
        return False

    state.leader = originals[within.leader]
    unlimited = replace(within.best.problem, max_gpus={}, quota=state.leader.candidate.problem.quota)
    state.leader.placed = replace(within.best, problem=unlimited)
    return True
