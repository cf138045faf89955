"""The what-ifs that are no settings: slower GPUs, and more escalations."""

from __future__ import annotations

from dataclasses import dataclass, replace

from coe.errors import InvalidInput, Problem
from coe.placement.corrections import reweighted, scaled_profile
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.types import Profiles
from coe.types.observations import ObservedReach


@dataclass(frozen=True)
class Assumptions:
    """Ways in which the world may differ from a project's timings and rows.

    Attributes:
        gpu_time_factor: Multiplies every model's time on a GPU, including the baseline's.
        escalation_factor: Multiplies the share of the queries that reach each later tier of the planned cascade.
    """

    gpu_time_factor: float = 1.0
    escalation_factor: float = 1.0

    def apply(self, request: PlanRequest) -> PlanRequest:
        """Return a request under these assumptions."""
        if self.gpu_time_factor != 1:
            baseline = request.baseline_profiles and self._on_slower_gpus(request.baseline_profiles, request)
            profiles = self._on_slower_gpus(request.profiles, request)
            request = replace(request, profiles=profiles, baseline_profiles=baseline)
        return request if self.escalation_factor == 1 else self._with_more_escalations(request)

    def _on_slower_gpus(self, profiles: Profiles, request: PlanRequest) -> Profiles:
        gpus = {offer.accelerator for offer in request.prices.offers if offer.accelerators_per_node}
        scaled = (scaled_profile(p, self.gpu_time_factor) if p.accelerator in gpus else p for p in profiles.profiles)
        return profiles.model_copy(update={"profiles": tuple(scaled)})

    def _with_more_escalations(self, request: PlanRequest) -> PlanRequest:
        """Weight the rows as if the service had measured that share, and keep the cascade that it would run."""
        plan = schedule(request.for_price_only())
        cascade = next(each for each in request.cascades if each.tiers == plan.cascade.unmonitored.tiers)

        _, *later = plan.stats.reach[: len(cascade.tiers)]
        if not any(later):
            raise InvalidInput(Problem("", f"has no effect, because {cascade.in_words} escalates no query"))

        reach = (1.0, *(min(1.0, self.escalation_factor * share) for share in later))
        assumed = ObservedReach(cascade=cascade, reach=reach, queries=len(request.sample))
        return replace(request.for_cascades(cascade), sample=reweighted(request.sample, [assumed]))
