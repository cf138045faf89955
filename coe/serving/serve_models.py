"""A router's access to the models' deployments: through direct connections if possible, or else Serve's handles."""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Callable, Collection, Mapping

import numpy as np
import ray
from ray.serve.handle import DeploymentHandle

from coe.errors import Unavailable
from coe.io.data.lengths import length_function
from coe.router.admission import max_request_s
from coe.router.cold_start import deployments_allowed_at_zero
from coe.router.fleet import needs_fleet_policy
from coe.router.queries import MemberReply, NodeLost, ReplicaLost
from coe.router.scaling import deployed_placements
from coe.serving.readiness import Starting
from coe.serving.replica_discovery import EVERY_S, running_replicas, unhealthy_deployments
from coe.serving.router_config import RouterSettings
from coe.serving.serve_cluster import ServeCluster, by_value
from coe.serving.surroundings import ModelAccess
from coe.serving.transport import Address, ConnectionPool
from coe.types import Placement, Plan

log = logging.getLogger("coe.router")

ReplicaIds = Mapping[str, Collection[str]]
"""The IDs of the running replicas, by deployment."""


class ServeModels(ModelAccess):
    """Calls the models, and knows which of them are running. Its connections outlast changes of plan.

    Args:
        plan: The first plan.
        handles: A handle for each of its deployments.
        settings: The router's settings.
        cluster: The router's view of the cluster.
    """

    def __init__(
        self, plan: Plan, handles: Mapping[str, DeploymentHandle], settings: RouterSettings, cluster: ServeCluster
    ) -> None:
        self._plan = plan
        self._handles = {name: by_value(handle) for name, handle in handles.items()}
        self._scaling = settings.scaling
        self._cluster = cluster
        self._start_requests: dict[str, asyncio.Task[None]] = {}

        self._pool = ConnectionPool(
            self._directly_called(),
            cluster.running,
            self._fetch_addresses,
            self._call_by_serve,
            router=cluster.router_id,
            item_length=length_function(plan.pool),
        )
        super().__init__(self._pool.call)

        # A router that joins others gets its full load at once, and one that autoscales must follow the cluster.
        self._needs_connections = asyncio.Event()
        if settings.has_peers or settings.scaling is not None:
            self.connect()

        may_be_zero = deployments_allowed_at_zero(plan, self._scaling)
        self._starting = Starting(
            handles.keys() - may_be_zero,
            lambda: self._only_callable(running_replicas(cluster.application, cluster.prefix)),
            standbys=self._of_required_models() & may_be_zero,
            unhealthy=lambda: unhealthy_deployments(cluster.application, cluster.prefix),
        )

    # --- Calls --------------------------------------------------------------------------------------------------------

    def call_counts(self) -> Mapping[str, int]:
        """Return the number of calls so far, by transport."""
        return self._pool.calls

    def withdraw(self, reply: asyncio.Future[MemberReply]) -> None:
        """Ask the replica of a direct call to drop it, unless it has started."""
        self._pool.withdraw(reply)

    def on_overdue(self, reply: asyncio.Future[MemberReply]) -> bool:
        """Steer new calls away from an overdue call's replica, and return whether it may have started that call."""
        return self._pool.on_overdue(reply)

    async def _call_by_serve(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        self.connect()

        # Serve would cancel the call with the request in the current context, but the batch serves other requests too.
        call = asyncio.create_task(self._call_handle(placement.deployment, batch), context=contextvars.Context())
        if self._scaling is not None and placement.api is None and needs_fleet_policy(self._plan, self._scaling):
            await self._cancel_if_stranded(call, placement.deployment)
        return await call

    async def _call_handle(self, deployment: str, batch: np.ndarray) -> MemberReply:
        try:
            reply: MemberReply = await self._handles[deployment].predict.remote(batch)
        except ray.exceptions.RayActorError as error:  # not an error of the model
            loss = NodeLost if error.preempted else ReplicaLost
            raise loss("the replica has stopped") from error
        return reply

    async def _cancel_if_stranded(self, call: asyncio.Task[MemberReply], deployment: str) -> None:
        """Wait for a call, but give up on it if its deployment has no replica when the SLO is over.

        While a call is queued for such a deployment, Serve skips its policy, which could then not withdraw replicas.
        """
        timeout_s = longest_slo_s(self._plan)
        try:
            while not call.done():
                await asyncio.wait([call], timeout=timeout_s)
                if not call.done() and not self.has_replica(deployment):
                    raise Unavailable(f"{deployment} has no replica")
        finally:
            call.cancel()

    # --- Connections --------------------------------------------------------------------------------------------------

    def connect(self) -> None:
        """Let `maintain_connections` begin. The first call to a model does so too."""
        self._needs_connections.set()

    async def maintain_connections(self) -> None:
        """Stay connected to the running replicas, from `connect` until canceled.

        The pool's list of replicas lags behind Serve's. If it began at startup, it could reject the first query.
        """
        await self._needs_connections.wait()
        await self._pool.maintain_connections()

    def close(self) -> None:
        """Withdraw the requests for replicas, and close the connections."""
        for request in self._start_requests.values():
            request.cancel()
        self._pool.close()

    async def _fetch_addresses(self, deployment: str) -> list[Address | None]:
        replicas = self._pool.missing_replicas(deployment)
        return await asyncio.gather(*(self._cluster.fetch_address(deployment, replica) for replica in replicas))

    def _directly_called(self) -> list[str]:
        if self._scales_by_serve_calls:
            return []
        return [p.deployment for p in deployed_placements(self._plan, self._scaling) if p.api is None]

    @property
    def _scales_by_serve_calls(self) -> bool:
        """Whether the autoscaling policy sees only the calls that go through Serve's handles."""
        return self._scaling is not None and self._scaling.policy == "ongoing"

    # --- Which models are running -------------------------------------------------------------------------------------

    def has_replica(self, deployment: str, /) -> bool:
        """Return whether a deployment has a running replica. Until Serve has listed them, it is assumed to have one."""
        return self._pool.has_replica(deployment)

    def running_replicas(self, deployment: str, /) -> int | None:
        """Return the number of a deployment's running replicas, or None until Serve has listed them."""
        return self._pool.running_replicas(deployment)

    async def watch_replica_counts(self, on_count: Callable[[str, int], None]) -> None:
        """Report each deployment's number of replicas whenever it changes, until canceled."""
        await self._pool.watch_replica_counts(on_count)

    def starting(self) -> Collection[str]:
        """Return the deployments that had yet to load for the first time at the latest poll."""
        return self._starting.deployments

    def poll_starting(self) -> Collection[str]:
        """Return the deployments that have yet to load for the first time. While there are any, this blocks briefly."""
        return self._starting.look()

    async def watch_startup(self) -> None:
        """Poll the deployments until all have loaded."""
        await self._starting.watch(lambda: self._only_callable(self._cluster.running()), EVERY_S)

    def absent(self) -> set[str]:
        """Return the deployments that lack a replica. One at zero does not, since only a query can start it."""
        if self._scaling is None:
            return set(self._starting.lost)
        return {deployment for deployment in self._of_required_models() if not self.has_replica(deployment)}

    def request_start(self, deployment: str) -> None:
        """Queue a call to a deployment at zero, if the autoscaling policy would not see the demand otherwise."""
        if self._scales_by_serve_calls and deployment not in self._start_requests:
            request = self._wait_for_replica(deployment)
            self._start_requests[deployment] = asyncio.create_task(request, context=contextvars.Context())

    async def _wait_for_replica(self, deployment: str) -> None:
        try:
            await self._handles[deployment].address.remote(ray.util.get_node_ip_address())
        except Exception as error:  # the next query tries again
            log.warning("%s did not start: %s", deployment, error)
        finally:
            del self._start_requests[deployment]

    def _only_callable(self, running: ReplicaIds) -> ReplicaIds:
        """Return `running` without the deployments whose calls the connection pool would still reject."""
        return {deployment: replicas for deployment, replicas in running.items() if self.has_replica(deployment)}

    def _of_required_models(self) -> set[str]:
        """Return all deployments of the models that may not be scaled to zero."""
        may_be_zero = deployments_allowed_at_zero(self._plan, self._scaling)
        required_models = {p.member for p in self._plan.placements if p.deployment not in may_be_zero}
        return {p.deployment for p in deployed_placements(self._plan, self._scaling) if p.member in required_models}

    # --- Changes of plan ----------------------------------------------------------------------------------------------

    def undeployed(self, plan: Plan, running: ReplicaIds) -> set[str]:
        """Return the new deployments of a plan that do not exist, or lack a replica that they must have."""
        may_be_zero = deployments_allowed_at_zero(plan, self._scaling)
        usable = {deployment for deployment, replicas in running.items() if replicas or deployment in may_be_zero}
        return self._added_by(plan) - usable

    def switch_to(self, plan: Plan, running: ReplicaIds) -> None:
        """Add the deployments of a new plan. Those of the old one stay available for its remaining queries."""
        self._plan = plan
        self._handles |= {deployment: self._cluster.new_handle(deployment) for deployment in self._added_by(plan)}

        self._pool.add_deployments(self._directly_called())
        if self._needs_connections.is_set():
            self._pool.set_running(running)

    def _added_by(self, plan: Plan) -> set[str]:
        return {p.deployment for p in deployed_placements(plan, self._scaling)} - self._handles.keys()


def longest_slo_s(plan: Plan) -> float:
    """Return the latency SLO of the slowest tier."""
    return max([plan.workload.latency_s, *plan.slow_tiers.values()])


def longest_call_s(plan: Plan) -> float:
    """Return the time after which no query waits for a call."""
    slo_s = longest_slo_s(plan)
    return max_request_s(slo_s) if plan.workload.waits_for_slow_calls else slo_s
