"""A project of two sleeping models on two GPU types, and a client, for tests on Ray's autoscaler."""

from __future__ import annotations

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import httpx
import yaml

from tests.support.stock_cluster import HTTP_OPTIONS

T4 = "g4dn.xlarge"
L4 = "g6.xlarge"
LOW_PER_S = 2
HIGH_PER_S = 10
TIMEOUT_S = 300

MODELS = '''
import numpy as np

def large(rows):
    return np.eye(2, dtype=np.float32)[rows[:, 0].astype(int)]

def small(rows):
    """Is unsure of the rows whose second column is 1."""
    return np.where(rows[:, 1:2] == 1, np.float32([0.55, 0.45]), large(rows))
'''

PROJECT = {
    "name": "elastic",
    "models": {"small": "models:small", "large": "models:large"},
    "data": "rows.csv",
    "machines": [f"aws/{T4}", f"aws/{L4}"],
    "timings": {"small": {"T4": {1: "80 ms"}}, "large": {"L4": {1: "160 ms"}}},
    "cascade": [{"ask": ["small"], "answer_if": "confidence >= 0.9"}, "large"],
    "placement": {
        "small": {"machine": f"aws/{T4}", "share": 1, "batch_size": 1},
        "large": {"machine": f"aws/{L4}", "share": 1, "batch_size": 1},
    },
    "promise": {"accuracy": "within 2% of large", "p99": "120 s", "load": f"{HIGH_PER_S}/s"},
}
SCALING = {"look_back_s": 4, "upscale_delay_s": 0, "peak_window_s": 8, "node_idle_s": 6, "node_start_s": 6}


def write_project(folder, port):
    (folder / "models.py").write_text(MODELS)
    rows = [f"{row // 2 % 2},{row % 2},{row},{row // 2 % 2}" for row in range(2000)]
    (folder / "rows.csv").write_text("\n".join(["x,unsure,number,label", *rows]) + "\n")
    (folder / "coe.yaml").write_text(yaml.safe_dump({**PROJECT, "service": {"port": port, "scaling": SCALING}}))


class Client:
    """Sends queries at `rate_per_s` without waiting for the answers. Every second one escalates."""

    def __init__(self, url):
        self.rate_per_s = LOW_PER_S
        self.sent_s = []
        self._url = url
        self._http = httpx.Client(**HTTP_OPTIONS, limits=httpx.Limits(max_keepalive_connections=0))
        self._pool = ThreadPoolExecutor(100)
        self._outcomes = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self):
        """Wait for all answers, and return how many queries had each outcome."""
        self._stopped.set()
        self._thread.join()
        self._pool.shutdown()
        self._http.close()
        return Counter(outcome.result() for outcome in self._outcomes)

    def _run(self):
        due_s = time.time()
        while not self._stopped.wait(max(0.0, due_s - time.time())):
            self._outcomes.append(self._pool.submit(self._send, len(self.sent_s)))
            self.sent_s.append(time.time())
            due_s += 1 / self.rate_per_s

    def _send(self, number):
        label, is_unsure = number // 2 % 2, number % 2
        response = self._http.post(f"{self._url}/predict", json={"items": [{"input": [label, is_unsure, number]}]})
        if response.status_code != 200:
            return f"HTTP {response.status_code}: {response.text[:200]}"

        (answer,) = response.json()["answers"]
        is_right = (str(answer["answer"]), answer["tier"]) == (str(label), 1 + is_unsure)
        return "right" if is_right and not answer.get("degraded") else str(answer)


def wait_for(condition, cluster, what):
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, f"timed out waiting for {what}: {cluster.lifetimes()}\n{cluster.logs()}"
        time.sleep(0.2)
