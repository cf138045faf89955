"""What an active plan needs from outside: its models, and a view of the cluster.

These classes describe a single router without Ray. `ServeModels` and `ServeCluster` override them on Ray Serve.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping

from coe.router.queries import Call, MemberReply
from coe.serving.cluster.nodes import Node
from coe.serving.cluster_snapshot import Cluster
from coe.serving.drift_state import DriftStore
from coe.serving.live_totals import Told
from coe.serving.shared_suspects import SuspectNews
from coe.serving.shared_totals import TotalsRequest

ReplicaNodes = Mapping[str, Mapping[str, str]]
"""The node of each running replica, by deployment and replica ID."""


class ModelAccess:
    """A router's access to its models. By default, all of them are loaded and running.

    Args:
        call: Sends a batch to a placement's replicas.
    """

    def __init__(self, call: Call) -> None:
        self.call = call

    def withdraw(self, reply: asyncio.Future[MemberReply]) -> None:
        """Ask a replica to drop a call that is overdue."""

    def on_overdue(self, _reply: asyncio.Future[MemberReply], /) -> bool:
        """Steer new calls away from an overdue call's replica, and return whether it may have started that call."""
        return True

    def has_replica(self, _deployment: str, /) -> bool:
        """Return whether a deployment has a running replica."""
        return True

    def running_replicas(self, _deployment: str, /) -> int | None:
        """Return the number of a deployment's running replicas, or None if it is not known."""
        return None

    async def watch_replica_counts(self, on_count: Callable[[str, int], None]) -> None:
        """Report each deployment's number of replicas whenever it changes. By default, none does."""

    def request_start(self, deployment: str) -> None:
        """Ask for a replica of a deployment that was scaled to zero."""

    def starting(self) -> Collection[str]:
        """Return the deployments that have yet to load for the first time. This must not block."""
        return ()


class ClusterView:
    """A router's view of its cluster. By default, it sees no replicas, nodes or other routers.

    Args:
        router_name: This router's name in metrics.
        router_id: Its replica ID.
        node_id: The ID of its node.
        drift_store: Keeps the state of audits and alerts in the cluster, in addition to the ledger's directory.

    Attributes:
        head: The head node, if it is known.
        initial_nodes: The nodes at the router's start.
    """

    head: Node | None = None
    initial_nodes: tuple[Node, ...] = ()

    def __init__(
        self, router_name: str = "router", router_id: str = "", node_id: str = "", drift_store: DriftStore | None = None
    ) -> None:
        self.router_name = router_name
        self.router_id = router_id
        self.node_id = node_id
        self.drift_store = drift_store

    def running(self) -> ReplicaNodes:
        """Return the running replicas, including the routers. This may block."""
        return {}

    def new_reader(self) -> Cluster | None:
        """Return a source of nodes and pending replicas. Without one, a node that has replied is billed forever."""
        return None

    async def fetch_totals(self, _router_id: str, _request: TotalsRequest, /) -> Told:
        """Return another router's totals, or None if it does not respond."""
        return None

    async def send_suspects(self, _router_id: str, _news: SuspectNews, /) -> bool:
        """Pass suspects to another router, and return whether it has responded."""
        return False
