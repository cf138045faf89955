"""The baseline: the user's model that a plan is compared with, placed by the same solver at the same load."""

from __future__ import annotations

import math
from collections.abc import Collection, Set
from dataclasses import dataclass, replace

from coe.cascade.counts import class_losses
from coe.cascade.evaluate import collapsed_class
from coe.errors import Unavailable
from coe.planner.branch_and_bound import RemainingTime
from coe.planner.candidates import PlacedCandidate, PlanningInputs
from coe.planner.check import fees_usd_per_hour
from coe.planner.hosted import hosted_model_names
from coe.planner.packing import model_nodes
from coe.planner.problem import can_run
from coe.scheduler.fleet_search import place_cascade
from coe.types import Baseline, Cascade, Tier
from coe.types.plan_parts import alone_in_words
from coe.types.pool import STUDENT
from coe.types.variants import is_variant_of


def single_model_cascade(member: str) -> Cascade:
    """Return the cascade that consists of one model."""
    return Cascade(tiers=(Tier(members=(member,)),))


@dataclass(frozen=True)
class Baselines:
    """The single models that a plan is compared with. Each is None if no model meets the requirements.

    Attributes:
        baseline: One of the user's models, in the engine that they run it in.
        inputs: The inputs that `baseline` was placed with.
        cheapest: The same choice among all models as coe serves them, including students and variants.
        unproven: A model that costs no more than the plan, but is not certified.
    """

    baseline: PlacedCandidate | None
    inputs: PlanningInputs
    cheapest: PlacedCandidate | None
    unproven: PlacedCandidate | None


def choose_baselines(best: PlacedCandidate, inputs: PlanningInputs, remaining: RemainingTime) -> Baselines:
    """Choose the single models that a plan is compared with. Students and variants are never the baseline."""
    all_models = inputs.sample.members
    user_models = _user_models(inputs)
    cheapest, unproven = _choose_among(all_models, best, inputs, remaining)

    if inputs.baseline_profiles is not None:
        as_run = replace(inputs, profiles=inputs.baseline_profiles)
        baseline, _ = _choose_among(user_models, best, as_run, remaining)
        if baseline is not None:  # in the slower engine, the model may miss the SLO
            return Baselines(baseline, as_run, cheapest, unproven)

    if len(user_models) == len(all_models):
        return Baselines(cheapest, inputs, cheapest, unproven)

    baseline, _ = _choose_among(user_models, best, inputs, remaining)
    return Baselines(baseline, inputs, cheapest, unproven)


def _user_models(inputs: PlanningInputs) -> list[str]:
    """Return the models that coe has not built. A variant stands in only for an original that is too inaccurate."""
    reference = inputs.workload.reference
    names = inputs.sample.members

    def is_built(name: str) -> bool:
        is_variant = any(is_variant_of(name, other) for other in names if other != name)
        return is_variant or (name.startswith(STUDENT) and name != reference)

    models = [name for name in names if not is_built(name)]
    if not any(_is_accurate_enough(name, inputs) for name in models):
        return [*models, reference]
    return models


def _choose_among(
    models: Collection[str], best: PlacedCandidate, inputs: PlanningInputs, remaining: RemainingTime
) -> tuple[PlacedCandidate | None, PlacedCandidate | None]:
    """Choose the model to compare with.

    This is normally the cheapest single model that meets the requirements on the sample. If that model costs no more
    than the plan, it would have been chosen had it been certified. The choice is then the reference model, which needs
    no certificate, and the cheaper model is reported beside it.

    Returns:
        The model to compare with, and the cheaper, uncertified model. Either is None if there is none.
    """
    is_placed_alike = not inputs.pins and inputs.profiles is not inputs.baseline_profiles
    inputs = replace(inputs, pins=())
    reference_name = inputs.workload.reference

    cheapest = cheapest_single_model(inputs, remaining, among=models)
    if cheapest is None or cheapest.cascade.members == (reference_name,):
        return cheapest, None
    if cheapest.rounded_total_usd_per_hour > best.rounded_total_usd_per_hour:
        return cheapest, None

    if reference_name not in models or reference_name not in _eligible_models(inputs):
        return cheapest, None

    is_reference_placed = best.cascade.members == (reference_name,) and is_placed_alike
    reference = best if is_reference_placed else _place_reference(inputs, remaining)
    if reference is None:
        return cheapest, None

    if cheapest.cascade.members == best.cascade.unmonitored.members:
        return reference, None
    return reference, cheapest


def cheapest_single_model(
    inputs: PlanningInputs, remaining: RemainingTime | None = None, among: Collection[str] | None = None
) -> PlacedCandidate | None:
    """Return the cheapest placement of a single model that meets the requirements, or None if there is none.

    Args:
        inputs: The inputs of the plan.
        remaining: Returns the seconds left.
        among: The models to consider; all by default.
    """
    best: PlacedCandidate | None = None
    for member in _eligible_models(inputs):
        if among is not None and member not in among:
            continue

        incumbent_usd_per_hour = math.inf if best is None else best.total_usd_per_hour
        placed = place_cascade(single_model_cascade(member), inputs, incumbent_usd_per_hour, remaining)
        if placed is not None and (best is None or placed.rank < best.rank):
            best = placed
    return best


def _place_reference(inputs: PlanningInputs, remaining: RemainingTime) -> PlacedCandidate | None:
    """Return the placement of the reference model alone, or None if there is none or time runs out."""
    try:
        return place_cascade(single_model_cascade(inputs.workload.reference), inputs, remaining=remaining)
    except Unavailable:
        return None


def _eligible_models(inputs: PlanningInputs) -> list[str]:
    """Return the models that are accurate enough alone, and can run somewhere."""
    offers = [offer for offer in inputs.prices.offers if offer.market != "serverless"]
    hosted = hosted_model_names(inputs.pool, inputs.prices)
    return [
        member
        for member in inputs.sample.members
        if _is_accurate_enough(member, inputs) and (member in hosted or can_run(member, inputs.profiles, offers))
    ]


def _is_accurate_enough(member: str, inputs: PlanningInputs) -> bool:
    """Return whether a model's accuracy and per-class recall meet the guarantee on the sample.

    Point estimates suffice, without a certificate or a confidence margin, so the comparison favors single models.
    """
    sample = inputs.sample
    workload = inputs.workload
    answers = sample.answers[:, sample.members.index(member)]
    reference_answers = sample.answers[:, sample.members.index(workload.reference)]

    accuracy = sample.mean(answers == sample.labels)
    min_accuracy = sample.mean(reference_answers == sample.labels) - workload.max_accuracy_loss
    if accuracy < min_accuracy or accuracy <= 0:
        return False

    if collapsed_class(answers, sample, workload.reference) is not None:
        return False

    per_class = class_losses(answers, sample, workload.reference, workload.max_class_loss)
    return all(counts.losses - counts.gains <= counts.epsilon * counts.items for counts in per_class)


def engine_of(baselines: Baselines, inputs: PlanningInputs) -> str:
    """Return the engine that the baseline is priced in, if coe would serve it in a faster one on the same nodes."""
    single = baselines.baseline
    if single is None:
        return ""

    for number in single.solution.replicas:
        column = single.problem.columns[number]
        served = inputs.profiles.find(column.member, column.device.accelerator)
        if column.api is None and served is not None and served.engine != column.profile.engine:
            return column.profile.engine or ""
    return ""


def build_baseline(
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
    solution = single.solution
    busiest_column = max(solution.replicas, key=lambda c: solution.traffic_per_s[c])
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

    return Baseline(
        member=member,
        node_type=single.node_type_of(busiest_column),
        nodes=max(1, sum(model_nodes(single.problem, solution.replicas).values())),
        accuracy=single.stats.accuracy,
        cost=cost,
        fees_usd_per_hour=fees_usd_per_hour(single.problem, solution),
        mistakes_usd=single.stats.mistakes_usd,
        is_uncertified=is_uncertified,
        note=note,
        engine=engine,
    )


def _describe_saving(cascade_usd: float, single_usd: float) -> str:
    if single_usd <= 0:
        return "cannot be compared (the single model is free)"

    saving = 1 - cascade_usd / single_usd
    if abs(saving) < 0.0005:
        return "costs the same"
    return f"saves {saving:.1%}" if saving > 0 else f"costs {-saving:.1%} MORE"
