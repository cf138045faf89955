"""The cluster as a router on Ray Serve sees it: its own place, the replicas of its cascade, and the other routers."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import cached_property

import ray
from ray import serve
from ray.serve.handle import DeploymentHandle

from coe.router.balancing import ROUTER
from coe.serving.cluster import capabilities
from coe.serving.cluster.deployment_names import name_conflict, prefix_of
from coe.serving.cluster.nodes import living
from coe.serving.cluster.private_api import unchecked_handle, with_configured_transport
from coe.serving.cluster_reader import ClusterReader, PublicClusterReader
from coe.serving.inventory import with_known_gpus
from coe.serving.live_totals import Told
from coe.serving.replica_discovery import Replicas
from coe.serving.shared_suspects import SuspectNews
from coe.serving.shared_totals import TotalsRequest
from coe.serving.surroundings import ClusterView, ReplicaNodes
from coe.serving.transport import Address

log = logging.getLogger("coe.router")

CONTROL_CALL_TIMEOUT_S = 2.0
"""The time that a replica has to report its address or its self-check, or a router its totals."""

METRICS_TIMEOUT_S = 1.0
"""The time that all routers together have to report their metrics for a scrape."""


class ServeCluster(ClusterView):
    """The view from the Serve replica in which it is created. Deployments are named without the cascade's prefix."""

    def __init__(self) -> None:
        context = serve.get_replica_context()
        self.application: str = context.app_name
        self.prefix = prefix_of(context.deployment)
        self.replicas = Replicas(self.application, self.prefix)
        self.initial_nodes = with_known_gpus(living(ray.nodes()))
        self.head = next((node for node in self.initial_nodes if node.is_head), None)

        super().__init__(
            router_name=context.replica_tag,
            router_id=context.replica_id.unique_id,
            node_id=ray.get_runtime_context().get_node_id(),
            drift_store=self.new_reader(),
        )

    def running(self) -> ReplicaNodes:
        """Return the running replicas as of Serve's latest announcement. This may block."""
        return self.replicas.running()

    def new_reader(self) -> ClusterReader:
        """Return a source of nodes and pending replicas that has nothing cached."""
        reader_class = ClusterReader if capabilities.uses_private_apis() else PublicClusterReader
        return reader_class(self.application, self.prefix)

    def new_handle(self, deployment: str) -> DeploymentHandle:
        """Return a handle to a deployment of this cascade."""
        return by_value(unchecked_handle(self.prefix + deployment, self.application))

    async def fetch_address(self, deployment: str, replica: str) -> Address | None:
        """Return the address at which a replica takes direct calls from this node, or None if it reports none."""
        address: Address | None = await self.replicas.ask(
            deployment, replica, "address", ray.util.get_node_ip_address(), timeout_s=CONTROL_CALL_TIMEOUT_S
        )
        return address

    async def fetch_self_check(self, deployment: str, replica: str) -> dict[str, str] | None:
        """Return a replica's self-check alerts by model, or None if it does not respond."""
        alerts: dict[str, str] | None = await self.replicas.ask(
            deployment, replica, "self_check_alerts", timeout_s=CONTROL_CALL_TIMEOUT_S
        )
        return alerts

    async def fetch_totals(self, router_id: str, request: TotalsRequest, /) -> Told:
        """Return another router's totals, or None if it does not respond."""
        totals: Told = await self.replicas.ask(
            ROUTER, router_id, "totals_after", request, timeout_s=CONTROL_CALL_TIMEOUT_S
        )
        return totals

    async def send_suspects(self, router_id: str, news: SuspectNews, /) -> bool:
        """Pass suspects to another router, and return whether it has responded."""
        return bool(await self.replicas.ask(ROUTER, router_id, "take_suspects", news, timeout_s=CONTROL_CALL_TIMEOUT_S))

    async def fetch_metrics(self) -> list[bytes]:
        """Return the metrics of all routers that respond in time, including this one."""
        try:
            results = await self._ask_all_routers("own_metrics", METRICS_TIMEOUT_S)
        except Exception as error:  # a router may have died with its node
            log.warning("cannot collect metrics from all routers: %s", error or type(error).__name__)
            return []

        return [result for result in results if isinstance(result, bytes)]

    async def _ask_all_routers(self, method: str, timeout_s: float) -> list[object]:
        broadcast = self._routers.broadcast(method)
        return list(await broadcast.results_async(timeout_s=timeout_s, return_exceptions=True))

    @cached_property
    def _routers(self) -> DeploymentHandle:
        return self.new_handle(ROUTER)


def check_deployment_names(handles: Mapping[str, DeploymentHandle]) -> None:
    """Raise `InvalidInput` if Ray Serve has renamed a deployment, since its name now leads to another one."""
    names = {ROUTER: serve.get_replica_context().deployment}
    names |= {name: handle.deployment_name for name, handle in handles.items()}

    prefix = prefix_of(names[ROUTER])
    if taken := [prefix + name for name, actual in names.items() if prefix + name != actual]:
        raise name_conflict(taken[0])


def by_value(handle: DeploymentHandle) -> DeploymentHandle:
    """Return a handle that sends arrays and replies inline as plain pickles, as the throughput settings require.

    Serve chooses a handle's transport in the process that creates it, which may be a driver without those settings.
    """
    return with_configured_transport(handle, request_serialization="pickle", response_serialization="pickle")
