"""Two routers on Ray keep the mean of `at_peak` under retries, and lose one replica to a bad input."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from coe.deploy.build import serve_config
from coe.io.web.request_context import TEST_HEADER
from coe.ledger import read_ledger
from coe.placement.solver.pins import Pin
from coe.types import Cascade, Member, Plan, Pool, RouterPlacement, Tier
from coe.types.cascades import Borderline
from coe.types.records import Answer
from tests.serving.conftest import fleet
from tests.serving.harmful_models import CRASH, HANG, LARGE_ITEM_S
from tests.serving.service_case import wait_until
from tests.support import factories
from tests.support.plan_case import planned

pytestmark = [pytest.mark.serving, pytest.mark.long]

CREDIT = 0.25
BORDERLINE, UNSURE = 0.7, 0.55
"""Confidences between the two thresholds, and below both."""
CLIENTS = 40
REQUEST_ITEMS = 20


def plan_with_two_routers(harm_log: Path) -> Plan:
    module = "tests.serving.harmful_models"
    members = (
        Member(name="small", runner="callable", model=f"{module}:small"),
        Member(name="large", runner="callable", model=f"{module}:large", options={"harm_log": str(harm_log)}),
    )
    table = factories.table(n=400, members=("small", "large"), classes=2)

    plan = planned(
        Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.8), Tier(members=("large",)))),
        table=table,
        pool=Pool(classes=table.classes, input_shape=(3,), members=members),
        profiles=factories.profiles({"small": 0.0001, "large": LARGE_ITEM_S}, {"T4": 1.0, "A100": 1.0}),
        prices=fleet().prices,
        pins=(
            Pin("small", frozenset({"t4"}), replicas=1, share=1.0, batch_size=16),
            Pin("large", frozenset({"a100"}), replicas=2, share=0.5, batch_size=4),
        ),
        rate_per_s=5.0,
        latency_s=3.0,
        router_node_type="router",
        waits_for_slow_calls=True,
        restarts_hung_replicas=True,
        rejects_degraded=True,
    )

    borderline = Borderline(bar=0.6, credit=CREDIT, peak_epsilon=0.6, peak_upper_bound=0.5, share=0.4, accuracy=0.9)
    router = RouterPlacement(node_type="router", replicas=2, vcpus=1, per_node=2)
    return plan.model_copy(update={"cascade": plan.cascade.with_borderline(borderline), "router": router})


class Service:
    def __init__(self, client: httpx.Client, folder: Path) -> None:
        self.harm_log = folder / "harms"
        self.ledger = folder / "ledger"
        self._client = client
        self._serials = itertools.count()

    def new_items(self, count: int, confidence: float) -> list[dict]:
        serials = [next(self._serials) for _ in range(count)]
        return [{"id": f"q{serial}", "input": [confidence, 0, serial]} for serial in serials]

    def ask(self, items: list[dict], headers: dict | None = None) -> dict[str, int]:
        """Return the class of each item that gets an answer, by ID."""
        entries = self._client.post("/predict", json={"items": items}, headers=headers).json().get("answers", [])
        return {entry["id"]: entry["class"] for entry in entries if entry.get("answer") is not None}

    def ask_until_answered(self, items: list[dict]) -> dict[str, int]:
        classes = self.ask(items)
        while missing := [item for item in items if item["id"] not in classes]:
            time.sleep(0.5)
            classes |= self.ask(missing)
        return classes

    def answers_others(self) -> bool:
        return all(self.ask(self.new_items(1, UNSURE)) for _ in range(10))

    def ledgers(self) -> list[list[Answer]]:
        """Return the entries of each router."""
        ledgers = (read_ledger(path).records for path in self.ledger.rglob("*.jsonl"))
        return [[record for record in records if isinstance(record, Answer)] for records in ledgers]

    def routers_with(self, query_id: str) -> int:
        return sum(any(answer.query_id == query_id for answer in answers) for answers in self.ledgers())


@pytest.fixture(scope="module")
def service(ports, deployed, tmp_path_factory):
    with httpx.Client(base_url=f"http://127.0.0.1:{ports.http}", timeout=60, trust_env=False) as client:
        service = Service(client, tmp_path_factory.mktemp("two-routers"))
        config = serve_config(plan_with_two_routers(service.harm_log), ledger_dir=str(service.ledger))

        with deployed({"applications": config["applications"]}):
            wait_until(lambda: client.get("/live.json").json()["routers_covered"] == 2)
            wait_until(service.answers_others)
            try:
                yield service
            finally:
                service.harm_log.unlink(missing_ok=True)


def test_a_load_test_and_retries_add_no_credit(service):
    for _ in range(10):
        service.ask(service.new_items(REQUEST_ITEMS, BORDERLINE), {TEST_HEADER: "1"})

    requests = [service.new_items(REQUEST_ITEMS, BORDERLINE) for _ in range(2 * CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as clients:
        classes = dict(itertools.chain(*map(dict.items, clients.map(service.ask_until_answered, requests))))

    def early_by_router() -> list[list[bool]]:
        return [
            [a.tier == 0 for a in ledger if a.query_id in classes and a.answer >= 0] for ledger in service.ledgers()
        ]

    wait_until(lambda: sum(map(len, early_by_router())) == len(classes))
    first, second = early_by_router()

    assert sum(first) + sum(second) == list(classes.values()).count(0)
    assert 0 < sum(first) <= CREDIT * len(first)
    assert 0 < sum(second) <= CREDIT * len(second)


@pytest.mark.parametrize("harm", [CRASH, HANG], ids=["crash", "hang"])
def test_a_bad_input_that_both_routers_get_costs_one_replica(service, harm):
    bad = {"id": f"bad-{harm}", "input": [UNSURE, harm, 0]}

    def have_both_refused() -> bool:
        assert not service.ask([bad])
        return service.routers_with(bad["id"]) == 2

    wait_until(have_both_refused)
    wait_until(service.answers_others)

    assert service.harm_log.read_text().split().count(str(harm)) == 1
