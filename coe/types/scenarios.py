"""Conditions of a simulation that differ from the plan: machines that fail or start late, replicas that follow the load."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, ClassVar, Literal, Self

from pydantic import BeforeValidator, Field, TypeAdapter, ValidationError, model_validator

from coe.types.base import (
    AcceptsPercent,
    Count,
    ExtendedModel,
    FrozenModel,
    Name,
    NotNegative,
    OpenFraction,
    Positive,
    PositiveCount,
)
from coe.types.hardware import Offer


class NodeLoss(FrozenModel):
    """One node of a type is lost at a known moment."""

    at_s: NotNegative
    node_type: Name
    notice_s: NotNegative = 0.0
    """The provider's warning before the loss. From then on the node starts no more calls, and its replacement is ordered."""


class Shortage(FrozenModel):
    """A period in which no node of a type can be launched. Running nodes are not affected."""

    node_type: Name
    from_s: NotNegative = 0.0
    until_s: Positive | None = None


class Slowdown(FrozenModel):
    """From a known moment, a model's replicas take a multiple of their profiled time."""

    member: Name
    factor: Positive
    from_s: NotNegative = 0.0


class Failures(ExtendedModel):
    """Mean times between failures of machines and processes; the gaps are exponential. None means never."""

    added: ClassVar[tuple[str, ...]] = ("shortages", "slowdowns")
    node_mtbf_s: Positive | None = None
    """Mean time between failures of one node."""
    spot_mtbf_s: Positive | None = None
    """Mean time until a spot node is reclaimed."""
    spot_notice_s: NotNegative = 120.0
    """Time between the provider's warning and the loss of a spot node."""
    replica_mtbf_s: Positive | None = None
    """Mean time between crashes of one replica's process."""
    replica_restart_s: NotNegative = 10.0
    """Time to start the process again, before it loads its member."""
    losses: tuple[NodeLoss, ...] = ()
    """Nodes that are lost at known moments."""
    shortages: tuple[Shortage, ...] = ()
    """Instance types that are sold out."""
    slowdowns: tuple[Slowdown, ...] = ()
    """Models that are slower than their profiles."""


MAX_COUNT = 2**53
DEFAULT_DOWNSCALE_DELAY_S = 600.0
DEFAULT_PEAK_WINDOW_S = 1800.0
DEFAULT_NODE_START_S = 240.0
DEFAULT_GPU_NODE_START_S = 600.0
"""A GPU node boots, pulls an image of about 10 GB and installs packages."""

_AMOUNT = r"[0-9]{1,9}(?:\.[0-9]+)?"
_MAX_COST = re.compile(rf"(?P<multiple>{_AMOUNT}) ?x|\$(?P<usd>{_AMOUNT}) ?/ ?h(?:our)?")


def _parse_max_cost(value: object) -> tuple[float, float]:
    """Return a ceiling's multiple of the planned rent and its dollars per hour. One of them is 0."""
    match = _MAX_COST.fullmatch(value) if isinstance(value, str) else None
    if match is None or not float(match["multiple"] or match["usd"]):
        raise ValueError("must be a multiple of the planned rent, such as 3x, or dollars per hour, such as $12/h")
    return float(match["multiple"] or 0), float(match["usd"] or 0)


def _validate_max_cost(value: object) -> object:
    _parse_max_cost(value)
    return value


def _replica_limit(smallest: int) -> BeforeValidator:
    """Return a validator for a replica count, or counts by model, that reports one error instead of one per form."""

    def validate(value: object) -> object:
        counts = value.values() if isinstance(value, dict) else [value]
        if any(isinstance(count, int) and count > MAX_COUNT for count in counts):
            raise ValueError(f"must be <= {MAX_COUNT:g}")
        if any(isinstance(count, bool) or _as_number(count) < smallest for count in counts):
            raise ValueError(f"must be a whole number of at least {smallest}, or one per model, such as {{large: 2}}")
        return value

    return BeforeValidator(validate)


def _as_number(count: object) -> int:
    """Return a replica count as an integer, or -1 if it is not a whole number."""
    try:
        return TypeAdapter(Count).validate_python(count)
    except ValidationError:
        return -1


def _limit_of(limits: int | Mapping[str, int] | None, member: str) -> int | None:
    """Return a model's entry. A variant such as `large.float16` falls back to the entry of `large`."""
    if not isinstance(limits, Mapping):
        return limits

    names = [name for name in limits if member == name or member.startswith(f"{name}.")]
    return limits[max(names, key=len)] if names else None


class Scaling(ExtendedModel):
    """Autoscaling: replicas follow the load, and Ray's autoscaler rents their nodes. Short form: `scaling: true`."""

    added: ClassVar[tuple[str, ...]] = (
        "max_routers",
        "gpu_node_start_s",
        "target_utilization",
        "peak_window_s",
        "node_start_s",
        "rent_beyond_plan",
        "max_cost",
    )
    kind: Literal["scaling"] = "scaling"
    version: Literal[1] = 1
    policy: Literal["ongoing", "reach"] = "reach"
    """``reach`` scales each model by the incoming load, its share of the queries and its measured throughput, before
    its queue grows. ``ongoing``, Ray Serve's default, scales each deployment by its in-flight calls.
    """
    min_replicas: Annotated[Count | dict[Name, Count], _replica_limit(0)] = 1
    """Minimum replicas per model and instance type: a number, or one per model such as `{large: 0}`. With 0, an unused
    model releases its nodes, and the next query that needs it causes a cold start.
    """
    max_replicas: Annotated[PositiveCount | dict[Name, PositiveCount], _replica_limit(1)] | None = None
    """Maximum replicas per model and instance type: a number, or one per model. Defaults to the planned replicas."""
    max_cost: Annotated[str, BeforeValidator(_validate_max_cost)] | None = None
    """The fleet's highest rent: `$12/h`, or `3x` the plan's at the peak. Models may then exceed their planned replicas."""
    rent_beyond_plan: bool = True
    """Whether the cluster files allow more nodes than planned if `max_replicas` needs them. Standbys require it."""
    max_routers: PositiveCount | None = None
    """Maximum routers; the cluster files add nodes for them on demand. Defaults to the planned routers. If
    `max_replicas` is a number and the service listens on all addresses, that many may start on free nodes.
    """
    target_utilization: Annotated[float, Field(gt=0, le=1), AcceptsPercent] | None = None
    """For ``reach``: the share of a replica's full-batch throughput to use. Defaults to the plan's, which is 0.6 unless
    a load trace or the latency SLO calls for another.
    """
    target_ongoing_requests: Positive = 1.0
    """For ``ongoing``: target in-flight calls per replica. The router sends at most two, so Ray Serve's default of 2
    would never scale up.
    """
    confidence: Annotated[OpenFraction, AcceptsPercent] = 0.95
    """For ``reach``: confidence level of the upper bound on a model's share of the queries."""
    interval_s: Positive = 1.0
    """Interval between load readings and scaling decisions."""
    look_back_s: Positive = 30.0
    """Window over which the load is averaged."""
    upscale_delay_s: NotNegative = 30.0
    """Delay before adding replicas."""
    downscale_delay_s: NotNegative = DEFAULT_DOWNSCALE_DELAY_S
    """Delay before removing replicas. With ``reach``, `peak_window_s` takes its place."""
    peak_window_s: NotNegative | None = None
    """For ``reach``: replicas are sized for the highest load in this window. Defaults to 30 minutes, or to
    `downscale_delay_s` if you set that.
    """
    node_start_s: NotNegative = DEFAULT_NODE_START_S
    """Expected time from requesting a node until it joins the cluster; used for estimates and alerts."""
    gpu_node_start_s: NotNegative | None = None
    """The same for a GPU node. Defaults to 600, or to `node_start_s` if you set that."""
    node_idle_s: NotNegative = 300.0
    """Idle time after which a node is released."""

    @property
    def effective_peak_window_s(self) -> float:
        """The peak window, with its default resolved."""
        if self.peak_window_s is not None:
            return self.peak_window_s
        if self.downscale_delay_s == DEFAULT_DOWNSCALE_DELAY_S:
            return DEFAULT_PEAK_WINDOW_S
        return self.downscale_delay_s

    @property
    def effective_gpu_node_start_s(self) -> float:
        """The start-up time of a GPU node, with its default resolved."""
        if self.gpu_node_start_s is not None:
            return self.gpu_node_start_s
        if self.node_start_s == DEFAULT_NODE_START_S:
            return DEFAULT_GPU_NODE_START_S
        return self.node_start_s

    def start_s_of(self, offer: Offer) -> float:
        """Return the expected time from requesting a node until it joins the cluster.

        Args:
            offer: The node's instance type.
        """
        return self.effective_gpu_node_start_s if offer.accelerators_per_node else self.node_start_s

    @property
    def named_models(self) -> dict[str, str]:
        """The models that have a limit of their own, by key, such as `min_replicas.large`."""
        limits = {"min_replicas": self.min_replicas, "max_replicas": self.max_replicas}
        return {f"{key}.{name}": name for key, limit in limits.items() if isinstance(limit, dict) for name in limit}

    def max_usd_per_hour(self, planned_usd_per_hour: float) -> float | None:
        """Return `max_cost` in dollars per hour, or None if it is not set.

        Args:
            planned_usd_per_hour: The plan's rent at the peak.
        """
        if self.max_cost is None:
            return None

        multiple, usd_per_hour = _parse_max_cost(self.max_cost)
        return usd_per_hour or multiple * planned_usd_per_hour

    def min_replicas_of(self, member: str) -> int:
        """Return a model's minimum number of replicas on each of its instance types.

        Args:
            member: The model's name.
        """
        minimum = _limit_of(self.min_replicas, member)
        return 1 if minimum is None else minimum

    def max_replicas_of(self, member: str) -> int | None:
        """Return a model's maximum number of replicas on each of its instance types, or None if the plan decides.

        Args:
            member: The model's name.
        """
        return _limit_of(self.max_replicas, member)

    @model_validator(mode="after")
    def _keep_explicit_delay(self) -> Self:
        """Store a delay that equals its default as the peak window, or it would be mistaken for that default."""
        # Plans and Serve configs list every key, whether or not the user has set it.
        is_generated = self.model_fields_set >= type(self).model_fields.keys() - {"max_replicas", *self.added}
        is_explicit = "downscale_delay_s" in self.model_fields_set and not is_generated

        if is_explicit and self.downscale_delay_s == DEFAULT_DOWNSCALE_DELAY_S and self.peak_window_s is None:
            object.__setattr__(self, "peak_window_s", self.downscale_delay_s)  # the model is frozen
        return self

    @model_validator(mode="after")
    def _keep_explicit_start(self) -> Self:
        """Store a start-up time that equals its default for GPU nodes too, or it would be mistaken for that default."""
        is_for_all_nodes = "node_start_s" in self.model_fields_set and "gpu_node_start_s" not in self.model_fields_set
        if is_for_all_nodes and self.node_start_s == DEFAULT_NODE_START_S:
            object.__setattr__(self, "gpu_node_start_s", self.node_start_s)  # the model is frozen
        return self

    @model_validator(mode="after")
    def _makes_sense(self) -> Self:
        for member in ("", *self.named_models.values()):
            minimum = self.min_replicas_of(member)
            maximum = self.max_replicas_of(member)
            if maximum is not None and maximum < minimum:
                for_model = f" for {member}" if member else ""
                raise ValueError(f"max_replicas must be at least min_replicas, got {maximum} < {minimum}{for_model}")

        if self.max_cost is not None and (self.policy != "reach" or not self.rent_beyond_plan):
            other = "policy: ongoing" if self.policy != "reach" else "rent_beyond_plan: false"
            raise ValueError(f"max_cost cannot be combined with `{other}`; remove one of them")

        if self.look_back_s <= self.interval_s:
            raise ValueError(
                f"look_back_s must be longer than interval_s, got {self.look_back_s:g} s and {self.interval_s:g} s"
            )
        return self


class ScalingSettings(Scaling):
    """Autoscaling: replicas follow the load, and Ray's autoscaler rents their nodes. Short form: `scaling: true`."""

    # The section of `coe.yaml`. Pickled projects name this class.


def start_key(offer: Offer) -> str:
    """Return the key of `coe.yaml` that sets the start-up time of an instance type."""
    return "service.scaling.gpu_node_start_s" if offer.accelerators_per_node else "service.scaling.node_start_s"


class Scenario(ExtendedModel):
    """The conditions that a plan meets in a simulation."""

    added: ClassVar[tuple[str, ...]] = ("gpu_node_start_s",)
    kind: Literal["scenario"] = "scenario"
    version: Literal[1] = 1
    node_start_s: NotNegative = 60.0
    """From the order of a node until its first replica begins to load."""
    gpu_node_start_s: NotNegative | None = None
    """The same for a GPU node, if it differs."""
    is_cold: bool = False
    """True: nothing runs when the first query comes. False: the whole plan runs already."""
    billed_in_s: Positive = 1.0
    """Providers round rented time up to a multiple of this: 1 by the second, 3600 by the hour."""
    deadline_s: Positive | None = None
    """The clients' timeout. A query that reaches it takes the best answer it has, or fails."""
    router_s_per_query: NotNegative | None = None
    """Seconds of a router's one core for a query, member calls included; None for those that the plan counts with."""
    router_mtbf_s: Positive | None = None
    """Mean time between failures of one router, whose open queries fail with it."""
    failures: Failures = Failures()
    scaling: Scaling | None = None

    def start_s_of(self, offer: Offer) -> float:
        """Return the time from the order of a node until its first replica begins to load.

        Args:
            offer: The node's instance type.
        """
        if offer.accelerators_per_node and self.gpu_node_start_s is not None:
            return self.gpu_node_start_s
        return self.node_start_s

    def with_scaling(self, default: Scaling | None) -> Scenario:
        """Return the scenario with a project's autoscaling, and its node start time, unless it states its own.

        Args:
            default: The project's settings; None if its fleet is fixed.
        """
        scaling = self.scaling or default
        if scaling is None:
            return self

        changes: dict[str, object] = {"scaling": scaling}
        has_start_time = scaling is default or scaling.model_fields_set & {"node_start_s", "gpu_node_start_s"}
        if has_start_time and "node_start_s" not in self.model_fields_set:
            changes["node_start_s"] = scaling.node_start_s
            if self.gpu_node_start_s is None and scaling.effective_gpu_node_start_s != scaling.node_start_s:
                changes["gpu_node_start_s"] = scaling.effective_gpu_node_start_s
        return self.model_copy(update=changes)
