"""Serve real networks on a Ray cluster from a wrong estimate, and let the commands correct the plan.

    python -m benchmarks.service.self_correction DATA [--folder FOLDER] [--seconds 90] [--json OUT]

DistilBERT and its student run on real CPUs. The cluster's nodes are Ray nodes on this machine, labeled as c7i.large.
`timings` overstates DistilBERT's time several times, so the first plan has too many nodes.

The steps are `serve run`, traffic, `coe report`, `coe check`, and `coe up` during more traffic. Then the large model
is served alone at the same load, to compare the reported baseline with its real bill. The machine must be idle.
"""

from __future__ import annotations

import argparse
import csv
import gzip
import json
import os
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import Any

import httpx
import yaml

from benchmarks.figures import publish
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import START_NODE, StockCluster, stock_cluster

LOAD_PER_S = 20
PLANNING_ROWS = 2000
NODE_TYPE = "c7i.large"
SETTINGS = {
    "name": "reviews",
    "models": {
        "large": {
            "transformers": "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
            "revision": "714eb0fa89d2f80546fda750413ed43d93601a13",
        }
    },
    "data": "sentences.csv",
    "students": ["minilm"],
    "machines": [f"aws/{NODE_TYPE}"],
    "timings": {"large": {"core": {1: "160 ms", 4: "640 ms"}}},
    "promise": {"differs": "at most 3%", "p99": "5 s", "load": f"{LOAD_PER_S}/s"},
}


class Service:
    """The project on a cluster, with the commands and a client."""

    def __init__(self, cluster: StockCluster, folder: Path, texts: list[str]) -> None:
        self._cluster = cluster
        self._folder = folder
        self._texts = texts
        self._port = free_port()
        self._nodes = 1

    def write_settings(self, **changes: object) -> None:
        """Write `coe.yaml`."""
        settings = SETTINGS | {"service": {"port": self._port}} | changes
        (self._folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))

    def show(self, *command: str) -> None:
        """Run a command, and print its output."""
        done = self._cluster.run(*command, cwd=self._folder)
        print(f"\n$ {' '.join(command)}\n{done.stdout}{done.stderr[-1500:]}", flush=True)
        done.check_returncode()

    def read(self, command: str) -> dict[str, Any]:
        """Return a command's JSON."""
        return json.loads(self._cluster.output("coe", command, "--json", cwd=self._folder))

    def add_planned_nodes(self) -> None:
        """Start the nodes that the plan needs and the cluster lacks."""
        for _ in range(self._nodes, self.read("check")["machines"][NODE_TYPE]):
            options = (f"--address={self._cluster.address}", "--num-cpus=2", f"--labels={NODE_TYPE_LABEL}={NODE_TYPE}")
            self._cluster.output(*START_NODE, *options)
            self._nodes += 1

    @contextmanager
    def traffic(self) -> Iterator[list[int]]:
        """Send new sentences at the planned load during the block. Yields the list of their HTTP statuses."""
        statuses: list[int] = []
        is_over = Event()

        with httpx.Client(timeout=60, trust_env=False) as client, ThreadPoolExecutor(200) as threads:

            def send(number: int) -> None:
                body = {"items": [{"input": self._texts[number % len(self._texts)]}]}
                try:
                    statuses.append(client.post(f"http://127.0.0.1:{self._port}/predict", json=body).status_code)
                except httpx.HTTPError:
                    statuses.append(0)

            def send_all() -> None:
                start_s = time.monotonic()
                number = 0
                while not is_over.wait(start_s + number / LOAD_PER_S - time.monotonic()):
                    threads.submit(send, number)
                    number += 1

            sender = threads.submit(send_all)
            try:
                yield statuses
            finally:
                is_over.set()
                sender.result()

    def serve_for(self, name: str, seconds: float) -> dict[str, object]:
        """Send traffic, print the report, and return its figures."""
        with self.traffic() as statuses:
            time.sleep(seconds)
            report = self.read("report")
        self.show("coe", "report")

        large = next((speed for speed in report.get("speeds", ()) if speed["member"] == "large"), None)
        return {
            "step": name,
            **_counts(statuses),
            "$/month": round(report["month"]["usd"]),
            "large alone, reported": round(report["month"]["single_usd"]),
            "large, ms/item": "" if large is None else round(1000 * large["item_s"], 1),
        }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("--folder", type=Path, help="keep the project, so that the next run skips its training")
    parser.add_argument("--seconds", type=float, default=90.0)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with gzip.open(args.data / "text_teachers/review_sentences.csv.gz", "rt", encoding="utf-8") as file:
        texts = list(dict.fromkeys(row["text"] for row in csv.DictReader(file)))

    head = [f"--labels={NODE_TYPE_LABEL}={NODE_TYPE}"]
    os.environ.setdefault("HF_HOME", str(Path.home() / ".cache/huggingface"))  # The cluster has another home.
    with tempfile.TemporaryDirectory() as temporary, stock_cluster(head_options=head, is_simulated=False) as cluster:
        folder = args.folder or Path(temporary)
        folder.mkdir(exist_ok=True)
        with (folder / "sentences.csv").open("w", encoding="utf-8", newline="") as file:
            csv.writer(file).writerows([text] for text in ["text", *_interleaved(texts)[:PLANNING_ROWS]])

        rows = list(correct(Service(cluster, folder, _interleaved(texts)[PLANNING_ROWS:]), args.seconds))
    publish("self-correction on Ray", rows, args.json)


def correct(service: Service, seconds: float) -> Iterator[dict[str, object]]:
    """Run the steps, and yield the figures of each."""
    service.write_settings()
    service.show("coe", "check")
    service.add_planned_nodes()
    service.show("serve", "run", "--non-blocking", "coe.serve:app", "project=.")
    yield service.serve_for("estimated plan", seconds)

    service.show("coe", "check")
    with service.traffic() as statuses:
        service.show("coe", "up", "--address", "auto")
    yield {"step": "during coe up", **_counts(statuses)}
    yield service.serve_for("corrected plan", seconds)
    service.show("coe", "check")

    service.write_settings(cascade=["large"])
    service.add_planned_nodes()
    service.show("coe", "up", "--address", "auto")
    yield service.serve_for("large alone", seconds)
    service.show("coe", "check")


def _interleaved(texts: list[str]) -> list[str]:
    """Mix the data set's three sources, which follow each other."""
    return [text for start in range(7) for text in texts[start::7]]


def _counts(statuses: list[int]) -> dict[str, int]:
    return {"queries": len(statuses), "failed": sum(status != 200 for status in statuses)}


if __name__ == "__main__":
    main()
