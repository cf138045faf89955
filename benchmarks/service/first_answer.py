"""Time `serve run` to the first answer, beside a plain Ray Serve application with the same replicas.

    python -m benchmarks.service.first_answer [--turns 5] [--json OUT]

plain  An ingress that calls the starter's four models through Serve's handles.
coe    `serve run coe.serve:app local=true` on the starter. It has one more process, which keeps its packages in Ray.

The project is planned beforehand, and that time is printed separately, since a clone without `.coe` spends it too.

Both take turns on one running Ray node, on which Serve is shut down in between. The clock stops at the first answer of
the last tier. CPU time is that of the command and of all of Ray's processes. The table has medians.
"""

from __future__ import annotations

import argparse
import json
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import httpx
import psutil

import coe
from benchmarks.figures import publish
from coe.project.starter import write_starter
from coe.serving.cluster.keeper import KEEPER
from tests.support.stock_cluster import BIN, HTTP_OPTIONS, TIMEOUT_S, StockCluster, stock_cluster

PORT = 8000
"""The default of both. `serve run` has no option for it."""

NO_IDLE_WORKERS = {"RAY_enable_worker_prestart": "0", "RAY_prestart_worker_first_driver": "0"}
"""Otherwise the first application would find two processes already started."""

POLL_S = 0.25
HARD_QUERY = {"items": [{"input": [2.5, 0, 0, 0, 0, 0, 0, 0]}]}
"""A point on which the starter's small models disagree."""

PLAIN_APPLICATION = """
import asyncio
import numpy as np
from ray import serve
import models

@serve.deployment(ray_actor_options={"num_cpus": 0})
class Model:
    def __init__(self, name):
        self.predict = getattr(models, name)

    def __call__(self, point):
        return int(self.predict(np.array([point])).argmax())

@serve.deployment(ray_actor_options={"num_cpus": 0})
class Ingress:
    def __init__(self, large, **small):
        self.large = large
        self.small = small

    async def __call__(self, request):
        point = (await request.json())["items"][0]["input"]
        votes = await asyncio.gather(*(model.remote(point) for model in self.small.values()))
        if len(set(votes)) == 1:
            return {"answers": [{"answer": votes[0], "tier": 1}]}
        return {"answers": [{"answer": await self.large.remote(point), "tier": 2}]}

app = Ingress.bind(**{name: Model.options(name=name, num_replicas=n).bind(name) for name, n in REPLICAS.items()})
"""


class StartTime(NamedTuple):
    """One start, with the replicas of each deployment."""

    wall_s: float
    cpu_s: float
    replicas: dict[str, int]


def main() -> None:
    """Print the times, and their ratios to the plain application's."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--json")
    args = parser.parse_args()

    socket.create_server(("127.0.0.1", PORT)).close()  # raises if another server would get the queries
    with tempfile.TemporaryDirectory() as root:
        folder = Path(root, "starter")
        write_starter(folder)

        start_s = time.process_time()
        coe.open(folder).plan()
        print(f"running the models on the data, and planning: {time.process_time() - start_s:.1f} s of CPU time")

        with stock_cluster(is_simulated=False, settings=NO_IDLE_WORKERS) as cluster:
            turns = [take_turn(cluster, folder) for _ in range(args.turns)]

    rows = [
        {
            "application": name,
            "seconds": median(turn[name].wall_s for turn in turns),
            "times plain": median(turn[name].wall_s / turn["plain"].wall_s for turn in turns),
            "CPU seconds": median(turn[name].cpu_s for turn in turns),
            "CPU, times plain": median(turn[name].cpu_s / turn["plain"].cpu_s for turn in turns),
        }
        for name in turns[0]
    ]
    publish("From serve run to the first answer", rows, args.json)


def take_turn(cluster: StockCluster, folder: Path) -> dict[str, StartTime]:
    """Start each application once."""
    cascade = time_start(cluster, folder, ["coe.serve:app", "local=true"])

    models = {name.partition("@")[0]: count for name, count in cascade.replicas.items() if "@" in name}
    (folder / "plain.py").write_text(PLAIN_APPLICATION.replace("REPLICAS", json.dumps(models)))
    plain = time_start(cluster, folder, ["plain:app"])
    assert sum(plain.replicas.values()) == sum(count for name, count in cascade.replicas.items() if name != KEEPER)

    return {"plain": plain, "coe": cascade}


def time_start(cluster: StockCluster, folder: Path, arguments: Sequence[str]) -> StartTime:
    """Run `serve run` until its application has answered."""
    cpu_before_s = _cpu_s_by_process(cluster)
    start_s = time.perf_counter()

    with _serve_run(cluster, folder, arguments) as command, httpx.Client(**HTTP_OPTIONS) as client:
        while not _is_answered(client):
            if command.poll() is not None or time.perf_counter() - start_s > TIMEOUT_S:
                raise RuntimeError(f"no answer:\n{(folder.parent / 'serve.log').read_text()}")
            time.sleep(POLL_S)

        wall_s = time.perf_counter() - start_s
        cpu_s = sum(used_s - cpu_before_s.get(pid, 0) for pid, used_s in _cpu_s_by_process(cluster).items())
        [application] = cluster.applications().values()

    replicas = {name: entry["target_num_replicas"] for name, entry in application["deployments"].items()}
    print(f"{arguments[0]}: {wall_s:.1f} s, {cpu_s:.1f} s of CPU time, {replicas}", flush=True)
    return StartTime(wall_s, cpu_s, replicas)


@contextmanager
def _serve_run(cluster: StockCluster, folder: Path, arguments: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    words = [BIN / "serve", "run", "--address", cluster.address, *arguments]
    with (folder.parent / "serve.log").open("w") as log:
        command = subprocess.Popen(words, cwd=folder, env=cluster.environment, stdout=log, stderr=log)

    try:
        yield command
    finally:
        command.kill()
        command.wait()
        cluster.shut_down_serve()


def _is_answered(client: httpx.Client) -> bool:
    try:
        response = client.post(f"http://127.0.0.1:{PORT}/predict", json=HARD_QUERY)
    except httpx.TransportError:
        return False
    return response.is_success and response.json()["answers"][0].get("tier") == 2


def _cpu_s_by_process(cluster: StockCluster) -> dict[int, float]:
    """Return the CPU time so far of each process of the cluster, and of each command that this one has started."""
    processes = psutil.Process().children(recursive=True)
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if cluster.environment["RAY_TMPDIR"] in " ".join(process.cmdline()):
                processes += [process, *process.children(recursive=True)]

    used_s = {}
    for process in processes:
        with suppress(psutil.Error):
            times = process.cpu_times()
            used_s[process.pid] = times.user + times.system + times.children_user + times.children_system
    return used_s


if __name__ == "__main__":
    main()
