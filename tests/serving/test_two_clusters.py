"""One folder deploys to two stock Ray clusters. Without `strict_target`, commands mean what they meant in 0.10.0."""

import json
import shlex
import time
from dataclasses import replace

import httpx
import pytest
import yaml

from coe.cluster.labels import NODE_TYPE_LABEL
from coe.deploy.local_cluster import free_port
from tests.serving.test_entrances import coe_up, serve_run, write_project
from tests.support.stock_cluster import HTTP_OPTIONS, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]


@pytest.fixture
def clusters():
    options = ["--num-cpus=8", f"--labels={NODE_TYPE_LABEL}=box"]
    with stock_cluster(head_options=options) as first, stock_cluster(head_options=options) as second:
        yield first, second


@pytest.fixture
def folder(tmp_path):
    return write_project(tmp_path / "shop", "shop", 8000)


def deploy(entrance, cluster, folder, queries, **service):
    """Deploy on a free port, since both heads are on this machine, and send some queries."""
    port = free_port()
    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    settings["service"] |= {"port": port, **service}
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    entrance(cluster, folder, "shop", port)
    for number in range(queries):
        body = {"items": [{"input": [number, 0]}]}
        httpx.post(f"http://127.0.0.1:{port}/shop/predict", json=body, **HTTP_OPTIONS).raise_for_status()


def serving(clusters):
    return [bool(cluster.applications()) for cluster in clusters]


def reported_answers(cluster, folder, expected):
    """Return the number of answers in the report, which lags behind the service by some seconds."""
    for _ in range(10):
        done = cluster.run("coe", "report", "--json", cwd=folder)
        answers = None if done.returncode else json.loads(done.stdout)["served"]["answered"]
        if answers == expected:
            break
        time.sleep(2)
    return answers


def test_report_and_down_follow_up_on_a_node_of_the_cluster_of_serve_run(clusters, folder):
    first, second = clusters
    deploy(coe_up, first, folder, queries=7)
    deploy(serve_run, second, folder, queries=3)

    assert reported_answers(second, folder, 7) == 7

    for _ in range(2):
        second.output("coe", "down", cwd=folder)
        assert serving(clusters) == [False, True]


def test_on_a_workstation_the_report_after_down_is_that_of_the_stopped_service(clusters, folder, tmp_path):
    first, second = clusters
    workstation = replace(first, environment=first.environment | {"HOME": str(tmp_path), "RAY_TMPDIR": str(tmp_path)})

    def up(cluster, *_):
        workstation.output("coe", "up", "--address", cluster.address, cwd=folder)

    def run(cluster, *_):
        options = ["--non-blocking", "--address", cluster.address]
        workstation.output("serve", "run", *options, "coe.serve:app", "project=.", cwd=folder)

    deploy(up, first, folder, queries=7)
    deploy(run, second, folder, queries=3)
    workstation.output("coe", "down", cwd=folder)

    assert serving(clusters) == [False, True]
    assert reported_answers(workstation, folder, 7) == 7


def test_down_stops_a_trial_while_ray_address_names_production(clusters, folder):
    production, trial = (replace(c, environment=c.environment | {"RAY_ADDRESS": clusters[0].address}) for c in clusters)
    deploy(coe_up, production, folder, queries=7)
    deploy(coe_up, trial, folder, queries=3)

    for _ in range(2):
        production.output("coe", "down", cwd=folder)
        assert serving(clusters) == [True, False]


def test_with_strict_target_down_stops_neither_and_its_command_stops_the_service_of_up(clusters, folder):
    first, second = clusters
    deploy(coe_up, first, folder, queries=7, strict_target=True)
    deploy(serve_run, second, folder, queries=3)

    refused = second.run("coe", "down", cwd=folder)
    assert (refused.returncode, serving(clusters)) == (2, [True, True])

    (command,) = [line for line in refused.stderr.splitlines() if line.endswith(first.address)]
    second.output(*shlex.split(command), cwd=folder)
    assert serving(clusters) == [False, True]
