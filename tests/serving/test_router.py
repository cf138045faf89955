"""The router's deployment, with real connections to replicas and a stand-in for Ray Serve."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.router.queries import MemberReply
from coe.serving.gpu_packing import GpuPacking
from coe.serving.readiness import Starting
from coe.serving.replica_server import ReplicaServer
from coe.serving.router import BoundRouter
from coe.serving.router_config import LiveConfig, RouterSettings, item_format
from coe.serving.self_check_alerts import SelfCheckAlerts
from coe.serving.surroundings import ClusterView
from coe.serving.transport import ConnectionPool
from coe.types import Scaling
from coe.types.plan_parts import Standby
from coe.types.pool import Column
from tests.serving.active_plan_case import quick
from tests.support import report_case

HERE = "127.0.0.1"
TIMEOUT_S = 60.0
PLAN = quick(report_case.plan())
MOVED = PLAN.model_copy(
    update={"placements": tuple(p.model_copy(update={"node_type": "a100-node"}) for p in PLAN.placements)}
)


def first_class(batch):
    return MemberReply(np.tile(np.float32([1, 0, 0]), (len(batch), 1)), 0.0001)


class StandInServe(ClusterView):
    """Runs one replica of each deployment in this process."""

    application = "shop"
    prefix = ""

    def __init__(self):
        super().__init__(router_id="not-the-leader")
        self.replicas = SimpleNamespace(running=self.running, refresh=self.running)
        self.servers = {}
        self.at_zero = set()

    def deploy(self, plan):
        added = {placement.deployment for placement in plan.all_placements} - self.servers.keys()
        self.servers = self.servers | {name: ReplicaServer("replica", HERE, lambda: first_class) for name in added}

    def running(self):
        return {name: {} if name in self.at_zero else {"replica": "node"} for name in self.servers}

    def new_handle(self, deployment):
        return SimpleNamespace(predict=SimpleNamespace(remote=self.servers[deployment].predict))

    async def fetch_address(self, deployment, _replica):
        return await self.servers[deployment].address(HERE)

    async def fetch_self_check(self, _deployment, _replica):
        return {}


class RouterOutsideServe(BoundRouter):
    def __del__(self):
        """Do nothing, since only Serve awaits this method."""


@pytest.fixture
def cluster(monkeypatch):
    cluster = StandInServe()
    replacements = {
        "router.ServeCluster": lambda: cluster,
        "router.GpuControl": lambda *_: None,
        "router.check_deployment_names": lambda _: None,
        "router.write_to_serves_log": lambda: None,
        "http.frontend.tune_web_server": lambda _: None,
        "serve_models.by_value": lambda handle: handle,
        "serve_models.unhealthy_deployments": lambda *_: [],
        "serve_models.ConnectionPool": partial(ConnectionPool, every_s=0.01),
        "background_jobs.RESTART_DELAY_S": 0.0,
        "replica_server.CLOSE_GRACE_S": 0.01,
    }
    for name, value in replacements.items():
        monkeypatch.setattr(f"coe.serving.{name}", value)
    return cluster


@asynccontextmanager
async def started(cluster, plan=PLAN, scaling=None):
    cluster.deploy(plan)
    handles = {name: cluster.new_handle(name) for name in cluster.servers}
    router = RouterOutsideServe(LiveConfig(plan), RouterSettings(scaling=scaling), handles)

    try:
        async with asyncio.timeout(TIMEOUT_S):
            await router.reconfigure(None)
            yield router
    finally:
        await BoundRouter.__del__(router)
        for server in cluster.servers.values():
            await server.close()


async def is_answered_directly(router):
    """Send a query, and return whether none of its calls went through Serve."""
    before = router._models.call_counts()["serve"]
    response = await router.predict(np.zeros((1, *PLAN.pool.input_shape)), timeout_s=TIMEOUT_S / 2)

    assert response["answers"][0]["answer"] == PLAN.pool.classes[0]
    return router._models.call_counts()["serve"] == before


@pytest.mark.parametrize(
    ("name", "owner", "method"),
    [
        ("connections", ConnectionPool, "maintain_connections"),
        ("startup watch", Starting, "watch"),
        ("self-checks", SelfCheckAlerts, "run"),
        ("GPU packing", GpuPacking, "run"),
    ],
)
def test_every_job_is_restarted_until_the_health_check_names_it(name, owner, method, cluster, monkeypatch):
    async def run():
        runs = asyncio.Queue()

        async def job(*_):
            outcome = asyncio.Future()
            runs.put_nowait(outcome)
            await outcome

        monkeypatch.setattr(owner, method, job)
        async with started(cluster) as router:
            for _ in range(4):
                await is_answered_directly(router)
                current = await runs.get()
                router.check_health()
                current.set_exception(KeyError("bug"))

            current = await runs.get()
            with pytest.raises(RuntimeError, match=f"'{name}' has crashed: KeyError"):
                router.check_health()

        assert current.cancelled()

    asyncio.run(run())


def test_calls_stay_direct_when_models_move_and_move_back(cluster):
    async def run():
        async with started(cluster) as router:
            while not await is_answered_directly(router):
                await asyncio.sleep(0.01)

            with pytest.raises(InvalidInput, match="small@a100-node is not deployed"):
                await router.reconfigure({"plan": MOVED})

            cluster.deploy(MOVED)
            await router.reconfigure({"plan": MOVED})
            while not await is_answered_directly(router):
                await asyncio.sleep(0.01)
            assert router._active.plan == MOVED

            await router.reconfigure(None)
            assert await is_answered_directly(router)
            assert router._active.plan == PLAN
            router.check_health()

    asyncio.run(run())


@pytest.mark.parametrize("changes_plan", [False, True])
def test_no_answer_is_degraded_when_a_standby_stops_as_the_planned_replica_starts(cluster, changes_plan):
    planned = PLAN.placements[0]
    spare = planned.model_copy(update={"node_type": "a100-node", "is_standby": True})
    standby = Standby(placement=spare, offer=PLAN.offer("a100-node"), nodes=4, profile_origin="")
    plan = PLAN.model_copy(update={"standbys": (standby,)})

    async def run():
        async with started(cluster, plan, Scaling()) as router:
            for stopped in (spare, planned, spare):
                cluster.at_zero = {stopped.deployment}
                while router._models.has_replica(stopped.deployment):
                    await asyncio.sleep(0)
                if changes_plan:
                    await router.reconfigure({"plan": plan.model_copy(update={"name": stopped.node_type})})

                response = await router.predict(np.zeros((1, *PLAN.pool.input_shape)), timeout_s=TIMEOUT_S / 2)
                (answer,) = response["answers"]
                assert (answer["tier"], answer["degraded"]) == (1, False)
                assert not router._active._failure_counts

    asyncio.run(run())


def test_models_need_no_restart_for_new_example_values():
    def with_column(**fields):
        pool = PLAN.pool.model_copy(update={"columns": (Column(type="int64", **fields),)})
        return PLAN.model_copy(update={"pool": pool})

    before = with_column(name="age", example=30)
    retrained = with_column(name="age", example=31)
    renamed = with_column(name="years", example=30)
    for_models = partial(item_format, with_examples=False)

    assert item_format(before) != item_format(retrained)
    assert for_models(retrained) == for_models(before) != for_models(renamed)
