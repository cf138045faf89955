"""A router's view of its cluster at one moment: the nodes, and who uses them. Independent of Ray."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from coe.serving.cluster.autoscaler import AutoscalerState
from coe.serving.cluster.nodes import Node
from coe.serving.cluster.pending import DeploymentState


class NodeLifetime(NamedTuple):
    """A node, from when it joined the cluster until it left."""

    node: Node
    start_s: float
    end_s: float = math.inf


@dataclass(frozen=True)
class ClusterSnapshot:
    """The state of a cluster, as far as one application's bill and alerts depend on it.

    Attributes:
        nodes: The live nodes. The first snapshot of a router also has those that have left.
        deployments: The application's deployments, by name.
        foreign_nodes: The IDs of the nodes that hold replicas of other applications.
        other_services: The deployments of other cascades, by their services' names.
        busy_nodes: The IDs of the nodes on which anything has reserved a CPU or a GPU.
        is_shared: Whether Ray Serve runs other applications.
        autoscaler: The autoscaler's state, or None if the cluster cannot grow.
    """

    nodes: tuple[NodeLifetime, ...] = ()
    deployments: Mapping[str, DeploymentState] = field(default_factory=dict)
    foreign_nodes: frozenset[str] = frozenset()
    busy_nodes: frozenset[str] = frozenset()
    is_shared: bool = False
    autoscaler: AutoscalerState | None = None
    other_services: Mapping[str, Sequence[DeploymentState]] = field(default_factory=dict)


class Checkpoint(NamedTuple):
    """The state of a router's node meter, from which its successor continues.

    Attributes:
        plan: The fingerprint of the plan.
        claims: The instance type of each billed node, by node ID.
        recorded_until_s: The end of the node time in the ledger. None if the router was shut down, so that the
            service may have ended.
    """

    plan: str
    claims: Mapping[str, str]
    recorded_until_s: float | None


class Cluster(Protocol):
    """A source of snapshots, with storage for a checkpoint. See `coe.serving.cluster_reader`."""

    def read_snapshot(self, *, with_departed: bool = False) -> ClusterSnapshot:
        """Return the cluster's current state."""

    def alive_nodes(self) -> set[str]:
        """Return the IDs of the nodes that are up."""

    def load_checkpoint(self) -> Checkpoint | None:
        """Return the stored checkpoint, if any."""

    def store_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Replace the stored checkpoint."""
