"""A router's background task that frees a GPU for a pending replica. `coe.router.preemption` has the rule."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from coe.cluster.nodes import Node, is_selected
from coe.cluster.pending import deployment_states
from coe.router.balancing import ROUTER
from coe.router.preemption import Gpu, Resident, replicas_to_preempt
from coe.types import Plan

log = logging.getLogger("coe.router")

INTERVAL_S = 5.0
START_S = 120.0
"""The time for which a reservation without a known owner may be that of a replica whose process is starting."""
_CALL_TIMEOUT_S = 15.0
_ROUNDING = 1e-3


class GpuReservation(NamedTuple):
    """The GPU that Ray has given a replica, and the replica's share of it."""

    node_id: str
    gpu_id: str
    share: float


@dataclass(frozen=True)
class GpuUsage:
    """The state of a cluster in which replicas are pending.

    Attributes:
        application: The application's entry in Ray Serve's details.
        nodes: The live nodes.
        free_gpus: The GPUs that no job has reserved, by node ID.
        is_growing: Whether the autoscaler is starting a node.
    """

    application: Mapping[str, Any]
    nodes: Sequence[Node]
    free_gpus: Mapping[str, float]
    is_growing: bool = False


class ReplicaControl(Protocol):
    """Access to the single replicas of an application. See `coe.serving.replica_discovery`."""

    def running(self) -> Mapping[str, Mapping[str, str]]:
        """Return the node of each running replica, by deployment and replica ID."""

    async def ask(self, deployment: str, replica: str, method: str, *args: Any, timeout_s: float) -> Any:
        """Return the result of a replica's method, or None if it gives none in time."""

    def kill(self, deployment: str, replica: str) -> None:
        """End a replica's process."""


class GpuPacking:
    """Restarts small replicas that keep a larger one from every GPU. Of several routers, only the first acts.

    Args:
        router_id: This router's replica ID.
        replicas: The application's replicas.
        read_usage: Returns the cluster's state, or None if no replica is pending. It may block.
    """

    def __init__(self, router_id: str, replicas: ReplicaControl, read_usage: Callable[[], GpuUsage | None]) -> None:
        self._router_id = router_id
        self._replicas = replicas
        self._read_usage = read_usage
        self._pending_since_s: dict[str, float] = {}
        self._retry_at_s: dict[str, float] = {}

    async def run(self, active_plan: Callable[[], Plan]) -> None:
        """Check for blocked replicas until canceled."""
        is_failing = False
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self.update(active_plan(), asyncio.get_running_loop().time())
                is_failing = False
            except Exception as error:  # a restarting head node does not respond for a while
                if not is_failing:
                    log.warning("cannot check whether replicas are waiting for a GPU: %r", error)
                is_failing = True

    async def update(self, plan: Plan, now_s: float) -> None:
        """Make room for at most one pending replica on each instance type."""
        groups = _unequal_shares(plan)
        if not groups or not await asyncio.to_thread(self._is_leader):
            return

        usage = await asyncio.to_thread(self._read_usage)
        if usage is None or usage.is_growing:
            return

        pending = [replica for state in deployment_states(usage.application).values() for replica in state.pending]
        self._pending_since_s = {replica: self._pending_since_s.get(replica, now_s) for replica in pending}
        self._retry_at_s = {replica: self._retry_at_s.get(replica, now_s + INTERVAL_S) for replica in pending}

        for shares in groups:
            await self._make_room(shares, usage, now_s)

    def _is_leader(self) -> bool:
        return min(self._replicas.running().get(ROUTER, ()), default="") == self._router_id

    async def _make_room(self, shares: Mapping[str, float], usage: GpuUsage, now_s: float) -> None:
        states = {name: state for name, state in deployment_states(usage.application).items() if name in shares}
        pending = [(shares[name], name, replica) for name, state in states.items() for replica in state.pending]
        if not pending:
            return

        share, deployment, replica = min(pending)
        if now_s < self._retry_at_s[replica]:
            return

        reservations = await self._reservations({name: usage.application["deployments"][name] for name in states})
        if reservations is None:
            return

        nodes = [node for node in usage.nodes if is_selected(node.labels, states[deployment].selector)]
        waited_s = now_s - self._pending_since_s[replica]
        may_be_starting = any(_foreign_gpus(node, usage, reservations) > share - _ROUNDING for node in nodes)
        if may_be_starting and waited_s < START_S:
            return

        gpus = [gpu for node in nodes for gpu in _gpus_of(node, usage, reservations)]
        if preempted := replicas_to_preempt(gpus, share):
            # The replica may lack something else, such as memory, so further attempts become ever rarer.
            self._retry_at_s[replica] = now_s + 4 * waited_s
            await self._restart(preempted, deployment)

    async def _reservations(self, deployments: Mapping[str, Any]) -> dict[Resident, GpuReservation] | None:
        """Return the GPU of each replica that has one, or None while any of them is starting, stopping or silent."""
        placed = [(name, r) for name, entry in deployments.items() for r in entry["replicas"] if r.get("node_id")]
        if any(replica["state"] != "RUNNING" for _, replica in placed):
            return None

        ids = [(name, replica["replica_id"]) for name, replica in placed]
        calls = (self._replicas.ask(*replica, "gpu_reservation", timeout_s=_CALL_TIMEOUT_S) for replica in ids)
        replies = await asyncio.gather(*calls)
        if None in replies:
            return None
        return {Resident(*replica, reply.share): reply for replica, reply in zip(ids, replies, strict=True)}

    async def _restart(self, preempted: Sequence[Resident], deployment: str) -> None:
        names = ", ".join(resident.deployment for resident in preempted)
        log.warning("restarting a replica of %s on another GPU, to make room for %s", names, deployment)

        ids = [(resident.deployment, resident.replica_id) for resident in preempted]
        await asyncio.gather(*(self._replicas.ask(*replica, "drain", timeout_s=_CALL_TIMEOUT_S) for replica in ids))

        # They end together, so that the pending replica gets the GPU before Ray Serve replaces any of them.
        await asyncio.gather(*(asyncio.to_thread(self._replicas.kill, *replica) for replica in ids))


def _unequal_shares(plan: Plan) -> list[dict[str, float]]:
    """Return the deployments' shares for each GPU type on which they differ. Equal shares fit in any order."""
    by_node_type: dict[str, dict[str, float]] = defaultdict(dict)
    for placement in plan.all_placements:
        if placement.api is None and plan.device(placement).accelerators_per_node:
            by_node_type[placement.node_type][placement.deployment] = placement.reserved_share
    return [shares for shares in by_node_type.values() if len(set(shares.values())) > 1]


def _foreign_gpus(node: Node, usage: GpuUsage, reservations: Mapping[Resident, GpuReservation]) -> float:
    """Return the GPUs of a node that are reserved, but not by the application's running replicas."""
    own_gpus = sum(reservation.share for reservation in reservations.values() if reservation.node_id == node.id)
    return node.gpus - usage.free_gpus.get(node.id, 0.0) - own_gpus


def _gpus_of(node: Node, usage: GpuUsage, reservations: Mapping[Resident, GpuReservation]) -> Iterator[Gpu]:
    """Yield a node's GPUs. Ray does not say which ones other jobs have, so they are assumed to fill the unused ones."""
    residents: dict[str, list[Resident]] = defaultdict(list)
    for resident, reservation in reservations.items():
        if reservation.node_id == node.id:
            residents[reservation.gpu_id].append(resident)

    foreign = max(0.0, _foreign_gpus(node, usage, reservations))
    for _ in range(node.gpus - len(residents)):
        yield Gpu(max(0.0, 1 - foreign))
        foreign = max(0.0, foreign - 1)

    # Ray Serve fails an update if one of its replicas ends.
    deployments = usage.application["deployments"]
    for group in residents.values():
        free = max(0.0, 1 - foreign - sum(resident.share for resident in group))
        yield Gpu(free, tuple(r for r in group if deployments[r.deployment]["status"] != "UPDATING"))
