"""Nodes on the virtual clock: ordered, started, lost, replaced, returned, and billed from order to end."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any

from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.shared_gpus import SharedGpu
from coe.placement.simulator.stations import SimulatedReplica, Station
from coe.placement.solver.packing import device_shares, find_device, free_devices, pack_nodes
from coe.router.preemption import Gpu, Resident, moves_to_fit
from coe.router.scaling import node_bounds
from coe.types import Offer, Plan, Scenario
from coe.types.records import NodeSpan

DRAIN_S = 5.0
"""Seconds before the loss of a node from which it starts no more calls."""
_ROUNDING = 1e-9
Tell = Callable[[str], None]


@dataclass(eq=False)
class Node:
    """One rented node. `devices`: the free share of each; `replicas`: those on it, running or loading."""

    offer: Offer
    number: int
    ordered_s: float
    devices: list[float]
    router_devices: tuple[float, ...] = ()
    """The share of each device that routers take; empty if the node has no router."""
    routers: int = 0
    is_up: bool = False
    is_leaving: bool = False
    gone_s: float | None = None
    replicas: list[SimulatedReplica] = field(default_factory=list)
    empty_since_s: float = 0.0
    ready: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the node is up, or gone before that."""
    gone: asyncio.Event = field(default_factory=asyncio.Event)
    replacement: Node | None = None
    gpus: dict[int, SharedGpu] = field(default_factory=dict)
    reservations: dict[SimulatedReplica, dict[int, float]] = field(default_factory=dict)
    """The share of each device that a replica takes."""

    @property
    def is_router(self) -> bool:
        """Whether a router runs on the node, alone or beside replicas."""
        return bool(self.router_devices)

    @property
    def name(self) -> str:
        """The node's name in messages."""
        return f"{self.offer.node_type} #{self.number}"


def _router_devices(plan: Plan, node: Node, routers: int = 1) -> tuple[float, ...]:
    """Return the share of each device that routers would take. They take the emptiest devices first."""
    empty = free_devices(plan, node.offer, is_router=False)
    beside_router = free_devices(plan, node.offer, is_router=True, routers=routers)
    shares = [before - after for before, after in zip(empty, beside_router, strict=True)]

    gpus = node.offer.accelerators_per_node
    emptiest_first = sorted(range(len(shares)), key=lambda device: (device >= gpus, -node.devices[device]))

    share_by_device = dict(zip(emptiest_first, shares, strict=True))
    return tuple(share_by_device[device] for device in range(len(shares)))


def _has_room_for_router(plan: Plan, node: Node) -> bool:
    needed = _router_devices(plan, node)
    return all(free >= taken - _ROUNDING for free, taken in zip(node.devices, needed, strict=True))


def _reserve_router(plan: Plan, node: Node, routers: int = 1) -> None:
    node.routers = routers
    node.router_devices = _router_devices(plan, node, routers)
    node.devices = [free - taken for free, taken in zip(node.devices, node.router_devices, strict=True)]


def _staying(node: Node) -> int:
    return sum(not replica.is_leaving for replica in node.replicas)


class Machines:
    """The nodes of a run. `tell` gets a message about every event."""

    def __init__(self, scenario: Scenario, seed: int, tell: Tell) -> None:
        self._scenario, self._seed, self._tell = scenario, seed, tell
        self.nodes: list[Node] = []
        self._empty_devices: dict[str, list[float]] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}

    # --- Renting -------------------------------------------------------------------------------------------------------

    def rent(self, plan: Plan, stations: Sequence[Station], *, is_running: bool) -> None:
        """Order the plan's nodes with its replicas on them, which run at once if `is_running`."""
        by_deployment = {s.placement.deployment: s for s in stations}
        offers = (*plan.offers, *plan.standby_offers)
        self._empty_devices = {offer.node_type: free_devices(plan, offer, is_router=False) for offer in offers}
        for content in pack_nodes(plan):
            node = self._ordered(content.offer)
            if content.is_router:
                _reserve_router(plan, node, content.routers)
            for placement, device in content.replicas:
                self._put(node, by_deployment[placement.deployment], device)
            self.begin(self._life(node, 0.0 if is_running else self._scenario.start_s_of(node.offer), is_running))

    def add_replica(self, plan: Plan, station: Station) -> asyncio.Task[None] | None:
        """Add a replica, on a node that has room or on a new one; the task ends when it runs. None if no node of its type
        may be added."""
        placement = station.placement

        # Pack scheduling fills the fullest node first. Replicas beside GPUs prefer the head, which is never released.
        def rank(node: Node) -> tuple[bool, bool, float]:
            return placement.on_vcpus and not node.is_router, not node.is_up, sum(node.devices)

        for node in sorted(self._present(placement.node_type), key=rank):
            device = find_device(node.devices, node.offer, placement)
            if device is not None and not node.is_leaving:
                return self.begin(self._load(node, self._put(node, station, device)))
        offer = plan.offer(placement.node_type)
        if self.sold_out_for_s(offer.node_type) or len(self._present(offer.node_type)) >= self._max_nodes(plan, offer):
            return self._add_after_moves(plan, station)
        node = self._ordered(offer)
        self._put(node, station, offer.accelerators_per_node if placement.on_vcpus else 0)
        self._tell(f"{node.name} requested for {placement.deployment}")
        return self.begin(self._life(node, self._scenario.start_s_of(node.offer), False))

    def _add_after_moves(self, plan: Plan, station: Station) -> asyncio.Task[None] | None:
        """Add a replica in place of smaller ones that move to other GPUs. Return None if they do not all fit.

        A moving replica serves until its successor runs. It therefore changes places at once here, and only the new
        replica waits for the moves.
        """
        placement = station.placement
        nodes = [node for node in self._present(placement.node_type) if not node.is_leaving]
        slots = list(itertools.product(nodes, range(plan.device(placement).accelerators_per_node)))

        gpus = []
        replicas: dict[Resident, SimulatedReplica] = {}
        for node, device in slots:
            residents = {
                Resident(r.station.placement.deployment, f"{node.number}.{n}", r.station.placement.reserved_share): r
                for n, r in enumerate(node.replicas)
                if r.device == device and not r.is_leaving
            }
            gpus.append(Gpu(node.devices[device], tuple(residents), node.name))
            replicas |= residents

        moves = moves_to_fit(gpus, placement.reserved_share)
        if not moves:
            return None

        for resident, source, target in moves:
            replicas[resident] = self._move(replicas[resident], slots[source][0], *slots[target])

        node, _ = slots[moves[-1].source]
        first = find_device(node.devices, node.offer, placement)
        if first is None:  # a simulated replica of several GPUs needs consecutive ones
            return None

        moves_s = sum(replicas[move.resident].station.load_s for move in moves)
        return self.begin(self._load(node, self._put(node, station, first), moves_s))

    def _move(self, replica: SimulatedReplica, source: Node, target: Node, device: int) -> SimulatedReplica:
        """Return a replica's successor on another GPU. The replica finishes its calls without a reservation."""
        self._tell(f"a replica of {replica.station.placement.deployment} moves to free a GPU of {source.name}")

        successor = self._put(target, replica.station, device)
        replica.stop_taking()
        if replica.is_up and target.is_up:
            self._run(target, successor)
        else:
            self.begin(self._load(target, successor))

        self._release(source, replica)
        self.begin(self._retire(source, replica))
        return successor

    def sold_out_for_s(self, node_type: str) -> float:
        """Return the time until a node of this type can be launched again, or 0 if it can now."""
        now_s = asyncio.get_running_loop().time()

        available_s = now_s
        for shortage in sorted(self._scenario.failures.shortages, key=lambda shortage: shortage.from_s):
            if shortage.node_type == node_type and shortage.from_s <= available_s:
                available_s = max(available_s, shortage.until_s or math.inf)
        return available_s - now_s

    def _max_nodes(self, plan: Plan, offer: Offer) -> int:
        """Return the most nodes of a type: those that the cluster files allow, within the offer's quota."""
        scaling = self._scenario.scaling
        nodes = node_bounds(plan, scaling)[offer.node_type].maximum
        if scaling is not None and scaling.max_routers and offer.node_type == plan.router.node_type:
            nodes += max(0, scaling.max_routers - plan.router.replicas)
        return nodes if offer.max_nodes is None else min(nodes, offer.max_nodes)

    def add_router(self, plan: Plan) -> Node | None:
        """Reserve room for another router, on a node without one or on a new node.

        Returns None if the quota is used up, or if a GPU node would have to be rented for a router that shares nodes.
        """
        offer = plan.offer(plan.router.node_type)
        present = self._present(offer.node_type)
        for node in present:
            is_candidate = plan.router.shares_node and not node.is_router and not node.is_leaving
            if is_candidate and _has_room_for_router(plan, node):
                _reserve_router(plan, node)
                return node

        if plan.router.shares_node and offer.accelerators_per_node:
            return None
        if self.sold_out_for_s(offer.node_type) or (offer.max_nodes is not None and len(present) >= offer.max_nodes):
            return None
        node = self._ordered(offer)
        _reserve_router(plan, node)
        self._tell(f"{node.name} requested for a router")
        self.begin(self._life(node, self._scenario.start_s_of(node.offer), False))
        return node

    def remove_router(self, node: Node) -> None:
        """Free the room of the router on a node, or on the node that has replaced it."""
        while node.replacement is not None:
            node = node.replacement
        node.devices = [free + taken for free, taken in zip(node.devices, node.router_devices, strict=True)]
        node.router_devices = ()
        node.routers = 0
        node.empty_since_s = asyncio.get_running_loop().time()

    def remove_replica(self, station: Station) -> None:
        """Remove one replica once it has finished its call.

        Like Ray Serve, this takes a replica that has not started yet, or else one from the emptiest node.
        """
        candidates = self._staying_replicas(station)
        if not candidates:
            return

        node, replica = min(candidates, key=lambda pair: (pair[1].is_up, pair[0].is_router, _staying(pair[0])))
        replica.stop_taking()
        self.begin(self._retire(node, replica))

    def give_back_idle(self) -> None:
        """End the rent of nodes that have been empty for long."""
        now = asyncio.get_running_loop().time()
        idle_s = self._scenario.scaling.node_idle_s if self._scenario.scaling else math.inf
        for node in self.nodes:
            is_empty = node.is_up and not node.replicas and not node.is_router and node.gone_s is None
            if is_empty and not node.is_leaving and now - node.empty_since_s >= idle_s:
                self._tell(f"{node.name} released: idle")
                self._gone(node)

    def replicas_of(self, station: Station) -> int:
        """Return the number of replicas that run or are starting, without those that are about to end."""
        return len(self._staying_replicas(station))

    def _staying_replicas(self, station: Station) -> list[tuple[Node, SimulatedReplica]]:
        """Return a station's replicas with their nodes. Those on a node under notice have a replacement already."""
        return [
            (node, replica)
            for node in self.nodes
            for replica in node.replicas
            if replica.station is station and not replica.is_leaving and not node.is_leaving
        ]

    def spans(self, end_s: float) -> list[NodeSpan]:
        """The billed time: every node from its order on, rounded up to whole units once it is gone."""
        unit, result = self._scenario.billed_in_s, []
        for node in self.nodes:
            length = end_s - node.ordered_s if node.gone_s is None else node.gone_s - node.ordered_s
            if node.gone_s is not None:
                length = unit * math.ceil(length / unit - _ROUNDING)
            if length > 0:
                span = NodeSpan(
                    node.offer.node_type, 1, node.offer.usd_per_hour, node.ordered_s, node.ordered_s + length
                )
                result.append(span)
        return result

    def stop(self) -> None:
        """Cancel all future events."""
        for task in tuple(self._tasks):
            task.cancel()

    # --- Events --------------------------------------------------------------------------------------------------------

    def _lose(self, node_type: str, notice_s: float) -> None:
        """Take a node of this type away, the one with most replicas, and order its replacement at once."""
        there = [n for n in self._present(node_type) if (n.replicas or not n.is_router) and not n.is_leaving]
        if not there:
            self._tell(f"no {node_type} node is running, so none is lost")
            return
        self.begin(
            self._taken_away(max(there, key=lambda n: (len(n.replicas), not n.is_router, -n.number)), notice_s, "lost")
        )

    async def lose_as_scheduled(self) -> None:
        """Lose the nodes that the scenario takes away at known moments."""
        for loss in sorted(self._scenario.failures.losses, key=lambda loss: loss.at_s - loss.notice_s):
            at_s = max(0.0, loss.at_s - loss.notice_s)
            await asyncio.sleep(max(0.0, at_s - asyncio.get_running_loop().time()))
            self._lose(loss.node_type, min(loss.notice_s, loss.at_s))

    async def _life(self, node: Node, start_s: float, is_running: bool) -> None:
        """Start a node and its replicas; then failures may occur."""
        await asyncio.sleep(start_s)
        if node.gone_s is not None:
            return
        node.is_up = True
        node.empty_since_s = asyncio.get_running_loop().time()
        node.ready.set()
        if is_running:
            for replica in node.replicas:
                self._run(node, replica)
        else:
            await asyncio.gather(*(self._load(node, r) for r in tuple(node.replicas)))
        if node.replicas or not node.is_router:
            self.begin(self._fate(node))

    async def _load(self, node: Node, replica: SimulatedReplica, delay_s: float = 0.0) -> None:
        """Load a replica on a node that may still be starting."""
        await node.ready.wait()
        await asyncio.sleep(delay_s + replica.station.load_s)
        if node.gone_s is None and replica in node.replicas and not replica.is_up:
            self._run(node, replica)

    def _run(self, node: Node, replica: SimulatedReplica) -> None:
        replica.start()
        if self._scenario.failures.replica_mtbf_s is not None:
            self.begin(self._crashes(node, replica, self._scenario.failures.replica_mtbf_s))

    async def _crashes(self, node: Node, replica: SimulatedReplica, mtbf_s: float) -> None:
        """Crash and restart a process again and again, until its node is gone."""
        rng = stream(self._seed, f"crashes of {replica.station.placement.deployment} on {node.number}.{replica.device}")
        while True:
            await asyncio.sleep(float(rng.exponential(mtbf_s)))
            if node.gone_s is not None or replica.is_leaving:
                return
            self._tell(f"a replica of {replica.station.placement.deployment} on {node.name} crashed")
            replica.die()
            await asyncio.sleep(self._scenario.failures.replica_restart_s + replica.station.load_s)
            if node.gone_s is None and replica in node.replicas:
                replica.start()

    async def _fate(self, node: Node) -> None:
        """Wait for the first of two events: a failure, or the provider reclaims a spot node."""
        failures = self._scenario.failures
        is_spot = node.offer.market == "spot"
        rng = stream(self._seed, f"failures of {node.offer.node_type} {node.number}")
        gaps = [
            math.inf if mean is None else float(rng.exponential(mean))
            for mean in (failures.node_mtbf_s, failures.spot_mtbf_s if is_spot else None)
        ]
        if min(gaps) == math.inf:
            return
        notice_s = failures.spot_notice_s if gaps[1] < gaps[0] else 0.0
        await asyncio.sleep(max(0.0, min(gaps) - notice_s))
        if node.gone_s is None and not node.is_leaving:
            await self._taken_away(node, min(notice_s, min(gaps)), "preempted" if gaps[1] < gaps[0] else "failed")

    async def _taken_away(self, node: Node, notice_s: float, what: str) -> None:
        node.is_leaving = True
        self._replace(node)
        if notice_s:
            self._tell(f"{node.name} will be {what} in {notice_s:g} s; a replacement is requested")
            await asyncio.sleep(max(0.0, notice_s - DRAIN_S))
            for replica in node.replicas:
                replica.stop_taking()
            await asyncio.sleep(min(notice_s, DRAIN_S))
        if node.gone_s is None:
            self._tell(f"{node.name} {what}")
            self._gone(node)

    def _replace(self, node: Node) -> None:
        """Order another node with the same replicas. During a shortage, autoscaling decides what replaces them."""
        wait_s = self.sold_out_for_s(node.offer.node_type)
        if math.isinf(wait_s) or (wait_s and self._scenario.scaling is not None and not node.is_router):
            return

        other = self._ordered(node.offer)
        other.ordered_s += wait_s
        node.replacement = other
        if node.is_router:
            other.routers = node.routers
            other.router_devices = node.router_devices
            other.devices = [free - taken for free, taken in zip(other.devices, node.router_devices, strict=True)]
        for replica in node.replicas:
            if not replica.is_leaving:
                self._put(other, replica.station, replica.device)
        self.begin(self._life(other, wait_s + self._scenario.start_s_of(node.offer), False))

    async def _retire(self, node: Node, replica: SimulatedReplica) -> None:
        while replica.working:
            await asyncio.wait(tuple(replica.working))
            await asyncio.sleep(0)
        if replica in node.replicas:
            self._take_off(node, replica)

    # --- Bookkeeping ---------------------------------------------------------------------------------------------------

    def _present(self, node_type: str) -> list[Node]:
        return [n for n in self.nodes if n.offer.node_type == node_type and n.gone_s is None]

    def _ordered(self, offer: Offer) -> Node:
        now = asyncio.get_running_loop().time()
        number = 1 + sum(n.offer.node_type == offer.node_type for n in self.nodes)
        node = Node(offer, number, now, list(self._empty_devices[offer.node_type]), empty_since_s=now)
        self.nodes.append(node)
        return node

    def _put(self, node: Node, station: Station, device: int) -> SimulatedReplica:
        replica = SimulatedReplica(station, device, gpu=node.gpus.setdefault(device, SharedGpu()))
        node.reservations[replica] = device_shares(station.placement, device)
        for taken, share in node.reservations[replica].items():
            node.devices[taken] -= share
        node.replicas.append(replica)
        station.replicas.append(replica)
        return replica

    def _take_off(self, node: Node, replica: SimulatedReplica) -> None:
        replica.die()
        node.replicas.remove(replica)
        replica.station.replicas.remove(replica)
        self._release(node, replica)
        if not node.replicas:
            node.empty_since_s = asyncio.get_running_loop().time()

    def _release(self, node: Node, replica: SimulatedReplica) -> None:
        for device, share in node.reservations.pop(replica, {}).items():
            node.devices[device] += share

    def _gone(self, node: Node) -> None:
        node.gone_s = asyncio.get_running_loop().time()
        node.is_up = False
        node.ready.set()
        node.gone.set()
        for replica in tuple(node.replicas):
            self._take_off(node, replica)

    def begin(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` until it ends or `stop` is called."""
        task: asyncio.Task[None] = asyncio.ensure_future(work)
        self._tasks[task] = None
        task.add_done_callback(lambda done: self._tasks.pop(done, None))
        return task
