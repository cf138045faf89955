"""What `coe check` says about `promise.at_peak`: what it would save, or why it saves nothing."""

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

PROPOSED_FACTOR = 3
"""The limit at the peak that the tip prices, as a multiple of the project's."""


def peak_notes(project: ProjectFolder, stages: Stages, plan: Plan, request: PlanRequest) -> list[Note]:
    """Return a warning if `at_peak` has no effect, or a tip if it would remove a node. This spends no error budget."""
    promise = project.file.promise
    if promise is None or plan.cascade.borderline is not None or plan.cascade.shadow_of is not None:
        return []

    obstacle = stages.cascades.why_one_threshold()
    if promise.at_peak is not None:
        reason = obstacle or "no certified pair of thresholds needs fewer nodes. Raise it, add rows"
        return [Note("setting_unused", f"`promise.at_peak` has no effect, because {reason}, or remove it.")]

    peak_limit = PROPOSED_FACTOR * plan.workload.max_accuracy_loss
    can_follow_load = not (obstacle or plan.workload.seeks_accuracy or request.is_hypothetical) and peak_limit < 1
    if not can_follow_load or len(plan.cascade.unmonitored.tiers) == 1 or sum(plan.node_counts.values()) == 1:
        return []

    def price() -> Iterator[Note]:
        limit = f"{100 * peak_limit:.3g}%"
        with suppress(CoeError), variant_of(project, stages, {"at_peak": limit}) as variant:
            smaller = schedule(variant.stages.plans.request(variant.cascades).for_price_only())
            saved_usd = monthly(plan).usd - monthly(smaller).usd
            if smaller.cascade.borderline is not None and saved_usd > 0:
                yield Note(
                    "at_peak",
                    f"Allowing {limit} at the peak, with the same limit on average, would save about "
                    f"{dollars(saved_usd)} a month: {Command('plan', '--what-if', f'at_peak={limit}')}",
                    saved_usd=saved_usd,
                )

    return stored_notes(project, "at-peak", request, price, stages.predictions.table(), plan.cost)
