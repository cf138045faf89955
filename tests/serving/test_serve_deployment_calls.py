"""Calls to real Ray Serve deployments that were written without coe, and the life of a bound one."""

from __future__ import annotations

import asyncio
from contextlib import closing

import numpy as np
import pytest
from ray import serve

import coe
from coe.errors import Unavailable
from coe.members.base import make_runner
from coe.members.shorthand import member_from
from coe.serving.cluster.deployment_access import running_settings
from coe.serving.cluster.deployment_client import Target
from coe.types import Pool
from coe.types.hardware import ServerScaling
from tests.project.test_serve_deployments import LARGE, write_project
from tests.serving.service_case import edit, wait_until

pytestmark = pytest.mark.serving

ITEMS = np.array([[-1.0], [2.0], [3.0]], dtype=np.float32)
NO_CPU = {"num_cpus": 0}
CALLS = """
async def wrapped(handle, item):
    reply = await handle.described.remote(item)
    return reply["label"]
"""


def sign_deployment():
    """Return a deployment whose class is pickled by value, as in a user's script."""

    @serve.deployment(ray_actor_options=NO_CPU)
    class Sign:
        def __init__(self, cut=0.0):
            self.cut = cut
            self.canceled = 0

        async def __call__(self, request):
            return await request.json()

        @serve.batch(max_batch_size=8, batch_wait_timeout_s=0.005)
        async def classify(self, items):
            return [int(item[0] > self.cut) for item in items]

        def whole(self, items):
            return {"label": (items[:, 0] > self.cut).astype(int), "model": "sign"}

        def described(self, item):
            return {"label": int(item[0] > self.cut)}

        async def hang_if_negative(self, item):
            try:
                await asyncio.sleep(600 if item[0] < 0 else 0)
            except asyncio.CancelledError:
                self.canceled += 1
                raise
            return 1

        def count_canceled(self):
            return self.canceled

    return Sign


@pytest.fixture(scope="module")
def running(ports):
    del ports
    # Until some application has had a route, Serve's gRPC proxy fails the health check that `serve.run` waits for.
    yield serve.run(sign_deployment().bind(), name="sign", route_prefix="/sign")
    serve.delete("sign")


def runner_for(folder, **options):
    member = member_from("theirs", {"application": "sign", "usd_per_hour": 1, **options}, folder)
    return closing(make_runner(member, Pool(classes=("0", "1"), input_shape=(1,), members=(member,)), folder))


@pytest.mark.parametrize(
    "options",
    [
        {"method": "classify"},
        {"method": "classify", "deployment": "Sign"},
        {"method": "whole", "batch": True, "output": "label"},
        {"call": "sign_calls:wrapped"},
    ],
    ids=["method", "deployment", "batch", "function"],
)
def test_each_way_to_call_gives_the_applications_answers(running, tmp_path, options):
    del running
    (tmp_path / "sign_calls.py").write_text(CALLS)

    with runner_for(tmp_path, **options) as runner:
        runner.load()
        assert runner.predict(ITEMS).argmax(axis=1).tolist() == [0, 1, 1]
        assert runner.inner.count_replicas() == 1
        assert running_settings(runner.inner.member).scaling == "fixed"
    assert serve.status().applications["sign"].status == "RUNNING"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "has no attribute 'json'.*such as an HTTP request, add `method`"),
        ({"application": "sing"}, "no Serve application named 'sing'; did you mean 'sign'"),
        ({"deployment": "Model"}, "has no deployment 'Model'; it has: Sign"),
        ({"method": "described", "batch": True}, "TypeError|must return 3 outputs"),
    ],
)
def test_a_call_that_does_not_fit_is_explained(running, tmp_path, options, message):
    del running
    with runner_for(tmp_path, **options) as runner, pytest.raises(Unavailable, match=message):  # noqa: PT012
        runner.load()
        runner.predict(ITEMS)


def test_a_late_call_is_canceled_in_the_replica(running, tmp_path, monkeypatch):
    monkeypatch.setattr("coe.serving.cluster.deployment_access.TIMEOUT_S", 2.0)
    monkeypatch.setattr("coe.members.runners.deployment_runner.MAX_ATTEMPTS", 1)

    with runner_for(tmp_path, method="hang_if_negative") as runner:
        runner.load()
        with pytest.raises(Unavailable, match="no reply within 2 s"):
            runner.predict(ITEMS)
        wait_until(lambda: running.count_canceled.remote().result() >= 1)


def own_applications():
    return {name: status.last_deployed_time_s for name, status in serve.status().applications.items() if "~" in name}


@pytest.mark.long
def test_a_bound_deployment_runs_and_ends_with_its_cascade(ports, tmp_path):
    del ports
    x = np.random.default_rng(0).normal(size=(600, 1)).astype(np.float32)

    def small(batch):
        p = 1 / (1 + np.exp(-4 * (batch[:, 0] - 0.2)))
        return np.stack([1 - p, p], axis=1)

    async def call(handle, item):
        return await handle.classify.remote(item)

    def create(cut):
        project = coe.Project.create(
            tmp_path / "signs",
            models={"small": small, "large": {"bound": sign_deployment().bind(cut), "call": call, "usd_per_hour": 2}},
            data=(x, (x[:, 0] > 0).astype(int)),
            cascade=["small", "large"],
            machines=["aws/c7i.large"],
            overwrite=True,
            promise={"accuracy": "within 5% of large", "p99": "20 s", "load": "100/s"},
            timings={"large": {"replica": {1: "20 ms", 8: "30 ms"}}},
        )
        assert project.predict([[0.19], [-3.0]]).tolist() == ["1", "0"]
        assert not [name for name in serve.status().applications if name.startswith("coe-trial")]
        return project

    def deployed_answers(project):
        handle = serve.run(project.bind(local=True), name="shop", route_prefix="/shop")
        return [one["answer"] for one in handle.predict.remote([[0.19], [-3.0]]).result()["answers"]]

    try:
        project = create(0.0)
        assert deployed_answers(project) == ["1", "0"]
        first = own_applications()
        assert len(first) == 1
        assert Target(*first).count_replicas() == 1

        edit(project.folder / "coe.yaml", "20 s", "30 s")
        assert deployed_answers(project) == ["1", "0"]
        assert own_applications() == first, "an unchanged deployment keeps running"

        assert deployed_answers(create(0.01)) == ["1", "0"]
        assert len(own_applications()) == 1
        assert own_applications().keys() != first.keys()
    finally:
        serve.delete("shop")

    wait_until(lambda: not own_applications())


def test_the_settings_are_read_and_a_short_queue_gets_every_row(ports, tmp_path):
    del ports
    delays = {"upscale_delay_s": 900, "downscale_delay_s": 120}
    limited = sign_deployment().options(
        max_ongoing_requests=2, max_queued_requests=3, num_replicas="auto", autoscaling_config=delays
    )
    serve.run(limited.bind(), name="limited", route_prefix=None)

    try:
        with runner_for(tmp_path, application="limited", method="classify") as runner:
            runner.load()
            answers = runner.predict(np.tile(ITEMS, (8, 1))).argmax(axis=1)
            settings = running_settings(runner.inner.member)
        prices = coe.open(write_project(tmp_path, LARGE | {"application": "limited"})).prices
    finally:
        serve.delete("limited")

    assert answers.tolist() == [0, 1, 1] * 8
    assert (settings.num_cpus, settings.max_ongoing_requests, settings.max_queued_requests) == (0, 2, 3)
    assert prices.api("serve:large").servers.scaling == ServerScaling(max_replicas=100, **delays)
    assert ServerScaling().model_dump().items() <= dict(serve.config.AutoscalingConfig()).items()
