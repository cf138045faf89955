"""The advice of `coe check` if a cascade with fewer models gets most of the plan's saving."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from coe.cost.money import dollars, monthly
from coe.errors import Infeasible
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.stages.pipeline import Stages
from coe.project.stages.stored_advice import stored_advice
from coe.types import Plan

MIN_SHARE = 0.5
"""An option is offered if it gets more than this share of the saving."""


@dataclass(frozen=True)
class SimplerOption:
    """A cascade that has fewer models than the plan, would be certified, and meets the SLO.

    Attributes:
        models: Its models, one per tier.
        usd: Its monthly cost.
        share: Its saving as a fraction of the plan's.
    """

    models: tuple[str, ...]
    usd: float
    share: float

    @property
    def line(self) -> str:
        """The line of `coe.yaml` that selects it."""
        return f"cascade: [{', '.join(self.models)}]"

    def __str__(self) -> str:
        name = f"{self.models[0]} alone" if len(self.models) == 1 else f"{', then '.join(self.models)},"
        return (
            f"Simpler: {name} gets {self.share:.0%} of the saving, at {dollars(self.usd)} a month. "
            f"To serve it, write `{self.line}`."
        )


def find_simpler_option(stages: Stages, plan: Plan, request: PlanRequest) -> SimplerOption | None:
    """Return the simplest cascade that gets most of the plan's saving, or None if there is none."""
    month = monthly(plan)
    if month.single_usd is None or month.is_same or month.single_usd < month.usd:
        return None

    for number, models in enumerate(dict.fromkeys(_candidates(plan))):
        if len(models) >= len(plan.cascade.unmonitored.members):
            continue

        cascades = stages.cascades.preview(models)
        if not cascades:
            continue

        option = request.for_cascades(*cascades).for_price_only()
        usd = stored_advice(stages.plans.project, f"simpler-{number}", float | None, option, partial(_usd, option))
        if usd is None:
            continue

        share = (month.single_usd - usd) / (month.single_usd - month.usd)
        if share > MIN_SHARE:
            return SimplerOption(models, usd, share)
    return None


def _usd(request: PlanRequest) -> float | None:
    try:
        return monthly(schedule(request)).usd
    except Infeasible:
        return None


def _candidates(plan: Plan) -> Iterator[tuple[str, ...]]:
    """Yield the models of the cascades to try, starting with those that change the user's model least."""
    yield from (step.models for step in plan.saving_steps if step.source in ("engine", "precision"))
    if plan.cheapest_single is not None:
        yield (plan.cheapest_single.member,)

    # The plan without its first tiers.
    last_tiers = plan.cascade.tiers[-2:]
    if len(plan.cascade.tiers) > 2 and all(len(tier.members) == 1 for tier in last_tiers):
        yield tuple(tier.members[0] for tier in last_tiers)
