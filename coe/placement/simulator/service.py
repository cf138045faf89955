"""A simulated service: its members on their machines, and its routers."""

from __future__ import annotations

import asyncio
import itertools
from collections import deque

import numpy as np

from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.inputs import SimulationInputs
from coe.placement.simulator.journal import Journal
from coe.placement.simulator.machines import Machines, Node
from coe.placement.simulator.members import Members
from coe.placement.simulator.routers import SimulatedRouter
from coe.router.audits import AuditSampler
from coe.router.scaling import ScalingDelay, nodes_for_replicas, replicas_for, replicas_for_load
from coe.router.tightening import Debt
from coe.types import IntArray, Plan, Scaling
from coe.types.quotas import exceeded_limits, family_limits


class SimulatedService:
    """A simulated service on the virtual clock. Call `open` first."""

    def __init__(self, setting: SimulationInputs) -> None:
        self.setting = setting
        self.journal = Journal(len(setting.arrival_s), setting.warm_up_s)
        self.members = Members(setting.profiles, setting.table, setting.seed, setting.warm_up_s)
        self.machines = Machines(setting.scenario, setting.seed, self.journal.tell)
        self.routers = [
            SimulatedRouter(setting, self.members, self.journal) for _ in range(setting.plan.router.replicas)
        ]
        self._starts = itertools.count()
        self._debt = Debt()

    async def open(self) -> None:
        """Rent the machines and start the routers."""
        setting = self.setting
        stations = self.members.opened(setting.plan)
        self.machines.rent(initial_fleet(setting), stations, is_running=not setting.scenario.is_cold)
        await asyncio.sleep(0)  # replicas that are already running must be ready before the first query
        router_nodes = [node for node in self.machines.nodes for _ in range(node.routers)]
        for router in self.routers:
            router.start(self._new_sampler(), self._debt)

        if setting.scenario.scaling is not None and not setting.scenario.is_cold:
            await asyncio.sleep(0)  # lets the first replicas start, so that the routers count them
        self.resize_routers()

        for router, node in zip(self.routers, router_nodes, strict=False):
            self.machines.begin(self.fail_with_node(router, node))

    def _new_sampler(self) -> AuditSampler | None:
        """The sampler of a router that starts, with an empty budget; None without audits."""
        setting = self.setting
        if setting.audits is None:
            return None
        rng = stream(setting.seed, f"audits of router {next(self._starts)}")
        return AuditSampler(setting.audits, setting.plan, rng, asyncio.get_running_loop().time())

    def add_router(self) -> SimulatedRouter:
        """Start another router, with the replicas that there are now."""
        router = SimulatedRouter(self.setting, self.members, self.journal)
        self._start(router)
        self.routers.append(router)
        return router

    def _start(self, router: SimulatedRouter) -> None:
        """Start a router with the replicas that there are now, unless it is running."""
        if router.is_up:
            return
        router.start(self._new_sampler(), self._debt)
        self._resize(router)

    def resize_routers(self) -> None:
        """Adjust the limits of all routers to the running replicas."""
        for router in self.routers:
            self._resize(router)

    def _resize(self, router: SimulatedRouter) -> None:
        """Adjust a router's limits as the service does: only with autoscaling."""
        if self.setting.scenario.scaling is None:
            return

        for placement in self.setting.plan.all_placements:
            if placement.api is None:
                router.core.resize(placement.deployment, self.members.running_replicas(placement.deployment))

    async def slow_down_as_scheduled(self) -> None:
        """Apply the scenario's slowdowns."""
        for slowdown in sorted(self.setting.scenario.failures.slowdowns, key=lambda slowdown: slowdown.from_s):
            await asyncio.sleep(max(0.0, slowdown.from_s - asyncio.get_running_loop().time()))
            for placement in self.setting.plan.all_placements:
                if slowdown.member in placement.members:
                    self.members.station(placement).slowdown = slowdown.factor
            self.journal.tell(f"{slowdown.member} now takes {slowdown.factor:g} times as long")

    async def fail_with_node(self, router: SimulatedRouter, node: Node) -> None:
        """Fail a router whenever the node that it shares with models is lost, and restart it on the replacement."""
        while True:
            await node.gone.wait()
            if router.is_up:
                self.journal.tell(f"the router on {node.name} failed with {len(router.open)} open queries")
                await router.fail()
            if node.replacement is None:
                return

            node = node.replacement
            await node.ready.wait()
            if node.is_up:
                self._start(router)

    async def fail_now_and_then(self, number: int, mtbf_s: float) -> None:
        """Let a router fail again and again. It loses its open queries, and restarts with empty queues after a node's start."""
        router, rng = self.routers[number], stream(self.setting.seed, f"failures of router {number}")
        while True:
            await asyncio.sleep(float(rng.exponential(mtbf_s)))
            if not router.is_up:
                continue
            self.journal.tell(f"router {number + 1} failed with {len(router.open)} open queries")
            await router.fail()
            await asyncio.sleep(self.setting.scenario.node_start_s)
            self._start(router)


async def scale_routers(service: SimulatedService, scaling: Scaling, most: int) -> None:
    """Have as many routers as their processor time asks for, from the plan's to `most`, for ever."""
    clock, plan, patience = asyncio.get_running_loop().time, service.setting.plan, ScalingDelay(scaling)
    added: dict[Node, SimulatedRouter | None] = {}
    failures: dict[Node, asyncio.Task[None]] = {}
    looks = deque([0.0], maxlen=1 + round(scaling.look_back_s / scaling.interval_s))
    while True:
        await asyncio.sleep(scaling.interval_s)
        looks.append(sum(router.busy_s for router in service.routers))
        least, running = plan.router.replicas, sum(router.is_up for router in service.routers)
        busy = min(running, (looks[-1] - looks[0]) / (len(looks) - 1) / scaling.interval_s)
        wanted = max(least, min(most, replicas_for(busy / plan.workload.target_utilisation)))
        more = patience.apply(clock(), least + len(added), wanted) - least
        while len(added) < more and (node := service.machines.add_router(plan)):
            added[node] = None
        while len(added) > more:
            left, leaving = added.popitem()
            service.machines.remove_router(left)
            if leaving is not None:
                failures.pop(left).cancel()
                leaving.is_up = False  # it answers the queries that it has
        for node in [node for node, router in added.items() if router is None and node.is_up]:
            started = service.add_router()
            added[node] = started
            failures[node] = service.machines.begin(service.fail_with_node(started, node))
        up = [router for router in service.routers if router.is_up]
        if len(up) != running:
            service.journal.tell(f"routers: {running} -> {len(up)}")
        for router in up:
            router.core.set_router_count(len(up))


def initial_fleet(setting: SimulationInputs) -> Plan:
    """Return the plan with the replica and node counts of the start.

    A fixed fleet is the plan's. An autoscaling service starts at its minimum if the scenario is cold. Otherwise it has
    been running for a while, and has the replicas for the load of the first look-back period.
    """
    plan = setting.plan
    scaling = setting.scenario.scaling
    if scaling is None:
        return plan

    rate_per_s = 0.0
    if not setting.scenario.is_cold:
        period_s = min(scaling.look_back_s, max(float(setting.arrival_s[-1]), scaling.interval_s))
        rate_per_s = np.count_nonzero(setting.arrival_s <= period_s) / period_s

    replicas = {p.deployment: replicas_for_load(plan, p, rate_per_s, scaling) for p in plan.placements}
    replicas = _within_quotas(plan, replicas)
    counts = nodes_for_replicas(plan, replicas)

    placements = tuple(p.model_copy(update={"replicas": int(replicas[p.deployment])}) for p in plan.placements)
    nodes = tuple(n.model_copy(update={"count": int(counts[n.node_type])}) for n in plan.nodes)
    return plan.model_copy(update={"placements": placements, "nodes": nodes})


def _within_quotas(plan: Plan, replicas: dict[str, IntArray]) -> dict[str, IntArray]:
    """Limit the replicas on instance types that would exceed their quota to the planned counts, which fit it."""
    limited = dict(replicas)
    fleet = {node_type: int(nodes) for node_type, nodes in nodes_for_replicas(plan, replicas).items()}
    in_full_family = {name for limit in exceeded_limits(family_limits(plan.offers), fleet) for name in limit.per_node}

    for node_type, nodes in fleet.items():
        quota = plan.offer(node_type).quota
        if (quota is None or nodes <= quota) and node_type not in in_full_family:
            continue

        for placement in plan.placements:
            if placement.node_type == node_type:
                limited[placement.deployment] = np.minimum(replicas[placement.deployment], placement.replicas)

    return limited
