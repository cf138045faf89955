"""The parts of a plan: the machines to rent, the members on each, and the bill."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field

from coe.types.base import (
    Count,
    Day,
    ExtendedModel,
    Fraction,
    FrozenModel,
    Name,
    NotNegative,
    Positive,
    PositiveCount,
)
from coe.types.cascades import Cascade, CascadeStats, ProbabilityScale
from coe.types.hardware import ApiPrice, FileWithOffers, Offer, Prices
from coe.types.loads import Month, RentSteps
from coe.types.observations import BatchCurve, Observations
from coe.types.outages import VoterOutage
from coe.types.pool import Pool
from coe.types.shift import AnswerProfile
from coe.types.sizes import SizeCurve
from coe.types.tenancy import Tenancy
from coe.types.workloads import Link, LinkTraffic, Workload

_MAX_LABEL_CHARS = 80


class SharedModel(FrozenModel):
    """One of the models in a shared replica, with its predicted share of the replica's busy time."""

    member: Name
    busy_share: Fraction


def deployment_api(member: str) -> str:
    """Return a Ray Serve deployment's name among the APIs. The ledger records its replicas under this name too."""
    return f"serve:{member}"


class Placement(ExtendedModel):
    """One Serve deployment: a member on one node type, or several members of a tier that share their replicas."""

    added: ClassVar[tuple[str, ...]] = (
        "shared",
        "on_vcpus",
        "min_replicas",
        "is_standby",
        "price_factor",
        "memory_gib",
        "work_by_length",
        "memory_share",
        "servers",
        "is_overflow",
        "is_covered",
        "link_traffic",
        "target_utilization",
        "compiled",
    )
    member: Name
    node_type: Name
    replicas: PositiveCount
    share: Positive
    """The GPUs, usually a share of one, or the vCPUs that each replica owns; 1 for a hosted model, which needs none."""
    api: str | None = None
    """The hosted model that answers, called from the router's node; None where the member runs on a node of its own."""
    batch_size: PositiveCount
    calls_at_once: PositiveCount | None = None
    """Calls that one replica, or the hosted model, works on at once; None where a batch occupies all of it."""
    traffic: Fraction
    """Share of the member's calls that this deployment serves; a member's placements add up to 1."""
    expected_batch: Positive
    """Mean batch size at the planned load."""
    expected_busy_s: NotNegative
    """Predicted busy seconds per item of one replica, at the expected batch and this share."""
    full_batch_s: Positive | None = None
    """Predicted seconds of one replica for a full batch; None where a member does not work in batches."""
    utilisation: Fraction
    on_vcpus: bool = False
    """Whether the replicas run on the vCPUs of a GPU node, and not on its GPUs."""
    min_replicas: Count = 1
    """The floor under autoscaling that the planner chose in order to meet the latency SLO."""
    is_standby: bool = False
    """Whether it runs only while planned replicas cannot. Its replica counts are then those for the model's whole load."""
    is_overflow: bool = False
    """Whether autoscaling gives it only the load that the planned replicas of the model's other placements leave."""
    is_covered: bool = False
    """Whether a reduced cascade covers the loss of its node under `survive_node_loss`, so that it has no spare replica."""
    link_traffic: LinkTraffic | None = None
    """What crosses a link between sites for each of its items; None if nothing does, or if it was not recorded."""
    shared: tuple[SharedModel, ...] = ()
    """All models of a shared replica. `member` is the first, their *lead*; the others have no placement of their own."""
    price_factor: NotNegative | None = None
    """The price of one of its GPUs or vCPUs, relative to the node's price per GPU, if models use both on that node type.
    None means that the GPUs carry the whole price."""
    memory_gib: Positive | None = None
    """The memory that a replica takes of its node, not counting that of a GPU; None if it is unknown."""
    work_by_length: SizeCurve | None = None
    """An item's work by its length, where 1 is the mean item that the times above hold for. None if all are equal."""
    memory_share: Positive | None = None
    """The share of a GPU's memory that each replica owns; None if that is `share`, its share of the GPU's time."""
    servers: PositiveCount | None = None
    """The servers that must run behind the address of `api`, if they are paid by the hour."""
    target_utilization: Fraction | None = None
    """The utilization that its replicas are sized for; None if that is the workload's."""
    compiled: tuple[Name, ...] = ()
    """The models that its replicas compile, because that was measured to be faster on their GPU."""

    @property
    def reserved_share(self) -> float:
        """The part of a GPU, or the vCPUs, that each replica requests from Ray."""
        return self.memory_share or self.share

    @property
    def members(self) -> tuple[str, ...]:
        """The models in each replica."""
        return tuple(model.member for model in self.shared) if self.shared else (self.member,)

    @property
    def label(self) -> str:
        """The name of a replica's models, such as ``large`` or ``first+second``."""
        if not self.shared:
            return self.member

        label = "+".join(self.members)
        if len(label) > _MAX_LABEL_CHARS:
            return f"{self.member[: _MAX_LABEL_CHARS - 5]}+{len(self.shared) - 1}-more"
        return label

    def of_one(self, member: str) -> Placement:
        """Return the placement as one of its models is loaded in it.

        Args:
            member: The model's name.
        """
        return self.model_copy(update={"member": member, "shared": ()})

    def cost_shares(self, measured: Sequence[float] | None = None) -> dict[str, float]:
        """Return the names under which calls are billed, with their shares: any preprocessing, and each model.

        Args:
            measured: The shares of `members` in one call. The default is the predicted ones.
        """
        if not self.shared:
            return {self.member: 1.0}

        planned = [model.busy_share for model in self.shared]
        shares = planned if measured is None else measured
        if math.isclose(sum(planned), 1):  # without preprocessing, the models divide the replica's overhead
            shares = [share / sum(shares) for share in shares] if any(shares) else planned
            return dict(zip(self.members, shares, strict=True))

        preprocessing = {f"preprocessing/{self.label}": max(0.0, 1 - sum(shares))}
        return preprocessing | dict(zip(self.members, shares, strict=True))

    @property
    def device_share(self) -> float:
        """The node's devices that a replica takes. Those of a GPU node are its GPUs."""
        return 0.0 if self.on_vcpus else self.share

    @property
    def calls_deployment(self) -> bool:
        """Whether the member is a user's Ray Serve deployment. `servers` is then the number of its replicas."""
        return self.api == deployment_api(self.member)

    @property
    def calls_api(self) -> bool:
        """Whether the member is a hosted model that gets each item as a request of its own."""
        return self.api is not None and not self.calls_deployment

    @property
    def billed_share(self) -> float:
        """The node's devices whose price a replica pays."""
        return self.device_share if self.price_factor is None else self.share * self.price_factor

    @property
    def full_s(self) -> float:
        """Seconds of one replica for a full batch, from the mean time per item where nothing better is known."""
        return self.batch_size * self.expected_busy_s if self.full_batch_s is None else self.full_batch_s

    def batch_s(self, items: float) -> float:
        """Predicted seconds of one replica for a batch of `items`: interpolated between the expected and the full batch; smaller
        batches take as long as the expected one."""
        expected_s = self.expected_batch * self.expected_busy_s
        more = max(0.0, items - self.expected_batch) / max(1.0, self.batch_size - self.expected_batch)
        return expected_s + more * max(0.0, self.full_s - expected_s)

    def work_s(self, work: float) -> float:
        """Return `batch_s` for a batch with the work of so many mean items, which may exceed that of a full one."""
        return self.batch_s(work) if work <= self.batch_size else self.full_s * work / self.batch_size

    @property
    def deployment(self) -> str:
        """Name of the Serve deployment."""
        return f"{self.label}@{self.node_type}"


class RouterPlacement(ExtendedModel):
    """The routers of a plan."""

    added: ClassVar[tuple[str, ...]] = ("utilisation", "proxy_cores", "capacity_per_s", "vcpus", "per_node")
    node_type: Name
    replicas: PositiveCount = 1
    utilisation: NotNegative | None = None
    """Predicted busy share of each router's one core; None if it was not recorded."""
    proxy_cores: NotNegative | None = None
    """Cores that the proxies before the routers keep busy, all together."""
    capacity_per_s: Positive | None = None
    """Queries per second at which all routers are busy all the time."""
    vcpus: Positive | None = None
    """The vCPUs that each router takes on a node that models may use too; None if it has its node to itself."""
    per_node: PositiveCount = 1
    """The most routers on one node."""

    @property
    def nodes(self) -> int:
        """The fewest nodes that hold the routers."""
        return math.ceil(self.replicas / self.per_node)

    @property
    def shares_node(self) -> bool:
        """Whether models may run on the routers' nodes."""
        return self.vcpus is not None

    @property
    def in_words(self) -> str:
        """The place of one router, such as ``1 vCPU of a shared g4dn.xlarge``."""
        if self.vcpus is None:
            return f"a dedicated {self.node_type}"
        return f"{self.vcpus:g} vCPU{'s' if self.vcpus > 1 else ''} of a shared {self.node_type}"

    def node_share(self, offer: Offer) -> float:
        """Return the fraction of its node's price that is billed to a router instead of to the node's devices.

        The price of a GPU node is divided among its models, so a router on the spare vCPUs adds no cost.

        Args:
            offer: The routers' instance type.
        """
        if self.vcpus is None:
            return 1.0
        if offer.accelerators_per_node:
            return 0.0
        return min(1.0, self.vcpus / offer.devices_per_node)


class PlannedNodes(FrozenModel):
    """Nodes of one type that the plan rents, with the price and where it came from."""

    node_type: Name
    count: PositiveCount
    usd_per_hour: NotNegative
    """The price of one node."""
    market: str
    source: str
    date: Day

    @classmethod
    def of(cls, offer: Offer, count: int = 1) -> Self:
        """Return a number of nodes at an offer's price."""
        return cls(count=count, **offer.model_dump(include=set(cls.model_fields)))


class Standby(FrozenModel):
    """A model's fallback on another instance type, which an autoscaled service deploys with zero replicas.

    Attributes:
        placement: The deployment.
        offer: Its instance type.
        nodes: The nodes with which it serves the model's peak load.
        profile_origin: The origin of its timings.
    """

    placement: Placement
    offer: Offer
    nodes: PositiveCount
    profile_origin: str


class CostLine(ExtendedModel):
    """quantity x unit_price_usd = usd. Lines of one cost basis add up to the bill."""

    added = ("idle_node_type",)

    name: str
    quantity: float
    unit: str
    unit_price_usd: float
    usd: float
    idle_node_type: str | None = None
    """The instance type, if the line is for paid nodes that the plan does not use."""


class PredictedCost(FrozenModel):
    """Dollars at the planned load on both cost bases."""

    usd_per_hour_usage: NotNegative
    """Busy time only: the machine time that queries use."""
    usd_per_hour_allocation: NotNegative
    """The price of everything rented, busy or idle."""
    usd_per_1k_usage: NotNegative
    usd_per_1k_allocation: NotNegative
    usd_per_1k_correct_usage: NotNegative
    usd_per_1k_correct_allocation: NotNegative

    @classmethod
    def of(cls, usage_usd_per_hour: float, allocation_usd_per_hour: float, rate_per_s: float, accuracy: float) -> Self:
        """Both bases from dollars per hour, the rate in queries per second and the accuracy (above 0)."""
        per_1k = 1000 / (3600 * rate_per_s)
        return cls(
            usd_per_hour_usage=usage_usd_per_hour,
            usd_per_hour_allocation=allocation_usd_per_hour,
            usd_per_1k_usage=usage_usd_per_hour * per_1k,
            usd_per_1k_allocation=allocation_usd_per_hour * per_1k,
            usd_per_1k_correct_usage=usage_usd_per_hour * per_1k / accuracy,
            usd_per_1k_correct_allocation=allocation_usd_per_hour * per_1k / accuracy,
        )


class Baseline(ExtendedModel):
    """A single model that keeps the same promises, on its best node type."""

    added: ClassVar[tuple[str, ...]] = (
        "fees_usd_per_hour",
        "mistakes_usd",
        "is_uncertified",
        "engine",
        "measured_on",
        "servers",
        "rents",
    )
    member: Name
    node_type: Name
    nodes: PositiveCount
    accuracy: Fraction
    cost: PredictedCost
    fees_usd_per_hour: NotNegative = 0.0
    """Part of the cost that is paid by the call, at the planned load: tokens of a hosted model, bytes on links."""
    mistakes_usd: NotNegative | None = None
    """The price of its mistakes, per query, which the cost does not include; None where mistakes have no price."""
    is_uncertified: bool = False
    """True where the model was accurate enough on the sample, but is known to have no certificate."""
    note: str = ""
    engine: str = ""
    """The precision or the engine that it is priced in, if coe serves the same model in a faster one; otherwise empty."""
    measured_on: str = ""
    """In a report, the device on which the service measured the speed that it is priced with; otherwise empty."""
    servers: PositiveCount | None = None
    """The servers that it needs, if the model runs on servers that `coe` does not start."""
    rents: RentSteps = ()
    """The rent of its fixed fleet by load, at the planned speed; empty if only `Plan.loads` has it."""

    @property
    def in_words(self) -> str:
        """``large alone``, ``large alone in torch``, or ``small alone (uncertified)``."""
        return alone_in_words(self.member, self.is_uncertified, self.engine)


def alone_in_words(model: str, is_uncertified: bool, engine: str = "") -> str:
    """The name of a single model that dollars are compared with."""
    return f"{model} alone{f' in {engine}' if engine else ''}{' (uncertified)' if is_uncertified else ''}"


class SavingStep(FrozenModel):
    """One change on the way from the baseline to the plan, and the cost on a fixed fleet after it.

    Attributes:
        source: The kind of change.
        change: What is served after it, in words.
        models: The models that are served after it.
        usd_per_hour: The rent, fees and misclassification cost at the planned load.
        variable_usd_per_hour: The part of it that is paid per query: fees and misclassifications.
    """

    source: Literal["engine", "precision", "cascade", "placement"]
    change: str
    models: tuple[Name, ...]
    usd_per_hour: NotNegative
    variable_usd_per_hour: NotNegative = 0.0


class Sensitivity(FrozenModel):
    """The bill with one promise changed."""

    promise: str
    change: str
    """In words: ``10 ms more``, ``one more l4-node``."""
    usd_per_hour: NotNegative
    """An upper bound on the cost of the same cascade after the change."""


class LoadPoint(ExtendedModel):
    """Upper bounds on the cost of the cascade and of the baseline at another load; None if no plan was found."""

    added: ClassVar[tuple[str, ...]] = ("is_single_exact",)
    rate_per_s: Positive
    cascade_usd_per_hour: NotNegative | None = None
    single_usd_per_hour: NotNegative | None = None
    is_single_exact: bool = False
    """Whether the baseline's cost is that of its cheapest plan."""


class Tried(ExtendedModel):
    """A model or cascade that was tried, with its accuracy and usage dollars on the rows of the search."""

    added: ClassVar[tuple[str, ...]] = ("is_certified",)
    name: str
    accuracy: Fraction
    usd_per_1k: NotNegative
    is_single: bool = False
    is_chosen: bool = False
    is_certified: bool | None = None
    """None if it was not recorded."""


class SolverReport(ExtendedModel):
    """The optimiser's status, and its bound on how much cheaper a plan could be.

    Both concern the invoice. The plan's own disks and addresses are subtracted from both amounts, so the first is its
    rent and fees, and their difference is the most that another plan could save.
    """

    added: ClassVar[tuple[str, ...]] = ("is_only_feasible", "lacks_margin", "extra_routers_saving")
    status: Literal["proved", "gap"]
    usd_per_hour: NotNegative
    bound_usd_per_hour: NotNegative
    candidates: PositiveCount
    message: str = ""
    is_only_feasible: bool = False
    """Whether the plan is a single model because no other candidate has a placement at any price."""
    lacks_margin: bool = False
    """Whether the plan meets its SLO only without the margin for noise in the measured times."""
    extra_routers_saving: Fraction | None = None
    """The part of the peak's cost that routers on several nodes would save, if any."""


class PlanCosts(FrozenModel):
    """The fields of a `Plan` from which its cost and its saving at any load are computed."""

    stats: CascadeStats
    cost: PredictedCost
    allocation_lines: tuple[CostLine, ...]
    baseline: Baseline | None = None
    month: Month | None = None
    loads: tuple[LoadPoint, ...]


class PlanFields(ExtendedModel, FileWithOffers):
    """The fields of a `Plan`, which documents them."""

    added: ClassVar[tuple[str, ...]] = (
        "scales",
        "tried",
        "cheapest_single",
        "saving_steps",
        "month",
        "backlog_s",
        "standbys",
        "audit_tier_usd_per_month",
        "after_shadow",
        "batch_curves",
        "observations",
        "outages",
        "answer_profile",
        "one_threshold_usd_per_month",
        "tenancy",
    )
    kind: Literal["plan"] = "plan"
    version: Literal[1, 2] = 1
    name: Name
    cascade: Cascade
    workload: Workload
    stats: CascadeStats
    scales: tuple[ProbabilityScale, ...] = ()
    pool: Pool
    placements: Annotated[tuple[Placement, ...], Field(min_length=1)]
    standbys: tuple[Standby, ...] = ()
    outages: tuple[VoterOutage, ...] = ()
    router: RouterPlacement
    nodes: Annotated[tuple[PlannedNodes, ...], Field(min_length=1)]
    offers: tuple[Offer, ...]
    apis: tuple[ApiPrice, ...] = ()
    latency_bound_s: Positive
    tier_latency_s: tuple[Positive, ...]
    backlog_s: tuple[NotNegative, ...] = ()
    cost: PredictedCost
    usage_lines: tuple[CostLine, ...]
    allocation_lines: tuple[CostLine, ...]
    solver: SolverReport
    baseline: Baseline | None = None
    unproven: Baseline | None = None
    cheapest_single: Baseline | None = None
    saving_steps: tuple[SavingStep, ...] = ()
    month: Month | None = None
    audit_tier_usd_per_month: NotNegative = 0.0
    one_threshold_usd_per_month: NotNegative | None = None
    tenancy: Tenancy | None = None
    after_shadow: PlanCosts | None = None
    python_path: str = ""
    rejected: tuple[str, ...] = ()
    sensitivities: tuple[Sensitivity, ...] = ()
    loads: tuple[LoadPoint, ...] = ()
    tried: tuple[Tried, ...] = ()
    profile_origins: dict[str, str] = Field(default_factory=dict)
    batch_curves: tuple[BatchCurve, ...] = ()
    observations: Observations | None = None
    answer_profile: AnswerProfile | None = None
    simulated: str | None = None
    inputs: dict[str, str]

    def _has_newer_fields(self) -> bool:
        has_targets = any(placement.target_utilization for placement in self.all_placements)
        has_remarks = any(getattr(self.solver, key) for key in SolverReport.added)
        return has_targets or has_remarks or super()._has_newer_fields()

    @property
    def all_placements(self) -> tuple[Placement, ...]:
        """The planned placements, followed by those of the standbys."""
        return (*self.placements, *(standby.placement for standby in self.standbys))

    @property
    def standby_offers(self) -> tuple[Offer, ...]:
        """The instance types that only standbys use."""
        planned = {offer.node_type for offer in self.offers}
        offers = {standby.offer.node_type: standby.offer for standby in self.standbys}
        return tuple(offer for node_type, offer in offers.items() if node_type not in planned)

    @property
    def rentable_nodes(self) -> tuple[PlannedNodes, ...]:
        """The planned nodes, followed by an entry with a count of 0 for each of `standby_offers`."""
        shared_fields = set(PlannedNodes.model_fields) - {"count"}
        prices = (offer.model_dump(include=shared_fields) for offer in self.standby_offers)
        return (*self.nodes, *(PlannedNodes.model_construct(count=0, **price) for price in prices))

    def offer(self, node_type: str) -> Offer:
        """Return the offer for one of the plan's instance types.

        Args:
            node_type: The instance type.

        Raises:
            InvalidInput: The plan has no such offer.
        """
        return Prices(offers=(*self.offers, *self.standby_offers)).offer(node_type)

    def device(self, placement: Placement) -> Offer:
        """Return the hardware that runs a placement: its instance type, or only the CPU side of it.

        Args:
            placement: One of `placements`.
        """
        offer = self.offer(placement.node_type)
        return offer.cpu_side if placement.on_vcpus else offer

    def api(self, model: str) -> ApiPrice:
        """Return the price of one of the plan's hosted models.

        Args:
            model: The hosted model's name.

        Raises:
            InvalidInput: The plan has no price for it.
        """
        return Prices(offers=self.offers, apis=self.apis).api(model)

    def link(self, placement: Placement) -> Link | None:
        """Return the network link that a placement's calls cross, or None if it runs at the ingress site.

        Args:
            placement: One of `placements`.
        """
        sites = self.workload.sites
        return None if sites is None or placement.api else sites.link(self.offer(placement.node_type).site)

    @property
    def lead_members(self) -> tuple[str, ...]:
        """The models that routers call, in the cascade's order. Of those that share replicas, that is the first."""
        followers = {member for placement in self.placements for member in placement.members[1:]}
        return tuple(member for member in self.cascade.members if member not in followers)

    @property
    def mean_rate_per_s(self) -> float:
        """The mean of the load that the plan is made for."""
        return self.workload.rate_per_s if self.month is None else self.month.mean_per_s

    @property
    def short_fingerprint(self) -> str:
        """The start of the fingerprint, which replies give as the deployed version."""
        return self.fingerprint()[:12]

    @property
    def slow_tiers(self) -> dict[int, float]:
        """The cumulative latency, by tier index, of tiers that exceed the SLO but are reached too rarely to violate it."""
        until_s = enumerate(itertools.accumulate(self.tier_latency_s))
        return {tier: seconds for tier, seconds in until_s if seconds > self.workload.latency_s}

    @property
    def round_trip_s(self) -> dict[str, float]:
        """The network round-trip time of each deployment whose calls cross a link."""
        crossing = ((p.deployment, self.link(p)) for p in self.placements)
        return {deployment: link.round_trip_s for deployment, link in crossing if link is not None}
