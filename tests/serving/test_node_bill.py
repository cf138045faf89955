"""The bill of an autoscaled service and its alerts, on a simulated cluster with hand-computed node times."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from dataclasses import replace

import pytest

from coe.ledger import Ledger, read_ledger
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.virtual_clock import run_virtually
from coe.serving.cluster.autoscaler import AutoscalerState
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.node_use import nodes_paid_by_others, other_tenants, spreading_warning
from coe.serving.cluster.nodes import Node
from coe.serving.cluster.pending import DeploymentState
from coe.serving.cluster_snapshot import ClusterSnapshot, NodeLifetime
from coe.serving.cluster_watch import ClusterWatch
from coe.serving.live_totals import LiveTotals
from coe.serving.node_meter import NodeMeter
from coe.serving.pending_alerts import PendingAlerts
from coe.serving.recorder import Recorder
from coe.types import Scaling
from tests.support import report_case as case

GPU = "a100-node"
LARGE = f"large@{GPU}"
SELECTOR = {NODE_TYPE_LABEL: GPU}
SCALING = Scaling(min_replicas=0, max_replicas=3)


def node(name, start_s=0.0, end_s=math.inf, node_type=GPU):
    return NodeLifetime(Node(name, "10.0.0.1", {NODE_TYPE_LABEL: node_type}, {"GPU": 1}), start_s, end_s)


def snapshot(*nodes, ours=(), pending=(), **fields):
    deployments = {LARGE: DeploymentState(SELECTOR, frozenset(ours), frozenset(pending))}
    return ClusterSnapshot(nodes, deployments, **{"autoscaler": AutoscalerState(), **fields})


def billed_s(history, end_s):
    """Return the GPU node-seconds for snapshots by time."""
    meter = NodeMeter(case.plan(), SCALING)
    for at_s, state in history.items():
        meter.update(state, at_s)
    return sum(s.count * (s.end_s - s.start_s) for s in meter.take_spans(0, end_s) if s.node_type == GPU)


@pytest.mark.parametrize("is_shared", [False, True], ids=["dedicated", "shared"])
def test_a_node_is_billed_from_joining_until_leaving_including_its_idle_time(is_shared):
    rented = node("a", start_s=100)
    history = {
        0: snapshot(pending=["r1"], is_shared=is_shared),
        101: snapshot(rented, pending=["r1"], busy_nodes={"a"}, is_shared=is_shared),
        110: snapshot(rented, ours=["a"], busy_nodes={"a"}, is_shared=is_shared),
        500: snapshot(rented, is_shared=is_shared),
        800: snapshot(is_shared=is_shared),
    }
    assert billed_s(history, 1000) == 700


def test_unused_nodes_of_a_dedicated_cluster_are_billed_up_to_the_ceiling():
    nodes = [node(name) for name in "abcde"]
    assert billed_s({0: snapshot(*nodes, node("x", node_type="other-type"))}, 100) == 300


def test_nodes_of_other_applications_are_never_billed():
    nodes = node("ours"), node("theirs"), node("their spare")
    history = {
        0: snapshot(*nodes, ours=["ours"], foreign_nodes={"theirs"}, is_shared=True),
        50: snapshot(*nodes, ours=["ours"], pending=[], is_shared=True),
    }
    assert billed_s(history, 100) == 100


def test_a_node_is_billed_until_another_application_takes_it_over():
    history = {
        0: snapshot(node("a"), ours=["a"], is_shared=True),
        20: snapshot(node("a"), is_shared=True),
        30: snapshot(node("a"), foreign_nodes={"a"}, is_shared=True),
        60: snapshot(node("a"), is_shared=True),
        90: snapshot(node("a"), ours=["a"], is_shared=True),
    }
    assert billed_s(history, 100) == 30 + 10


def test_a_node_of_a_ray_job_is_not_billed_even_after_the_job():
    assert billed_s({0: snapshot(node("a"), busy_nodes={"a"}), 50: snapshot(node("a"))}, 100) == 0


def test_resources_that_ray_frees_late_do_not_end_the_bill():
    history = {
        0: snapshot(node("a"), ours=["a"]),
        10: snapshot(node("a"), busy_nodes={"a"}),
        20: snapshot(node("a")),
    }
    assert billed_s(history, 100) == 100


@pytest.mark.parametrize("is_autoscaled", [False, True])
@pytest.mark.parametrize(("pods", "machines"), [(8, 1), (9, 2)])
def test_the_pods_of_a_planned_machine_are_billed_as_that_machine(pods, machines, is_autoscaled):
    plan = case.plan()
    offers = [o.model_copy(update={"accelerators_per_node": 8}) if o.node_type == GPU else o for o in plan.offers]
    plan = plan.model_copy(update={"offers": tuple(offers)})
    names = [f"pod{number}" for number in range(pods)]
    spans = []
    recorder = Recorder(plan, None, lambda: 0.0, spans.append)

    if is_autoscaled:
        meter = NodeMeter(plan, SCALING)
        meter.update(snapshot(*map(node, names), ours=names), 0.0)
        recorder.use_meter(meter)
    else:
        recorder.note_sizes([node(name).node for name in names])
        for name in names:
            recorder.note_node(LARGE, name)
    recorder.stop_billing_nodes(100.0)

    assert [span.count for span in spans if span.node_type == GPU] == [machines]


class SimulatedCluster:
    """Node `a` lives from 100 s to 400 s, and `b` from 250 s to 300 s. Each has a replica for its first 20 s."""

    def __init__(self, **fields):
        self.nodes = [
            node("a", case.EPOCH_S + 100, case.EPOCH_S + 400),
            node("b", case.EPOCH_S + 250, case.EPOCH_S + 300),
        ]
        self.fields = fields
        self.checkpoint = None
        self.loop = asyncio.get_running_loop()

    def now_s(self):
        return case.EPOCH_S + self.loop.time()

    def read_snapshot(self, *, with_departed=False):
        now_s = self.now_s()
        live = [entry._replace(end_s=math.inf) for entry in self.nodes if entry.start_s <= now_s < entry.end_s]
        departed = [entry for entry in self.nodes if with_departed and entry.end_s <= now_s]
        ours = [entry.node.id for entry in live if now_s < entry.start_s + 20]
        return snapshot(*live, *departed, ours=ours, **self.fields)

    def load_checkpoint(self):
        return self.checkpoint

    def store_checkpoint(self, checkpoint):
        self.checkpoint = checkpoint


async def run_router(cluster, folder, start_s, end_s, *, is_killed=False, scaling=SCALING):
    await asyncio.sleep(start_s)
    plan = case.plan()
    ledger = Ledger(folder / f"{start_s}.jsonl", plan.fingerprint(), cluster.now_s(), cluster="one")
    recorder = Recorder(plan, ledger, cluster.now_s)
    watch = ClusterWatch(plan, scaling, cluster, recorder, cluster.now_s)

    task = asyncio.ensure_future(watch.run())
    for _ in range(end_s - start_s):
        await asyncio.sleep(1)
        recorder.flush()
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task

    if is_killed:
        ledger.close()
    else:
        recorder.close()
        await watch.close()


@pytest.fixture
def reported_gpu_s(tmp_path, monkeypatch):
    """A function that runs routers on the simulated cluster, and returns the GPU node-seconds of their report."""

    async def in_this_thread(function, *arguments, **keywords):
        return function(*arguments, **keywords)

    monkeypatch.setattr(asyncio, "to_thread", in_this_thread)

    def run(*routers, **fields):
        async def serve():
            cluster = SimulatedCluster(**fields)
            await asyncio.gather(*(run_router(cluster, tmp_path, *times, **options) for *times, options in routers))

        run_virtually(serve())
        report = summarise(case.plan(), read_ledger(tmp_path).records)
        return 3600 * next(row.node_hours for row in report.nodes if row.node_type == GPU)

    return run


def test_the_report_has_the_lifetimes_and_no_planned_nodes_while_there_are_none(reported_gpu_s):
    assert reported_gpu_s((0, 500, {})) == pytest.approx(350, abs=2)


def test_several_routers_bill_each_node_once(reported_gpu_s):
    assert reported_gpu_s((0, 500, {}), (1, 500, {}), (150, 350, {})) == pytest.approx(350, abs=2)


def test_a_new_router_bills_the_time_since_its_predecessor_was_killed(reported_gpu_s):
    """Node `b` comes and goes while no router runs."""
    assert reported_gpu_s((0, 200, {"is_killed": True}), (350, 500, {})) == pytest.approx(350, abs=2)


def test_a_new_router_inherits_the_empty_nodes_on_a_shared_cluster(reported_gpu_s):
    assert reported_gpu_s((0, 200, {"is_killed": True}), (210, 500, {}), is_shared=True) == pytest.approx(350, abs=2)


def test_without_an_autoscaler_the_planned_nodes_are_billed(reported_gpu_s):
    assert reported_gpu_s((0, 500, {}), autoscaler=None) == pytest.approx(500)


def test_without_scaling_settings_the_planned_nodes_are_billed(reported_gpu_s):
    assert reported_gpu_s((0, 500, {"scaling": None})) == pytest.approx(500)


# --- Alerts ---


@pytest.mark.parametrize(
    ("autoscaler", "after_s", "cause"),
    [
        (None, 900, "autoscaler (v2) is not running"),
        (AutoscalerState(infeasible=({NODE_TYPE_LABEL: frozenset([GPU])},)), 30, "no node group declares"),
        (AutoscalerState(failures=(("a100", "InsufficientInstanceCapacity"),)), 900, "InsufficientInstanceCapacity"),
        (AutoscalerState(failures=(("a100", ""),)), 900, "a launch of a100 failed, so it may be sold out"),
    ],
    ids=["no autoscaler", "no group", "no capacity", "no reason"],
)
def test_a_pending_replica_raises_an_alert_with_its_node_type_and_label(autoscaler, after_s, cause, caplog):
    alerts = PendingAlerts(case.plan(), SCALING)
    waiting = snapshot(pending=["r1"], autoscaler=autoscaler)

    for at_s in (0, after_s):
        alerts.update(waiting, at_s)
    assert not alerts.overdue

    for at_s in (after_s + 1, after_s + 2):
        alerts.update(waiting, at_s)
    alert = alerts.overdue[LARGE].alert
    assert f"type {GPU} (label {NODE_TYPE_LABEL}={GPU})" in alert
    assert cause in alert
    assert caplog.messages == [alert]

    alerts.update(replace(waiting, deployments={LARGE: DeploymentState(SELECTOR, frozenset("a"))}), after_s + 3)
    assert not alerts.overdue


def test_overdue_replicas_show_on_the_dashboard_and_in_the_metrics():
    totals = LiveTotals(case.plan(), lambda: case.EPOCH_S, "r")
    for at_s in (0, 1000):
        totals.pending.update(snapshot(pending=["r1", "r2"]), at_s)

    assert totals.view().alarms[0].startswith("2 replicas of large have been waiting")
    (line,) = (line for line in totals.metrics().decode().splitlines() if 'overdue_replicas{member="large"' in line)
    assert line.endswith(" 2.0")


def test_a_nodes_startup_is_timed_without_the_wait_for_capacity():
    totals = LiveTotals(case.plan(), lambda: 2000.0, "router")
    failing = AutoscalerState(failures=(("a100", ""),))
    history = {
        0: snapshot(pending=["requested earlier"]),
        50: snapshot(node("a", 40), ours="a"),
        100: snapshot(node("a", 40), ours="a", pending=["r1"]),
        400: snapshot(node("a", 40), ours="a", pending=["r1"], autoscaler=failing),
        1190: snapshot(node("a", 40), node("b", 1190), ours="a", pending=["r1"], autoscaler=failing),
        1210: snapshot(node("a", 40), node("b", 1190), ours="ab"),
    }
    for at_s, state in history.items():
        totals.startups.update(state, at_s)

    (startup,) = totals.view().startups
    assert (startup.node_type, startup.nodes, startup.median_s, startup.assumed_s) == (GPU, 1, 790, 600)
    assert f'coe_node_start_seconds{{node_type="{GPU}",router="router"}} 790.0' in totals.metrics().decode()


def on_gpus(*node_ids, gpus=1.0):
    return DeploymentState(SELECTOR, frozenset(node_ids), replica_nodes=node_ids, resources={"GPU": gpus})


def test_services_split_a_node_by_the_gpus_that_they_reserve():
    plan = case.plan()
    (planned,) = [nodes for nodes in plan.nodes if nodes.node_type == GPU]
    nodes = [node("shared").node, node("theirs").node]
    spans = []
    recorder = Recorder(plan, None, lambda: 0.0, spans.append)

    ours = {LARGE: on_gpus("shared", gpus=0.25)}
    recorder.paid_by_others = nodes_paid_by_others(plan, ours, {"b": [on_gpus("shared", "theirs", gpus=0.5)]}, nodes)
    recorder.stop_billing_nodes(3600.0)

    usd = sum(span.count * span.usd_per_hour for span in spans if span.node_type == GPU)
    assert usd == pytest.approx((planned.count - 2 / 3) * planned.usd_per_hour)


def reserving(**resources):
    return DeploymentState(SELECTOR, frozenset(["shared"]), replica_nodes=("shared",), resources=resources)


@pytest.mark.parametrize(
    "reserved",
    [[{"GPU": 1.0}, {"CPU": 1.0}], [{"GPU": 0.5, "CPU": 1.0}, {"GPU": 0.25}, {"CPU": 2.0}], [{}, {}, {}]],
    ids=["a GPU and a vCPU", "both", "nothing"],
)
def test_each_service_on_a_node_pays_a_part_and_the_parts_add_up_to_it(reserved):
    services = {f"service{number}": reserving(**resources) for number, resources in enumerate(reserved)}
    nodes = [node("shared").node]

    parts = []
    for name, own in services.items():
        others = {other: [state] for other, state in services.items() if other != name}
        parts.append(1 - nodes_paid_by_others(case.plan(), {LARGE: own}, others, nodes)[GPU])
        assert other_tenants(case.plan(), {LARGE: own}, {**others, "far": [on_gpus("x")]}, nodes) == set(others)

    assert min(parts) > 0
    assert sum(parts) == pytest.approx(1)


def test_models_on_more_nodes_than_planned_get_their_price_and_the_setting():
    plan = case.plan()
    (planned,) = [nodes for nodes in plan.nodes if nodes.node_type == GPU]
    names = [f"node{number}" for number in range(planned.count + 1)]
    nodes = [node(name).node for name in names]

    warning = spreading_warning(plan, {LARGE: on_gpus(*names)}, nodes)

    assert f"1 more {GPU} than planned, which adds ${730 * planned.usd_per_hour:,.0f} a month" in warning
    assert "RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY=1" in warning
    assert not spreading_warning(plan, {LARGE: on_gpus(*names[1:])}, nodes)
