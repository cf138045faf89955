"""A month of a plan under a load curve: its nodes, its dollars, and the requests that exceed its capacity.

`coe.cost.replay` has the autoscaler's delays. This module applies them to each deployment and instance type, in steps
of half a minute, so a month takes milliseconds. `coe.placement.headroom` adds queueing. A user's application scales by
its own settings (`coe.cost.applications`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from coe.cost.applications import planned_applications
from coe.cost.fees import servers_usd_per_hour
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR, usd_per_busy_s
from coe.cost.money import fees_usd_per_hour
from coe.cost.paid_capacity import idle_usd_per_hour
from coe.cost.replay import SteppedLoad, recent_min
from coe.cost.shared_replicas import placement_profile
from coe.router import scaling as policy
from coe.types import BoolArray, FloatArray, IntArray, Placement, Plan, Profiles, Scaling
from coe.types.hardware import ALWAYS_PAID
from coe.types.loads import Commitment, LoadCurve, MonthCost, RentSteps

REPLICA_START_S = 10.0
"""The time to start a replica's process on a running node, before it loads its model."""
COMMITMENT_DISCOUNT = 0.4
"""The assumed discount on a node that is paid for all month."""


@dataclass(frozen=True)
class Replay:
    """A plan's fleet over time. Every array has one entry per step.

    Attributes:
        plan: The plan.
        scaling: The autoscaling settings, or None for a fixed fleet.
        step_s: The length of a step.
        rate_per_s: The load.
        sized_for_per_s: The load that the policy has sized the fleet for.
        capacity_per_s: The load that saturates the running replicas of a model, or the routers.
        needed: The nodes that the requested replicas and the routers occupy, by instance type.
        billed: The nodes that are paid for, by instance type.
        running: Those of them that have finished starting.
    """

    plan: Plan
    scaling: Scaling | None
    step_s: float
    rate_per_s: FloatArray
    sized_for_per_s: FloatArray
    capacity_per_s: FloatArray
    needed: Mapping[str, IntArray]
    billed: Mapping[str, IntArray]
    running: Mapping[str, IntArray]

    @property
    def excess_per_s(self) -> FloatArray:
        """The load above capacity."""
        return np.maximum(0.0, self.rate_per_s - self.capacity_per_s)

    @property
    def nodes(self) -> FloatArray:
        """The number of nodes that are paid for."""
        counts: FloatArray = np.sum(list(self.billed.values()), axis=0, dtype=np.float64)
        return counts

    @property
    def usd_per_hour(self) -> FloatArray:
        """The rent and the fees."""
        return self._rent_usd_per_hour(self.billed) + self._other_usd_per_hour + self._fees_usd_per_hour

    def cost(self) -> MonthCost:
        """Return the cost of an average month of this load."""
        plan = self.plan
        rent = self._rent_usd_per_hour(self.billed) + self._other_usd_per_hour
        fees = self._fees_usd_per_hour
        excess_per_s = self.excess_per_s

        starting = {name: billed - self.running[name] for name, billed in self.billed.items()}
        empty = {name: np.maximum(0, running - self.needed[name]) for name, running in self.running.items()}
        bounds = policy.node_bounds(plan, self.scaling)
        min_usd_per_hour = _steady_other_usd_per_hour(plan, np.zeros(1)).item() + sum(
            node.usd_per_hour * (node.count if node.market in ALWAYS_PAID else bounds[node.node_type].minimum)
            for node in plan.nodes
        )

        utilization = plan.workload.target_utilisation
        if self.scaling is not None:
            utilization = policy.target_utilization(plan, self.scaling)

        return MonthCost(
            usd=HOURS_PER_MONTH * float((rent + fees).mean()),
            fees_usd=HOURS_PER_MONTH * float(fees.mean()),
            busy_usd=HOURS_PER_MONTH * SECONDS_PER_HOUR * float(self.rate_per_s.mean()) * _busy_usd_per_query(plan),
            startup_usd=HOURS_PER_MONTH * float(self._rent_usd_per_hour(starting).mean()),
            idle_usd=HOURS_PER_MONTH * float(self._rent_usd_per_hour(empty).mean()),
            min_usd_per_hour=min_usd_per_hour,
            peak_usd_per_hour=float(rent.max() + fees.max()),
            nodes={name: (int(billed.min()), int(billed.max())) for name, billed in self.billed.items()},
            node_hours={name: HOURS_PER_MONTH * float(billed.mean()) for name, billed in self.billed.items()},
            target_utilization=utilization,
            above_capacity=float(excess_per_s.sum() / self.rate_per_s.sum()),
            gpu_start_s=_gpu_start_s(self.plan, self.scaling),
            overload_minutes=60 * HOURS_PER_MONTH * float((excess_per_s > 0).mean()),
        )

    def commitment(self) -> Commitment | None:
        """Return the on-demand nodes that are worth a commitment, or None if there are none.

        At a discount of 40%, a node is worth it if it would otherwise run for more than 60% of the time.
        """
        nodes = {}
        saved_usd_per_hour = 0.0
        for node in self.plan.nodes:
            billed = self.billed[node.node_type]
            count = int(np.quantile(billed, COMMITMENT_DISCOUNT, method="inverted_cdf"))
            if node.market != "on_demand" or count == 0:
                continue

            nodes[node.node_type] = count
            replaced = float(np.minimum(billed, count).mean())
            saved_usd_per_hour += node.usd_per_hour * (replaced - (1 - COMMITMENT_DISCOUNT) * count)

        if saved_usd_per_hour <= 0:
            return None
        return Commitment(
            nodes=nodes,
            rate_per_s=float(np.quantile(self.sized_for_per_s, COMMITMENT_DISCOUNT)),
            discount=COMMITMENT_DISCOUNT,
            saved_usd=HOURS_PER_MONTH * saved_usd_per_hour,
        )

    @property
    def _fees_usd_per_hour(self) -> FloatArray:
        return fees_usd_per_hour(self.plan) / self.plan.workload.rate_per_s * self.rate_per_s

    @property
    def _other_usd_per_hour(self) -> FloatArray:
        load = SteppedLoad(self.rate_per_s, self.step_s)
        rent = np.full(len(self.rate_per_s), _planned_other_usd_per_hour(self.plan))
        for application in planned_applications(self.plan):
            rent -= application.released_usd_per_hour(application.replay_replicas(load))
        return rent.clip(min=0.0)

    def _rent_usd_per_hour(self, nodes: Mapping[str, IntArray]) -> FloatArray:
        rent = np.zeros(len(self.rate_per_s))
        for node in self.plan.nodes:
            rent += node.usd_per_hour * nodes[node.node_type]
        return rent


def price_month(plan: Plan, load: LoadCurve, scaling: Scaling | None, profiles: Profiles | None = None) -> MonthCost:
    """Return the cost of a month of any plan under a load. The arguments are those of `replay_load`."""
    return replay_load(plan, load, scaling, profiles).cost()


def replay_load(plan: Plan, load: LoadCurve, scaling: Scaling | None, profiles: Profiles | None = None) -> Replay:
    """Replay a load on a plan. The fleet starts with the size that the first bin needs.

    Args:
        plan: The plan, whose replicas are the default ceiling.
        load: The load over time.
        scaling: The autoscaling settings, or None for a fixed fleet.
        profiles: If given, a new replica also takes the time to load its model.
    """
    stepped = SteppedLoad.of(load)
    step_s = stepped.step_s
    rate_per_s = stepped.rate_per_s

    if scaling is None:
        return _replay_fixed(plan, rate_per_s, step_s)

    sized_for_per_s = stepped.sized_for_per_s(scaling)
    placements = _self_hosted(plan)
    requested = {p.deployment: policy.replicas_for_load(plan, p, sized_for_per_s, scaling) for p in placements}
    occupied = policy.nodes_for_replicas(plan, requested)

    needed = {}
    billed = {}
    running = {}
    for node in plan.nodes:
        name = node.node_type
        needed[name] = np.broadcast_to(occupied[name], rate_per_s.shape)
        if node.market in ALWAYS_PAID:
            needed[name] = np.maximum(needed[name], node.count)

        is_shared = sum(placement.node_type == name and not placement.on_vcpus for placement in placements) > 1
        start_s = scaling.start_s_of(plan.offer(name))
        billed[name], running[name] = stepped.node_counts(needed[name], scaling, start_s, is_shared=is_shared)

    ready = {}
    for placement in placements:
        # A replica is placed at once if its node runs. Otherwise only the replicas that have waited for a node count.
        replicas = requested[placement.deployment]
        has_nodes = running[placement.node_type] >= needed[placement.node_type]
        start_steps = stepped.steps(scaling.start_s_of(plan.offer(placement.node_type)))
        placed = np.where(has_nodes, replicas, _placed_before(replicas, has_nodes, start_steps))
        ready[placement.deployment] = recent_min(placed, stepped.steps(_replica_start_s(plan, placement, profiles)))

    capacity_per_s = np.broadcast_to(fleet_capacity_per_s(plan, ready), rate_per_s.shape)
    return Replay(plan, scaling, step_s, rate_per_s, sized_for_per_s, capacity_per_s, needed, billed, running)


def rent_steps(plan: Plan, scaling: Scaling) -> RentSteps:
    """Return the rent of an autoscaled plan at loads from zero to its peak, to within 0.05% of the peak."""
    rate_per_s = np.linspace(0.0, plan.workload.rate_per_s, 2001)
    replicas = {p.deployment: policy.replicas_for_load(plan, p, rate_per_s, scaling) for p in _self_hosted(plan)}
    occupied = policy.nodes_for_replicas(plan, replicas)

    usd_per_hour = _steady_other_usd_per_hour(plan, rate_per_s)
    for node in plan.nodes:
        minimum = node.count if node.market in ALWAYS_PAID else 0
        usd_per_hour += node.usd_per_hour * np.maximum(minimum, occupied[node.node_type])

    ends_step = np.append(np.diff(usd_per_hour) != 0, True)
    return tuple(zip(rate_per_s[ends_step].tolist(), usd_per_hour[ends_step].tolist(), strict=True))


def fleet_capacity_per_s(plan: Plan, replicas: Mapping[str, IntArray | int]) -> FloatArray:
    """Return the load that saturates the routers or the busiest deployment, for replica counts by deployment."""
    capacity_per_s = np.array(plan.router.capacity_per_s or math.inf)
    for placement in _self_hosted(plan):
        if peers := _filled_in_order(plan, placement):
            together_per_s = sum(replicas[p.deployment] / policy.whole_work_per_query_s(plan, p) for p in peers)
            capacity_per_s = np.minimum(capacity_per_s, together_per_s)
        elif work_s := policy.work_per_query_s(plan, placement):
            capacity_per_s = np.minimum(capacity_per_s, replicas[placement.deployment] / work_s)
    return capacity_per_s


def resize(plan: Plan, replicas: Mapping[str, int]) -> Plan:
    """Return a plan with other replica counts, by deployment, and without empty overflow deployments.

    Its nodes and costs are not updated.
    """
    counts = {
        p.deployment: max(int(not p.is_overflow), replicas.get(p.deployment, p.replicas)) for p in plan.placements
    }

    def throughput_per_s(placement: Placement) -> float:
        return counts[placement.deployment] * placement.batch_size / placement.full_s

    placements = []
    for placement in plan.placements:
        peers = _filled_in_order(plan, placement)
        traffic = throughput_per_s(placement) / sum(map(throughput_per_s, peers)) if peers else placement.traffic
        if count := counts[placement.deployment]:
            placements.append(placement.model_copy(update={"replicas": count, "traffic": traffic}))
    return plan.model_copy(update={"placements": tuple(placements)})


def running_replicas(plan: Plan, rate_per_s: float, scaling: Scaling) -> dict[str, int]:
    """Return the replicas that the policy keeps for a load, by deployment, with no model at zero."""
    return {
        p.deployment: max(int(not p.is_overflow), int(policy.replicas_for_load(plan, p, rate_per_s, scaling)))
        for p in plan.placements
    }


def _filled_in_order(plan: Plan, placement: Placement) -> list[Placement]:
    """Return all placements of a placement's model if one of them takes the overflow, and otherwise none."""
    peers = [other for other in plan.placements if other.member == placement.member]
    return peers if any(peer.is_overflow for peer in peers) else []


def resize_for_peak(plan: Plan, scaling: Scaling) -> Plan:
    """Return a plan whose default ceiling is high enough for its load at the target utilization of `scaling`."""
    replicas = {}
    for placement in _self_hosted(plan):
        work = policy.work_for_load(plan, placement, plan.workload.rate_per_s, scaling)
        needed = int(policy.replicas_for_work(plan, placement, work, scaling))
        replicas[placement.deployment] = max(placement.replicas, needed)
    return resize(plan, replicas)


def _replay_fixed(plan: Plan, rate_per_s: FloatArray, step_s: float) -> Replay:
    shape = rate_per_s.shape
    nodes = {node.node_type: np.full(shape, node.count) for node in plan.nodes}
    replicas = {placement.deployment: np.array(placement.replicas) for placement in plan.placements}

    capacity_per_s = np.full(shape, fleet_capacity_per_s(plan, replicas))
    sized_for_per_s = np.full(shape, plan.workload.rate_per_s)
    return Replay(plan, None, step_s, rate_per_s, sized_for_per_s, capacity_per_s, nodes, nodes, nodes)


def _planned_other_usd_per_hour(plan: Plan) -> float:
    """Return the rent that `coe` does not scale: of unused paid nodes, and of hosted models' servers at the peak."""
    return float(idle_usd_per_hour(plan) + servers_usd_per_hour(plan))


def _steady_other_usd_per_hour(plan: Plan, rate_per_s: FloatArray) -> FloatArray:
    """Return that rent at constant loads, where applications have scaled themselves."""
    rent = np.full(len(rate_per_s), _planned_other_usd_per_hour(plan))
    for application in planned_applications(plan):
        rent -= application.released_usd_per_hour(application.steady_replicas(rate_per_s))
    return rent.clip(min=0.0)


def _self_hosted(plan: Plan) -> list[Placement]:
    return [placement for placement in plan.placements if placement.api is None]


def _busy_usd_per_query(plan: Plan) -> float:
    return sum(
        usd_per_busy_s(plan.offer(placement.node_type), placement.billed_share)
        * policy.work_per_query_s(plan, placement)
        for placement in _self_hosted(plan)
    )


def _replica_start_s(plan: Plan, placement: Placement, profiles: Profiles | None) -> float:
    accelerator = plan.device(placement).accelerator
    profile = None if profiles is None else placement_profile(placement, accelerator, profiles)
    return REPLICA_START_S + (0.0 if profile is None else profile.load_s)


def _placed_before(replicas: IntArray, has_nodes: BoolArray, start_steps: int) -> IntArray:
    """Return the replicas that have a node while others are pending.

    These are the ones that were placed when no node was missing, or were requested a whole start-up ago.
    """
    last_complete = np.maximum.accumulate(np.where(has_nodes, np.arange(len(replicas)), 0))
    placed_earlier = np.minimum(replicas, replicas[last_complete])
    return np.maximum(placed_earlier, recent_min(replicas, start_steps))


def _gpu_start_s(plan: Plan, scaling: Scaling | None) -> float | None:
    """Return the start-up time of a plan's GPU nodes, or None if all its nodes take `node_start_s`."""
    if scaling is None or scaling.effective_gpu_node_start_s == scaling.node_start_s:
        return None

    has_gpus = any(plan.offer(nodes.node_type).accelerators_per_node for nodes in plan.nodes)
    return scaling.effective_gpu_node_start_s if has_gpus else None
