"""What the trial of another GPU type could save, given a service's measurements."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from coe.errors import Command
from coe.ledger.report.pricing.timeline import is_stand_in
from coe.placement.request import PlanRequest
from coe.placement.trials import FAST_END, PromisingType, can_be_tried, promising_type, untried_type
from coe.project.served_plan import last_served
from coe.project.stages.plans import Plans
from coe.project.stages.stored_results import stored_advice
from coe.project.stages.trial import describe_rent
from coe.types import Offer, Plan
from coe.types.notes import Note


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
