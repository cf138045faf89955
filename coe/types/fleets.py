"""The plan of several projects that share one fleet of nodes."""

from __future__ import annotations

from typing import Literal

from coe.types.base import Count, FrozenModel, Name, NotNegative
from coe.types.hardware import Offer, Prices
from coe.types.plan_parts import PlannedNodes
from coe.types.plans import Plan


class TenantPlan(FrozenModel):
    """One project's part of a fleet.

    Attributes:
        plan: What the project serves. Its nodes and costs are those that it would need without the others.
        alone_usd: The monthly cost of the project's separate plan.
        inputs: A fingerprint of the project. While it is unchanged, a running project keeps its plan.
    """

    plan: Plan
    alone_usd: NotNegative
    inputs: str = ""


class FleetSaving(FrozenModel):
    """The steps from the baselines to a fleet, in dollars per month. They add up to its saving.

    Attributes:
        baseline_usd: The cost of every project's baseline on nodes of its own.
        sharing_usd: The saving if those models share nodes.
        precision_usd: The further saving in the planned precisions and engines.
        cascades_usd: The further saving of the planned cascades and models.
    """

    baseline_usd: NotNegative
    sharing_usd: float
    precision_usd: float
    cascades_usd: float


class FleetPlan(FrozenModel):
    """The plans of several projects, and the nodes that they share.

    Attributes:
        name: The name of the fleet.
        tenants: Each project's part, by the name of its folder.
        nodes: The nodes that hold all projects at their peaks at once. Autoscaling never exceeds them.
        min_nodes: The nodes that hold their minimum replicas, by instance type.
        head: The instance type of Ray's head node, which runs each project's router unless it has several.
        offers: The instance types of `nodes`, and all that are paid for anyway.
        usd: The monthly rent, fees and cost of misclassifications. Paid nodes count once.
        separate_usd: The same for the separate plans. None if those would exceed a quota together.
        saving: The sources of the saving over the baselines. None if those cannot all run, alone or together.
    """

    kind: Literal["fleet_plan"] = "fleet_plan"
    version: Literal[1] = 1
    name: Name
    tenants: dict[str, TenantPlan]
    nodes: tuple[PlannedNodes, ...]
    min_nodes: dict[str, Count]
    head: Name
    offers: tuple[Offer, ...]
    usd: NotNegative
    separate_usd: NotNegative | None = None
    saving: FleetSaving | None = None

    @property
    def node_counts(self) -> dict[str, int]:
        """The number of nodes at the peak, by instance type."""
        return {nodes.node_type: nodes.count for nodes in self.nodes}

    def offer(self, node_type: str) -> Offer:
        """Return the offer for one of the fleet's instance types, or raise `InvalidInput`."""
        return Prices(offers=self.offers).offer(node_type)
