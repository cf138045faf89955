"""How a router gets pending replicas onto GPUs. A fake cluster places them by Ray's rules, in virtual time."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.balancing import ROUTER
from coe.router.preemption import Resident
from coe.serving.cluster.nodes import Node
from coe.serving.cluster.private_controller import LeavingNodes
from coe.serving.gpu_packing import START_S, GpuPacking, GpuUsage
from coe.serving.gpu_shares import GpuReservation, gpus_of
from tests.support import report_case

LOAD_S = 12
PLAN = report_case.plan()
LARGE = PLAN.placements[-1]


@dataclass
class Replica:
    share: float
    gpu: tuple[str, int] | None = None
    state: str = "STARTING"
    loading_s: int = LOAD_S

    @property
    def deployment(self):
        return f"{self.share}@{LARGE.node_type}"


class Cluster:
    """Ray and Ray Serve. `layout` has the shares on each GPU of each node."""

    def __init__(self, layout, pending, *, compacting=None, status="HEALTHY", has_spare_memory=True, **usage):
        self.layout = layout
        self.compacting = compacting
        self.status = status
        self.has_spare_memory = has_spare_memory
        self.usage = usage
        self.reserved = Counter()
        self.events = []
        self.ids = map(str, itertools.count())

        self.replicas = {}
        for node, gpus in layout.items():
            state = "PENDING_MIGRATION" if node == compacting else "RUNNING"
            for number, shares in enumerate(gpus):
                self.replicas |= {next(self.ids): Replica(share, (node, number), state) for share in shares}
        self.replicas |= {next(self.ids): Replica(share) for share in pending}

        self.targets = Counter(r.share for r in self.replicas.values() if r.state != "PENDING_MIGRATION")
        self.at_start = self.serving()
        self.fewest = self.serving()

    def serving(self):
        return Counter(r.share for r in self.replicas.values() if r.state != "STARTING")

    def gaps(self, node):
        used = self.reserved.copy()
        for replica in self.replicas.values():
            used[replica.gpu] += replica.share
        return [1 - used[node, number] for number in range(len(self.layout[node]))]

    def place(self, share):
        """Choose the fullest node by the sum of its gaps, and then its smallest gap that is large enough."""
        nodes = [node for node in self.layout if node != self.compacting and sum(self.gaps(node)) >= share]
        node = min(nodes, key=lambda node: sum(self.gaps(node)), default=None)
        fitting = [(gap, number) for number, gap in enumerate(self.gaps(node) if node else ()) if gap >= share]
        return (node, min(fitting)[1]) if fitting else None

    def tick(self):
        for key, replica in list(self.replicas.items()):
            placed = sum(r.share == replica.share and r.gpu is not None for r in self.replicas.values())
            running = sum(r.share == replica.share and r.state == "RUNNING" for r in self.replicas.values())
            if replica.state == "PENDING_MIGRATION" and running >= self.targets[replica.share]:
                del self.replicas[key]
            elif replica.gpu is None and (self.has_spare_memory or placed < self.targets[replica.share]):
                replica.gpu = self.place(replica.share)
            elif replica.gpu is not None and replica.state == "STARTING":
                replica.loading_s -= 1
                replica.state = "STARTING" if replica.loading_s else "RUNNING"
        self.fewest &= self.serving()

    def record(self, event):
        self.events.append((event, asyncio.get_running_loop().time()))

    def running(self):
        return {ROUTER: {"a": "node", "b": "node"}}

    async def ask(self, _deployment, replica, _method, **_options):
        node, number = self.replicas[replica].gpu
        return GpuReservation(node, str(number), self.replicas[replica].share)

    async def read_usage(self):
        deployments = {}
        for key, replica in self.replicas.items():
            config = {"ray_actor_options": {"num_gpus": replica.share}}
            entry = {"deployment_config": config, "status": self.status, "replicas": []}
            details = {"replica_id": key, "state": replica.state, "node_id": replica.gpu and replica.gpu[0]}
            deployments.setdefault(replica.deployment, entry)["replicas"].append(details)

        nodes = [Node(node, "", {}, {"GPU": len(gpus)}) for node, gpus in self.layout.items()]
        free_gpus = {node: sum(self.gaps(node)) for node in self.layout}
        options = {"leaving": LeavingNodes(compacting=self.compacting)} | self.usage
        usage = GpuUsage({"deployments": deployments}, nodes, free_gpus, **options)
        return usage if usage.pending else None

    @asynccontextmanager
    async def reserve(self, gaps, _target=None):
        self.record("reserve")
        reserved = Counter({(gap.node_id, int(gap.gpu_id)): gap.free for gap in gaps})
        self.reserved += reserved
        yield
        self.reserved -= reserved

    @asynccontextmanager
    async def request_node(self, share, _selector):
        """The autoscaler adds a node only if the demand exceeds the sum of each node's gaps."""
        self.record("request node")
        if all(sum(self.gaps(node)) < share for node in self.layout):
            self.layout["added"] = [[], []]
        yield

    async def migrate(self, _deployment, replica):
        self.record("migrate")
        self.replicas[replica].state = "PENDING_MIGRATION"
        self.replicas[next(self.ids)] = Replica(self.replicas[replica].share)

    async def cancel_migration(self, _deployment=None):
        for replica in [r for r in self.replicas.values() if r.state == "PENDING_MIGRATION"]:
            replica.state = "RUNNING"
            del self.replicas[next(k for k, r in self.replicas.items() if r.share == replica.share and not r.gpu)]

    async def restart(self, _deployment, replica):
        self.record("restart")
        self.replicas[next(self.ids)] = Replica(self.replicas.pop(replica).share)

    async def cancel_compaction(self):
        self.record("cancel compaction")
        self.compacting = None
        await self.cancel_migration()

    def run(self, router="a", duration_s=600):
        async def watch():
            task = asyncio.ensure_future(GpuPacking(router, self, self).run())
            for _ in range(duration_s):
                await asyncio.sleep(1)
                self.tick()
                if self.is_complete and not self.reserved:
                    break
            task.cancel()

        run_virtually(watch())
        return self

    @property
    def is_complete(self):
        return all(replica.state == "RUNNING" for replica in self.replicas.values())

    def times_s(self, name):
        return [time_s for event, time_s in self.events if event == name]


@pytest.fixture(autouse=True)
def without_threads_or_errors(monkeypatch, caplog):
    async def call(function):
        return function()

    monkeypatch.setattr(asyncio, "to_thread", call)  # virtual time does not wait for threads
    yield
    assert not [record.args for record in caplog.get_records("call") if record.msg.startswith("cannot")]


def test_a_replica_serves_until_its_successor_runs():
    cluster = Cluster({"node": [[0.75, 0.125], [0.25, 0.125], [0.75]]}, pending=[0.75]).run()

    assert cluster.is_complete
    assert len(cluster.times_s("migrate")) == 1
    assert cluster.fewest == cluster.at_start


@pytest.mark.parametrize("can_grow", [False, True])
def test_a_replica_that_waits_at_a_node_with_two_small_gaps_starts_on_another(can_grow):
    layout = {"first": [[0.625], [0.625]], "second": [[], []]}
    cluster = Cluster(layout, pending=[0.625, 0.625], can_grow=can_grow).run()

    assert cluster.is_complete
    assert not cluster.times_s("migrate")
    assert not cluster.times_s("request node")


@pytest.mark.parametrize("seed", range(12))
def test_replicas_that_fill_three_servers_start_in_any_order(seed):
    rng = random.Random(seed)
    contents = [(1.0,), (0.875, 0.125), (0.75, 0.25), (0.625, 0.25, 0.125), (0.5, 0.5), (0.5, 0.25, 0.25)]
    shares = [share for _ in range(6) for share in rng.choice(contents)]

    cluster = Cluster({node: [[], []] for node in "abc"}, pending=sorted(shares, key=lambda s: s * rng.random()))

    assert cluster.run(duration_s=1500).is_complete
    assert not cluster.times_s("restart")


@pytest.mark.parametrize("can_grow", [False, True])
def test_the_autoscaler_is_shown_that_no_node_has_room(can_grow):
    cluster = Cluster({"node": [[0.625], [0.625]]}, pending=[0.625], can_grow=can_grow).run()

    assert bool(cluster.times_s("reserve")) == can_grow
    assert len(cluster.times_s("request node")) == can_grow
    assert cluster.is_complete == can_grow


def test_an_impossible_compaction_is_canceled_and_the_packing_goes_on():
    layout = {"head": [[0.75]] * 4, "worker": [[0.75], [0.25]]}
    cluster = Cluster(layout, pending=[0.75, 1.0], compacting="worker", can_grow=True)
    for replica in cluster.replicas.values():
        replica.state = "RUNNING" if replica.share == 0.25 else replica.state
    cluster.targets[0.25] = 1

    assert cluster.run().is_complete
    assert [event for event, _ in cluster.events] == ["cancel compaction", "reserve", "migrate"]


def test_a_possible_compaction_gets_room():
    cluster = Cluster({"head": [[0.5], [0.5]], "worker": [[0.75]]}, pending=[0.75], compacting="worker").run()

    assert cluster.is_complete
    assert {replica.gpu[0] for replica in cluster.replicas.values()} == {"head"}


def test_a_draining_node_takes_no_replica():
    leaving = LeavingNodes(draining=frozenset({"spot"}))

    assert not Cluster({"node": [[0.5]], "spot": [[0.5]]}, pending=[1.0], leaving=leaving).run().events


def test_without_memory_for_a_successor_only_a_replica_with_siblings_restarts():
    siblings = Cluster({"node": [[0.5], [0.5]]}, pending=[1.0], has_spare_memory=False).run()
    alone = Cluster({"node": [[0.5], [0.25]]}, pending=[1.0], has_spare_memory=False).run(duration_s=1200)

    assert siblings.is_complete
    assert alone.fewest == alone.at_start

    pauses_s = [later - earlier for earlier, later in itertools.pairwise(alone.times_s("migrate"))]
    assert len(pauses_s) > 2
    assert pauses_s == sorted(set(pauses_s)), "attempts become rarer"


def test_unknown_reservation_may_be_that_of_the_pending_replica():
    cluster = Cluster({"node": [[0.5], [0.5], []]}, pending=[1.0])
    cluster.reserved["node", 2] = 1.0

    assert cluster.run().times_s("migrate")[0] >= START_S


@pytest.mark.parametrize(
    ("router", "state"),
    [
        pytest.param("b", {}, id="another router acts"),
        pytest.param("a", {"status": "UPDATING"}, id="the deployment is being updated"),
        pytest.param("a", {"is_growing": True}, id="a node is starting"),
    ],
)
def test_nothing_moves_if(router, state):
    assert not Cluster({"node": [[0.5], [0.5]]}, pending=[1.0], **state).run(router).events


def test_a_replica_of_two_gpus_fills_both():
    reservations = {Resident("server", "1", 2.0): GpuReservation("node", "0,1", 2.0)}

    assert [gpu.free for gpu in gpus_of(Node("node", "", {}, {"GPU": 3}), 1.0, reservations)] == [1.0, 0.0, 0.0]


def test_nothing_moves_into_a_gap_that_another_job_fills():
    cluster = Cluster({"node": [[0.5], [0.5]]}, pending=[1.0])
    cluster.reserved["node", 0] = 0.5

    assert not cluster.run().events
