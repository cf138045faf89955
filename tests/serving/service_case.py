"""Helpers for tests that deploy a service on Ray."""

from __future__ import annotations

import time
from dataclasses import dataclass
from pathlib import Path

from coe.deploy.build import serve_config
from coe.ledger import read_ledger
from coe.types import Cascade, Fleet, Member, Plan, Pool, Scaling, Tier
from coe.types.records import Answer, Record
from coe.types.tables import PredictionTable
from tests.serving.conftest import fleet
from tests.support import factories
from tests.support.plan_case import place
from tests.support.service.synthetic_plan import plan_of
from tests.support.stock_cluster import TIMEOUT_S


@dataclass(frozen=True)
class Live:
    """A deployed plan, the table it replays, and where it listens."""

    plan: Plan
    table: PredictionTable
    url: str
    grpc_address: str
    ledger: Path


def table_plan(table: PredictionTable, predictions: Path, fleet: Fleet) -> Plan:
    """A plan over the fleet whose members replay `predictions`; every batch takes well under a millisecond."""
    accelerators = {n.offer.accelerator: 1.0 for n in fleet.nodes if n.offer.accelerators_per_node}
    members = tuple(Member(name=m, runner="table", options={"predictions": str(predictions)}) for m in table.members)
    pool = Pool(classes=table.classes, input_shape=(1,), members=members)
    cost = {"small": 0.00004, "middle": 0.00005, "other": 0.00004, "large": 0.0004}
    profiles = factories.profiles(cost, speeds=accelerators)
    small = [p.model_copy(update={"memory_gib": 0.01}) for p in profiles.profiles]
    return place(
        pool,
        [factories.cascade(rule="vote", quorum=3)],
        table,
        profiles.model_copy(update={"profiles": tuple(small)}),
        fleet.prices,
        factories.workload(rate_per_s=80.0, latency_s=3.0),  # the first calls take long on a busy machine
        inputs={},
        uncertified=True,
    )


def settled(live: Live, answers: int, timeout_s: float = 10.0) -> tuple[Record, ...]:
    """The ledger's records once it holds that many answers (it is written about once a second)."""
    deadline = time.monotonic() + timeout_s
    while True:
        records = read_ledger(live.ledger).records
        if sum(isinstance(r, Answer) for r in records) >= answers or time.monotonic() > deadline:
            return records
        time.sleep(0.1)


def plan_with_idle_router() -> Plan:
    """One model; routers of one CPU, of which two fit on the node, and that are planned to be all but idle."""
    plan = plan_of(2)
    router, t4, _ = (node.offer for node in fleet().nodes)
    last = plan.placements[-1].model_copy(update={"node_type": "t4"})
    stats = {"reach": (1.0,), "accepted": (1.0,), "accuracy_accepted": (0.9,), "calls": {last.member: 1.0}}
    return plan.model_copy(
        update={
            "cascade": Cascade(tiers=(Tier(members=(last.member,)),)),
            "stats": plan.stats.model_copy(update=stats),
            "tier_latency_s": plan.tier_latency_s[-1:],
            "placements": (last,),
            "offers": (router.model_copy(update={"vcpus": 1}), t4),
            "nodes": tuple(n.model_copy(update={"node_type": n.node_type.replace("box", "t4")}) for n in plan.nodes),
            "workload": plan.workload.model_copy(update={"target_utilisation": 0.001}),
        }
    )


def config_with_two_routers() -> dict:
    """A service that adds a second router under any load."""
    scaling = Scaling(max_replicas=1, max_routers=2, look_back_s=3.0, upscale_delay_s=0.0)
    config = serve_config(plan_with_idle_router(), ledger_dir=None, scaling=scaling)
    return {"applications": config["applications"]}


def wait_until(is_true):
    """Poll slowly, because each question costs Ray Serve's controller CPU time."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not is_true():
        assert time.monotonic() < deadline_s
        time.sleep(0.5)


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))
