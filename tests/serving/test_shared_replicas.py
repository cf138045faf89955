"""Replicas with several models: each step runs once, batches overlap, and a failure costs only one vote."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from pathlib import Path
from threading import Event

import httpx
import numpy as np
import pytest
import yaml

from coe.cascade.evaluate import route
from coe.deploy.build import APPLICATION, serve_config, to_yaml
from coe.io.data.images import BadPicture
from coe.ledger import read_ledger
from coe.ledger.report.summarise import summarise
from coe.members.base import Checked, blank_batch, make_runner
from coe.members.devices.assignment import CPU, Device
from coe.members.profiling.steps import StepTimer
from coe.router.queries import DeviceLost
from coe.serving.batch_executor import BatchExecutor
from coe.serving.cluster import smoke_check
from coe.serving.pipeline import build_pipeline
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import ReplicaConnection
from coe.types import Access
from coe.types.plan_parts import SharedModel
from coe.types.records import Answer, BatchRun
from tests.support.core_case import Service, placement
from tests.support.shared_replica_case import (
    CASCADE,
    ENSEMBLE,
    PREPROCESSING,
    TABLE,
    StepRunner,
    batch_of,
    plan_of,
    recorded,
    step_pool,
)

HERE = "127.0.0.1"
TIMEOUT_S = 60.0
GPU = Device("T4", threads=2)
SHARED = placement(ENSEMBLE[0]).model_copy(
    update={"shared": tuple(SharedModel(member=name, busy_share=0.1) for name in ENSEMBLE)}
)


@pytest.fixture
def runners():
    pool = step_pool()
    return {name: StepRunner(pool.member(name), pool, Path()) for name in ENSEMBLE}


def pipeline_of(runners, device=CPU):
    pool = step_pool()
    executor = BatchExecutor("node-1", device, blank_batch(pool, 1))
    return build_pipeline(lambda name: Checked(runners[name], name, pool), pool, SHARED, executor)


def outputs(pipeline, rows):
    """Return each model's probabilities."""
    reply = pipeline.submit(batch_of(rows)).result(TIMEOUT_S)
    return dict(zip(ENSEMBLE, np.split(reply.probs, len(ENSEMBLE)), strict=True))


def raising(error):
    def fail(_inputs):
        raise error

    return fail


@pytest.mark.parametrize("device", [CPU, GPU], ids=["cpu", "gpu"])
def test_each_distinct_step_runs_once_and_the_outputs_are_those_of_the_models_alone(runners, device):
    probs = outputs(pipeline_of(runners, device), range(5))

    steps = Counter(step for runner in runners.values() for step in runner.calls)
    assert steps == {"decode": 5, "crop": 5, "small crop": 5}
    for name, runner in runners.items():
        assert np.array_equal(probs[name], runner.predict(batch_of(range(5))))


@pytest.mark.parametrize(
    ("method", "error"),
    [("resize", ValueError()), ("classify_preprocessed", ValueError()), ("classify_preprocessed", SystemExit())],
)
def test_a_failing_model_loses_only_its_own_vote(runners, method, error):
    setattr(runners["small"], method, raising(error))

    probs = outputs(pipeline_of(runners), [1, 2])

    assert np.isnan(probs["small"]).all()
    assert np.array_equal(probs["other"], recorded("other", [1, 2]))


def test_a_damaged_file_makes_all_models_abstain_on_that_item(runners):
    runners["middle"].decode = lambda row: raising(BadPicture("damaged"))(row) if row[0] == 1 else int(row[0])

    for name, probs in outputs(pipeline_of(runners), [1, 2]).items():
        assert not probs[0].any()
        assert np.array_equal(probs[1:], recorded(name, [2]))


@pytest.mark.slow
def test_a_hung_model_is_skipped_until_it_returns(runners, monkeypatch):
    monkeypatch.setattr("coe.serving.pipeline.HUNG_S", 2.0)
    released = Event()
    classify = runners["middle"].classify_preprocessed
    runners["middle"].classify_preprocessed = lambda inputs: released.wait(TIMEOUT_S) and classify(inputs)
    pipeline = pipeline_of(runners)

    for row in (1, 2):
        probs = outputs(pipeline, [row])
        assert np.isnan(probs["middle"]).all()
        assert np.array_equal(probs["small"], recorded("small", [row]))

    released.set()
    deadline_s = time.monotonic() + TIMEOUT_S
    while np.isnan(probs := outputs(pipeline, [3])["middle"]).all():
        assert time.monotonic() < deadline_s
    assert np.array_equal(probs, recorded("middle", [3]))


def test_a_lost_gpu_fails_the_whole_replica(runners):
    runners["other"].classify_preprocessed = raising(RuntimeError("CUDA error: device-side assert triggered"))

    async def talk():
        server = ReplicaServer("replica", HERE, lambda: pipeline_of(runners, GPU).submit)
        with pytest.raises(DeviceLost):
            await server.predict(batch_of([1]))
        with pytest.raises(RuntimeError, match="being replaced"):
            server.check_health()
        await server.close()

    asyncio.run(talk())


def test_the_next_batch_is_received_and_preprocessed_while_this_one_runs(runners):
    is_running = Event()
    next_is_decoded = Event()
    classify = runners["middle"].classify_preprocessed

    def decode(row):
        if row[0] == 2:
            next_is_decoded.set()
        return int(row[0])

    def classify_after_next_decoding(inputs):
        is_running.set()
        assert next_is_decoded.wait(TIMEOUT_S)
        return classify(inputs)

    runners["middle"].decode = decode
    runners["middle"].classify_preprocessed = classify_after_next_decoding

    async def talk():
        server = ReplicaServer("replica", HERE, lambda: pipeline_of(runners, GPU).submit)
        connection = ReplicaConnection(await server.address(HERE))

        first = connection.predict(batch_of([1]))
        await asyncio.to_thread(is_running.wait, TIMEOUT_S)
        replies = await asyncio.gather(first, connection.predict(batch_of([2])))

        connection.close()
        await server.close()
        return replies

    for row, reply in enumerate(asyncio.run(talk()), start=1):
        assert np.array_equal(reply.probs, np.concatenate([recorded(name, [row]) for name in ENSEMBLE]))
        assert 0 < sum(reply.model_shares) < 1


@pytest.mark.parametrize("broken", [(), ("middle",), ("small",), ENSEMBLE], ids=str)
def test_the_router_answers_as_with_separate_deployments(runners, broken):
    async def fail(_placement, _batch):
        raise ValueError("a bad weight")

    separate = Service(CASCADE, TABLE)
    for name in broken:
        separate.faults[name] = fail
        runners[name].classify_preprocessed = raising(ValueError("a bad weight"))

    pipeline = pipeline_of(runners)

    async def call_replica(_placement, batch):
        return pipeline.submit(batch).result(TIMEOUT_S)._replace(busy_s=0.5)

    shared = Service(CASCADE, TABLE)
    shared.core = shared.core_of(CASCADE, [SHARED, placement("large")], latency_s=0.2)
    shared.faults[SHARED.member] = call_replica

    answers = shared.ask(range(24))

    assert [(a.answer, a.tier) for a in answers] == [(a.answer, a.tier) for a in separate.ask(range(24))]
    calls = [record for record in shared.records if isinstance(record, BatchRun) and record.tier == 0]
    assert {call.member for call in calls if call.status == "failed"} - {PREPROCESSING} == set(broken)
    if broken != ENSEMBLE:
        assert sum(call.busy_s for call in calls) == pytest.approx(3 * 0.5)  # three batches


def test_timed_steps_have_equal_keys_as_far_as_they_are_shared():
    pool = step_pool()

    keys = {}
    for name in ENSEMBLE:
        timer = StepTimer(make_runner(pool.member(name), pool, Path()))
        timer.predict(batch_of(range(64)))
        keys[name] = set(timer.step_shares())
        assert sum(timer.time_shares()) == pytest.approx(1)

    assert keys["middle"] == keys["other"]
    assert len(keys["middle"] & keys["small"]) == 1


@pytest.mark.serving
def test_a_shared_deployment_serves_and_bills_each_model(deployed, ports, test_fleet, tmp_path):
    unanimous = np.flatnonzero(np.ptp(TABLE.answers, axis=1) == 0)
    bad_row = int(unanimous[-1])
    pool = step_pool(other={"fails_on": bad_row})
    root = str(Path(__file__).parents[2])
    plan = plan_of(prices=test_fleet.prices, rate_per_s=10.0, latency_s=20.0, pool=pool, python_path=root)
    assert plan.placements[0].members == ENSEMBLE

    rows = [*range(20), bad_row]
    config = serve_config(
        plan, ledger_dir=str(tmp_path), access=Access(anyone=True), port=ports.http, grpc_port=ports.grpc
    )
    with deployed(yaml.safe_load(to_yaml(config))):
        with httpx.Client(base_url=f"http://{HERE}:{ports.http}", timeout=TIMEOUT_S) as client:
            # Until the router has seen all models load, it records a failure as part of the start-up.
            deadline_s = time.monotonic() + TIMEOUT_S
            while client.get("/readyz").status_code != 200:
                assert time.monotonic() < deadline_s
                time.sleep(0.1)

            for row in rows:
                client.post("/predict", json={"items": [{"id": f"q{row}", "input": [row]}]}).raise_for_status()
        assert smoke_check.faults(APPLICATION, plan, batch_of([bad_row])) == {"other": "ValueError: a bad weight"}

        deadline_s = time.monotonic() + TIMEOUT_S
        while len(answers := [r for r in read_ledger(tmp_path).records if isinstance(r, Answer)]) < len(rows):
            assert time.monotonic() < deadline_s
            time.sleep(0.1)

    assert [answer.answer for answer in answers] == route(CASCADE, TABLE).answer[rows].tolist()
    calls = [row for row in summarise(plan, read_ledger(tmp_path).records).calls if row.tier == 0]
    assert [row.member for row in calls if row.usd > 0] == [PREPROCESSING, *ENSEMBLE]
    assert [row.member for row in calls if row.failed] == ["other"]
