"""Operate an ensemble on two GPU types under traffic, with a fresh clone for every command.

    python -m benchmarks.service.fresh_clones [--json OUT]

The networks of `deployments/digits` classify handwritten digits on a stock Ray cluster. Its T4s and L4s are logical, so
the networks run on CPUs, and `timings` gives their planned speed. Clients send only the digits 1, 8 and 9, which
escalate more often than the project's rows. The bad model is the large network with noise in its weights.
The machine must be idle.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import httpx
import numpy as np
import yaml

from benchmarks.figures import publish
from coe.ledger.report.reach import MIN_QUERIES
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import StockCluster, stock_cluster

DIGITS = Path(__file__).parents[2] / "deployments/digits"
LOAD_PER_S = 10
ITEMS_PER_REQUEST = 10
CHECKED_QUERIES = 150
SERVE_RUN = ("serve", "run", "--non-blocking", "coe.serve:app", "project=.")
SETTINGS = {
    "name": "digits",
    "models": {
        name: {"torch": f"models:{name}", "weights": f"{name}.safetensors"} for name in ("conv", "recurrent", "large")
    },
    "data": "digits.csv",
    "cascade": [{"ask": ["conv", "recurrent"], "answer_if": "all agree"}, "large"],
    "machines": ["aws/m6i.large", "aws/g4dn.xlarge", "aws/g6.xlarge"],
    "placement": {"conv": {"machine": "T4"}, "recurrent": {"machine": "T4"}, "large": {"machine": "L4", "share": 1}},
    "timings": {
        "conv": {"T4": {1: "2 ms", 16: "3 ms"}, "core": {1: "1 s"}},
        "recurrent": {"T4": {1: "3 ms", 16: "4 ms"}, "core": {1: "1 s"}},
        "large": {"L4": {1: "500 ms"}, "T4": {1: "1 s"}, "core": {1: "60 s"}},
    },
    "promise": {"accuracy": "within 4% of large", "p99": "30 s", "load": f"{LOAD_PER_S}/s"},
}


class Team:
    """Runs each command in a new copy of the committed files, and sends the clients' queries."""

    def __init__(
        self, cluster: StockCluster, commit: Path, port: int, application: str = "digits", route: str = ""
    ) -> None:
        self._application = application
        self.is_answered: list[bool] = []
        self._cluster = cluster
        self._commit = commit
        self._client = httpx.Client(base_url=f"http://127.0.0.1:{port}{route}", timeout=120, trust_env=False)

        rows = np.loadtxt(commit / "digits.csv", delimiter=",", skiprows=1)
        self._rows = rows[np.isin(rows[:, -1], (1, 8, 9))]
        self._is_correct: list[bool] = []

    def step(self, name: str, *command: str) -> dict[str, object]:
        """Run a command under traffic, and describe the service after some more queries."""
        first = len(self.is_answered)
        before = self.replicas()
        self.run(*command)
        self.wait_for_queries(CHECKED_QUERIES)

        replicas = self.replicas()
        is_answered = self.is_answered[first:]
        row = {
            "step": name,
            "queries": len(is_answered),
            "failed": is_answered.count(False),
            "accuracy": f"{np.mean(self._is_correct[-CHECKED_QUERIES:]):.1%}",
            "large replicas": len(replicas["large"]),
            "restarted": ", ".join(model for model in before if not before[model] & replicas[model]) or "none",
        }
        print(row, flush=True)
        return row

    def run(self, *command: str) -> None:
        """Run a command in a fresh clone, and print its output."""
        with tempfile.TemporaryDirectory() as parent:
            done = self._cluster.run(*command, cwd=shutil.copytree(self._commit, Path(parent, "clone")))
        print(f"\n$ {' '.join(command)}\n{done.stdout}{done.stderr[-2500:]}", flush=True)
        done.check_returncode()

    def wait_for_queries(self, count: int) -> None:
        """Return when that many further queries have ended."""
        total = len(self.is_answered) + count
        while len(self.is_answered) < total:
            time.sleep(0.2)

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Send queries at the planned load during the block."""
        is_over = Event()

        def send_all() -> None:
            start_s = time.monotonic()
            sent = 0
            while not is_over.wait(start_s + sent / LOAD_PER_S - time.monotonic()):
                threads.submit(self._send, sent)
                sent += ITEMS_PER_REQUEST

        with ThreadPoolExecutor(100) as threads:
            sender = threads.submit(send_all)
            try:
                yield
            finally:
                is_over.set()
                sender.result()

    def _send(self, first: int) -> None:
        rows = self._rows.take(range(first, first + ITEMS_PER_REQUEST), axis=0, mode="wrap")
        try:
            reply = self._client.post("/predict", json={"items": [{"input": row} for row in rows[:, :-1].tolist()]})
            answers = [entry.get("answer") for entry in reply.raise_for_status().json()["answers"]]
        except httpx.HTTPError as error:
            print(error.response.text if isinstance(error, httpx.HTTPStatusError) else repr(error), flush=True)
            answers = [None] * len(rows)

        self.is_answered += [answer is not None for answer in answers]
        self._is_correct += [answer == f"{label:.0f}" for answer, label in zip(answers, rows[:, -1], strict=True)]

    def replicas(self) -> dict[str, set[str]]:
        """Return the IDs of each model's replicas."""
        deployments = self._cluster.applications()[self._application]["deployments"]
        models = {name.partition("@")[0]: entry for name, entry in deployments.items() if "@" in name}
        return {name: {replica["replica_id"] for replica in entry["replicas"]} for name, entry in models.items()}


def write_project(folder: Path, port: int) -> None:
    """Train the networks if necessary, and write the files that a team would commit."""
    subprocess.run([sys.executable, "models.py"], cwd=DIGITS, check=True)
    for path in (DIGITS / "models.py", DIGITS / "digits.csv", *DIGITS.glob("*.safetensors")):
        shutil.copy(path, folder)

    # The training code names every weights file, so that each network would get the others' too.
    code = (folder / "models.py").read_text()
    (folder / "models.py").write_text(code.partition("def trained")[0])
    (folder / "coe.yaml").write_text(yaml.safe_dump(SETTINGS | {"service": {"port": port}}, sort_keys=False))


def add_noise(path: Path, scale: float = 0.7) -> None:
    """Damage the convolutions of a network."""
    from safetensors.numpy import load_file, save_file

    rng = np.random.default_rng(0)
    weights = {name: values.copy() for name, values in load_file(path).items()}
    for values in weights.values():
        if values.ndim == 4:
            values += rng.normal(0, scale * values.std(), values.shape).astype(np.float32)
    save_file(weights, path)


def operate(team: Team, commit: Path) -> Iterator[dict[str, object]]:
    """Take the steps, and yield the figures of each."""
    team.run(*SERVE_RUN)

    with team.traffic():
        team.wait_for_queries(MIN_QUERIES + 5 * LOAD_PER_S)
        yield team.step("replan", "coe", "check")
        yield team.step("apply it", *SERVE_RUN)
        yield team.step("same commit", *SERVE_RUN)

        add_noise(commit / "large.safetensors")
        yield team.step("bad model", *SERVE_RUN)
        yield team.step("rollback", "coe", "up", "--rollback")
        yield team.step("report", "coe", "report")


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    port = free_port()
    with tempfile.TemporaryDirectory() as folder:
        write_project(Path(folder), port)
        with stock_cluster("T4", "L4", "L4", "L4") as cluster:
            rows = list(operate(Team(cluster, Path(folder), port), Path(folder)))
    publish("a fresh clone for every command", rows, args.json)


if __name__ == "__main__":
    main()
