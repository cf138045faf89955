"""A Ray cluster as its users start one: plain `ray start`, Ray's own labels, none of our settings but that GPUs are simulated."""

from __future__ import annotations

import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

import httpx
import psutil

from coe.serving.cluster.capabilities import has_tokens_by_default
from coe.serving.cluster.labels import CPU_SHARE_ENV
from coe.serving.cluster.local_cluster import OBJECT_STORE_BYTES, WORKER_NODE_ENV, free_port

BIN = Path(sys.executable).parent
TIMEOUT_S = 600
HTTP_OPTIONS = {"timeout": TIMEOUT_S, "trust_env": False, "verify": ssl.create_default_context()}
"""Options for httpx. Without a shared SSL context, every request loads the certificates, which starves the cluster."""
BUSY_MACHINE = {
    "RAY_worker_niceness": "0",
    "RAY_SERVE_PROXY_READY_CHECK_TIMEOUT_S": "50",
    "RAY_SERVE_PROXY_HEALTH_CHECK_TIMEOUT_S": "60",
}
"""Without these, other tests starve Ray's workers, and Ray Serve replaces a proxy that is a few seconds late."""
LEAN = WORKER_NODE_ENV | {
    "RAY_enable_metrics_collection": "0",
    "RAY_SERVE_CONTROL_LOOP_INTERVAL_S": "0.5",
    "REPORTER_UPDATE_INTERVAL_MS": "600000",
}
"""Settings that save most of an idle cluster's CPU time."""
START_NODE = (
    *("ray", "start", f"--object-store-memory={OBJECT_STORE_BYTES}", "--dashboard-agent-listen-port=0"),
    *("--min-worker-port=0", "--max-worker-port=0"),  # nodes on one machine would compete for the usual ones
)


@dataclass(frozen=True)
class StockCluster:
    environment: dict[str, str]

    @property
    def address(self) -> str:
        return Path(self.environment["RAY_TMPDIR"], "ray/ray_current_cluster").read_text().strip()

    def run(self, *command: str | Path, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """A command of `ray`, `serve` or `coe`, as typed on the head."""
        program, *arguments = command
        options = {"capture_output": True, "text": True, "timeout": TIMEOUT_S, "stdin": subprocess.DEVNULL}
        return subprocess.run([BIN / program, *arguments], cwd=cwd, env=self.environment, check=False, **options)

    def output(self, *command: str | Path, cwd: Path | None = None) -> str:
        done = self.run(*command, cwd=cwd)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout

    def applications(self) -> dict:
        """The entries of all applications, by name."""
        return self._serve_api("GET").json()["applications"]

    def settled(self, name: str) -> dict:
        """The entry of an application, from which `serve status` prints, once it runs or has failed."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            found = self.applications().get(name, {})
            if found.get("status") in ("RUNNING", "DEPLOY_FAILED") or time.monotonic() > deadline_s:
                return found
            time.sleep(0.5)

    def gpu_types(self) -> dict[str, str | None]:
        """Return each node's GPU type, by its ID."""
        nodes = self._serve_api("GET", "v0/nodes").json()["data"]["result"]["result"]
        return {node["node_id"]: node["labels"].get("ray.io/accelerator-type") for node in nodes}

    def shut_down_serve(self) -> None:
        """Delete all applications, as `serve shutdown` does."""
        self._serve_api("DELETE")

    def _serve_api(self, method: str, path: str = "serve/applications/") -> httpx.Response:
        """The request behind a `serve` command, which itself takes seconds of CPU time to start."""
        token = Path(self.environment["HOME"], ".ray/auth_token")
        headers = {"authorization": f"Bearer {token.read_text().strip()}"} if token.exists() else {}
        url = f"{self.environment['RAY_DASHBOARD_ADDRESS']}/api/{path}"
        return httpx.request(method, url, headers=headers, **HTTP_OPTIONS).raise_for_status()


@contextmanager
def stock_cluster(
    *gpus: str, head_options: Sequence[str] = (), is_simulated: bool = True, settings: Mapping[str, str] | None = None
) -> Iterator[StockCluster]:
    """A head without GPUs, and a node for each GPU type. `settings` are further environment variables."""
    root = Path(tempfile.mkdtemp(prefix="stock-"))  # short: it holds sockets
    (root / "home").mkdir()
    # with these two the head neither queries clouds' metadata addresses nor reports that statistics are off
    (root / "home/ray_bootstrap_config.yaml").write_text("{}\n")
    own = {"HOME": str(root / "home"), "RAY_USAGE_STATS_REPORT_URL": "", "RAY_USAGE_STATS_ENABLED": "0"}
    port, dashboard = free_port(), free_port()
    own |= {"RAY_TMPDIR": str(root), "RAY_DASHBOARD_ADDRESS": f"http://127.0.0.1:{dashboard}"}
    if is_simulated:
        own |= {CPU_SHARE_ENV: "1"}  # the GPUs are only declared, so they are simulated
    own |= {**BUSY_MACHINE, **(settings or {})}
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    cluster = StockCluster(inherited | own)
    try:
        if has_tokens_by_default(metadata.version("ray")):  # no head starts without a token
            cluster.output("ray", "get-auth-token", "--generate")
        ports = [f"--port={port}", f"--dashboard-port={dashboard}", f"--ray-client-server-port={free_port()}"]
        cluster.output(*START_NODE, "--head", "--num-cpus=2", *ports, *head_options)
        for gpu in gpus:
            labels = f"--labels=ray.io/accelerator-type={gpu}"
            cluster.output(*START_NODE, f"--address={cluster.address}", "--num-cpus=4", "--num-gpus=1", labels)
        yield cluster
    finally:
        _kill_all(root)
        shutil.rmtree(root, ignore_errors=True)


def _kill_all(root: Path) -> None:
    """End the processes of this cluster alone; `ray stop` would end those of every cluster."""
    for _ in range(10):
        ours = []
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if process.environ().get("RAY_TMPDIR") == str(root) or f"{root}/" in " ".join(process.cmdline()):
                    ours += [process, *process.children(recursive=True)]
        if not ours:
            return
        for process in ours:
            with suppress(psutil.Error):
                process.kill()
        psutil.wait_procs(ours, timeout=1)
