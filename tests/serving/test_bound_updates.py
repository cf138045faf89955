"""A cascade inside the user's application is updated one model at a time. `pytest -s` prints the figures."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest
import yaml

from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.serving.sleeping_case import placed, read_loads, servers, traffic, write_model, write_project

pytestmark = [pytest.mark.serving, pytest.mark.long]

API = """
from ray import serve

import coe

cascade = coe.open({folder!r}).bind()

@serve.deployment(max_ongoing_requests=256, max_surge_percent=100, ray_actor_options={{"num_cpus": 0}})
class Api:
    def __init__(self, cascade):
        self.cascade = cascade

    async def __call__(self, request):
        reply = await self.cascade.predict.remote([item["input"] for item in (await request.json())["items"]])
        return {{"answers": [{{key: one.get(key) for key in ("answer", "degraded")}} for one in reply["answers"]]}}

app = Api.bind(cascade)
"""
LOAD_S = 8
CHANGED = ("a", "large")


@pytest.fixture
def folder(tmp_path):
    """A project that fills three GPUs, so that no new replica can start beside an old one."""
    placement = placed(a=(1, 0.5), b=(1, 0.5), large=(2, 1.0))
    (tmp_path / "api.py").write_text(API.format(folder=str(tmp_path / "shop")))
    return write_project(tmp_path / "shop", ["a", "b"], gpus=3, placement=placement)


def check_update(folder, queries):
    loads = read_loads(folder, 2)
    overlaps = sum(later[1] < earlier[2] for earlier, later in itertools.pairwise(loads))
    print(f"replicas that loaded while another one did: {overlaps}")

    assert sorted(model for model, *_ in loads) == ["a", "large", "large"]
    assert overlaps == 0
    assert [model for model, *_ in read_loads(folder, 1)].count("b") == 1, "an unchanged model keeps running"
    assert {outcome for _, outcome in queries} <= {"right", "flagged"}


def test_serve_run_restarts_one_model_at_a_time(folder):
    port = free_port()
    serve_run = ("serve", "run", "--non-blocking", "--name=mine", "--route-prefix=/mine", "api:app")

    with servers(1, gpus=3) as cluster:
        cluster.output("serve", "start", f"--http-port={port}")
        cluster.output(*serve_run, cwd=folder.parent)
        for name in CHANGED:
            write_model(folder, name, load_s=LOAD_S, version=2)

        cluster.output("python", "-c", "import api", cwd=folder.parent)
        assert not read_loads(folder, 2), "binding alone changes nothing"

        with traffic(f"http://127.0.0.1:{port}/mine", 4) as queries:
            cluster.output(*serve_run, cwd=folder.parent)

    check_update(folder, queries)


def test_serve_deploy_restarts_one_model_at_a_time_and_stops_at_a_broken_one(folder):
    port = free_port()
    python_path = os.pathsep.join([str(folder.parent), str(Path(__file__).parents[2])])

    def deploy(version):
        entry = {"name": "mine", "import_path": "api:build", "args": {"version": version}}
        entry |= {"runtime_env": {"env_vars": {"PYTHONPATH": python_path}}, "deployments": [{"name": "Api"}]}
        config = {"http_options": {"host": "127.0.0.1", "port": port}, "applications": [entry]}
        (folder.parent / "config.yaml").write_text(yaml.safe_dump(config))
        cluster.output("serve", "deploy", "config.yaml", cwd=folder.parent)

        def is_settled():
            application = cluster.applications()["mine"]
            is_built = application["source"] == "declarative" and application["status"] == "RUNNING"
            return is_built or "broken" in str(application)

        wait_until(is_settled)

    with (folder.parent / "api.py").open("a") as file:
        file.write("\ndef build(args):\n    return app\n")

    with servers(1, gpus=3) as cluster:
        deploy(1)
        for name in CHANGED:
            write_model(folder, name, load_s=LOAD_S, version=2)
        with traffic(f"http://127.0.0.1:{port}/", 4) as queries:
            deploy(2)
        check_update(folder, queries)

        write_model(folder, "a", version=3)
        write_model(folder, "large", version=-1)
        deploy(3)
        wait_until(lambda: cluster.applications()["mine"]["status"] == "DEPLOY_FAILED")
        assert not read_loads(folder, 3), "the next model is not touched"

        write_model(folder, "large", version=3)
        deploy(4)
        wait_until(lambda: len(read_loads(folder, 3)) == 3)
        assert cluster.settled("mine")["status"] == "RUNNING"
