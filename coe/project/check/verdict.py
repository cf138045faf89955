"""The result of `coe check` for classifiers, assembled from the stages: the plan, its alternatives, and warnings.

`result.py` turns that result into text.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.counts import reference_answers
from coe.cascade.evaluate import recall_by_class, route
from coe.cascade.search import SPLIT as SEARCHED
from coe.cost.money import against_cheapest_single, against_single, dollars, monthly
from coe.errors import CoeError, Command, Infeasible
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.solver.cpu_time import planned_cpu_time
from coe.project.check.bottlenecks import bottleneck_notes, zone_warnings
from coe.project.check.cheaper_model import CheaperModel
from coe.project.check.daily_peak import daily_peak_notes
from coe.project.check.fleet_notes import fleet_notes, late_replica_notes, solver_notes, standby_notes
from coe.project.check.gain_notes import gain_notes
from coe.project.check.image_notes import image_notes
from coe.project.check.instance_notes import find_cheaper_types, int8_notes
from coe.project.check.more_rows import more_rows_note
from coe.project.check.owned_gpus import find_owned_fleet
from coe.project.check.paid_notes import paid_key_notes
from coe.project.check.peak_notes import peak_notes
from coe.project.check.recall_text import plan_recall_losses
from coe.project.check.replanning import replanning_notes
from coe.project.check.result import Check, LabeledAccuracy
from coe.project.check.scaling_notes import ceiling_line, ceiling_notes, cold_start_notes
from coe.project.check.serving_notes import http_path_notes, loading_notes, upload_notes
from coe.project.check.simpler_option import find_simpler_option
from coe.project.check.timing_notes import timing_notes
from coe.project.folder import ProjectFolder
from coe.project.keys.clients import check_moderation, client_notes
from coe.project.keys.monitoring import audit_forecast, audits_of, monitoring_line
from coe.project.keys.unused_keys import unused_key_notes
from coe.project.kind import Load
from coe.project.offers import offer_warnings
from coe.project.refutation import live_evidence
from coe.project.stages import hub_models
from coe.project.stages.long_texts import certified_length_notes, window_limit_notes
from coe.project.stages.not_certified import NotCertified
from coe.project.stages.pipeline import Stages
from coe.project.stages.stored_advice import stored_advice, stored_notes
from coe.project.what_if.variant import Variant, variant_of
from coe.types import Plan
from coe.types.notes import Note, with_code
from coe.types.plans import nodes_for_routers

MIN_SAVING = 0.2
"""The share of the monthly cost that such an option must save."""


def check_project(project: ProjectFolder, stages: Stages, load: Load, *, is_brief: bool = False) -> Check:
    """Plan a project and return the verdict. An explicit cascade that fails certification is still priced.

    With `is_brief`, the verdict is only for `str()`, and lacks the advice that `details` and `as_dict` add.

    Raises:
        Infeasible: No plan meets all requirements.
    """
    file = project.file
    if file.moderation:
        check_moderation(project, stages.inputs.pool)

    refusal = ""
    try:
        cascades = stages.cascades.certified()
    except NotCertified as error:
        cascades = (error.cascade,)
        refusal = str(error)

    request = stages.plans.request(cascades, load)
    plan = stages.plans.plan_for(request, is_brief=is_brief)
    cheapest = stages.plans.unpinned_plan(replace(request, has_reasons=not is_brief))
    if request.budget is not None:  # from here on, "cheaper" means the same cascade for less
        request = request.for_cascades(plan.cascade.unmonitored)
    has_simpler_options = not (is_brief or file.cascade or file.placement or plan.workload.seeks_accuracy)

    pool = stages.students.pool
    table = stages.predictions.table()
    sample = table.split(CERTIFICATION_SPLIT)
    recalls = recall_by_class(route(plan.cascade.unmonitored, sample).answer, sample, plan.workload.reference)

    audits = audits_of(file, plan, table)
    forecast = audit_forecast(plan, audits, table)
    live = live_evidence(project, plan)

    may_be_peak = not refusal and not plan.after_shadow and plan.month is None
    seeks_types = not refusal and (not is_brief or nodes_for_routers(plan) > 0)
    usd_to_beat = (monthly(plan).single_usd if refusal else None) or monthly(cheapest or plan).usd

    return Check(
        project.name,
        plan,
        stages.students.data.found,
        has_cascade=len(cascades) > 1,
        classes=recalls,
        recall_losses=plan_recall_losses(file, stages, plan),
        cheaper_types=find_cheaper_types(stages.plans, plan, request) if seeks_types else None,
        is_on_cheapest_node=is_on_cheapest_node(plan, request),
        is_rebalanced=stages.requirements.may_be_rebalanced(),
        log_status="" if stages.students.log is None else stages.students.log.describe(),
        comparisons=hub_models.pipeline_comparisons(project, pool),
        notes=(
            *([] if live.warning is None else [live.warning]),
            *_notes(project, stages, plan, request, has_audits=forecast is not None),
            *replanning_notes(project, stages, plan, request),
            *_bottleneck_notes(project, plan, request),
            *loading_notes(plan, stages.timings.profiles()),
            *image_notes(stages.plans, plan),
            *client_notes(file, plan),
            *upload_notes(project, plan),
            *searched_cascade_notes(project, stages, plan, request, usd_to_beat),
            *(() if refusal else peak_notes(project, stages, plan, request)),
            *(daily_peak_notes(project, plan, request) if may_be_peak and is_brief else ()),
        ),
        is_written=bool(file.cascade),
        refusal=refusal,
        cheapest=cheapest,
        cheaper_model=None if plan.workload.seeks_accuracy else _cheaper_model(stages, plan, request),
        on_labels=_true_accuracy(stages, plan) if file.is_label_free else None,
        simpler_option=find_simpler_option(stages, plan, request) if has_simpler_options else None,
        cpu_time=planned_cpu_time(plan, stages.timings.profiles(), audits),
        audits=forecast,
        monitoring=monitoring_line(file, plan, forecast),
        refutation=live.refutation,
        owned_fleet=None if refusal else find_owned_fleet(project, plan, request),
        daily_cycle=stages.plans.daily_cycle_plan(plan, request) if may_be_peak and not is_brief else None,
    )


def check_variant(variant: Variant, load: Load, *, is_brief: bool) -> Check:
    """Return the verdict on a what-if. A forecast gets no advice, which would read the certification rows."""
    project, stages = variant.project, variant.stages
    if not variant.is_forecast:
        return check_project(project, stages, load, is_brief=is_brief)

    plan = stages.plans.plan_for(stages.plans.request(variant.cascades, load), is_brief=is_brief)
    outcome = str(variant.failure or "On the calibration rows, it would be certified.")
    refusal = f"This what-if needs a new test, so its escalations and its accuracy are estimates. {outcome}"
    return Check(project.name, plan, None, is_written=bool(project.file.cascade), refusal=refusal)


def _bottleneck_notes(project: ProjectFolder, plan: Plan, request: PlanRequest) -> list[Note]:
    if plan.workload.payload is None:
        return []
    return stored_notes(project, "bottlenecks", request, lambda: bottleneck_notes(plan, request), plan)


def _notes(
    project: ProjectFolder, stages: Stages, plan: Plan, request: PlanRequest, *, has_audits: bool
) -> Iterator[Note]:
    """Yield the notes on what the plan rests on, in the order of the stages."""
    file = project.file
    yield from unused_key_notes(file, plan)
    yield from with_code("doubtful_load_trace", stages.requirements.load.warnings)
    yield from stages.inputs.notes()
    yield from stages.students.notes()
    if file.escalate_on == "disagreement" and file.trains_students and len(stages.students.pool.members) < 3:
        yield Note(
            "too_few_voters",
            "`escalate_on: disagreement` needs two cheap models. Add one, or remove the key to use confidence.",
        )

    encoders = [
        model for model in plan.pool.members if model.traits.loads_student_encoder or "student_head" in model.options
    ]
    yield from stages.inputs.long_row_notes(encoders)
    yield from window_limit_notes(plan)
    yield from certified_length_notes(plan, stages.inputs.rows.x)
    yield from stages.predictions.notes()
    yield from timing_notes(project, stages, plan, request)
    yield from late_replica_notes(plan, request)
    yield from solver_notes(plan)
    yield from http_path_notes(project, plan, request)
    yield from gain_notes(stages, plan, request)
    yield from int8_notes(stages.plans, plan)

    planned_offers = [plan.offer(node.node_type) for node in plan.nodes]
    yield from offer_warnings(file, stages.plans.prices.offers, planned_offers)
    yield from paid_key_notes(plan, request.prices.offers)
    if not file.service.kubernetes.prefer_one_zone:
        yield from zone_warnings(plan)

    if file.is_label_free and file.trains_students and not file.cascade:
        yield from more_rows_note(project, stages, plan, request)

    if (scaling := file.service.scaling) is not None:
        yield from fleet_notes(plan, scaling)
        yield from standby_notes(plan, scaling, pinned=file.placement)
        yield Note("replica_ceiling", ceiling_line(plan, scaling))
        yield from ceiling_notes(plan, scaling)
        yield from cold_start_notes(plan, scaling, stages.timings.profiles(), has_audits=has_audits)


def _true_accuracy(stages: Stages, plan: Plan) -> LabeledAccuracy | None:
    """Return a label-free plan's accuracy on the held-out rows that do have labels, or None if there are none."""
    table = stages.predictions.table()
    labels = stages.students.true_labels()
    is_scored = (labels >= 0) & (table.splits != SEARCHED)
    if not is_scored.any():
        return None

    cascade_is_right = route(plan.cascade.unmonitored, table).answer == labels
    reference_is_right = reference_answers(table, plan.workload.reference) == labels
    return LabeledAccuracy(
        rows=int(is_scored.sum()),
        accuracy=float(cascade_is_right[is_scored].mean()),
        reference_accuracy=float(reference_is_right[is_scored].mean()),
    )


def _cheaper_model(stages: Stages, plan: Plan, request: PlanRequest) -> CheaperModel | None:
    """Return another single model that costs no more than the plan, or None if there is none."""
    compared = against_cheapest_single(plan)
    month = monthly(compared)
    saves_nothing = month.saved is not None and not month.is_single and (month.saved < 0 or month.is_same)
    single = plan.unproven or (compared.baseline if saves_nothing else None)
    if single is None or month.is_shadow or (single.member,) == plan.cascade.unmonitored.members:
        return None

    # A model that is cheaper at the peak need not be so over the month.
    with_single = monthly(against_single(plan, single))
    if plan.month is not None and (with_single.saved or 0.0) > 0 and not with_single.is_same:
        return None

    reference = request.workload.reference
    reference_price = ""
    if plan.baseline is not None and plan.baseline.member != reference:
        alone = request.for_single_models(reference)
        reference_price = stored_advice(stages.plans.project, "reference", str, alone, lambda: _reference_price(alone))

    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)
    single_answers = sample.answers[:, sample.members.index(single.member)]
    reference_is_right = sample.answers[:, sample.members.index(reference)] == sample.labels
    recalls = recall_by_class(single_answers, sample, reference)
    weakest = min(recalls, key=lambda recall: (recall.found - recall.by_reference) / recall.rows)
    return CheaperModel(
        single,
        sample.mean(reference_is_right),
        weakest,
        reference_price,
        None if plan.month is None else with_single.single_usd,
    )


def _reference_price(request: PlanRequest) -> str:
    """Return a sentence on the cost of a request for the reference model alone, or on why it has no plan."""
    reference = request.workload.reference
    try:
        usd = monthly(schedule(request.for_price_only())).usd
    except Infeasible as error:
        conflict = "; ".join(error.conflict)
        return f"The reference, {reference}, has no price, because no plan for it satisfies {conflict}."
    return f"The reference, {reference}, would cost {dollars(usd)} a month alone."


def is_on_cheapest_node(plan: Plan, request: PlanRequest) -> bool:
    """Return whether a plan costs no more than one node of the cheapest type, so that nothing can cost less."""
    prices = [offer.usd_per_hour for offer in request.prices.offers if not offer.for_routers]
    return plan.stats.mistakes_usd is None and plan.cost.usd_per_hour_allocation <= min(prices, default=0.0)


def searched_cascade_notes(
    project: ProjectFolder, stages: Stages, plan: Plan, request: PlanRequest, usd_to_beat: float
) -> list[Note]:
    """Name the cascade that the search would find in place of a written one. This spends no error budget.

    Args:
        project: The project.
        stages: Its stages.
        plan: Its plan.
        request: The request for that plan.
        usd_to_beat: The monthly cost of the written cascade's cheapest placement, or of its baseline if it has failed.
    """
    is_open = len(request.pool.members) > 1 and not (plan.workload.seeks_accuracy or request.is_hypothetical)
    if not project.file.cascade or not is_open or is_on_cheapest_node(plan, request):
        return []

    keys = ["cascade", "placement"] if project.file.placement else ["cascade"]

    def search() -> Iterator[Note]:
        with suppress(CoeError), variant_of(project, stages, dict.fromkeys(keys)) as variant:
            searched = schedule(variant.stages.plans.request(variant.cascades).for_price_only())
            usd = monthly(searched).usd
            if usd > (1 - MIN_SAVING) * usd_to_beat:
                return

            status = "not yet certified" if variant.is_forecast else "certified"
            compare = Command("plan", "--what-if", *(f"{key}=null" for key in keys))
            yield Note(
                "cheaper_option",
                f"A searched cascade would cost about {dollars(usd)} ({status}): {compare}",
                saved_usd=monthly(plan).usd - usd,
            )

    settings = project.file.model_dump_json(include={"most_tiers", "escalate_on"})
    return stored_notes(project, "searched", request, search, stages.predictions.table(), settings, usd_to_beat)
