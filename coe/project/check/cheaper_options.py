"""The options that `coe check` names in its first lines, because they would cost much less than the plan."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from coe.cost.money import dollars, monthly
from coe.errors import CoeError, Command
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.folder import ProjectFolder
from coe.project.stages.pipeline import Stages
from coe.project.stages.stored_advice import stored_notes
from coe.project.what_if.variant import variant_of
from coe.types import Plan
from coe.types.notes import Note

MIN_SAVING = 0.2
"""The share of the monthly cost that such an option must save."""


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
