"""Models that sleep instead of computing, on servers with logical T4s, and a steady client."""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import yaml

from tests.support.stock_cluster import HTTP_OPTIONS, START_NODE, stock_cluster

LARGE_S = 0.4
MODEL = '''
import os
import time

import numpy as np

ON_GPU = bool(os.environ.get("CUDA_VISIBLE_DEVICES"))
if ON_GPU:
    began_s = time.time()
    time.sleep({load_s})
    assert {version} >= 0, "these weights are broken"
    with open({log!r}, "a") as log:
        log.write(f"{name} {version} {{began_s}} {{time.time()}}\\n")  # Ray Serve may replace `print`

def predict(rows):
    """The first column is the class. A small model is unsure, and wrong, where the second is 1."""
    time.sleep({item_s} * len(rows) * ON_GPU)
    right = np.eye(2, dtype=np.float32)[rows[:, 0].astype(int)]
    return np.where({is_small} & (rows[:, 1:2] == 1), 0.55 - 0.1 * right, right).astype(np.float32)
'''


def row(number):
    """Return an input. Every fourth needs the large model."""
    return [number // 4 % 2, int(number % 4 == 0), number]


def write_model(folder, name, *, load_s=0, version=1):
    """Write a model, which fails to load on a GPU if its version is negative."""
    facts = {"item_s": LARGE_S * (name == "large"), "is_small": name != "large", "log": str(folder.parent / "loads")}
    (folder / f"{name}.py").write_text(MODEL.format(name=name, load_s=load_s, version=version, **facts))


def read_loads(folder, version):
    """Return the model, start and end of each time that a replica has loaded this version, in order."""
    lines = [line.split() for line in (folder.parent / "loads").read_text().splitlines()]
    loads = [(name, float(start), float(end)) for name, loaded, start, end in lines if int(loaded) == version]
    return sorted(loads, key=lambda load: load[1])


def write_project(folder, voters, *, gpus, nodes=1, rate_per_s=4, load_s=0, **settings):
    folder.mkdir()
    rows = "".join(f"{a},{b},{c},{a}\n" for a, b, c in map(row, range(2000)))
    (folder / "rows.csv").write_text("x,unsure,number,label\n" + rows)
    for name in (*voters, "large"):
        write_model(folder, name, load_s=load_s)

    hardware = {"vcpus": 8, "memory_gib": 128, "accelerator": "T4", "accelerators_per_node": gpus}
    seconds = dict.fromkeys(voters, 0.005) | {"large": LARGE_S}
    rule = "all agree and confidence >= 0.9" if len(voters) > 1 else "confidence >= 0.9"
    file = {
        "name": "shop",
        "models": {name: f"{name}:predict" for name in seconds},
        "data": "rows.csv",
        "machines": [{"box": {**hardware, "usd_per_hour": 0.7, "quota": nodes}}],
        "timings": {name: {"core": {1: "60 s"}, "T4": {1: f"{time_s} s"}} for name, time_s in seconds.items()},
        "cascade": [{"ask": list(voters), "answer_if": rule}, "large"],
        "promise": {"accuracy": "within 2% of large", "p99": "5 s", "load": f"{rate_per_s}/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(file | settings))
    return folder


def placed(**replicas_and_shares):
    """Return the `placement` of a project, from the replicas and the share of each model."""
    return {
        name: {"machine": "T4", "replicas": replicas, "share": share}
        for name, (replicas, share) in replicas_and_shares.items()
    }


@contextmanager
def servers(count, gpus, **settings):
    """Start servers, one of which is the head, with the pack scheduling of the generated cluster files."""
    options = ["--num-cpus=8", f"--num-gpus={gpus}", "--labels=ray.io/accelerator-type=T4,coe.dev/node-type=box"]
    settings |= {"RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY": "1", "RAY_enable_worker_prestart": "0"}

    with stock_cluster(head_options=options, settings=settings) as cluster:
        for _ in range(count - 1):
            cluster.output(*START_NODE, f"--address={cluster.address}", *options)
        yield cluster


def replica_states(cluster):
    """Return the number of the models' replicas, by model and state."""
    return Counter(
        (name.partition("@")[0], replica["state"])
        for application in cluster.applications().values()
        for name, deployment in application["deployments"].items()
        for replica in deployment["replicas"]
        if "@" in name
    )


@contextmanager
def traffic(url, rate_per_s):
    """Send evenly spaced queries, and count them by whether they are easy or hard, and by their outcome."""
    outcomes = []
    counts = Counter()
    stop = threading.Event()

    def ask(number):
        label, is_hard, _ = row(number)
        try:
            reply = client.post(url, json={"items": [{"input": row(number)}]}).raise_for_status()
            (answer,) = reply.json()["answers"]
            outcome = "flagged" if answer.get("degraded") else "right" if int(answer["answer"]) == label else "wrong"
        except httpx.HTTPError:
            outcome = "failed"
        outcomes.append(("hard" if is_hard else "easy", outcome))

    def send():
        start_s = time.monotonic()
        for number in itertools.count():
            if stop.wait(max(0.0, start_s + number / rate_per_s - time.monotonic())):
                return
            threads.submit(ask, number)

    limits = httpx.Limits(max_keepalive_connections=0)
    with httpx.Client(limits=limits, **HTTP_OPTIONS) as client, ThreadPoolExecutor(256) as threads:
        threads.submit(send)
        try:
            yield counts
        finally:
            stop.set()

    counts.update(outcomes)
    print(f"\nqueries: {dict(sorted(counts.items()))}")
