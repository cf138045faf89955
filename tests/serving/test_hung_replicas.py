"""A call that lasts until the test releases it, with each value of `hung_calls`. The model reports its process."""

import itertools
import subprocess
import sys
from pathlib import Path

import httpx
import psutil
import pytest
import yaml

from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.support.stock_cluster import TIMEOUT_S

pytestmark = [pytest.mark.serving, pytest.mark.long]

MODEL = """
import os, pathlib, time
import numpy as np

FOLDER = pathlib.Path({folder!r})

def predict(rows):
    if (FOLDER / "hang").exists():
        (FOLDER / "hang").unlink()
        (FOLDER / "hung-pid").write_text(str(os.getpid()))
        while not (FOLDER / "release").exists():
            time.sleep(0.1)
    return np.eye(2, dtype=np.float32)[rows[:, 0].astype(int) % 2]
"""


class Service:
    def __init__(self, signals, keys):
        self.signals = signals
        self.folder = signals / "project"
        self.port = free_port()
        self._inputs = itertools.count(10_000)

        self.folder.mkdir()
        (self.folder / "model.py").write_text(MODEL.format(folder=str(signals)))
        (self.folder / "rows.csv").write_text("x,label\n" + "".join(f"{row},{row % 2}\n" for row in range(2000)))
        project = {
            "models": {"only": "model:predict"},
            "data": "rows.csv",
            "machines": ["aws/c7i.large"],
            "timings": {"only": {"core": {1: "2 ms"}}},
            "promise": {"accuracy": "within 2% of only", "p99": "1 s", "load": "1/s"},
            "service": {"port": self.port, **keys},
        }
        (self.folder / "coe.yaml").write_text(yaml.safe_dump(project))

    def run(self, *words):
        command = [Path(sys.executable).with_name("coe"), *words]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False, timeout=600)
        assert done.returncode == 0, done.stderr
        return " ".join(done.stderr.split())

    def answers(self):
        """Send a new input, because one that has hung the model is kept from it."""
        url = f"http://127.0.0.1:{self.port}/predict"
        body = {"items": [{"input": [next(self._inputs)]}]}
        return httpx.post(url, json=body, timeout=TIMEOUT_S, trust_env=False).is_success

    def hang(self):
        """Start a call that does not return, and return its process."""
        wait_until(self.answers)
        (self.signals / "hang").touch()
        assert not self.answers()
        return psutil.Process(int((self.signals / "hung-pid").read_text()))


@pytest.fixture
def service(request, tmp_path):
    service = Service(tmp_path, request.param)
    try:
        service.run("up", "--local")
        yield service
    finally:
        service.run("down")


@pytest.mark.parametrize("service", [{"hung_calls": "warn"}], indirect=True, ids=["warn"])
def test_slow_one_time_work_gets_a_warning_and_keeps_its_replica(service):
    replica = service.hang()

    # The test query waits for a minute, which is twice the watchdog's limit.
    assert "so it may be hung" in service.run("up", "--local")

    (service.signals / "release").touch()
    wait_until(service.answers)
    assert replica.is_running()


@pytest.mark.parametrize("service", [{"hung_calls": "warn"}], indirect=True, ids=["warn"])
def test_a_change_to_restart_ends_a_hang(service):
    replica = service.hang()

    path = service.folder / "coe.yaml"
    path.write_text(path.read_text().replace("hung_calls: warn", "hung_calls: restart"))
    service.run("up", "--local")

    wait_until(service.answers)
    wait_until(lambda: not replica.is_running())


@pytest.mark.parametrize("service", [{}], indirect=True, ids=["default"])
def test_a_deployment_waits_until_a_hung_replica_is_replaced(service):
    replica = service.hang()

    assert "waiting until" in service.run("up", "--local")

    wait_until(service.answers)
    wait_until(lambda: not replica.is_running())
