"""The baseline: the user's model that a plan is compared with, on its own cheapest fleet for the same load."""

from __future__ import annotations

from collections.abc import Collection, Set
from dataclasses import dataclass
from typing import Any

from coe.cascade.counts import class_losses
from coe.cascade.evaluate import collapsed_class
from coe.cost.fees import hosted_model_names
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import PlanRequest, single_model_cascade
from coe.placement.solver.candidates import PlacedCandidate
from coe.placement.solver.check import call_fees_usd_per_hour
from coe.placement.solver.packing import model_nodes
from coe.placement.solver.problem import can_run
from coe.types import Baseline, Tier
from coe.types.plan_parts import alone_in_words
from coe.types.pool import STUDENT
from coe.types.variants import is_variant_of


@dataclass(frozen=True)
class Baselines:
    """The single models that a plan is compared with. Each is None if no model meets the requirements.

    Attributes:
        baseline: One of the user's models, in the engine that they run it in.
        cheapest: The same choice among all models as coe serves them, including students and variants.
        unproven: A model that costs no more than the plan, but is not certified.
    """

    baseline: PlacedCandidate | None = None
    cheapest: PlacedCandidate | None = None
    unproven: PlacedCandidate | None = None

    def plan_fields(self, best: PlacedCandidate, request: PlanRequest) -> dict[str, Any]:
        """Return the fields of a plan that record these models."""
        certified = {cascade.tiers for cascade in request.cascades if cascade.certificate is not None}
        certified.add(single_model_cascade(request.workload.reference).tiers)

        baseline = _record(best, self.baseline, certified, _engine_of(self.baseline, request))
        cheapest = baseline if self.cheapest is self.baseline else _record(best, self.cheapest, certified)
        return {
            "baseline": baseline,
            "cheapest_single": None if cheapest == baseline else cheapest,
            "unproven": _record(best, self.unproven, certified),
        }


def choose_baselines(best: PlacedCandidate, request: PlanRequest) -> Baselines:
    """Choose the single models that a plan is compared with. Students and variants are never the baseline."""
    if request.is_price_only:
        return Baselines()
    if request.workload.seeks_accuracy:
        return _reference_alone(request)

    all_models = request.sample.members
    user_models = _user_models(request)
    cheapest, unproven = _choose_among(all_models, best, request)

    if request.baseline_profiles is not None:
        baseline, _ = _choose_among(user_models, best, request.as_run_today())
        if baseline is not None:  # in the slower engine, the model may miss the SLO
            return Baselines(baseline, cheapest, unproven)

    if len(user_models) == len(all_models):
        return Baselines(cheapest, cheapest, unproven)

    baseline, _ = _choose_among(user_models, best, request)
    return Baselines(baseline, cheapest, unproven)


def _reference_alone(request: PlanRequest) -> Baselines:
    """Return the reference model as the baseline. A plan that pays for accuracy is measured against it alone."""
    models = [request.workload.reference]
    reference = cheapest_single_model(request.as_run_today(), models) or cheapest_single_model(request, models)
    return Baselines(reference, reference)


def _user_models(request: PlanRequest) -> list[str]:
    """Return the models that coe has not built. A variant stands in only for an original that is too inaccurate."""
    reference = request.workload.reference
    names = request.sample.members

    def is_built(name: str) -> bool:
        is_variant = any(is_variant_of(name, other) for other in names if other != name)
        return is_variant or (name.startswith(STUDENT) and name != reference)

    models = [name for name in names if not is_built(name)]
    if not any(_is_accurate_enough(name, request) for name in models):
        return [*models, reference]
    return models


def _choose_among(
    models: Collection[str], best: PlacedCandidate, request: PlanRequest
) -> tuple[PlacedCandidate | None, PlacedCandidate | None]:
    """Choose the model to compare with.

    This is normally the cheapest single model that meets the requirements on the sample. If that model costs no more
    than the plan, it would have been chosen had it been certified. The choice is then the reference model, which needs
    no certificate, and the cheaper model is reported beside it.

    Returns:
        The model to compare with, and the cheaper, uncertified model. Either is None if there is none.
    """
    reference_name = request.workload.reference

    cheapest = cheapest_single_model(request, among=models)
    if cheapest is None or cheapest.cascade.members == (reference_name,):
        return cheapest, None
    if cheapest.rounded_total_usd_per_hour > best.rounded_total_usd_per_hour:
        return cheapest, None

    if reference_name not in models or reference_name not in _eligible_models(request):
        return cheapest, None

    reference = cheapest_single_model(request, among=[reference_name])
    if reference is None:
        return cheapest, None

    if cheapest.cascade.members == best.cascade.unmonitored.members:
        return reference, None
    return reference, cheapest


def cheapest_single_model(request: PlanRequest, among: Collection[str]) -> PlacedCandidate | None:
    """Return the cheapest placement of one of these models that meets the requirements; None if there is none."""
    models = [member for member in _eligible_models(request) if member in among]
    return cheapest_fleet(request.for_single_models(*models)).best


def _eligible_models(request: PlanRequest) -> list[str]:
    """Return the models that are accurate enough alone, and can run somewhere."""
    offers = [offer for offer in request.prices.offers if offer.market != "serverless"]
    hosted = hosted_model_names(request.pool, request.prices)
    return [
        member
        for member in request.sample.members
        if _is_accurate_enough(member, request) and (member in hosted or can_run(member, request.profiles, offers))
    ]


def _is_accurate_enough(member: str, request: PlanRequest) -> bool:
    """Return whether a model's accuracy and per-class recall meet the guarantee on the sample.

    Point estimates suffice, without a certificate or a confidence margin, so the comparison favors single models.
    """
    sample = request.sample
    workload = request.workload
    answers = sample.answers[:, sample.members.index(member)]
    reference_answers = sample.answers[:, sample.members.index(workload.reference)]

    accuracy = sample.mean(answers == sample.labels)
    min_accuracy = sample.mean(reference_answers == sample.labels) - max(0.0, workload.max_accuracy_loss)
    if accuracy < min_accuracy or accuracy <= 0:
        return False

    if collapsed_class(answers, sample, workload.reference) is not None:
        return False

    per_class = class_losses(answers, sample, workload.reference, workload.max_class_loss)
    return all(counts.losses - counts.gains <= counts.epsilon * counts.items for counts in per_class)


def _engine_of(single: PlacedCandidate | None, request: PlanRequest) -> str:
    """Return the baseline's precision or engine, if coe would serve it in a faster one on the same nodes."""
    if single is None:
        return ""

    for number in single.solution.replicas:
        column = single.problem.columns[number]
        served = request.profiles.find(column.member, column.device.accelerator)
        if column.api is not None or served is None:
            continue
        if served.precision != column.profile.precision:
            return column.profile.precision or ""
        if served.engine != column.profile.engine:
            return column.profile.engine or ""
    return ""


def _record(
    best: PlacedCandidate, single: PlacedCandidate | None, certified: Set[tuple[Tier, ...]], engine: str = ""
) -> Baseline | None:
    """Return the plan's record of a single model, with a note that compares allocation and usage costs.

    Args:
        best: The chosen cascade.
        single: The single model, or None, which is also returned.
        certified: The tiers of the cascades that meet the accuracy guarantee with a certificate or by definition.
        engine: See `Baseline.engine`.
    """
    if single is None:
        return None

    (member,) = single.cascade.members
    is_uncertified = single.cascade.tiers not in certified

    cost = single.cost
    cascade_cost = best.cost
    by_allocation = _describe_saving(cascade_cost.usd_per_hour_allocation, cost.usd_per_hour_allocation)
    by_usage = _describe_saving(cascade_cost.usd_per_hour_usage, cost.usd_per_hour_usage)
    note = (
        f"{alone_in_words(member, is_uncertified, engine)} costs "
        f"${cost.usd_per_hour_allocation:.3f} per hour (usage cost ${cost.usd_per_hour_usage:.3f}). "
        f"By allocation cost, the cascade {by_allocation}; by usage cost, it {by_usage}."
    )
    if best.charges_usd_per_hour or single.charges_usd_per_hour:
        note += f" With disks and addresses, it {_describe_saving(best.usd_per_hour, single.usd_per_hour)}."

    return Baseline(
        member=member,
        accuracy=single.stats.accuracy,
        mistakes_usd=single.stats.mistakes_usd,
        is_uncertified=is_uncertified,
        note=note,
        engine=engine,
        **fleet_fields(single),
    )


def fleet_fields(single: PlacedCandidate) -> dict[str, Any]:
    """Return the fields of a `Baseline` that describe its fleet."""
    solution = single.solution
    busiest_column = max(solution.replicas, key=lambda c: solution.traffic_per_s[c])
    return {
        "node_type": single.node_type_of(busiest_column),
        "nodes": max(1, sum(model_nodes(single.problem, solution.replicas).values())),
        "cost": single.cost,
        "fees_usd_per_hour": call_fees_usd_per_hour(single.problem, solution),
        "servers": single.problem.columns[busiest_column].servers,
    }


def _describe_saving(cascade_usd: float, single_usd: float) -> str:
    if single_usd <= 0:
        return "cannot be compared (the single model is free)"

    saving = 1 - cascade_usd / single_usd
    if abs(saving) < 0.0005:
        return "costs the same"
    return f"saves {saving:.1%}" if saving > 0 else f"costs {-saving:.1%} MORE"
