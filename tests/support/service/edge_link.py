"""Serves the example `deployments/edge` on two Ray nodes with a slow link between them, and counts its bytes."""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import numpy as np
import psutil
import yaml

import coe
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from deployments.edge import train
from tests.faults.slow_link import SlowLink, slow_link
from tests.support.stock_cluster import BIN, HTTP_OPTIONS, START_NODE, StockCluster, stock_cluster

EXAMPLE = Path(train.__file__).parent
IDLE_S = 10.0
LEDGER_S = 2.0
VARIANTS = {"edge ensemble": {}, "large alone": {"name": "alone", "cascade": ["large"]}}


def measure(seconds: float) -> list[dict[str, object]]:
    """Return a row for the cascade, and one for the large model alone."""
    settings = yaml.safe_load((EXAMPLE / "coe.yaml").read_text())

    with tempfile.TemporaryDirectory() as temporary:
        example = Path(temporary, "edge")
        example.mkdir()
        train.write_all(example)
        shutil.copy(EXAMPLE / "coe.yaml", example)
        (planned,) = coe.open(example).plan().workload.sites.links

        with slow_link(delay_s=planned.round_trip_s / 2, bits_per_s=planned.bits_per_s) as link:
            head = [f"--node-ip-address={link.near_ip}", "--num-cpus=4", f"--labels={NODE_TYPE_LABEL}=gateway"]
            with stock_cluster(head_options=head, is_simulated=False) as cluster:
                _start_cloud_node(cluster, link)

                rows = []
                for name, changes in VARIANTS.items():
                    service = {"service": {"port": free_port()}}
                    (example / "coe.yaml").write_text(yaml.safe_dump(settings | changes | service, sort_keys=False))
                    rows.append({"served": name, **_serve(cluster, link, example, seconds)})
                    cluster.shut_down_serve()
    return rows


def _start_cloud_node(cluster: StockCluster, link: SlowLink) -> None:
    program, *arguments = START_NODE
    arguments += [f"--address={cluster.address}", f"--node-ip-address={link.far_ip}", "--num-cpus=4"]
    command = [*link.prefix, BIN / program, *arguments, f"--labels={NODE_TYPE_LABEL}=m6i.xlarge"]
    subprocess.run(command, env=cluster.environment, check=True, capture_output=True)


def _serve(cluster: StockCluster, link: SlowLink, folder: Path, seconds: float) -> dict[str, object]:
    """Deploy a project, send its held-out images at the planned load, and compare the link with the report."""
    print(cluster.output("coe", "check", cwd=folder), flush=True)
    cluster.output("serve", "run", "--non-blocking", "coe.serve:app", "project=.", cwd=folder)

    project = coe.open(folder)
    url = f"http://127.0.0.1:{project.file.service.port}"
    rate_per_s = project.workload().rate_per_s
    images = np.load(folder / "images.npz")["x"][: round(seconds * rate_per_s)]

    with httpx.Client(**HTTP_OPTIONS) as client, ThreadPoolExecutor(50) as threads:
        while not client.get(f"{url}/readyz").is_success:
            time.sleep(1)

        idle_start = _link_bytes(link)
        time.sleep(IDLE_S)
        start = _link_bytes(link)
        start_s = time.monotonic()

        def send(number: int) -> httpx.Response:
            time.sleep(max(0.0, start_s + number / rate_per_s - time.monotonic()))
            return client.post(f"{url}/predict", json={"items": [{"input": images[number].tolist()}]})

        responses = list(threads.map(send, range(len(images))))
        total = _link_bytes(link) - start
        background_per_s = (start - idle_start) / IDLE_S
        background = background_per_s * (time.monotonic() - start_s)

    time.sleep(LEDGER_S)
    print(cluster.output("coe", "report", cwd=folder), flush=True)
    report = json.loads(cluster.output("coe", "report", "--json", cwd=folder))
    return {
        "queries": len(responses),
        "answered": sum(response.is_success for response in responses),
        "p99 ms": round(1000 * np.quantile([response.elapsed.total_seconds() for response in responses], 0.99)),
        "kB on the link": round(total / 1000),
        "Ray's own kB/s": round(background_per_s / 1000, 1),
        "kB of queries": round((total - background) / 1000),
        "kB in the report": round(report["transfer"]["crossed_bytes"] / 1000),
    }


def _link_bytes(link: SlowLink) -> int:
    name = next(name for name, own in psutil.net_if_addrs().items() if any(a.address == link.near_ip for a in own))
    counters = psutil.net_io_counters(pernic=True)[name]
    return counters.bytes_sent + counters.bytes_recv
