"""Several routers are one service: one page, one verdict of audits, one bill; and their number follows the load."""

from __future__ import annotations

import asyncio
import pickle
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import httpx
import numpy as np
import psutil
import pytest

from coe.deploy.build import APPLICATION, serve_config
from coe.ledger import read_ledger
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.audits import AuditSampler
from coe.router.balancing import ROUTER
from coe.serving.active_plan import ActivePlan
from coe.serving.live_totals import Told
from coe.serving.router_config import RouterSettings
from coe.serving.shared_totals import TotalsRequest
from coe.serving.surroundings import ModelAccess
from coe.types import Audits, Plan, RouterPlacement, Scaling
from coe.types.plan_parts import PlanCosts
from coe.types.records import Answer
from tests.serving.active_plan_case import AUDITS, FakeCluster, member, quick
from tests.serving.conftest import Deployed, ServePorts
from tests.serving.service_case import config_with_two_routers, plan_with_idle_router, wait_until
from tests.support import report_case as case

PLAN = quick(case.plan())


class Routers:
    """Routers that come and go, each on a node of its own."""

    def __init__(self, ledger: Path, audits: Audits | None, plan: Plan) -> None:
        self._plan = plan
        self._ledger, self._audits = ledger, audits
        self.up: dict[str, ActivePlan] = {}
        self.silent: set[str] = set()
        self.asked = self.calls = 0

    async def start(self, name: str) -> None:
        clock = asyncio.get_running_loop().time
        self.up[name] = ActivePlan(
            self._plan,
            ModelAccess(member),
            RouterSettings(ledger_dir=str(self._ledger), scaling=Scaling(), has_peers=True),
            FakeCluster(name, lambda: {ROUTER: {router: f"node of {router}" for router in self.up}}, self._ask),
            sampler=self._audits and AuditSampler(self._audits, self._plan, np.random.default_rng(0), clock()),
            clock=clock,
        )
        self.up[name].start()
        await asyncio.sleep(0.3)

    async def _ask(self, router: str, known: TotalsRequest) -> Told:
        self.calls += 1
        if router in self.silent or router not in self.up:
            return None
        told: Told = pickle.loads(pickle.dumps(self.up[router].totals.tell(known)))
        await asyncio.sleep(0.01)
        return told

    async def ask(self, **counts: int) -> None:
        """Send so many queries to each router, and give all some seconds."""
        for name, count in counts.items():
            for _ in range(count):
                self.asked += 1
                await self.up[name].predict({f"q{self.asked}": np.zeros(1)}, 20.0)
        await asyncio.sleep(5)

    def answers(self) -> set[int]:
        """The numbers of answers on the pages."""
        return {router.totals.view().window("all").answers for router in self.up.values()}


def with_routers(
    story: Callable[[Routers], Awaitable[None]], ledger: Path, audits: Audits | None = None, plan: Plan = PLAN
) -> None:
    async def at_once(function: Callable[[], object]) -> object:
        return function()

    async def run() -> None:
        routers = Routers(ledger, audits, plan)
        await story(routers)
        for router in routers.up.values():
            assert not router.jobs.failures()
            await router.close()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "to_thread", at_once)  # the virtual clock waits for no thread
        run_virtually(run())


def test_every_page_counts_every_query_once_while_routers_come_go_and_are_silent(tmp_path: Path) -> None:
    async def story(routers: Routers) -> None:
        await routers.start("a")
        await routers.ask(a=30)
        await routers.start("b")
        await routers.ask(a=5, b=600)
        assert routers.answers() == {635}
        assert routers.calls < 15
        routers.silent.add("b")
        await routers.ask(b=7)
        await asyncio.sleep(20)
        assert routers.answers() == {635, 642}
        assert "1 of 2 routers are not reporting" in routers.up["a"].totals.view().alarms[-1]
        routers.silent.clear()
        await routers.ask()
        assert routers.answers() == {642}
        await routers.up.pop("a").close()
        await routers.start("c")
        await routers.ask(c=8)
        assert routers.answers() == {650}
        assert routers.up["c"].totals.own_view().window("all").answers == 8

    with_routers(story, tmp_path)


def test_an_added_router_is_billed_and_page_metrics_and_ledger_agree(tmp_path: Path) -> None:
    async def story(routers: Routers) -> None:
        for name in "ab":
            await routers.start(name)
            await routers.ask(**{name: 10})
            await asyncio.sleep(195)
        now_s, a = asyncio.get_running_loop().time(), routers.up["a"].totals
        rent = sum(node.count * node.usd_per_hour for node in PLAN.nodes) * now_s / 3600
        added = PLAN.offer(PLAN.router.node_type).usd_per_hour * 200 / 3600
        expected = pytest.approx(rent + added, abs=0.2 * added)
        assert a.view().window("all").costs[1].usd == expected
        assert sum(r.totals.own_view().window("all").costs[1].usd for r in routers.up.values()) == expected
        usage = sum(line.usd for line in a.report().usage_lines)
        while routers.up:
            await routers.up.popitem()[1].close()
        report = summarise(PLAN, read_ledger(tmp_path).records)
        assert report.costs[1].usd == expected
        assert sum(line.usd for line in report.usage_lines) == pytest.approx(usage)

    with_routers(story, tmp_path)


@pytest.mark.parametrize("tighten", [False, True])
def test_audits_that_prove_nothing_alone_show_drift_together(tmp_path: Path, tighten: bool) -> None:
    async def story(routers: Routers) -> None:
        for name in "abcdefgh":
            await routers.start(name)
        await routers.ask(**dict.fromkeys(routers.up, 2))
        await routers.start("late")
        await routers.ask()
        for router in routers.up.values():
            audits = router.totals.view().audits
            assert audits is not None
            assert router.totals.running.audits.drift_since_s is None
            assert (audits.verdict, audits.observed) == ("drift", 16)
            assert (audits.strictness > 0) == tighten
            assert (router.totals.own_view().audits or audits).verdict == audits.verdict

    with_routers(story, tmp_path, AUDITS.model_copy(update={"tighten": tighten}))


def test_routers_share_one_debt_and_keep_it_when_all_restart(tmp_path: Path) -> None:
    def withheld_percents(routers: Routers) -> set[int]:
        return {router.totals.view().audits.strictness for router in routers.up.values()}

    async def story(routers: Routers) -> None:
        for name in "abc":
            await routers.start(name)
        await routers.ask(a=11, b=11)
        (percent,) = withheld_percents(routers)
        assert 20 < percent < 30, "a debt of about 20 audits, also on the router without queries"

        while routers.up:
            await routers.up.popitem()[1].close()
        for name in "de":
            await routers.start(name)
        await routers.ask()
        assert withheld_percents(routers) == {percent}

    with_routers(story, tmp_path, AUDITS.model_copy(update={"tighten": True}))


def test_shadow_mode_counts_the_changed_answers_of_all_routers(tmp_path: Path) -> None:
    costs = PlanCosts(**{field: getattr(PLAN, field) for field in PlanCosts.model_fields})
    cascade = PLAN.cascade.model_copy(update={"shadow_of": "large"})
    plan = PLAN.model_copy(update={"cascade": cascade, "after_shadow": costs})
    finding = "would have changed 30 of 30 answers"

    async def story(routers: Routers) -> None:
        for name in "abc":
            await routers.start(name)
            await routers.ask(**{name: 10})

        for router in routers.up.values():
            assert finding in router.totals.view().model_dump_json()
            assert finding in " ".join(router.totals.report().verdict)

    with_routers(story, tmp_path, AUDITS, plan)
    assert finding in " ".join(summarise(plan, read_ledger(tmp_path).records).verdict)


@pytest.mark.serving
@pytest.mark.long
def test_a_busy_router_gets_a_second_one_on_a_cluster(ports: ServePorts, deployed: Deployed) -> None:
    with (
        deployed(config_with_two_routers()),
        httpx.Client(base_url=f"http://127.0.0.1:{ports.http}", timeout=30) as client,
    ):
        answered, views, end_s = 0, dict[str, tuple[int, int]](), time.monotonic() + 150
        while not answered or list(views.values()) != [(2, answered)] * 2:
            assert time.monotonic() < end_s, (answered, views)
            time.sleep(0.2)
            needs_load = len(views) < 2 or not answered
            if (page := client.get("/live.json")).is_success:
                view = page.json()
                views[view["router"]] = view["routers_covered"], view["windows"][-1]["answers"]
            for _ in range(4 * needs_load):
                answered += client.post("/predict", json={"items": [{"input": [0.5, 0.5]}]}).is_success
        assert client.get("/report").status_code == 200


@pytest.mark.serving
def test_two_routers_on_one_node_share_the_traffic_and_outlive_each_other(
    ports: ServePorts, deployed: Deployed, tmp_path: Path
) -> None:
    from coe.serving.cluster.private_api import get_serve_client

    router = RouterPlacement(node_type="router", replicas=2, vcpus=1, per_node=2)
    plan = plan_with_idle_router()
    workload = plan.workload.model_copy(update={"latency_s": 30.0})  # the first calls take long on a busy machine
    plan = plan.model_copy(update={"router": router, "workload": workload})
    config = {"applications": serve_config(plan, ledger_dir=str(tmp_path))["applications"]}

    def ask(queries: int) -> None:
        for _ in range(queries):
            reply = client.post("/predict", json={"items": [{"input": [0.5, 0.5]}]})
            assert reply.is_success, reply.text

    def is_ready() -> bool:
        try:
            return all(client.get("/readyz").is_success for _ in range(20))
        except httpx.TransportError:
            return False

    def recorded_answers() -> int:
        return sum(isinstance(record, Answer) for record in read_ledger(tmp_path).records)

    def routers_with_answers() -> int:
        files = [read_ledger(path).records for path in tmp_path.rglob("*.jsonl*")]
        return sum(any(isinstance(record, Answer) for record in records) for records in files)

    with deployed(config), httpx.Client(base_url=f"http://127.0.0.1:{ports.http}", timeout=60) as client:
        deployments = get_serve_client().get_serve_details()["applications"][APPLICATION]["deployments"]
        first, second = deployments[ROUTER]["replicas"]
        assert first["node_id"] == second["node_id"]

        wait_until(lambda: len({client.get("/live.json").json()["router"] for _ in range(8)}) == 2)
        wait_until(is_ready)

        # On a busy machine, the proxy may prefer one router for a while.
        asked = 0
        while routers_with_answers() < 2 and asked < 1000:
            ask(40)
            asked += 40
            wait_until(lambda asked=asked: recorded_answers() >= asked)
        assert routers_with_answers() == 2

        # A query that reaches the dying router is lost with its connection. All later ones must be answered.
        psutil.Process(first["pid"]).kill()
        client.headers["connection"] = "close"
        wait_until(is_ready)
        ask(20)

    assert recorded_answers() == asked + 20
