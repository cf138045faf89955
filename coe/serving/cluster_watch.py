"""A router's background task that follows the cluster, for its bill and its alerts on pending replicas."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress

from coe.cost.fees import deployment_placements
from coe.router.scaling import replicas_per_node
from coe.serving.cluster.autoscaler import RECENT_FAILURE_S, AutoscalerState
from coe.serving.cluster.node_use import nodes_paid_by_others, other_tenants
from coe.serving.cluster.nodes import is_selected
from coe.serving.cluster.pending import DeploymentState
from coe.serving.cluster_snapshot import Checkpoint, Cluster, ClusterSnapshot
from coe.serving.node_meter import NodeMeter
from coe.serving.node_startups import NodeStartups
from coe.serving.pending_alerts import PendingAlerts
from coe.serving.recorder import Recorder
from coe.types import Placement, Plan, Scaling

log = logging.getLogger("coe.router")

AUTOSCALED_INTERVAL_S = 1.0
"""The time between snapshots with autoscaling, and so the precision of a node's lifetime."""

FIXED_INTERVAL_S = 30.0
CHECKPOINT_INTERVAL_S = 10.0

UNWRITTEN_S = 2.0
"""The most recent node time, which may not have reached the ledger's file when a router is killed."""

CLOSE_TIMEOUT_S = 2.0

CONFIRM_S = 5.0
"""The time for which a shortage must last. A single reading may fall between the end of one node and the next."""


class ClusterWatch:
    """Takes snapshots of the cluster for one plan.

    With autoscaling settings and an autoscaler, the recorder bills the nodes' lifetimes. Otherwise the fleet is fixed,
    and it bills the planned nodes.

    Attributes:
        pending: The alerts on pending replicas.
        shortages: The deployments for which the cluster cannot add a node.
        startups: The observed start-up times of nodes.
    """

    def __init__(
        self, plan: Plan, scaling: Scaling | None, cluster: Cluster, recorder: Recorder, clock: Callable[[], float]
    ) -> None:
        self._plan = plan
        self._scaling = scaling
        self._cluster = cluster
        self._recorder = recorder
        self._clock = clock

        self.pending = PendingAlerts(plan, scaling)
        self.startups = NodeStartups(plan, scaling)
        self.shortages = Shortages(plan)
        self._meter: NodeMeter | None = None
        self._checkpoint_s = -math.inf
        self._is_failing = False

        recorder.defers_node_time = scaling is not None

    async def run(self) -> None:
        """Follow the cluster until canceled."""
        if not deployment_placements(self._plan):
            await self._follow_nodes()
            return

        from coe.serving.deployment_replica import count_deployment_replicas  # imports Ray

        async with asyncio.TaskGroup() as group:  # if one crashes, both end, so that a restart duplicates neither
            group.create_task(self._follow_nodes())
            group.create_task(count_deployment_replicas(self._plan, self._recorder))

    async def _follow_nodes(self) -> None:
        if self._scaling is None:  # nothing is urgent, and a starting router needs its CPU
            await asyncio.sleep(FIXED_INTERVAL_S)

        while True:
            try:
                await self._update()
                self._is_failing = False
            except Exception as error:  # a restarting head node does not respond for a while
                if not self._is_failing:
                    log.warning("cannot get the state of the cluster from Ray: %r", error)
                self._is_failing = True

            self._recorder.defers_node_time = False
            await asyncio.sleep(FIXED_INTERVAL_S if self._scaling is None else AUTOSCALED_INTERVAL_S)

    async def close(self) -> None:
        """Record that the service may end here, so that the next router does not bill the time until its start."""
        if self._meter is None:
            return

        checkpoint = Checkpoint(self._plan.fingerprint(), self._meter.claims, recorded_until_s=None)
        with suppress(Exception):  # the cluster may be shutting down too
            await asyncio.wait_for(asyncio.to_thread(self._cluster.store_checkpoint, checkpoint), CLOSE_TIMEOUT_S)

    async def _update(self) -> None:
        snapshot = await asyncio.to_thread(self._cluster.read_snapshot)
        self._recorder.note_sizes([entry.node for entry in snapshot.nodes])
        live = [entry.node for entry in snapshot.nodes if entry.end_s == math.inf]
        shared = nodes_paid_by_others(self._plan, snapshot.deployments, snapshot.other_services, live)
        self._recorder.paid_by_others = shared
        self._recorder.tenants |= other_tenants(self._plan, snapshot.deployments, snapshot.other_services, live)

        self.shortages.update(snapshot, self._clock())
        self.pending.update(snapshot, self._clock(), self.shortages.obtainable)
        self.startups.update(snapshot, self._clock())

        if self._meter is not None:
            self._meter.update(snapshot, self._clock())
            await self._store_checkpoint(self._meter)
        elif self._scaling is not None and snapshot.autoscaler is not None:
            await self._start_meter(self._scaling)

    async def _start_meter(self, scaling: Scaling) -> None:
        """Continue from the previous router's checkpoint, and bill the time since it was lost."""
        checkpoint = await asyncio.to_thread(self._cluster.load_checkpoint)
        snapshot = await asyncio.to_thread(self._cluster.read_snapshot, with_departed=True)

        meter = NodeMeter(self._plan, scaling, None if checkpoint is None else checkpoint.claims)
        meter.update(snapshot, self._clock())

        is_same_plan = checkpoint is not None and checkpoint.plan == self._plan.fingerprint()
        self._recorder.use_meter(meter, checkpoint.recorded_until_s if checkpoint and is_same_plan else None)
        self._meter = meter

    async def _store_checkpoint(self, meter: NodeMeter) -> None:
        if self._clock() - self._checkpoint_s < CHECKPOINT_INTERVAL_S or not self._recorder.bills_nodes:
            return

        self._checkpoint_s = self._clock()
        recorded_until_s = max(self._recorder.started_s, self._recorder.recorded_until_s - UNWRITTEN_S)
        checkpoint = Checkpoint(self._plan.fingerprint(), meter.claims, recorded_until_s)
        await asyncio.to_thread(self._cluster.store_checkpoint, checkpoint)


class Shortages:
    """Follows the pending replicas of a plan.

    Attributes:
        obtainable: For each deployment with a shortage, the replicas that have a node, or one that is booting.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._since_s: dict[str, float] = {}
        self.obtainable: dict[str, int] = {}

    def update(self, snapshot: ClusterSnapshot, now_s: float) -> None:
        """Update `obtainable` from the cluster's current state."""
        limits = {}
        for placement in self._plan.all_placements:
            state = snapshot.deployments.get(placement.deployment)
            if state is None or snapshot.autoscaler is None or placement.api is not None:
                continue

            limit = self._limit(placement, state, snapshot, snapshot.autoscaler, now_s)
            if limit < state.placed + len(state.pending):
                limits[placement.deployment] = limit

        self._since_s = {name: self._since_s.get(name, now_s) for name in limits}
        self.obtainable = {name: limit for name, limit in limits.items() if now_s - self._since_s[name] >= CONFIRM_S}

    def _limit(
        self,
        placement: Placement,
        state: DeploymentState,
        snapshot: ClusterSnapshot,
        autoscaler: AutoscalerState,
        now_s: float,
    ) -> int:
        """Return the number of a deployment's replicas that can be expected to get a node."""
        groups = [
            group
            for group in autoscaler.groups
            if group.is_named_after(placement.node_type) or (group.labels and is_selected(group.labels, state.selector))
        ]
        has_failed = any(now_s - group.failed_s <= RECENT_FAILURE_S for group in groups)
        if not has_failed and not autoscaler.cannot_add(state.selector):
            return state.placed + len(state.pending)

        # A node that has just joined holds no replica yet.
        occupied = snapshot.foreign_nodes.union(*(other.nodes for other in snapshot.deployments.values()))
        workers = [entry.node for entry in snapshot.nodes if entry.node.id not in occupied and not entry.node.is_head]
        empty = sum(is_selected(node.labels, state.selector) for node in workers)

        booting = sum(group.booting for group in groups)
        return state.placed + (booting + empty) * replicas_per_node(self._plan, placement)
