"""One folder deploys to two stock Ray clusters."""

import shlex

import httpx
import pytest
import yaml

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.serving.test_entrances import coe_up, serve_run, write_project
from tests.support.stock_cluster import HTTP_OPTIONS, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]


@pytest.fixture
def clusters():
    options = ["--num-cpus=8", f"--labels={NODE_TYPE_LABEL}=box"]
    with stock_cluster(head_options=options) as first:
        same_user = {"HOME": first.environment["HOME"]}  # one token opens both clusters
        with stock_cluster(head_options=options, settings=same_user) as second:
            yield first, second


@pytest.fixture
def folder(tmp_path):
    return write_project(tmp_path / "shop", "shop", 8000)


def deploy(entrance, cluster, folder, queries):
    """Deploy on a free port, since both heads are on this machine, and send some queries."""
    port = free_port()
    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    settings["service"]["port"] = port
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    entrance(cluster, folder, "shop", port)
    for number in range(queries):
        body = {"items": [{"input": [number, 0]}]}
        httpx.post(f"http://127.0.0.1:{port}/shop/predict", json=body, **HTTP_OPTIONS).raise_for_status()


def serving(clusters):
    return [bool(cluster.applications()) for cluster in clusters]


def test_an_unclear_down_stops_neither_service_and_its_command_stops_the_service_of_up(clusters, folder):
    first, second = clusters
    deploy(coe_up, first, folder, queries=7)
    deploy(serve_run, second, folder, queries=3)

    refused = second.run("coe", "down", cwd=folder)
    assert (refused.returncode, serving(clusters)) == (2, [True, True])

    (command,) = [line for line in refused.stderr.splitlines() if line.endswith(first.address)]
    second.output(*shlex.split(command), cwd=folder)
    assert serving(clusters) == [False, True]
