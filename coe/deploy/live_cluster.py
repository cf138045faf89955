"""Reads and stops an application's replicas on the connected cluster, for `coe.deploy.rolling_update`."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import ray
from ray.exceptions import GetTimeoutError

from coe.deploy.room import Demand, ReplicaClaim, Resources, Room
from coe.serving.cluster import private_api, private_controller
from coe.serving.cluster.autoscaler import AutoscalerState, read_autoscaler
from coe.serving.cluster.cancellation import raise_if_cancelled
from coe.serving.cluster.nodes import Node, living
from coe.serving.cluster.pending_replicas import PendingReplicas
from coe.serving.gpu_shares import read_reservations
from coe.serving.replica_discovery import Replicas


@dataclass(frozen=True)
class ClusterReading:
    """An application and its cluster at one moment.

    Attributes:
        nodes: The live nodes.
        free: The resources that Ray has not reserved, by node ID.
        replicas: The application's replicas.
        targets: The number of replicas that Ray Serve aims at, by deployment.
        failed: The deployments that Ray Serve has given up.
    """

    nodes: Sequence[Node]
    free: Mapping[str, Resources]
    replicas: Sequence[ReplicaClaim]
    targets: Mapping[str, int]
    failed: frozenset[str] = frozenset()

    def of(self, deployment: str) -> list[ReplicaClaim]:
        """Return a deployment's replicas that are not stopping."""
        return [r for r in self.replicas if r.deployment == deployment and r.state != "STOPPING"]

    def running(self, deployment: str) -> int:
        """Return the number of a deployment's replicas that take calls."""
        return sum(replica.state != "STARTING" for replica in self.of(deployment))

    def unexplained(self) -> dict[str, Resources]:
        """Return what is reserved on each node by other jobs, or for replicas whose processes have yet to start."""
        return {
            node_id: {
                name: max(0.0, round(space.free.get(name, 0.0) - self.free.get(node_id, {}).get(name, 0.0), 4))
                for name in ("GPU", "CPU", "memory")
            }
            for node_id, space in Room.of(self.nodes, self.replicas).spaces.items()
        }


class LiveCluster:
    """The connected cluster and the clock, as the update of one application uses them."""

    def __init__(self, application: str, notify: Callable[[str], None]) -> None:
        self._application = application
        self._pending = PendingReplicas(application, notify)
        self._gpu_ids: dict[str, list[str]] = {}

    def read(self) -> ClusterReading:
        """Return the current state, without the replicas' GPUs."""
        deployments = self._ask_controller()
        replicas = [
            ReplicaClaim(
                id=entry["id"],
                deployment=name,
                demand=Demand.of(name, entry["options"], entry["max_per_node"]),
                state=entry["state"],
                node_id=entry["node_id"],
                is_outdated=entry["is_outdated"],
            )
            for name, deployment in deployments.items()
            for entry in deployment["replicas"]
        ]
        targets = {name: deployment["target"] for name, deployment in deployments.items()}
        failed = frozenset(name for name, deployment in deployments.items() if deployment["status"] == "DEPLOY_FAILED")
        return ClusterReading(
            living(ray.nodes()), private_api.available_resources_per_node(), replicas, targets, failed
        )

    def _ask_controller(self) -> dict[str, dict[str, Any]]:
        """Wait for a busy or restarting controller, as `serve.status` does."""
        while True:
            with suppress(GetTimeoutError):
                return private_controller.deployment_replicas(self._application)

    def locate(self, reading: ClusterReading) -> list[ReplicaClaim]:
        """Return the replicas with their GPUs. Ray does not report these, so each model's replica is asked once."""
        servers = {node.id for node in reading.nodes if node.gpus > 1}
        on_servers = [r for r in reading.replicas if r.node_id in servers and r.demand.gpus and "@" in r.deployment]
        if unknown := [r for r in on_servers if r.state == "RUNNING" and r.id not in self._gpu_ids]:
            self._ask_for_gpus(unknown)

        located = []
        positions: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for replica in reading.replicas:
            on_node = positions[replica.node_id]
            gpus = tuple(on_node.setdefault(gpu_id, len(on_node)) for gpu_id in self._gpu_ids.get(replica.id, ()))
            located.append(replace(replica, gpus=gpus))
        return located

    def _ask_for_gpus(self, replicas: Sequence[ReplicaClaim]) -> None:
        ids = [(replica.deployment, replica.id) for replica in replicas]

        # The caller's thread may have an event loop, as in a notebook.
        with ThreadPoolExecutor(1) as thread:
            replies = thread.submit(asyncio.run, read_reservations(ids, Replicas(self._application).ask)).result()

        self._gpu_ids |= {replica.id: [] for replica in replicas}
        self._gpu_ids |= {resident.replica_id: reply.gpu_id.split(",") for resident, reply in (replies or {}).items()}

    def stop(self, replica: ReplicaClaim) -> None:
        """Stop a replica once it has answered its calls."""
        private_controller.stop_replica(self._application, replica.deployment, replica.id)

    def autoscaler(self) -> AutoscalerState | None:
        """Return the state of Ray's autoscaler, or None if the cluster cannot grow."""
        return read_autoscaler()

    def now_s(self) -> float:
        """Return the time of a monotonic clock."""
        return time.monotonic()

    def pause(self, duration_s: float) -> None:
        """Wait, and report the nodes that replicas are waiting for."""
        raise_if_cancelled()
        time.sleep(duration_s)
        self._pending.check()
