"""Three services on one GPU through `serve run`: one is overloaded, one is updated, and all are on one bill."""

import json
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest
import yaml

from coe.serving.cluster.local_cluster import free_port
from tests.serving.sleeping_case import read_loads, row, servers, traffic, write_model, write_project
from tests.support.stock_cluster import HTTP_OPTIONS

pytestmark = [pytest.mark.serving, pytest.mark.long]

PROJECTS = ("calm", "flooded", "updated")
USD_PER_HOUR = 0.7
PROMISE = {"accuracy": "within 2% of large", "p99": "10 s", "load": "1/s"}
SERVE_RUN = ("serve", "run", "coe.serve:app", "--non-blocking")


def write_fleet(folder, port):
    folder.mkdir()
    for name in PROJECTS:
        keys = {"name": name, "cascade": ["large"], "promise": PROMISE, "service": {"port": port}}
        write_project(folder / name, [], gpus=1, **keys)

    machines = yaml.safe_load((folder / "calm/coe.yaml").read_text())["machines"]
    (folder / "coe.yaml").write_text(yaml.safe_dump({"projects": list(PROJECTS), "machines": machines}))
    return folder


@contextmanager
def flood(url):
    """Send four times the work that a whole GPU can do, in a few large requests, and count the items."""
    counts = Counter()
    stop = threading.Event()
    items = [{"input": row(number)} for number in range(40)]

    def ask():
        reply = client.post(url, json={"items": items})
        return sum(answer.get("answer") is not None for answer in reply.json().get("answers", ()))

    def send():
        while not stop.wait(1):
            replies.append(threads.submit(ask))

    replies = []
    with httpx.Client(**HTTP_OPTIONS) as client, ThreadPoolExecutor(64) as threads:
        sender = threads.submit(send)
        try:
            yield counts
        finally:
            stop.set()
            sender.result()

    counts["sent"] = len(items) * len(replies)
    counts["answered"] = sum(reply.result() for reply in replies if reply.exception() is None)


def replicas(cluster):
    return {
        name: {replica["replica_id"] for each in application["deployments"].values() for replica in each["replicas"]}
        for name, application in cluster.applications().items()
    }


def test_neighbors_lose_no_query_and_the_bill_adds_up_to_the_node_time(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.serving.sleeping_case.LARGE_S", 0.1)
    port = free_port()
    folder = write_fleet(tmp_path / "shop", port)

    def url(name):
        return f"http://127.0.0.1:{port}/{name}/predict"

    with servers(1, gpus=1) as cluster:
        began_s = time.time()
        cluster.output(*SERVE_RUN, cwd=folder)
        ready_s = time.time()
        before = replicas(cluster)

        write_model(folder / "updated", "large", version=2)
        with traffic(url("calm"), 1) as calm, traffic(url("updated"), 1) as updated, flood(url("flooded")) as flooded:
            cluster.output(*SERVE_RUN, "project=updated", cwd=folder)
        after = replicas(cluster)

        cluster.shut_down_serve()
        ended_s = time.time()
        bill = json.loads(cluster.output("coe", "report", "--json", cwd=folder))
        print(calm, flooded, updated, bill, sep="\n")

    assert {name for name in PROJECTS if before[name] != after[name]} == {"updated"}
    assert {model for model, _, _ in read_loads(folder / "updated", version=2)} == {"large"}

    assert {outcome for _, outcome in calm} == {outcome for _, outcome in updated} == {"right"}
    assert 0 < flooded["answered"] < flooded["sent"] / 2

    node_s = 3600 * bill["nodes"]["box"]["node_hours"]
    assert ended_s - ready_s - 30 < node_s < ended_s - began_s
    assert node_s == pytest.approx(bill["end_s"] - bill["start_s"], rel=0.01)

    rows = [*bill["services"].values(), bill["idle"]]
    assert min(row["gpus_usd"] for row in rows) > 0
    assert sum(row["usd"] for row in rows) == pytest.approx(node_s / 3600 * USD_PER_HOUR)
