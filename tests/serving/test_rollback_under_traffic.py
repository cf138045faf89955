"""Serve, retrain, update and roll back on Ray, under traffic."""

from __future__ import annotations

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import numpy as np
import pytest
import yaml

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.support.stock_cluster import HTTP_OPTIONS, StockCluster, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

NODE_TYPE = "c7i.2xlarge"
SAMPLE_ROWS = 1000
REQUEST_ROWS = 25
MODEL = """\
import numpy as np

def large(x):
    fraud = 1 / (1 + np.exp(-6 * (x[:, 1] - np.abs(x[:, 0]) + 2).clip(-5, 5)))
    return np.stack([fraud, 1 - fraud], axis=1).astype(np.float32)
"""


def rows(count, center, seed):
    """Return rows around one arm of the model's V-shaped boundary. A student of one arm is wrong on the other."""
    return np.random.default_rng(seed).normal(size=(count, 2)) * [0.5, 1.5] + [center, 0]


def write_project(folder, port):
    folder.mkdir()
    (folder / "fraud.py").write_text(MODEL)
    np.savetxt(folder / "rows.csv", rows(3000, 2, seed=0), delimiter=",", header="a,b", comments="")

    settings = {
        "models": {"large": "fraud:large"},
        "data": {"file": "rows.csv", "classes": ["fraud", "none"]},
        "students": ["mlp"],
        "cascade": [{"ask": "student-mlp", "answer_if": "confidence"}, "large"],
        "machines": [f"aws/{NODE_TYPE}"],
        "timings": {"large": {"core": {1: "20 ms", 8: "160 ms"}}, "student-mlp": {"core": {1: "0.2 ms", 64: "1 ms"}}},
        "promise": {"differs": "at most 3% from large", "p99": "20 s", "load": "20/s"},
        "service": {"port": port, "ledger": {"input_rows": SAMPLE_ROWS, "history_rows": 10 * SAMPLE_ROWS}},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


def predict(client, batch):
    """Return each row's answer. A failed query or a degraded answer raises an error."""
    response = client.post("/predict", json={"items": [{"input": row} for row in batch.tolist()]})
    assert response.status_code == 200, response.text

    answers = response.json()["answers"]
    assert all(answer["answer"] and not answer.get("degraded") for answer in answers), answers
    return answers


def send_shifted_rows(url, answers, stop):
    with httpx.Client(base_url=url, **HTTP_OPTIONS) as client:
        while not stop.wait(0.1):
            answers += predict(client, rows(REQUEST_ROWS, -2, seed=len(answers)))


def behavior(url):
    """Return the served plan, and the answers to fixed rows, each with the tier that gave it."""
    with httpx.Client(base_url=url, **HTTP_OPTIONS) as client:
        answers = predict(client, rows(50, -2, seed=1))
        return client.get("/plan").json(), [(answer["answer"], answer["tier"]) for answer in answers]


@contextmanager
def this_machine():
    yield StockCluster({name: value for name, value in os.environ.items() if not name.startswith("RAY_")}), ["--local"]


@contextmanager
def cluster():
    with stock_cluster(head_options=["--num-cpus=8", f"--labels={NODE_TYPE_LABEL}={NODE_TYPE}"]) as shell:
        yield shell, ["--address", shell.address]


@pytest.mark.parametrize("place", [this_machine, cluster])
def test_retrained_release_is_undone_without_a_failed_query(tmp_path, place):
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    folder = tmp_path / "shop"
    write_project(folder, port)
    answers, stop = [], threading.Event()

    def wait_for_answers(count):
        end = len(answers) + count
        wait_until(lambda: len(answers) >= end or client.done())
        assert not client.done(), client.exception()

    with place() as (shell, target), ThreadPoolExecutor(1) as threads:

        def coe(*words):
            done = shell.run("coe", *words, cwd=folder)
            print(f"$ coe {' '.join(words)}   [{len(answers)} answers]\n{done.stderr}{done.stdout}")
            assert done.returncode == 0
            return " ".join((done.stderr + done.stdout).split())

        def retrain():
            """Run a round, and return whether it has replaced the cascade. It waits for the large model's answers."""
            coe("sample", "--recertify", "--yes")
            return "rows.csv" not in (folder / "coe.yaml").read_text()

        try:
            coe("up", *target, "--yes")
            first = behavior(url)
            client = threads.submit(send_shifted_rows, url, answers, stop)
            wait_for_answers(6 * SAMPLE_ROWS)

            wait_until(retrain)
            coe("up", *target, "--yes")
            second = behavior(url)
            tests = (folder / ".coe/looks.yaml").read_text()
            assert second[1] != first[1]

            assert "rolling back to release 1" in coe("up", "--rollback")
            assert behavior(url) == first
            assert (folder / ".coe/looks.yaml").read_text() == tests

            assert "is pinned to release 1" in coe("up", *target, "--yes")
            assert "is pinned to release 1" in coe("report")
            assert behavior(url) == first

            wait_for_answers(REQUEST_ROWS)
        finally:
            stop.set()
            shell.output("coe", "down", cwd=folder)
