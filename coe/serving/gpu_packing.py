"""A router's background task that finds a GPU for a pending replica. `coe.router.preemption` has the rules.

Ray Serve cannot bind a replica to a GPU. The task therefore reserves the gaps that a replica must not wait for or
take, until Ray has placed it. `coe.serving.gpu_control` carries out its decisions.

The alternatives are worse. A higher replica count would work only under our own autoscaling policy. Fixed slots would
keep an autoscaled fleet from packing tightly. One process per GPU would tie the models' scaling and faults together.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, Protocol

from coe.router.balancing import ROUTER
from coe.router.preemption import Gpu, Move, competing_gaps, misleading_gaps, moves_to_fit
from coe.serving.cluster.nodes import Node, is_selected
from coe.serving.cluster.pending import deployment_states
from coe.serving.cluster.private_controller import LeavingNodes
from coe.serving.gpu_shares import Reservations, foreign_gpus, gpus_of, read_reservations

log = logging.getLogger("coe.router")

INTERVAL_S = 5.0
START_S = 120.0
"""The time that a process may take to start. Until then, its reservation has no known owner."""
RETRY_S = 30.0
"""The pause before an attempt that changed nothing is repeated. It doubles each time, up to `MAX_RETRY_S`."""
MAX_RETRY_S = 1800.0
_POLL_S = 1.0
_ROUNDING = 1e-3


@dataclass(frozen=True)
class GpuUsage:
    """The state of a cluster in which replicas are pending.

    Attributes:
        application: The application's entry in Ray Serve's details.
        nodes: The live nodes.
        free_gpus: The GPUs that no job has reserved, by node ID.
        is_growing: Whether the autoscaler is starting a node.
        can_grow: Whether the cluster has an autoscaler.
        leaving: The nodes that are being emptied.
    """

    application: Mapping[str, Any]
    nodes: Sequence[Node]
    free_gpus: Mapping[str, float]
    is_growing: bool = False
    can_grow: bool = False
    leaving: LeavingNodes = field(default_factory=LeavingNodes)

    @property
    def pending(self) -> set[str]:
        """The IDs of the replicas that have no node."""
        return {replica for state in deployment_states(self.application).values() for replica in state.pending}

    def placed(self, deployment: str) -> set[str]:
        """Return the IDs of a deployment's replicas that have a node."""
        replicas = self.application["deployments"].get(deployment, {}).get("replicas", ())
        return {replica["replica_id"] for replica in replicas if replica.get("node_id")}


class ReplicaAccess(Protocol):
    """Access to the single replicas of an application. See `coe.serving.replica_discovery`."""

    def running(self) -> Mapping[str, Mapping[str, str]]:
        """Return the node of each running replica, by deployment and replica ID."""

    async def ask(self, deployment: str, replica: str, method: str, *args: Any, timeout_s: float) -> Any:
        """Return the result of a replica's method, or None if it gives none in time."""


class Control(Protocol):
    """The cluster's GPUs and Ray Serve's controller. See `coe.serving.gpu_control`."""

    async def read_usage(self) -> GpuUsage | None:
        """Return the cluster's state, or None if no replica is pending."""

    def reserve(self, gaps: Sequence[Gpu], target: Gpu | None = None) -> AbstractAsyncContextManager[None]:
        """Return a context in which the free shares of `gaps` are reserved, and that of `target` is not."""

    def request_node(self, share: float, selector: Mapping[str, str]) -> AbstractAsyncContextManager[None]:
        """Return a context in which the autoscaler sees the demand of a replica with this share and label selector."""

    async def migrate(self, deployment: str, replica: str) -> None:
        """Start a successor for a replica, which stops once that runs."""

    async def cancel_migration(self, deployment: str) -> None:
        """Keep the replica, and remove its successor."""

    async def restart(self, deployment: str, replica: str) -> None:
        """Stop a replica before its successor starts, unless it is the only one running."""

    async def cancel_compaction(self) -> None:
        """Make Ray Serve give up emptying a node."""


class GpuPacking:
    """Gets pending replicas onto GPUs if all replicas fit together. Of several routers, only the first acts.

    Args:
        router_id: This router's replica ID.
        replicas: The application's replicas.
        control: The cluster.
    """

    def __init__(self, router_id: str, replicas: ReplicaAccess, control: Control) -> None:
        self._router_id = router_id
        self._replicas = replicas
        self._control = control
        self._pending_since_s: dict[str, float] = {}
        self._retries: dict[Hashable, tuple[float, float]] = {}
        """For each layout that has been tried: the time of the next attempt, and the pause before it."""

    async def run(self) -> None:
        """Check for blocked replicas until canceled."""
        is_failing = False
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self._update()
                is_failing = False
            except Exception as error:  # a restarting head node does not respond for a while
                if not is_failing:
                    log.warning("cannot find a GPU for pending replicas: %r", error)
                is_failing = True

    async def _update(self) -> None:
        """Take one step toward starting a pending replica."""
        if not await asyncio.to_thread(self._is_leader):
            return

        usage = await self._control.read_usage()
        pending = set() if usage is None else usage.pending
        self._pending_since_s = {replica: self._pending_since_s.get(replica, _now_s()) for replica in pending}
        if usage is None:
            self._retries.clear()
        if usage is None or usage.is_growing:
            return

        for node_type in _types_with_gaps(usage.application["deployments"]):
            if await self._unblock(node_type, usage):
                return

    def _is_leader(self) -> bool:
        return min(self._replicas.running().get(ROUTER, ()), default="") == self._router_id

    async def _unblock(self, node_type: str, usage: GpuUsage) -> bool:
        """Help the smallest pending replica of an instance type. Return whether that may have changed the cluster."""
        entries = usage.application["deployments"].items()
        deployments = {name: entry for name, entry in entries if name.endswith(f"@{node_type}") and _gpu_share(entry)}
        states = deployment_states({"deployments": deployments})
        pending = [
            (_gpu_share(deployments[name]), self._pending_since_s[replica], name)
            for name, state in states.items()
            for replica in state.pending
        ]
        if not pending:
            return False

        share, since_s, deployment = min(pending)
        waited_s = _now_s() - since_s
        if waited_s < INTERVAL_S or (reservations := await self._reservations(deployments)) is None:
            return False

        nodes = [node for node in usage.nodes if is_selected(node.labels, states[deployment].selector)]
        unknown = (foreign_gpus(node, usage.free_gpus.get(node.id, 0.0), reservations) for node in nodes)
        if waited_s < START_S and any(gpus > share - _ROUNDING for gpus in unknown):
            return False

        leaving = {*usage.leaving.draining, usage.leaving.compacting}
        gpus = _movable_layout([node for node in nodes if node.id not in leaving], usage, reservations)
        moves = moves_to_fit(gpus, share)

        # Ray Serve itself cancels a compaction only if a replica exceeds the sum of every other node's free shares.
        if moves is None and any(node.id == usage.leaving.compacting for node in nodes):
            log.warning("canceling Ray Serve's compaction, because %s fits on no GPU of the other nodes", deployment)
            await self._control.cancel_compaction()
            return True

        gaps = misleading_gaps(gpus, share) if moves is not None or usage.can_grow else []
        if not (moves or gaps) or not self._begin_attempt(deployment, gpus):
            return False

        if moves:
            await self._move(moves[0], gpus, usage, deployment)
        elif moves is None:
            await self._grow(gaps, usage, deployment)
        else:
            await self._redirect(gaps, usage, deployment)
        return True

    async def _reservations(self, deployments: Mapping[str, Any]) -> Reservations | None:
        """Return the GPU of each replica that has one, or None while any of them is starting, stopping or silent."""
        placed = [(name, r) for name, entry in deployments.items() for r in entry["replicas"] if r.get("node_id")]
        if any(replica["state"] not in ("RUNNING", "PENDING_MIGRATION") for _, replica in placed):
            return None
        return await read_reservations([(name, replica["replica_id"]) for name, replica in placed], self._replicas.ask)

    def _begin_attempt(self, deployment: str, gpus: Sequence[Gpu]) -> bool:
        """Count an attempt, or return False if it is too early. The replica may lack something else, such as memory."""
        content = ((gpu.node_id, gpu.free, *sorted(r.deployment for r in gpu.residents)) for gpu in gpus)
        layout = (deployment, *sorted(content))

        due_s, pause_s = self._retries.get(layout, (0.0, 0.0))
        if _now_s() < due_s:
            return False

        pause_s = min(max(RETRY_S, 2 * pause_s), MAX_RETRY_S)
        self._retries[layout] = (_now_s() + START_S + pause_s, pause_s)
        return True

    async def _redirect(self, gaps: Sequence[Gpu], usage: GpuUsage, deployment: str) -> None:
        """Send a pending replica to a node that has room for it."""
        log.warning("reserving GPU shares that are too small for %s, so that Ray finds it another node", deployment)

        # A replica that becomes pending meanwhile may need these gaps.
        async with self._control.reserve(gaps):
            await self._wait_until(lambda now: now.is_growing or now.pending != usage.pending)

    async def _grow(self, gaps: Sequence[Gpu], usage: GpuUsage, deployment: str) -> None:
        """Make the autoscaler add a node for a pending replica.

        Ray Serve has assigned the replica to the node with the gaps, and Ray hides such demand from the autoscaler.
        """
        log.warning("requesting a node for %s, because no GPU has room for it", deployment)
        share = _gpu_share(usage.application["deployments"][deployment])
        selector = deployment_states(usage.application)[deployment].selector

        def has_changed(now: GpuUsage) -> bool:
            return now.is_growing or len(now.nodes) > len(usage.nodes) or now.pending != usage.pending

        async with self._control.reserve(gaps), self._control.request_node(share, selector):
            await self._wait_until(has_changed)

    async def _move(self, move: Move, gpus: Sequence[Gpu], usage: GpuUsage, deployment: str) -> None:
        """Start a replica's successor on another GPU."""
        moved, replica, share = move.resident
        target = gpus[move.target]
        log.warning("moving a replica of %s to another GPU, to make room for %s", moved, deployment)

        async with self._control.reserve(competing_gaps(gpus, share, target), target):
            await self._control.migrate(moved, replica)
            if await self._wait_until(lambda now: now.placed(moved) != usage.placed(moved)):
                return
            await self._control.cancel_migration(moved)

        if len(usage.placed(moved)) > 1:
            log.warning("no node has the resources for an additional replica of %s, so one restarts", moved)
            await self._control.restart(moved, replica)
        else:
            log.warning("no node has the resources for a second replica of %s, so %s keeps waiting", moved, deployment)

    async def _wait_until(self, condition: Callable[[GpuUsage], bool]) -> bool:
        """Return whether a condition comes to hold within `START_S`, or no replica is pending any longer."""
        deadline_s = _now_s() + START_S
        while _now_s() < deadline_s:
            await asyncio.sleep(_POLL_S)
            usage = await self._control.read_usage()
            if usage is None or condition(usage):
                return True
        return False


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _gpu_share(deployment: Mapping[str, Any]) -> float:
    """Return the share of a GPU that each replica requests, from a deployment's entry in Ray Serve's details."""
    options = deployment["deployment_config"].get("ray_actor_options") or {}
    return float(options.get("num_gpus") or 0.0)


def _types_with_gaps(deployments: Mapping[str, Any]) -> list[str]:
    """Return the instance types on whose GPUs replicas can leave gaps. Equal shares that fill a GPU leave none.

    The router's plan is no guide, because an update starts the next plan's replicas beside those with the old shares.
    """
    shares: dict[str, set[float]] = defaultdict(set)
    for name, entry in deployments.items():
        if "@" in name and _gpu_share(entry):
            shares[name.partition("@")[2]].add(_gpu_share(entry))

    updating = {name.partition("@")[2] for name, entry in deployments.items() if entry["status"] == "UPDATING"}
    return [name for name, sizes in shares.items() if name in updating or len(sizes) > 1 or _leaves_gaps(*sizes)]


def _leaves_gaps(share: float) -> bool:
    return share < 1 and 1 % share > _ROUNDING


def _movable_layout(nodes: Sequence[Node], usage: GpuUsage, reservations: Reservations) -> list[Gpu]:
    """Return the GPUs of nodes, without the residents whose deployments are being updated or are migrating already."""
    busy = {
        name
        for name, entry in usage.application["deployments"].items()
        if entry["status"] == "UPDATING" or any(r["state"] == "PENDING_MIGRATION" for r in entry["replicas"])
    }
    gpus = (gpu for node in nodes for gpu in gpus_of(node, usage.free_gpus.get(node.id, 0.0), reservations))
    return [gpu._replace(residents=tuple(r for r in gpu.residents if r.deployment not in busy)) for gpu in gpus]
