"""Bills of plans whose routers share their nodes with models, worked out by hand."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest

from coe.cost.money import usd_range
from coe.ledger.report.live.view import live_view
from coe.ledger.report.pricing.bill import price_usage
from coe.ledger.report.pricing.charges import service_charges
from coe.ledger.report.pricing.cloud_lines import cloud_lines
from coe.ledger.report.summarise import gather, summarise
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.cluster.labels import ACCELERATOR_LABEL
from coe.serving.cluster.nodes import HEAD, Node
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types.records import NodeSpan
from tests.ledger.report.records_case import CPU, GPU, HOUR_S, record_hour, shared_plan
from tests.serving.active_plan_case import FakeCluster
from tests.support import factories
from tests.support import report_case as case

T4_PART = factories.offer("box-t4", "T4", 0.30, part_of="box", market="owned")
L4_PART = factories.offer("box-l4", "L4", 0.50, part_of="box", market="owned")


def usd_by_line(report):
    return {line.name: line.usd for line in (*report.usage_lines, *report.other_lines)}


def test_one_gpu_machine_is_billed_once():
    plan = shared_plan(GPU)

    report = summarise(plan, record_hour(plan))

    # A quarter of the GPU for half an hour is an eighth of $0.526.
    assert usd_by_line(report) == pytest.approx({"tier 2: large on g4dn.xlarge": 0.06575, "idle: g4dn.xlarge": 0.46025})
    assert report.cost("allocation").usd == pytest.approx(0.526)
    assert not [note for note in report.notes if "ran on" in note or "negative" in note]


def test_router_on_a_cpu_node_pays_for_its_vcpus():
    plan = shared_plan(CPU)

    report = summarise(plan, record_hour(plan))

    # A vCPU costs $0.05 an hour: one for the router, half of one for the model, and 2.5 are idle.
    expected = {"tier 2: large on c7i.xlarge": 0.025, "router: c7i.xlarge": 0.05, "idle: c7i.xlarge": 0.125}
    assert usd_by_line(report) == pytest.approx(expected)
    for line in report.other_lines:
        assert line.quantity * line.unit_price_usd == pytest.approx(line.usd)


def test_time_without_spans_bills_the_router_for_its_vcpus_only():
    plan = shared_plan(CPU, count=2, routers=2)
    (rented,) = price_usage(plan, RunningTotals(plan, 0.0).usage(HOUR_S)).nodes

    assert rented.node_hours == pytest.approx(2.0)
    assert rented.router_hours == pytest.approx(0.5)


@pytest.mark.parametrize(
    ("replica_nodes", "router_nodes", "billed"),
    [
        pytest.param("ab", "ab", 2, id="routers-beside-replicas"),
        pytest.param("a", "ab", 2, id="node-with-only-a-router"),
        pytest.param("", "a", 2, id="before-the-first-query"),
        pytest.param("abc", "ab", 3, id="replicas-scaled-out"),
        pytest.param("ab", "abc", 3, id="routers-scaled-out"),
        pytest.param("abc", "bcd", 4, id="both-scaled-out"),
    ],
)
def test_each_node_in_use_counts_once(replica_nodes, router_nodes, billed):
    plan = shared_plan(GPU, count=2, routers=2)

    report = summarise(plan, record_hour(plan, replica_nodes, router_nodes))

    assert report.cost("allocation").usd == pytest.approx(billed * 0.526)


@pytest.mark.parametrize(
    ("head_gpu", "replica_node", "has_peer", "billed"),
    [("T4", "a", False, 1), ("T4", "b", False, 2), ("T4", "a", True, 2), ("", "b", False, 1), ("L4", "c", True, 1)],
)
def test_the_nodes_of_routers_are_billed_unless_they_have_another_type(head_gpu, replica_node, has_peer, billed):
    async def call(_placement, batch):
        return MemberReply(np.tile(np.float32([1, 0, 0]), (len(batch), 1)), 0.0, replica_node)

    async def silent_peer(_router, _request):
        raise OSError("not reachable")

    cluster = FakeCluster("first", lambda: {"router": {"first": "a", "second": "c"}}, silent_peer, node_id="a")
    cluster.head = Node("a", "10.0.0.1", {ACCELERATOR_LABEL: head_gpu}, {HEAD: 1, "GPU": int(bool(head_gpu))})

    async def serve_one_query():
        active = ActivePlan(
            shared_plan(GPU),
            ModelAccess(call),
            RouterSettings(has_peers=has_peer),
            cluster,
            clock=asyncio.get_running_loop().time,
        )
        await active.predict({"item": np.zeros(1)}, 20.0)
        while has_peer and active.totals.running.routers == 1:
            await asyncio.sleep(0.001)
        active.hand_over(asyncio.get_running_loop().time())
        await active.close()
        return sum(active.totals.running.node_counts().values())

    run = asyncio.run if has_peer else run_virtually  # The list of routers is read in a thread.
    assert run(serve_one_query()) == billed


@pytest.mark.parametrize("machines", [1, 2])
def test_part_without_replicas_is_billed_with_its_machine(machines):
    plan = shared_plan(T4_PART, L4_PART)

    report = summarise(plan, record_hour(plan, replica_nodes="ab"[:machines]))
    (disks,) = cloud_lines(plan, report, {}, {"disks": 73.0})

    assert usd_by_line(report)["idle: box-l4"] == pytest.approx(machines * 0.50)
    assert report.cost("allocation").usd == pytest.approx(machines * 0.80)
    assert disks.usd == pytest.approx(machines * 0.10)


@pytest.mark.parametrize("offer", [GPU, CPU], ids=["gpu", "cpu"])
def test_statement_and_live_view_show_one_machine(offer):
    plan = shared_plan(offer)
    records = record_hour(plan)
    end_s = case.START_S + HOUR_S

    charges = service_charges(plan, price_usage(plan, gather(plan, records).usage()), (case.START_S, end_s))
    machines = [charge for charge in charges if charge.kind == "machines"]
    running = RunningTotals(plan, case.START_S)
    for record in records:
        running.add(record, end_s if isinstance(record, NodeSpan) else case.START_S)

    assert sum(charge.usd for charge in machines) == pytest.approx(offer.usd_per_hour)
    assert sum(charge.quantity for charge in machines) == pytest.approx(1.0)
    assert live_view(running, end_s).windows[-1].costs[1].usd == pytest.approx(offer.usd_per_hour)


@pytest.mark.parametrize(
    ("offers", "factor", "most_usd_per_hour"),
    [
        pytest.param((GPU,), 1.1, 0.526, id="fits-on-the-gpu"),
        pytest.param((GPU,), 2, 2 * 0.526, id="needs-a-second-gpu"),
        pytest.param((CPU,), 1.1, 2 * 0.20, id="router-takes-the-spare-vcpu"),
        pytest.param((T4_PART, L4_PART), 2, 2 * 0.80, id="second-machine-has-both-parts"),
    ],
)
def test_cost_range_counts_a_shared_node_for_models_too(offers, factor, most_usd_per_hour):
    plan = shared_plan(*offers)
    full = {"utilisation": plan.workload.target_utilisation}
    changes = {
        "placements": tuple(p.model_copy(update=full) for p in plan.placements),
        "profile_origins": {p.deployment: f"estimated within a factor of {factor}" for p in plan.placements},
    }

    low, high = usd_range(plan.model_copy(update=changes))

    assert low == pytest.approx(730 * plan.cost.usd_per_hour_allocation)
    assert high == pytest.approx(730 * most_usd_per_hour)


def test_routers_on_one_node_each_pay_for_their_vcpu_and_need_no_load_balancer():
    plan = shared_plan(CPU.model_copy(update={"provider": "aws"}), routers=2)
    plan = plan.model_copy(update={"router": plan.router.model_copy(update={"per_node": 2})})

    report = summarise(plan, record_hour(plan))

    assert usd_by_line(report)["router: c7i.xlarge"] == pytest.approx(0.10)
    assert report.cost("allocation").usd == pytest.approx(0.20)
    assert [line.kind for line in cloud_lines(plan, report, {}, {})] == ["disks", "addresses", "zone_traffic"]
