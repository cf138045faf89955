"""What a service's measurements could save: less headroom, and the trial of another GPU type."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from coe.errors import Command
from coe.project.classifiers.stages.plans import Plans
from coe.project.classifiers.stages.stored_results import stored_advice
from coe.project.classifiers.stages.trial import describe_rent
from coe.project.on_cluster import last_served
from coe.report.findings.replanning import MIN_SAVING
from coe.report.money import dollars, monthly
from coe.report.pricing.timeline import is_stand_in
from coe.scheduler.automatic_target import describe_targets, obstacle
from coe.scheduler.request import PlanRequest
from coe.scheduler.schedule import schedule
from coe.scheduler.trials import FAST_END, PromisingType, can_be_tried, promising_type, untried_type
from coe.types import Offer, Plan
from coe.types.notes import Note


def headroom_notes(plans: Plans, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Say why `target_utilization: auto` keeps the default, or what it would save a project without a target."""
    promise = plans.project.file.promise
    if promise is None or request.is_hypothetical or request.measured_targets:
        return
    if plan.observations is None or _has_autoscaling_target(plan, request):
        return

    if plans.project.file.has_table_value("promise.target_utilization"):
        return

    if promise.target_utilization == "auto":
        reason = obstacle(request, plan.observations) or "the SLO needs it, or a model's full batches are not measured"
        default = request.workload.target_utilisation
        yield Note("awaiting_evidence", f"`target_utilization: auto` stays at {default:.0%}: {reason}.")
    elif "target_utilization" not in promise.model_fields_set:
        yield from _automatic_target_tip(plans, plan, plans.with_automatic_target(request))


def _has_autoscaling_target(plan: Plan, request: PlanRequest) -> bool:
    """Return whether the user or a recorded load has set an autoscaled service's target."""
    if request.scaling is None:
        return False
    return request.scaling.target_utilization is not None or (plan.month is not None and bool(plan.month.headroom))


def _automatic_target_tip(plans: Plans, plan: Plan, automatic: PlanRequest) -> Iterator[Note]:
    if not automatic.measured_targets:
        return

    priced = replace(automatic.for_price_only(), progress=None)
    usd = stored_advice(plans.project, "automatic-cost", float, priced, lambda: monthly(schedule(priced)).usd)

    planned_usd = monthly(plan).usd
    if usd < (1 - MIN_SAVING) * planned_usd:
        yield Note(
            "automatic_target",
            f"The service's measurements allow a target utilization of {describe_targets(automatic.measured_targets)}: "
            f"{dollars(usd)} a month instead of {dollars(planned_usd)}. Write `target_utilization: auto` in `promise`.",
            saved_usd=planned_usd - usd,
        )


def trial_notes(plans: Plans, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Quote the trial of a new or promising type. Before any measurement, every type would look promising."""
    if request.is_hypothetical or plan.observations is None or not plan.observations.timings:
        return

    estimates = plans.timings.uncorrected_profiles()
    running = last_served(plans.project.cache)
    if running is not None and not is_stand_in(running) and (name := untried_type(plan, running, estimates)):
        risk = f"The new plan moves a model to {name}, where it has not been measured and may miss the SLO."
        remedy = f"Add such a node, and run: {Command('plan', '--measure', 'ADDRESS')}"
        if can_be_tried(plan.offer(name), running):
            remedy = _quote(plan.offer(name))
        yield Note("promising_gpu", f"{risk} {remedy}")
        return

    search = partial(promising_type, plan, request, estimates)
    found = stored_advice(plans.project, "promising-type", PromisingType | None, request, search, plan, estimates)
    if found is None:
        return

    offer = request.prices.offer(found.node_type)
    yield Note(
        "promising_gpu",
        f"{offer.accelerator} has not been measured. At {FAST_END:g}x its estimated time, it could save "
        f"{found.saving:.0%}. {_quote(offer)}",
    )


def _quote(offer: Offer) -> str:
    command = Command("plan", "--measure", "ADDRESS", "--trial", offer.node_type)
    return f"A trial rents {describe_rent(offer)}: {command}"
