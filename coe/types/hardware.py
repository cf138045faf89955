"""Machines and prices: timings of members on accelerators, offers, price lists, fleets."""

from __future__ import annotations

import math
from collections.abc import Iterable
from datetime import date
from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, field_serializer, field_validator, model_validator

from coe.errors import InvalidInput, Problem
from coe.types.base import (
    Count,
    Day,
    ExtendedModel,
    FrozenModel,
    Name,
    NotNegative,
    Positive,
    PositiveCount,
    refuse_repeats,
)
from coe.types.billing import LIST_USD_PER_HOUR, PER_NODE
from coe.types.sizes import WorkBySize
from coe.types.variants import Engine, Precision

TimingOrigin = Literal["measured", "interpolated", "extrapolated", "estimated", "given"]

OWN_PRICE = "your own price"
"""The source of a machine's price that the user gave without a date, or the end of that source."""
OWN_API_PRICE = "coe.yaml"
"""The source of a hosted model's price that the user gave."""

ALWAYS_PAID = ("owned", "reserved")
"""The markets whose planned nodes are never released, because that would save nothing."""


class BatchTiming(ExtendedModel):
    """The time of one batch on one whole accelerator, without queueing and without the network."""

    added: ClassVar[tuple[str, ...]] = ("origin", "host_s", "memory_gib")
    batch_size: PositiveCount
    latency_p50_s: Positive
    latency_p99_s: Positive
    runs: Count = 0
    """The number of timed runs behind it; 0 where the source does not say."""
    origin: TimingOrigin | None = None
    """How this time was obtained; None where only its profile says so (see `Profile.origin_at`)."""
    host_s: NotNegative = 0.0
    """The part of the median that one vCPU spends beside a GPU: decoding, tokenizing, copying."""
    memory_gib: NotNegative | None = None
    """GPU memory with the activations of this batch; None where only the profile's is known."""

    @model_validator(mode="after")
    def _p99_not_below_p50(self) -> Self:
        if self.latency_p99_s < self.latency_p50_s:
            raise ValueError(f"latency_p99_s {self.latency_p99_s} is below latency_p50_s {self.latency_p50_s}")
        return self


class TokenRate(FrozenModel):
    """The requests of one size that one whole accelerator carries, batching continuously."""

    prompt_tokens: PositiveCount
    completion_tokens: PositiveCount
    """The longest prompt and completion of these requests."""
    requests_per_s: Positive
    """The highest rate at which a request takes no longer than `latency_p99_s`."""
    latency_p99_s: Positive


class FusedTiming(FrozenModel):
    """The measured time of several models in one replica on a GPU, where they run side by side.

    Attributes:
        codes: The `Profile.code` of each model. The timing lapses with any of them.
        factors: By batch size, the replica's time as a multiple of the sum of the models' times alone.
        source: Where it was measured.
        latency_margin: See `Profile.latency_margin`; None if the timing counts as exact.
    """

    codes: dict[Name, str]
    factors: Annotated[dict[PositiveCount, Positive], Field(min_length=1)]
    source: str
    latency_margin: Annotated[float, Field(ge=1)] | None = None


class Profile(ExtendedModel):
    """One member on one accelerator. `accelerator` is ``API`` for a hosted model: the timings are then those of requests in
    flight at once."""

    added: ClassVar[tuple[str, ...]] = (
        "row_length",
        "row_core_s",
        "precision",
        "engine",
        "decodes_in_threads",
        "call_s",
        "timed_on",
        "thread_speedups",
        "step_s",
        "by_size",
        "devices",
        "noise_factor",
        "is_fusable",
        "fused",
    )
    member: Name
    accelerator: Name
    timings: Annotated[tuple[BatchTiming, ...], Field(min_length=1)]
    token_rates: tuple[TokenRate, ...] = ()
    """For a language model: its throughput by the lengths of prompt and completion; `timings` are then those of one mix."""
    memory_gib: NotNegative
    load_s: NotNegative = 0.0
    hop_p99_s: NotNegative = 0.0
    """The overhead of a call on top of the service time: serialisation, scheduling, network."""
    call_s: NotNegative = 0.0
    """The time for which each call occupies a replica besides the model's: to receive the batch and send the reply."""
    origin: Literal["measured", "imported", "estimated"]
    timed_on: Literal["local_core", "simulated_node"] | None = None
    """Where a measurement was taken, unless on the real node or API."""
    error_factor: Annotated[float, Field(ge=1)] | None = None
    """For an estimate: nine of ten predictions for devices left out of the fit were within this factor; else None."""
    source: str
    """Device, driver and library versions, or the document that it was imported from."""
    date: Day
    code: str = ""
    """Fingerprint of the member's code and weights when it was measured; empty where it was not measured here."""
    row_length: NotNegative | None = None
    row_core_s: NotNegative | None = None
    """Of the rows that it was measured on: their mean length, and the member's seconds for one of them on the planning machine.
    A project keeps the measurement for other rows while these stay alike."""
    precision: Precision | Literal["int8"] | None = None
    engine: Engine | None = None
    """Of a profile that counts only for a model that runs so; None where its source does not say. If a measurement
    has found `compile` faster, plans compile the model."""
    decodes_in_threads: bool = False
    """True where a replica divides `host_s` among its vCPUs."""
    thread_speedups: dict[PositiveCount, Positive] | None = None
    """For a CPU: the measured speedup over one thread, by number of threads. None if the model uses one thread."""
    step_s: dict[str, NotNegative] | None = None
    """The seconds per item, within `timings`, of each preprocessing step that other models could share, by its key."""
    by_size: WorkBySize | None = None
    """How an item's time depends on its size. `timings` hold for the mean item of the data."""
    devices: Positive | None = None
    """For a language-model server: the GPUs of each replica, or its least vCPUs. None if the planner chooses. As for
    any share of GPUs, a replica takes `timings` divided by it."""
    noise_factor: Annotated[float, Field(ge=1)] | None = None
    """For an estimate that a service has corrected: the further slowdown that would pass for noise."""
    is_fusable: bool = False
    """Whether the model may share a replica on this GPU with any other such model, without a step in common."""
    fused: tuple[FusedTiming, ...] = ()
    """The timings of the groups that it was measured in. Each of their models has a copy."""

    @property
    def latency_margin(self) -> float:
        """The slowdown with which a plan must still meet its latency SLO."""
        return self.error_factor or self.noise_factor or 1.0

    @property
    def is_timed_locally(self) -> bool:
        """Whether a core of the planning machine was timed."""
        return self.timed_on == "local_core"

    @model_validator(mode="after")
    def _timings_make_sense(self) -> Self:
        sizes = [t.batch_size for t in self.timings]
        if sizes != sorted(set(sizes)):
            raise ValueError(f"timings must have increasing batch sizes, got {sizes}")
        refuse_repeats(
            [f"{r.prompt_tokens}+{r.completion_tokens} tokens" for r in self.token_rates],
            "token_rates",
            "keep one rate per length",
        )
        return self

    def origin_at(self, batch: float) -> TimingOrigin:
        """The origin of the timing for this batch size. Below the smallest listed size, the time of that one is taken."""
        if self.origin == "estimated":
            return "estimated"
        batch = max(batch, self.timings[0].batch_size)
        listed = next((t for t in self.timings if t.batch_size == batch), None)
        if listed is None:
            return "interpolated"
        return listed.origin or ("given" if self.origin == "imported" else "measured")

    def provenance_at(self, batch: float) -> str:
        """`origin_at` with the error of an estimate, the source and the date of a measurement, in one line."""
        origin: str = self.origin_at(batch)
        if origin == "interpolated":
            sizes = [t.batch_size for t in self.timings if t.origin != "interpolated"]
            below, above = [n for n in sizes if n < batch], [n for n in sizes if n > batch]
            known = self.origin_at(above[0])
            origin = f"interpolated between {known} batches of {below[-1]} and {above[0]}" if below else known
        error = f" within a factor of {self.error_factor:g}" if self.error_factor else ""

        # The date of a derived profile is the day of planning, which must not change a plan.
        is_derived = self.origin == "estimated" or self.is_timed_locally or not is_dated(self.source)
        return f"{origin}{error}, {self.source}" + ("" if is_derived else f" ({self.date})")


class Profiles(FrozenModel):
    """Latency and memory profiles of models on accelerators.

    Attributes:
        profiles: One measured, imported or estimated profile per model and accelerator.

    >>> profile = coe.open(".").profiles().profiles[0]
    >>> profile.member, profile.origin
    ('first', 'estimated')
    """

    kind: Literal["profiles"] = "profiles"
    version: Literal[1] = 1
    profiles: Annotated[tuple[Profile, ...], Field(min_length=1)]

    @model_validator(mode="after")
    def _one_each(self) -> Self:
        pairs = [f"{p.member} on {p.accelerator}" for p in self.profiles]
        refuse_repeats(pairs, "profiles", "keep one profile per model and accelerator")
        return self

    def find(self, member: str, accelerator: str) -> Profile | None:
        """Look up a profile.

        Args:
            member: The model's name.
            accelerator: The accelerator's name, such as ``T4``.

        Returns:
            The profile, or None if there is none.
        """
        for profile in self.profiles:
            if profile.member == member and profile.accelerator == accelerator:
                return profile
        return None

    def __repr__(self) -> str:
        models = ", ".join(dict.fromkeys(profile.member for profile in self.profiles))
        return f"<{len(self.profiles)} profiles of {models}>"


class FamilyQuota(FrozenModel):
    """A limit on the vCPUs or GPUs of several instance types together, in each region; see `coe.types.quotas`."""

    family: str
    """Its key under `quotas`, such as ``aws/g*``."""
    limit: Count
    unit: Literal["vCPUs", "GPUs"]

    def taken_by(self, offer: Offer) -> float:
        """Return the part of the limit that one node takes."""
        return offer.vcpus if self.unit == "vCPUs" else offer.accelerators_per_node

    def __str__(self) -> str:
        return f"{self.limit} {self.unit} for {self.family}"


class Pod(FrozenModel):
    """The place of a node that declares only a part of its machine; see `coe.cost.pods`."""

    machine: Name
    """The `node_type` of the whole machine."""
    machine_gpus: Count
    machine_vcpus: PositiveCount
    cpus: Count
    """The CPUs that the node declares. Unlike `Offer.vcpus`, they can be 0."""
    share: Annotated[float, Field(gt=0, le=1)]
    """Its share of the machine's price."""


class Offer(ExtendedModel):
    """One kind of node that can be rented or is owned, and its price. CPU-only nodes have no accelerators."""

    added: ClassVar[tuple[str, ...]] = (
        "for_routers",
        "part_of",
        "is_priced_by_analogy",
        "network_gbit_per_s",
        "paid",
        "family_quotas",
        "own_charges_usd_per_hour",
        "pod",
    )
    node_type: Name
    accelerator: Name
    """The name that profiles use: ``T4``, ``A100-80GB``; for a CPU-only node a name of its CPU, ``CPU-m6i``."""
    accelerators_per_node: Count = 1
    accelerator_memory_gib: NotNegative = 0.0
    """Memory of one accelerator; unused for a CPU-only node, whose memory is shared by its vCPUs."""
    vcpus: Positive = 1.0
    memory_gib: Positive
    network_gbit_per_s: Positive | None = None
    """Sustained bandwidth in each direction. Built in for AWS, estimated for Google Cloud, and otherwise unknown."""
    usd_per_hour: NotNegative
    market: Literal["on_demand", "spot", "reserved", "owned", "serverless", "simulated"] = "on_demand"
    """``serverless`` is billed by the second of use, at `usd_per_hour` / 3600. ``simulated`` machines do not exist: this machine
    stands in for them, and their dollars are an example, not a bill."""
    region: str = ""
    site: str = ""
    """The site of the workload (``edge``, ``cloud``) where the node is; empty for the one where queries arrive."""
    quota: Count | None = None
    """At most this many nodes; None where there is no limit."""
    family_quotas: tuple[FamilyQuota, ...] = ()
    """The limits that it shares with other instance types."""
    own_charges_usd_per_hour: NotNegative | None = None
    """The price of its disk and address, if that is not the list price. Read it through `charges_usd_per_hour`."""
    paid: bool | None = None
    """Whether all nodes of the quota are on the invoice, used or not. `coe.cost.paid_capacity` has a project's default."""
    for_routers: bool = False
    """True: routers run there, and no models."""
    part_of: Name | None = None
    """The machine that this node is a part of; None if the node is a whole machine.

    A Ray node has one GPU type, so a machine with several types runs one node for each. The parts divide the machine's
    vCPUs, memory and price, and a plan that uses one part pays for all of them.
    """
    pod: Pod | None = None
    """Set if the hardware and the price are those of a running node that is smaller than its machine."""
    provider: str | None = None
    """The company that rents it out; None where the list does not say."""
    instance_type: str | None = None
    """The provider's own name for the machine, where `node_type` had to add a region or market."""
    is_priced_by_analogy: bool = False
    """Whether the price is that of a similar instance type. For a plan, ask `migrations.plans.has_estimated_price`."""
    source: str
    date: Day

    @model_validator(mode="after")
    def _paid_nodes_are_counted(self) -> Self:
        if self.paid and self.quota is None:
            raise ValueError("`paid: true` needs the number of nodes that you pay for; add it, as in `quota: 1`")
        if self.paid and self.market not in ALWAYS_PAID:
            raise ValueError(f"`paid: true` is for reserved or owned nodes, got {self.market}; add `market: reserved`")
        return self

    @property
    def machine_type(self) -> str:
        """The name of its entry in `machines`, which is also the value of its nodes' label."""
        return self.node_type if self.pod is None else self.pod.machine

    @property
    def machine_share(self) -> float:
        """The share of that entry's price that one node pays."""
        return 1.0 if self.pod is None else self.pod.share

    @property
    def declared_cpus(self) -> int:
        """The CPUs that one node declares to Ray."""
        return max(1, int(self.vcpus)) if self.pod is None else self.pod.cpus

    @property
    def marginal_usd_per_hour(self) -> float:
        """The amount that using one more node adds to the rent."""
        return 0.0 if self.paid else self.usd_per_hour

    @property
    def is_in_cloud(self) -> bool:
        """Whether a provider bills the node."""
        return bool(self.provider) and self.market not in ("owned", "simulated")

    @property
    def list_charges_usd_per_hour(self) -> float:
        """The list price of its disk and address; 0 if the provider's is unknown."""
        listed = LIST_USD_PER_HOUR.get((self.provider or "").lower(), {}) if self.is_in_cloud else {}
        return self.machine_share * sum(listed.get(kind, 0.0) for kind in PER_NODE)

    @property
    def charges_usd_per_hour(self) -> float:
        """The amount that one more node adds for its disk and address. A paid node counts as running in any case."""
        if self.paid:
            return 0.0
        return (
            self.list_charges_usd_per_hour if self.own_charges_usd_per_hour is None else self.own_charges_usd_per_hour
        )

    @property
    def invoice_usd_per_hour(self) -> float:
        """The amount that using one more node adds to the invoice: its rent, disk and address."""
        return self.marginal_usd_per_hour + self.charges_usd_per_hour

    @property
    def max_nodes(self) -> int | None:
        """The most nodes that all its quotas allow if no other type runs; None if it has no quota."""
        limits = [int(quota.limit / taken) for quota in self.family_quotas if (taken := quota.taken_by(self))]
        return min(limits if self.quota is None else [*limits, self.quota], default=None)

    @property
    def devices_per_node(self) -> int:
        """The devices that members run on: accelerators, or the vCPUs of a CPU-only node, since a member has one thread."""
        return self.accelerators_per_node or max(1, int(self.vcpus))

    @property
    def cpu_side(self) -> Offer:
        """The node's vCPUs and memory as a CPU node. That of a GPU node has no price; see `Placement.price_factor`."""
        if not self.accelerators_per_node:
            return self

        cpu = {"accelerator": f"CPU-{self.part_of or self.machine_type}", "usd_per_hour": 0.0}
        return self.model_copy(update={**cpu, "accelerators_per_node": 0, "accelerator_memory_gib": 0.0})

    @property
    def device_memory_gib(self) -> float:
        """Memory of one device."""
        return self.accelerator_memory_gib if self.accelerators_per_node else self.memory_gib / self.devices_per_node


class FileWithOffers(FrozenModel):
    """A file that is written as version 2 if it has fields that version 1 lacks, such as pods.

    Other files keep version 1, and with it their fingerprints. The version in memory is always 1.
    """

    @field_validator("version", check_fields=False)
    @classmethod
    def _read_version(cls, _version: int) -> int:
        return 1

    @field_serializer("version", check_fields=False)
    def _written_version(self, _version: int) -> Literal[1, 2]:
        return 2 if self._has_newer_fields() else 1

    def _has_newer_fields(self) -> bool:
        has_pods = any(offer.pod for offer in getattr(self, "offers", ()))
        has_scaling = any(api.servers and api.servers.scaling for api in getattr(self, "apis", ()))
        has_rents = bool((baseline := getattr(self, "baseline", None)) and baseline.rents)
        return has_pods or has_scaling or has_rents


class PerToken(FrozenModel):
    """Prices of tokens.

    A price that is not given is that of any other prompt token (cached, cache_written) or completion token (reasoning). Providers
    differ on tokens that are read from a cache or written to it, so the gateway then takes the price of such a call as unknown.
    """

    usd_per_million_prompt_tokens: NotNegative = 0.0
    usd_per_million_completion_tokens: NotNegative = 0.0
    usd_per_million_cached_tokens: NotNegative | None = None
    usd_per_million_cache_written_tokens: NotNegative | None = None
    usd_per_million_reasoning_tokens: NotNegative | None = None


class LongPromptPrice(PerToken):
    """The prices of all tokens of a call whose prompt is above a length."""

    above_prompt_tokens: PositiveCount
    usd_per_million_prompt_tokens: NotNegative
    usd_per_million_completion_tokens: NotNegative


class ServiceTierPrice(PerToken):
    """The prices of all tokens of a call in a service tier, such as ``flex``, whose prompt is above a length."""

    tier: str
    above_prompt_tokens: Annotated[int, Field(ge=0)] = 0
    usd_per_million_prompt_tokens: NotNegative
    usd_per_million_completion_tokens: NotNegative


class TokenPrice(PerToken, ExtendedModel):
    """The price of a hosted model's calls: by the token, by the call, or both."""

    added: ClassVar[tuple[str, ...]] = ("usd_for_long_prompts", "usd_for_service_tiers")
    usd_per_call: NotNegative = 0.0
    usd_for_long_prompts: tuple[LongPromptPrice, ...] = ()
    """By rising length, for models that cost more for long prompts:
    [{above_prompt_tokens: 200000, usd_per_million_prompt_tokens: 2.5, usd_per_million_completion_tokens: 15}]."""
    usd_for_service_tiers: tuple[ServiceTierPrice, ...] = ()
    """[{tier: flex, usd_per_million_prompt_tokens: 1.25, usd_per_million_completion_tokens: 7.5}]. The gateway's calls in any
    other tier than these and the standard one have an unknown price."""

    @model_validator(mode="after")
    def _lengths_rise(self) -> Self:
        lengths = [tier.above_prompt_tokens for tier in self.usd_for_long_prompts]
        if lengths != sorted(set(lengths)):
            raise ValueError(f"usd_for_long_prompts must have increasing above_prompt_tokens, got {lengths}")
        return self

    @property
    def is_by_token(self) -> bool:
        """True where a call's price depends on its tokens."""
        return bool(self.usd_per_million_prompt_tokens or self.usd_per_million_completion_tokens)

    @property
    def is_free(self) -> bool:
        """True for a server of one's own, whose machine is paid for separately."""
        return not self.is_by_token and not self.usd_per_call


class _HostedModel(FrozenModel):
    model: Annotated[str, Field(min_length=1, max_length=200)]
    provider: str


class ServerScaling(FrozenModel):
    """The part of an application's `autoscaling_config` that its price depends on, with Ray Serve's defaults."""

    min_replicas: Count = 1
    max_replicas: PositiveCount = 1
    upscale_delay_s: NotNegative = 30.0
    downscale_delay_s: NotNegative = 600.0


class RunningServers(ExtendedModel):
    """The price and the capacity of each server behind an address, if its owner pays by the hour."""

    added: ClassVar[tuple[str, ...]] = ("scaling",)
    usd_per_hour: Positive
    rate_per_s: Positive
    """The load that one server carries within the latency SLO."""
    scaling: ServerScaling | Literal["fixed"] | None = None
    """How the replicas of a Ray Serve application scale; None if that is unknown."""

    @property
    def usd_per_call(self) -> float:
        """The price of a call to a server at that load."""
        return self.usd_per_hour / (3600 * self.rate_per_s)

    def count_for(self, rate_per_s: float) -> int:
        """Return the number of servers that a load needs. One runs at any load, or else `min_replicas`."""
        minimum = self.scaling.min_replicas if isinstance(self.scaling, ServerScaling) else 1
        return max(1, minimum, math.ceil(rate_per_s / self.rate_per_s - 1e-9))


class ApiPrice(TokenPrice, _HostedModel):  # in this order a file names the model before its price
    """The price of one hosted model in a price list."""

    added: ClassVar[tuple[str, ...]] = (*TokenPrice.added, "ends", "servers")
    servers: RunningServers | None = None
    """Set if whole servers are paid for. `usd_per_call` is then a call's share of their rent."""
    ends: Day | None = None
    """The day on which the provider switches the model off, where it has announced one."""
    source: str
    date: Day


class Prices(FileWithOffers):
    """A dated price list of instance types, hosted models, or both.

    Attributes:
        currency: Always ``USD``.
        offers: The instance types with their hourly prices.
        apis: The prices of hosted models.

    >>> coe.machines(["aws/c7i.xlarge"]).offer("c7i.xlarge").vcpus
    4.0
    """

    kind: Literal["prices"] = "prices"
    version: Literal[1, 2] = 1
    currency: Literal["USD"] = "USD"
    offers: tuple[Offer, ...] = ()
    apis: tuple[ApiPrice, ...] = ()

    @model_validator(mode="after")
    def _one_each(self) -> Self:
        if not self.offers and not self.apis:
            raise ValueError("offers: a price list needs at least one offer (or an entry in apis)")
        refuse_repeats([o.node_type for o in self.offers], "offers", "each offer needs a unique node_type")
        refuse_repeats([f"{a.model} of {a.provider}" for a in self.apis], "apis", "keep one price for each")
        return self

    def __repr__(self) -> str:
        return f"<Prices of {len(self.offers)} instance types and {len(self.apis)} hosted models>"

    def offer(self, node_type: str) -> Offer:
        """Return the offer for an instance type.

        Args:
            node_type: The instance type's name in this list.

        Raises:
            InvalidInput: The list has no such offer.
        """
        for offer in self.offers:
            if offer.node_type == node_type:
                return offer
        known = ", ".join(o.node_type for o in self.offers)
        raise InvalidInput(Problem("prices", f"no offer has node_type '{node_type}'", remedy=f"known: {known}"))

    def api(self, model: str) -> ApiPrice:
        """Return the price of a hosted model.

        Args:
            model: The hosted model's name.

        Raises:
            InvalidInput: The list has no such model, or has it from several providers.
        """
        found = [a for a in self.apis if a.model == model]
        if len(found) == 1:
            return found[0]
        if found:
            rule = f"several providers offer '{model}': {', '.join(a.provider for a in found)}"
            raise InvalidInput(Problem("prices: apis", rule, remedy="keep one of them in the list"))
        known = ", ".join(a.model for a in self.apis)
        raise InvalidInput(Problem("prices: apis", f"no hosted model is named '{model}'", remedy=f"known: {known}"))


class FleetNode(FrozenModel):
    """Nodes of one type in a local fleet: real Ray nodes with simulated accelerators."""

    offer: Offer
    count: PositiveCount
    cpu_share: Annotated[float, Field(gt=0, le=1)]
    """Share of one CPU core that stands in for the whole accelerator; 1 on nodes that are as fast as this machine."""
    call_s: NotNegative = 0.0
    """The overhead of every call beside the members' own work, like kernel launches and copies on a GPU."""


class Fleet(FrozenModel):
    """A local cluster that simulates a mixed fleet: real scheduling and processes, declared prices and names."""

    kind: Literal["fleet"] = "fleet"
    version: Literal[1] = 1
    name: Name
    nodes: Annotated[tuple[FleetNode, ...], Field(min_length=1)]

    @property
    def prices(self) -> Prices:
        """The fleet's offers, marked as simulated, with the number of nodes it has as their quota."""
        return Prices(
            offers=tuple(n.offer.model_copy(update={"quota": n.count, "market": "simulated"}) for n in self.nodes)
        )


def is_dated(source: str) -> bool:
    """Return whether prices from this source have a real date.

    Files need a date for every price. For the user's undated prices it is a placeholder, which must not be shown.
    """
    return source != OWN_API_PRICE and not source.endswith(OWN_PRICE)


def age_days(priced: Offer | ApiPrice, today: str) -> int:
    """Days from the price's date to `today` (both YYYY-MM-DD); negative for a price dated later."""
    return (date.fromisoformat(today) - date.fromisoformat(priced.date)).days


def provenance(offers: Iterable[Offer | ApiPrice], today: str | None = None) -> str:
    """Sources and dates of prices in one line: ``AWS on-demand list, us-east-1 (2026-11-01)``.

    With `today` also how old they are: ``(2026-11-01, 19 days old)``.
    """
    dates: dict[str, set[str]] = {}
    for offer in offers:
        dates.setdefault(offer.source, set()).add(offer.date)

    citations = []
    for source, days in sorted(dates.items()):
        when = ", ".join(_aged(day, today) for day in sorted(days))
        citations.append(f"{source} ({when})" if is_dated(source) else source)
    return "; ".join(citations)


def _aged(day: str, today: str | None) -> str:
    if today is None:
        return day
    days = (date.fromisoformat(today) - date.fromisoformat(day)).days
    return f"{day}, {days} day{'s' if abs(days) != 1 else ''} old" if days >= 0 else f"{day}, in the future"
