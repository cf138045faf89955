"""`serve run` of a plan that replaces a GPU node with a second router."""

import json

import httpx
import pytest

import coe
from coe.io.storage import files
from coe.io.web.tokens import new_token, token_entry
from coe.serving.cluster.local_cluster import free_port
from coe.serving.scaling_policy import ROUTER
from coe.types.access import BearerTokens
from tests.support.planning.timed_starter import write_project
from tests.support.stock_cluster import HTTP_OPTIONS, LEAN, stock_cluster

pytestmark = [pytest.mark.slow, pytest.mark.serving, pytest.mark.long]

QUERIES = 100


def test_both_routers_answer_and_are_billed(tmp_path):
    port = free_port()
    token = new_token()
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("anna", token, None, None),)))
    keys = {
        "name": "shop",
        "timings": {"large": {"T4": {1: "40 ms"}, "core": {1: "1 s"}}},
        "machines": ["aws/g4dn.xlarge"],
        "promise": {"accuracy": "within 2% of large", "p99": "84 ms", "load": "28/s"},
        "service": {"router_time": "12 ms", "port": port, "access": {"tokens": "tokens.yaml"}},
    }
    without_access = keys | {"service": {"router_time": "12 ms"}}
    before = coe.open(write_project(tmp_path, {"large": 0.05}, **without_access)).plan()
    project = coe.open(write_project(tmp_path, {"large": 0.05}, **keys))

    assert (before.router.replicas, before.node_counts) == (1, {"g4dn.xlarge": 4})
    assert (project.plan().router.replicas, project.plan().node_counts) == (2, {"g4dn.xlarge": 3})

    rows = project.data.split("test").x[:QUERIES]
    url = f"http://127.0.0.1:{port}/predict"
    headers = {"authorization": f"Bearer {token}"}
    with stock_cluster("T4", "T4", "T4", settings=LEAN) as cluster:
        cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "project=.", cwd=tmp_path)
        routers = cluster.settled("shop")["deployments"][ROUTER]["replicas"]
        assert len({replica["node_id"] for replica in routers}) == 2
        assert httpx.post(url, json={}, **HTTP_OPTIONS).status_code == 401

        answers = []
        for row in rows:
            reply = httpx.post(url, json={"items": [{"input": row.tolist()}]}, headers=headers, **HTTP_OPTIONS)
            assert reply.is_success, reply.text
            answers += reply.json()["answers"]

        cluster.output("serve", "shutdown", "--yes")
        report = json.loads(cluster.output("coe", "report", "--json", cwd=tmp_path))

    assert [answer["answer"] for answer in answers] == list(project.predict(rows, as_labels=True))
    assert len({answer["id"].partition("-")[0] for answer in answers}) == 2, "an ID begins with its router's"
    assert report["served"]["answered"] >= QUERIES
