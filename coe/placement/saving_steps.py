"""The steps from the baseline to the plan, which attribute the saving to engine, precision, cascade and placement.

Each step makes one more of the plan's changes, and is placed by the same solver at the same load. The simplest changes
come first, so the cascade gets credit only for what they cannot save.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Literal

from coe.cost.precisions import half_precision_on
from coe.placement.baseline import cheapest_single_model
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import PlanRequest
from coe.placement.solver.branch_and_bound import USD_TOLERANCE
from coe.placement.solver.candidates import PlacedCandidate
from coe.placement.solver.check import call_fees_usd_per_hour
from coe.placement.solver.pins import Pin
from coe.placement.solver.problem import has_profile
from coe.types.plan_parts import SavingStep, alone_in_words
from coe.types.pool import QUANTIZED_STUDENT, QUANTIZED_STUDENTS
from coe.types.variants import is_variant_of


def saving_steps(best: PlacedCandidate, baseline: PlacedCandidate, request: PlanRequest) -> tuple[SavingStep, ...]:
    """Return the changes that lead from the baseline to the plan. The last one has the plan's cost.

    Args:
        best: The chosen cascade.
        baseline: The user's model, as they run it.
        request: The request for the plan.
    """
    (model,) = baseline.cascade.members
    steps = []
    previous = baseline

    for source, models in _simpler_changes(model, best, request):
        if models == [model] and request.baseline_profiles is None:  # that is the baseline itself
            continue

        single = cheapest_single_model(request, among=models)
        if single is not None and _usd_per_hour(single) < _usd_per_hour(previous) - USD_TOLERANCE:
            steps.append(_single_step(source, model, single, request))
            previous = single

    if best.cascade.members != previous.cascade.members:
        previous = _on_same_node_types(best, previous, request)
        suffix = " alone" if len(best.cascade.members) == 1 else ""
        if best.cascade.has_audit_tier:
            suffix = " with audits"
        steps.append(_step("cascade", best.cascade.in_words + suffix, previous))

    if abs(_usd_per_hour(best) - _usd_per_hour(previous)) > USD_TOLERANCE:
        change = "as in coe.yaml" if request.pins else f"on {' and '.join(sorted(_node_types(best)))}"
        steps.append(_step("placement", change, best))
    return tuple(steps)


def _single_step(
    source: Literal["engine", "precision"], model: str, single: PlacedCandidate, request: PlanRequest
) -> SavingStep:
    """Return the step to a faster copy of the baseline's model."""
    (name,) = single.cascade.members
    if name != model:
        return _step(source, f"{name} alone", single)

    member = request.pool.member(name)
    devices = (single.problem.columns[number].device for number in single.solution.replicas)
    if precision := next(filter(None, (half_precision_on(member, device) for device in devices)), None):
        return _step("precision", alone_in_words(name, is_uncertified=False, engine=precision), single)
    return _step(source, f"{name} in a faster engine", single)


def _simpler_changes(
    model: str, best: PlacedCandidate, request: PlanRequest
) -> Iterator[tuple[Literal["engine", "precision"], list[str]]]:
    """Yield the copies of a model in the plan's engines, and then its copies in the plan's other precisions.

    A precision counts even if only the cheap models use it. The cascade would otherwise get the credit for it.
    """
    pool = request.pool
    precision = pool.member(model).computes_in
    other_precisions = {pool.member(name).computes_in for name in best.cascade.members} - {precision}
    copies = [member for member in pool.members if is_variant_of(member.name, model)]

    variants = [name for name in best.cascade.members if is_variant_of(name, model)]
    unmatched = other_precisions - {pool.member(name).computes_in for name in variants}
    variants += [m.name for m in copies if m.name == f"{model}.{m.computes_in}" and m.computes_in in unmatched]
    is_quantized = model == request.workload.reference and not set(QUANTIZED_STUDENTS).isdisjoint(best.cascade.members)
    quantized = [QUANTIZED_STUDENT] if is_quantized else []
    if not variants and not quantized and pool.member(model).gpu_precision is None:
        return

    used_suffixes = {suffix for name in variants for suffix in name.split(".")} | set(model.split("."))
    same_precision = [member.name for member in copies if member.computes_in == precision]
    yield "engine", [name for name in same_precision if set(name.split(".")) <= used_suffixes]
    yield "precision", [name for name in variants if name not in same_precision] + quantized


def _on_same_node_types(best: PlacedCandidate, single: PlacedCandidate, request: PlanRequest) -> PlacedCandidate:
    """Place the chosen cascade on a single model's instance types. Return `best` if it cannot run there.

    Models that have no profile on these types, such as CPU-only models beside GPUs, may run anywhere. So may all
    models if the user has written a placement, which must not get the credit for what the cascade saves without it.
    """
    if request.pins:
        return cheapest_fleet(replace(request.for_cascades(best.cascade), pins=(), remaining=None)).best or best

    # An edge tier saves by keeping queries off the link, which it could not do on the single model's site.
    is_across_sites = request.workload.sites is not None and bool(request.workload.sites.bytes_per_request)
    node_types = _node_types(single)
    if _node_types(best) <= node_types or is_across_sites:
        return best

    offers = [request.prices.offer(node_type) for node_type in node_types]
    pins = tuple(Pin(name, node_types) for name in best.cascade.members if has_profile(name, request.profiles, offers))
    pinned = replace(request.for_cascades(best.cascade), pins=pins, remaining=None)
    return cheapest_fleet(pinned).best or best


def _usd_per_hour(placed: PlacedCandidate) -> float:
    """Return the cost that the saving is stated in: rent, fees and misclassifications."""
    return placed.allocation_usd_per_hour + placed.mistakes_usd_per_hour


def _node_types(placed: PlacedCandidate) -> frozenset[str]:
    return frozenset(placed.node_type_of(column) for column in placed.solution.replicas)


def _step(
    source: Literal["engine", "precision", "cascade", "placement"], change: str, placed: PlacedCandidate
) -> SavingStep:
    return SavingStep(
        source=source,
        change=change,
        models=placed.cascade.members,
        usd_per_hour=_usd_per_hour(placed),
        variable_usd_per_hour=call_fees_usd_per_hour(placed.problem, placed.solution) + placed.mistakes_usd_per_hour,
    )
