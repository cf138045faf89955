"""The request for a plan."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

from coe.cost.account import Account
from coe.cost.machines import with_cpu_nodes
from coe.errors import InvalidInput
from coe.placement.effort import Effort, WorkBudget
from coe.placement.solver.branch_and_bound import USD_TOLERANCE, RemainingTime
from coe.placement.solver.candidates import PlanningInputs
from coe.placement.solver.pins import without_replica_counts
from coe.types import Cascade, Profiles, Scaling, Tier
from coe.types.billing import PER_NODE
from coe.types.loads import LoadCurve
from coe.types.workloads import Budget

SPLIT = "certification"
"""The split of the predictions on which a plan's reach and accuracy are measured."""


def single_model_cascade(member: str) -> Cascade:
    """Return the cascade that consists of one model."""
    return Cascade(tiers=(Tier(members=(member,)),))


@dataclass(frozen=True, kw_only=True)
class PlanRequest(PlanningInputs):
    """The solver's inputs, the cascades to choose from, and the conditions under which the plan will run.

    Attributes:
        cascades: The cascades to choose from, with the cheapest calls first; with a budget, the most accurate first.
        budget: If set, the first cascade that it pays for is chosen, and not the cheapest.
        max_rent_usd_per_hour: The peak rent above which the rent is minimized, instead of the invoice.
        baseline_profiles: The models' profiles as their owner runs them, if coe serves some in a faster engine.
        load: The load over time, whose peak is the workload's rate. None is a constant load.
        scaling: The autoscaling settings, or None for a fixed fleet.
        has_audits: Whether a cascade of one tier gets the reference model beside it, for audits.
        shadow_share: The share of the queries that the reference model answers, while the cascade is only compared.
        certify_without: Returns a cascade without some of its models, if one can be certified. If None, the plan says
            nothing about the loss of a voter.
        may_add_router_nodes: Whether to rent an unlisted instance type if the listed ones have no room for the routers.
        extra_routers: When a fleet may get further routers, for smaller batches or shorter queues.
        unwidened_utilization: The target utilization before it was raised for pinned replicas, if it was.
        account: The quotas and own prices for unlisted types. The listed ones carry theirs.
        effort: How thoroughly fleets are searched and tested.
        work: The budget for advice, which all requests that derive from this one share.
        is_price_only: Whether the plan will not be served, and so needs no baseline, standbys or probability scales.
        has_reasons: Whether to add the sources of the saving, and the cost with looser constraints and at other loads.
        has_details: Whether to search for the reasons that no report reads: looser constraints and higher loads.
        is_hypothetical: Whether the request differs from its project's settings. Such plans are not cached.
        name: The plan's name.
        fingerprints: The fingerprint of each input, to record in the plan.
        python_path: The folder that must be importable where the models run.
        progress: Called with the number of candidates that are done, and their total number.
        remaining: Returns the seconds left, if the caller has a time limit.
    """

    cascades: tuple[Cascade, ...]
    budget: Budget | None = None
    max_rent_usd_per_hour: float | None = None
    baseline_profiles: Profiles | None = None
    load: LoadCurve | None = None
    scaling: Scaling | None = None
    has_audits: bool = False
    shadow_share: float = 0.0
    certify_without: Callable[[Cascade, Collection[str]], Cascade | None] | None = field(default=None, compare=False)
    may_add_router_nodes: bool = False
    extra_routers: Literal["if cheaper", "if needed", "never"] = "if cheaper"
    unwidened_utilization: float | None = None
    account: Account = field(default_factory=Account)

    effort: Effort = Effort.FULL
    work: WorkBudget = field(default_factory=WorkBudget, compare=False)
    is_price_only: bool = False
    has_reasons: bool = True
    has_details: bool = True
    is_hypothetical: bool = False

    name: str = "plan"
    fingerprints: Mapping[str, str] = field(default_factory=dict)
    python_path: str = ""
    progress: Callable[[int, int], None] | None = None
    remaining: RemainingTime | None = None

    @property
    def is_simulated(self) -> bool:
        """Whether plans must meet the SLO in a simulation."""
        return self.effort.is_simulated

    @property
    def max_router_nodes(self) -> float:
        """The largest quota of an instance type that can run routers; infinite if one has none."""
        quotas = (offer.max_nodes for offer in self.prices.offers if offer.market not in ("spot", "serverless"))
        return max((math.inf if quota is None else quota for quota in quotas), default=0)

    def with_router_type(self) -> PlanRequest | None:
        """Return the request with an unlisted instance type for the routers, or None if it may or need not have one."""
        if not self.may_add_router_nodes or self.max_router_nodes == math.inf:
            return None

        try:
            prices = with_cpu_nodes(self.prices, int(self.max_router_nodes) + 1)
        except InvalidInput:  # the region has no such type
            return None
        if prices == self.prices:
            return None

        offers = (offer if offer in self.prices.offers else self.account.apply([offer])[0] for offer in prices.offers)
        return replace(self, prices=prices.model_copy(update={"offers": tuple(offers)}))

    def without_noise_margin(self) -> PlanRequest | None:
        """Return the request in which measured times count as exact, or None if they already do."""
        if not any(profile.noise_factor for profile in self.profiles.profiles):
            return None

        exact = tuple(profile.model_copy(update={"noise_factor": None}) for profile in self.profiles.profiles)
        return replace(self, profiles=self.profiles.model_copy(update={"profiles": exact}))

    def for_lowest_rent(self) -> PlanRequest:
        """Return the request in which disks and addresses are free."""
        account = replace(self.account, usd_per_month=dict.fromkeys(PER_NODE, 0.0))
        prices = self.prices.model_copy(update={"offers": account.with_charges(self.prices.offers)})
        return replace(self, prices=prices, account=account)

    def for_cascades(self, *cascades: Cascade) -> PlanRequest:
        """Return the request for the cheapest plan of other cascades."""
        return replace(self, cascades=cascades, budget=None, progress=None)

    def with_one_threshold(self) -> PlanRequest:
        """Return the request without the cascades of `at_peak`, or with their strict thresholds if it has no others."""
        ordinary = tuple(cascade for cascade in self.cascades if cascade.borderline is None)
        return replace(self, cascades=ordinary or tuple(cascade.off_peak for cascade in self.cascades))

    def for_single_models(self, *models: str) -> PlanRequest:
        """Return the request for any one of these models. Pins and limits on time or routers apply only to the plan."""
        request = self.for_cascades(*map(single_model_cascade, models))
        request = request.with_workload(
            target_utilisation=self.unwidened_utilization or self.workload.target_utilisation
        )
        return replace(request, pins=(), remaining=None, extra_routers="if cheaper")

    def as_run_today(self) -> PlanRequest:
        """Return the request with the models' timings in the engine that their owner runs them in."""
        return replace(self, profiles=self.baseline_profiles or self.profiles)

    def for_price_only(self) -> PlanRequest:
        """Return the request for the same plan, without a baseline or explanations."""
        return replace(self, is_price_only=True, has_reasons=False)

    def with_workload(self, **changes: float | str | None) -> PlanRequest:
        """Return the request in which some fields of the workload have other values."""
        return replace(self, workload=self.workload.model_copy(update=changes))

    def at_load(self, rate_per_s: float) -> PlanRequest:
        """Return the request for another constant load, with the pins' numbers of replicas left open."""
        pins = without_replica_counts(self.pins)
        return replace(self.with_workload(rate_per_s=rate_per_s), pins=pins, progress=None)

    def within_budget(self, usd_per_hour: float) -> PlanRequest:
        """Return the request without the offers of which one node costs more than a known plan. That saves time."""
        offers = tuple(offer for offer in self.prices.offers if offer.usd_per_hour <= usd_per_hour + USD_TOLERANCE)
        return replace(self, prices=self.prices.model_copy(update={"offers": offers}))
