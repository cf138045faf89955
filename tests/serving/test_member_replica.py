"""A model's replica in this process: only its IDs stand in for Ray."""

import asyncio
import sys
import threading
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest

from coe.members.base import RUNNERS, BatchReply
from coe.members.devices.assignment import Device
from coe.placement.simulator.virtual_clock import run_virtually
from coe.serving import member, watchdog
from coe.serving.cluster.labels import CPU_SHARE_ENV
from coe.serving.member import HostedReplica, MemberReplica, device_alert
from coe.serving.self_check_alerts import DEVICE
from coe.types import Member, Pool
from coe.types.variants import Variant
from tests.support import core_case, factories, hosted_case

BATCH = np.array([[0.0], [1.0], [1.0]], dtype=np.float32)
CPUS = factories.prices().offers[0]
GPU = factories.offer()


class Model(hosted_case.Endpoint):
    """Answers with the class in its item. A negative item hangs it until it is released."""

    def __init__(self, entry, _pool, folder):
        self.options = entry.options
        self.folder = folder
        self.has_started = threading.Event()
        self.is_released = threading.Event()

    def ask(self, batch):
        if (batch < 0).any():
            self.has_started.set()
            self.is_released.wait(30)
        return BatchReply(np.eye(2, dtype=np.float32)[(batch[:, 0] > 0.5).astype(int)])


@pytest.fixture
def models(monkeypatch):
    """The models that replicas have loaded."""
    loaded = []
    monkeypatch.setitem(RUNNERS, "echo", lambda *arguments: loaded.append(Model(*arguments)) or loaded[-1])
    return loaded


def pool_of(*names):
    return Pool(classes=("a", "b"), input_shape=(1,), members=tuple(Member(name=name, runner="echo") for name in names))


@pytest.fixture
def start(monkeypatch, tmp_path, models):  # noqa: ARG001
    context = SimpleNamespace(get_node_id=lambda: "node-7", replica_id=SimpleNamespace(unique_id="replica-3"))
    monkeypatch.setattr(member.ray, "get_runtime_context", lambda: context)
    monkeypatch.setattr(member.ray, "get_gpu_ids", lambda: [2])
    monkeypatch.setattr(member.ray.util, "get_node_ip_address", lambda: "127.0.0.1")
    monkeypatch.setattr(member.serve, "get_replica_context", lambda: context)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    replicas = []

    def start_replica(offer=CPUS, *, options=None, **changes):
        placement = core_case.placement("m").model_copy(update={"share": 1.0, **changes})

        replica = Replica(pool_of("m", "other"), placement, str(tmp_path), offer, **options or {})
        replicas.append(replica)
        return replica

    yield start_replica
    for replica in replicas:
        asyncio.run(MemberReplica.__del__(replica))


class Replica(MemberReplica):
    def __del__(self):
        """Ray Serve awaits the destructor, which the garbage collector cannot."""


def test_a_replica_answers_with_its_node_and_is_healthy(start, models, tmp_path):
    replica = start(share=0.5)

    reply = asyncio.run(replica.predict(BATCH))

    assert reply.probs.argmax(axis=1).tolist() == [0, 1, 1]
    assert (reply.node, reply.is_simulated) == ("node-7", False)
    assert [model.folder for model in models] == [tmp_path]
    assert asyncio.run(replica.check_health()) is None
    assert asyncio.run(replica.self_check_alerts()) == {}
    assert tuple(asyncio.run(replica.gpu_reservation())) == ("node-7", "2", 0.5)


@pytest.mark.parametrize("place", ["planned", "simulated", "local"])
def test_only_the_planned_device_is_timed(start, monkeypatch, tmp_path, place):
    calibrated = []
    monkeypatch.setattr(member, "calibrate", lambda executor, *rest: calibrated.append((executor.device, rest[-1])))
    if place == "simulated":
        monkeypatch.setenv(CPU_SHARE_ENV, "1")
    if place == "local":
        monkeypatch.setattr(member, "replica_device", lambda *_: None)

    reply = asyncio.run(start(share=2.0, expected_busy_s=0.002).predict(BATCH))

    assert reply.is_simulated == (place == "simulated")
    assert [(device.share, folder) for device, folder in calibrated] == ([(2, tmp_path)] if place == "planned" else [])


@pytest.mark.parametrize(
    ("offer", "changes", "tokenization", "has_pipeline"),
    [
        (CPUS, {}, "pipelined", False),
        (GPU, {}, "pipelined", True),
        (GPU, {}, "inline", False),
        (CPUS, {"shared": ("other",)}, None, True),
    ],
)
def test_a_pipeline_is_for_shared_replicas_and_for_preprocessing_beside_a_gpu(
    start, monkeypatch, offer, changes, tokenization, has_pipeline
):
    pipelines = []
    monkeypatch.setattr(member, "build_pipeline", lambda *_: pipelines.append(1) or SimpleNamespace(submit=None))
    monkeypatch.setattr(member, "calibrate", lambda *_: None)
    monkeypatch.setattr(MemberReplica, "_load_model", lambda *_: None)
    monkeypatch.setattr(Pool, "member", lambda *_: SimpleNamespace(tokenization=tokenization))

    start(offer, **changes)

    assert bool(pipelines) == has_pipeline


@pytest.mark.parametrize(("engine", "steps"), [("torch", ["timed"]), ("compile", ["timed", "stopped"])])
def test_a_compiled_model_stops_compiling_before_the_first_query(start, monkeypatch, engine, steps):
    taken = []
    monkeypatch.setattr("coe.members.interface.Runner.variant", Variant(engine=engine))
    monkeypatch.setattr(member, "calibrate", lambda *_: taken.append("timed"))
    torch_device = SimpleNamespace(stop_compiling=lambda: taken.append("stopped"))  # so that no torch is needed
    monkeypatch.setitem(sys.modules, "coe.members.devices.torch_device", torch_device)

    start()

    assert taken == steps


def test_the_alerts_of_the_device_and_of_each_model_reach_the_routers(start, monkeypatch):
    monkeypatch.setattr(member, "device_alert", lambda *_: "Another GPU.")
    monkeypatch.setattr(member, "check_outputs", lambda *_: "Other outputs.")

    assert asyncio.run(start().self_check_alerts()) == {DEVICE: "Another GPU.", "m": "Other outputs."}


def test_an_alert_while_a_model_loads_is_logged_and_kept(start, monkeypatch):
    load = member.loaded
    monkeypatch.setattr(member, "loaded", lambda *arguments: arguments[-1]("Smaller batches.") or load(*arguments))
    monkeypatch.setattr(member, "log", log := mock.Mock())

    assert asyncio.run(start().self_check_alerts()) == {"m": "Smaller batches."}
    assert log.warning.call_args.args[1] == "Smaller batches."


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_replica_opens_its_own_port_only_without_encryption(start, monkeypatch, is_encrypted):
    monkeypatch.setenv("RAY_USE_TLS", str(int(is_encrypted)))
    replica = start()

    async def ask_and_close():
        address = await replica.address("127.0.0.1")
        await MemberReplica.__del__(replica)
        return address and address.replica

    assert asyncio.run(ask_and_close()) == (None if is_encrypted else "replica-3")


@pytest.fixture
def clock(monkeypatch):
    """The time of the replicas' watchdogs."""
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(member, "Watchdog", lambda slo_s: watchdog.Watchdog(slo_s, lambda: clock.now_s))
    return clock


def test_by_default_a_hung_call_is_logged_once_and_may_still_return(start, models, clock, monkeypatch):
    replica = start()
    monkeypatch.setattr(member, "log", mock.Mock())

    async def hang():
        call = asyncio.ensure_future(replica.predict(-BATCH))
        await asyncio.to_thread(models[0].has_started.wait, 30)
        await replica.check_health()
        assert member.log.warning.call_count == 0

        clock.now_s += 3600
        await replica.check_health()
        await replica.check_health()
        assert member.log.warning.call_count == 1

        models[0].is_released.set()
        return await call

    assert asyncio.run(hang()).probs.shape == (len(BATCH), 2)


def test_a_hung_call_fails_the_health_check_and_delays_no_shutdown(start, models, clock, monkeypatch):
    monkeypatch.setattr(member, "CALL_POLL_S", 0.001)
    replica = start(options={"restarts_if_hung": True})

    async def hang():
        call = asyncio.ensure_future(replica.predict(-BATCH))
        await asyncio.to_thread(models[0].has_started.wait, 30)
        finishing = asyncio.ensure_future(replica.finish_calls())
        await replica.check_health()

        clock.now_s += 3600
        with pytest.raises(RuntimeError, match="hung"):
            await replica.check_health()
        await asyncio.wait_for(MemberReplica.__del__(replica), 10)
        assert not finishing.done()

        models[0].is_released.set()
        await asyncio.gather(call, finishing)

    asyncio.run(hang())


@pytest.mark.parametrize(("calls_at_once", "requests"), [(None, 8), (3, 24)])
def test_a_hosted_model_may_send_all_items_of_all_its_batches_at_once(models, tmp_path, calls_at_once, requests):
    placement = core_case.placement("m", batch_size=8).model_copy(update={"calls_at_once": calls_at_once})
    replica = HostedReplica(pool_of("m"), placement, hosted_case.per_call(0.01), str(tmp_path))

    reply = asyncio.run(replica.predict(BATCH))

    assert [(model.options, model.folder) for model in models] == [({"max_concurrency": requests}, tmp_path)]
    assert (reply.busy_s, reply.fee_usd) == (0.0, pytest.approx(0.03))


def test_a_call_may_take_a_multiple_of_a_planned_batch_that_exceeds_the_slo(start, monkeypatch):
    monkeypatch.setattr(member, "Watchdog", create := mock.Mock(wraps=watchdog.Watchdog))

    start(expected_busy_s=40.0)

    (expected_s,) = create.call_args.args
    assert expected_s >= 40


@pytest.mark.parametrize(("options", "expected_s"), [({}, 0.008), ({"slo_s": 0.004}, 0.008), ({"slo_s": 5.0}, 5.0)])
def test_a_call_is_expected_to_take_the_slo_or_a_full_batch(start, monkeypatch, options, expected_s):
    monkeypatch.setattr(member, "Watchdog", create := mock.Mock(wraps=watchdog.Watchdog))

    start(options=options, batch_size=8, expected_busy_s=0.001)

    assert create.call_args.args == (expected_s,)


def test_a_lost_device_is_probed_with_one_item(start, monkeypatch):
    monkeypatch.setattr(member, "BatchExecutor", create := mock.Mock(wraps=member.BatchExecutor))

    start()

    assert create.call_args.kwargs["probe"].shape == (1, 1)


def test_each_hang_is_logged_from_the_first_health_check_on(start, monkeypatch):
    replica = start()
    monkeypatch.setattr(member, "log", log := mock.Mock())

    for hang in ("first", "first, still", "", "second"):
        with mock.patch.object(watchdog.Watchdog, "hang", return_value=hang):
            asyncio.run(replica.check_health())

    assert [call.args[1] for call in log.warning.call_args_list] == ["first", "second"]


def test_a_replica_finishes_the_running_calls_but_not_later_ones(start):
    replica = start()
    running = replica._watchdog.running

    async def finish():
        running.update({1: "call", 2: "call"})
        finishing = asyncio.ensure_future(replica.finish_calls())
        states = []
        for ended in (None, 1, 2):
            running.pop(ended, None)
            await asyncio.sleep(0.25)
            running[3] = "later call"
            states.append(finishing.done())

        running.clear()
        return states

    assert run_virtually(finish()) == [False, False, True]


def test_a_stopping_replica_closes_its_server(start):
    replica = start()

    with mock.patch.object(member.ReplicaServer, "close") as close:
        asyncio.run(MemberReplica.__del__(replica))

    close.assert_awaited_once()


@pytest.mark.parametrize(
    ("planned", "found", "alerts"),
    [
        (None, "T4", False),
        (Device(""), "T4", False),
        (Device("L4"), "", False),
        (Device("L4"), "L4", False),
        (Device("L4"), "T4", True),
    ],
)
def test_only_a_known_gpu_that_differs_from_a_planned_one_raises_an_alert(monkeypatch, planned, found, alerts):
    monkeypatch.setattr(member, "own_gpu_model", lambda: found)

    assert bool(device_alert(core_case.placement("m"), planned)) == alerts


@pytest.mark.usefixtures("models")
def test_a_hosted_models_reply_has_the_fee_and_the_unpriced_requests_of_each_item(monkeypatch):
    probs = np.array([[1, 0], [0, 1], [np.nan, np.nan]], dtype=np.float32)
    tokens = np.array([[1000, 10], [3000, 500], [0, 0]])
    monkeypatch.setattr(Model, "ask", lambda *_: BatchReply(probs, tokens, unpriced=np.array([0, 0, 2])))
    replica = HostedReplica(pool_of("m"), core_case.placement("m"), hosted_case.price(), "")

    reply = asyncio.run(replica.predict(BATCH))

    # A million prompt tokens cost $2, and a million completion tokens $8.
    assert reply.item_fees_usd.tolist() == pytest.approx([0.00208, 0.01, 0.0])
    assert (reply.fee_usd, reply.busy_s) == (pytest.approx(0.01208), 0)
    assert (reply.tokens.tolist(), reply.item_unpriced.tolist()) == (tokens.tolist(), [0, 0, 2])
