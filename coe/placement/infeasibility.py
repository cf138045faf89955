"""Explains why a request has no plan, and names the nearest changes that allow one."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from coe.errors import Infeasible, Unavailable
from coe.placement.fleet import cheapest_fleet
from coe.placement.fleet_state import FleetResult
from coe.placement.request import PlanRequest
from coe.placement.solver.branch_and_bound import is_feasible
from coe.placement.solver.candidates import Candidate, build_candidate, infeasible_problem
from coe.placement.solver.conflicts import explain_infeasibility, explain_unplaceable_members, list_quotas
from coe.placement.solver.problem import PlacementProblem
from coe.types import Offer

_LOOSER = (1.1, 1.5)
"""The latency SLOs to propose, as multiples of the lowest latency that was simulated."""


def explain_no_fleet(request: PlanRequest, result: FleetResult) -> Infeasible:
    """Return the error for a request for which `cheapest_fleet` found no placement."""
    error = _explain_requirements(request, result)
    return Infeasible([*_missing_timings(request), *error.conflict, *_slow_links(request)], error.nearest)


def _slow_links(request: PlanRequest) -> Iterator[str]:
    """Name the links across which no query can be answered in time."""
    workload = request.workload
    for link in () if workload.sites is None else workload.sites.links:
        if link.round_trip_s >= workload.latency_s:
            yield (
                f"sites.links.{link.to_site}.round_trip: {link.round_trip_s:g} s leaves no time for a model there "
                f"within the latency SLO of {workload.latency_s:g} s"
            )


def _missing_timings(request: PlanRequest) -> Iterator[str]:
    """Name the GPUs that the user owns or must rent, but on which a model has no timing."""
    offers = [offer for offer in request.prices.offers if not offer.for_routers and offer.quota != 0]
    gpu_offers = [offer for offer in offers if offer.accelerators_per_node and offer.market != "simulated"]
    must_use_gpu_nodes = len(gpu_offers) == len(offers)

    for name in dict.fromkeys(name for cascade in request.cascades for name in cascade.members):
        traits = request.pool.member(name).traits
        if traits.device == "cpu" or not (traits.uses_gpu or traits.is_user_code):
            continue

        untimed = [offer for offer in gpu_offers if request.profiles.find(name, offer.accelerator) is None]
        has_no_gpu = must_use_gpu_nodes and len(untimed) == len(gpu_offers)
        if gpus := list(dict.fromkeys(offer.accelerator for offer in untimed if has_no_gpu or offer.market == "owned")):
            example = f"`timings: {{{name}: {{{gpus[0]}: {{1: 8 ms, 32: 60 ms}}}}}}`"
            yield (
                f"{name} has no timing on {' or '.join(gpus)}, so it is not placed there; "
                f"if it can use that GPU, measure it, or give it as in {example}"
            )


def _explain_requirements(request: PlanRequest, result: FleetResult) -> Infeasible:
    if result.lowest_miss_s is None:
        return _explain_conflicts([build_candidate(cascade, request) for cascade in request.cascades])

    workload = request.workload
    slo = f"{workload.latency_quantile:.0%} of answers within {workload.latency_s:g} s"
    if result.lowest_miss_s == math.inf:
        return Infeasible([f"{slo}: in simulation, too many queries get no answer", *_cloud_quotas(request)])

    miss = result.lowest_miss_s / workload.latency_s - 1
    conflict = f"{slo}: in simulation, the best plan needs {result.lowest_miss_s:.3g} s ({miss:.0%} more)"
    return Infeasible([conflict, *_cloud_quotas(request)], _looser_slo(request, result.lowest_miss_s))


def _explain_conflicts(candidates: Sequence[Candidate]) -> Infeasible:
    """Explain why the solver has no placement. With several cascades, each line names the one that it is about."""
    if all(candidate.problem.homeless for candidate in candidates):
        return Infeasible([explain_unplaceable_members([candidate.problem for candidate in candidates])])

    # Cascades that differ only in their thresholds have the same name. Explain the first of them.
    by_name = {candidate.cascade.in_words: candidate for candidate in reversed(candidates)}
    errors = {name: _explain_clusters(by_name[name]) for name in reversed(by_name)}
    if len(errors) == 1:
        return next(iter(errors.values()))

    conflict = [f"{name}: {line}" for name, error in errors.items() for line in error.conflict]
    nearest = [f"for {name}, {line}" for name, error in errors.items() for line in error.nearest]
    return Infeasible(conflict, nearest)


def _tightest(candidate: Candidate) -> Candidate:
    """Return the candidate with the fitted shares of its first problem, if that has any."""
    fitted = (problem for problem in candidate.other_clusters if problem.is_fitted_from(candidate.problem))
    return replace(candidate, problem=next(fitted, candidate.problem))


def _explain_clusters(candidate: Candidate) -> Infeasible:
    """Explain a cascade's first cluster, and each other one that has quotas. Lines that differ name their cluster."""
    (first_name, _), *others = _by_cluster(candidate).items()
    errors = {first_name: explain_infeasibility(infeasible_problem(_tightest(candidate)))}

    for name, problem in others:
        if list_quotas(problem):
            problem = infeasible_problem(_tightest(replace(candidate, problem=problem)))
            if not is_feasible(problem):
                errors[name] = explain_infeasibility(problem)

    def merged(lines_by_cluster: dict[str, Sequence[str]]) -> list[str]:
        lines = (
            line if all(line in other for other in lines_by_cluster.values()) else f"in {name}, {line}"
            for name, own in lines_by_cluster.items()
            for line in own
        )
        return list(dict.fromkeys(lines))

    conflict = merged({name: error.conflict for name, error in errors.items()})
    return Infeasible(conflict, merged({name: error.nearest for name, error in errors.items()}))


def _by_cluster(candidate: Candidate) -> dict[str, PlacementProblem]:
    """Return a cascade's first problem in each cluster, by the cluster's cloud and region."""
    problems: dict[str, PlacementProblem] = {}
    for problem in (candidate.problem, *candidate.other_clusters):
        places = (_place_of(offer) for offer in problem.offers if offer.provider and not offer.for_routers)
        problems.setdefault(next(places, ""), problem)
    return problems


def _place_of(offer: Offer) -> str:
    return f"{offer.provider} {offer.region}".strip()


def _cloud_quotas(request: PlanRequest) -> list[str]:
    """Return a line with the quotas of each cloud and region, which may be why no faster fleet was tried."""
    by_place: dict[str, dict[str, None]] = {}
    for offer in request.prices.offers:
        own = [f"{offer.node_type} {offer.quota}"] if offer.quota else []
        if offer.is_in_cloud and (quotas := [*own, *map(str, offer.family_quotas)]):
            by_place.setdefault(_place_of(offer), {}).update(dict.fromkeys(quotas))
    return [f"in {place}, the quotas: {', '.join(quotas)}" for place, quotas in by_place.items()]


def _looser_slo(request: PlanRequest, lowest_s: float) -> list[str]:
    """Propose a latency SLO for which a plan has been found, if there is one."""
    for factor in _LOOSER:
        latency_s = _rounded_up(factor * lowest_s)
        with suppress(Unavailable):
            placed = cheapest_fleet(request.with_workload(latency_s=latency_s)).best
            if placed is not None:
                change = f"a latency SLO of {latency_s:g} s instead of {request.workload.latency_s:g} s"
                return [f"{change} (${placed.allocation_usd_per_hour:.3f} per hour)"]
    return []


def _rounded_up(value: float) -> float:
    """Round up to two significant digits."""
    unit = 10.0 ** (math.floor(math.log10(value)) - 1)
    return float(f"{math.ceil(value / unit - 1e-9) * unit:.3g}")
