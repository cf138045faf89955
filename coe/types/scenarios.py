"""Conditions of a simulation that differ from the plan: machines that fail or start late, replicas that follow the load."""

from __future__ import annotations

from typing import ClassVar, Literal, Self

from pydantic import model_validator

from coe.types.base import ExtendedModel, FrozenModel, Name, NotNegative, OpenFraction, Positive, PositiveCount


class NodeLoss(FrozenModel):
    """One node of a type is lost at a known moment."""

    at_s: NotNegative
    node_type: Name
    notice_s: NotNegative = 0.0
    """The provider's warning before the loss. From then on the node starts no more calls, and its replacement is ordered."""


class Failures(FrozenModel):
    """Mean times between failures of machines and processes; the gaps are exponential. None means never."""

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


class Scaling(ExtendedModel):
    """Replica autoscaling. Names and defaults follow Ray Serve's autoscaling configuration."""

    added: ClassVar[tuple[str, ...]] = ("max_routers",)
    kind: Literal["scaling"] = "scaling"
    version: Literal[1] = 1
    policy: Literal["ongoing", "reach"] = "reach"
    """``ongoing``, Ray Serve's default, scales each deployment by its in-flight calls. ``reach`` scales each tier by
    the incoming load times an upper confidence bound on its share of queries, before its queue grows.
    """
    min_replicas: PositiveCount = 1
    """Minimum replicas per model and instance type."""
    max_replicas: PositiveCount = 100
    """Maximum replicas per model and instance type."""
    max_routers: PositiveCount | None = None
    """Maximum routers; the cluster files add nodes for them on demand. By default, up to `max_replicas` start on free
    nodes, if the service listens on all addresses.
    """
    target_ongoing_requests: Positive = 1.0
    """For ``ongoing``: target in-flight calls per replica. The router sends at most two, so Ray Serve's default of 2
    would never scale up.
    """
    confidence: OpenFraction = 0.95
    """For ``reach``: confidence level of the bound."""
    interval_s: Positive = 1.0
    """Interval between load readings and scaling decisions."""
    look_back_s: Positive = 30.0
    """Window over which the load is averaged."""
    upscale_delay_s: NotNegative = 30.0
    """Delay before adding replicas."""
    downscale_delay_s: NotNegative = 600.0
    """Delay before removing replicas."""
    node_idle_s: NotNegative = 300.0
    """Simulation only: idle time after which a node is released."""

    @model_validator(mode="after")
    def _makes_sense(self) -> Self:
        if self.max_replicas < self.min_replicas:
            raise ValueError(
                f"max_replicas must be at least min_replicas, got {self.max_replicas} < {self.min_replicas}"
            )
        if self.look_back_s <= self.interval_s:
            raise ValueError(
                f"look_back_s must be longer than interval_s, got {self.look_back_s:g} s and {self.interval_s:g} s"
            )
        return self


class Scenario(FrozenModel):
    """The conditions that a plan meets in a simulation."""

    kind: Literal["scenario"] = "scenario"
    version: Literal[1] = 1
    node_start_s: NotNegative = 60.0
    """From the order of a node until its first replica begins to load."""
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
