"""A Ray cluster on this machine whose worker nodes are started and stopped by Ray's real autoscaler (v2).

    with autoscaling_cluster({"t4": node_group(labels, gpus=1, max_workers=2)}) as cluster:
        ...  # run commands with `cluster.environment`, or connect to `cluster.address`
        cluster.lifetimes()

Each node is a `ray start --block` with logical GPUs. The head has no dashboard, so nothing outside the machine is
contacted. `LocalProvider` takes the place of the cloud, and logs when it starts and loses each node.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
from ray.autoscaler.node_launch_exception import NodeLaunchException
from ray.autoscaler.node_provider import NodeProvider
from ray.autoscaler.tags import NODE_KIND_HEAD, TAG_RAY_NODE_KIND, TAG_RAY_USER_NODE_TYPE

from coe.serving.cluster import local_cluster
from coe.serving.cluster.labels import CPU_SHARE_ENV, NODE_TYPE_LABEL, SERVE_ENV
from coe.serving.cluster.local_cluster import JOINED, OBJECT_STORE_BYTES, free_port
from coe.serving.cluster.proxy_files import make_proxy_folder, remove_proxy_folder
from tests.support.stock_cluster import BUSY_MACHINE, TIMEOUT_S, StockCluster, _kill_all

ROOT = Path(__file__).parents[2]
RAY = [sys.executable, "-P", str(Path(local_cluster.__file__).with_name("ray_start.py"))]
HEAD = "head"
EVENTS = "nodes.jsonl"

SETTINGS = {
    **BUSY_MACHINE,
    **local_cluster.ONE_THREAD_ENV,
    **local_cluster.WORKER_NODE_ENV,
    CPU_SHARE_ENV: "1",  # the GPUs are only declared, so they are simulated
    "AUTOSCALER_UPDATE_INTERVAL_S": "1",
    "RAY_AUTH_MODE": "token",
    "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S": str(TIMEOUT_S),
    "RAY_SERVE_DIRECT_INGRESS_MIN_DRAINING_PERIOD_S": "1",
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_enable_autoscaler_v2": "1",
    "RAY_health_check_failure_threshold": "30",
    "grpc_proxy": "",
}


def node_group(labels: Mapping[str, str], *, cpus=1, gpus=0, memory_gib=0, min_workers=0, max_workers=0) -> dict:
    """Return an entry of `available_node_types`, as in a file for `ray up`.

    The autoscaler adds no node for a replica that reserves memory, unless the group declares its memory.
    """
    optional = {"GPU": gpus, "memory": memory_gib * 2**30}
    resources = {"CPU": cpus} | {name: amount for name, amount in optional.items() if amount}
    return {"resources": resources, "labels": dict(labels), "min_workers": min_workers, "max_workers": max_workers}


@dataclass
class Lifetime:
    """The times of one worker node, as the provider saw them; None for what has not happened."""

    instance: str
    group: str
    pid: int
    launched_s: float
    joined_s: float | None = None
    ended_s: float | None = None


@dataclass(frozen=True)
class AutoscalingCluster(StockCluster):
    """A running cluster. `run` and `output` execute `coe`, `ray` or `serve` against it."""

    @property
    def address(self) -> str:
        return self.environment["RAY_ADDRESS"]

    @property
    def folder(self) -> Path:
        return Path(self.environment["RAY_TMPDIR"])

    def lifetimes(self) -> list[Lifetime]:
        """Return all worker nodes so far, in the order of their launch."""
        nodes = {}
        for line in (self.folder / EVENTS).read_text().split("\n")[:-1]:
            event = json.loads(line)
            nodes.setdefault(event["instance"], {}).update(event)
        return [Lifetime(**fields) for fields in nodes.values()]

    def workers(self) -> list[Lifetime]:
        """Return the worker nodes that are in the cluster now."""
        return [node for node in self.lifetimes() if node.joined_s and not node.ended_s]

    def counts(self) -> Counter[str]:
        """Return the current number of worker nodes by group."""
        return Counter(node.group for node in self.workers())

    def terminate(self, node: Lifetime) -> None:
        """Send SIGTERM to a node's `ray start --block`, as Kubernetes and systemd do."""
        os.kill(node.pid, signal.SIGTERM)

    def kill(self, node: Lifetime) -> None:
        """End all processes of a node at once, without any notice."""
        process = psutil.Process(node.pid)
        for member in [*process.children(recursive=True), process]:
            with suppress(psutil.NoSuchProcess):
                member.kill()

    @contextmanager
    def sold_out(self, node_type: str, *, after: int = 0) -> Iterator[None]:
        """Fail the launches of an instance type while the context lasts, except for the first `after` nodes.

        As on EC2, a launch that gets at least one of its nodes succeeds.
        """
        marker = self.folder / f"sold-out-{node_type}"
        marker.write_text(str(after))
        yield
        marker.unlink()

    def logs(self) -> str:
        """Return the end of the autoscaler's log, for the message of a failed test."""
        path = self.folder / HEAD / "session_latest/logs/monitor.log"
        return "\n".join(line[:300] for line in path.read_text(errors="replace").splitlines()[-40:])


@contextmanager
def autoscaling_cluster(
    groups: Mapping[str, dict], *, head: dict | None = None, idle_s: float = 5.0, settings: Mapping[str, str] = {}
) -> Iterator[AutoscalingCluster]:
    """Start a head node with Ray's autoscaler, and kill all of the cluster's processes on exit.

    Args:
        groups: The worker groups by name, from `node_group` or a generated `aws.yaml`.
        head: The head's resources and labels, in the same form. Defaults to two CPUs.
        idle_s: The idle time after which a worker is released.
        settings: Additional environment variables for all nodes.
    """
    folder = Path(tempfile.mkdtemp(prefix="auto-"))  # short, because it holds sockets
    head = head or node_group({}, cpus=2)
    try:
        cluster = AutoscalingCluster(_environment(folder) | dict(settings))
        _start_head(cluster, head, _autoscaling_config(folder, groups, head, idle_s))
        yield cluster
    finally:
        _kill_all(folder)
        remove_proxy_folder(folder)
        shutil.rmtree(folder, ignore_errors=True)


def _environment(folder: Path) -> dict[str, str]:
    token = folder / "token"
    token.write_text(os.urandom(32).hex())
    (folder / "home").mkdir()
    (folder / EVENTS).touch()

    inherited = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    private = {
        "HOME": str(folder / "home"),
        "PYTHONPATH": os.pathsep.join(filter(None, [str(ROOT), inherited.get("PYTHONPATH")])),
        "AUTOSCALER_METRIC_PORT": str(free_port()),
        "RAY_ADDRESS": f"127.0.0.1:{free_port()}",
        "RAY_AUTH_TOKEN_PATH": str(token),
        "RAY_TMPDIR": str(folder),
    }
    return inherited | SERVE_ENV | SETTINGS | private | make_proxy_folder(folder) | local_cluster.private_ports()


def _autoscaling_config(folder: Path, groups: Mapping[str, dict], head: dict, idle_s: float) -> dict:
    keys = ("resources", "labels", "min_workers", "max_workers")
    node_types = {
        name: {"node_config": {}, **{key: group[key] for key in keys}} for name, group in {HEAD: head, **groups}.items()
    }
    provider = {
        "type": "external",
        "module": f"{__name__}.{LocalProvider.__name__}",
        "folder": str(folder),
        "disable_node_updaters": True,
        "disable_launch_config_check": True,
    }
    commands = ("initialization", "setup", "head_setup", "worker_setup", "head_start_ray", "worker_start_ray")
    return {
        "cluster_name": "tests",
        "provider": provider,
        "available_node_types": node_types,
        "head_node_type": HEAD,
        "max_workers": sum(group["max_workers"] for group in groups.values()),
        "idle_timeout_minutes": idle_s / 60,
        "upscaling_speed": 100,
        "auth": {},
        "file_mounts": {},
        "cluster_synced_files": [],
        **{f"{name}_commands": [] for name in commands},
    }


def _start_head(cluster: AutoscalingCluster, head: dict, config: dict) -> None:
    config_path = cluster.folder / "cluster.json"
    config_path.write_text(json.dumps(config))

    port = cluster.address.rpartition(":")[2]
    role = ["--head", f"--port={port}", "--include-dashboard=false", f"--autoscaling-config={config_path}"]
    process = _start_node(cluster.folder / HEAD, HEAD, head["resources"], head["labels"], role, cluster.environment)
    threading.Thread(target=process.wait, daemon=True).start()

    deadline_s = time.monotonic() + TIMEOUT_S
    while not (cluster.folder / HEAD / JOINED).exists():
        is_starting = process.returncode is None and time.monotonic() < deadline_s
        assert is_starting, (cluster.folder / HEAD / "start.log").read_text()
        time.sleep(0.1)


def _start_node(folder: Path, group: str, resources, labels, role: list[str], environment) -> subprocess.Popen:
    """Start `ray start --block` in a folder whose name is the node's instance ID."""
    custom = {name: count for name, count in resources.items() if name not in ("CPU", "GPU", "memory")}
    command = [
        *RAY,
        *("start", "--block", "--disable-usage-stats", "--include-log-monitor=false", *role),
        f"--temp-dir={folder}",
        f"--num-cpus={resources.get('CPU', 0)}",
        f"--num-gpus={resources.get('GPU', 0)}",
        *([f"--memory={resources['memory']}"] if "memory" in resources else []),
        f"--resources={json.dumps(custom)}",
        f"--labels={','.join(f'{key}={value}' for key, value in labels.items())}",
        f"--object-store-memory={OBJECT_STORE_BYTES}",
        *("--dashboard-agent-listen-port=0", "--min-worker-port=0", "--max-worker-port=0"),
    ]
    identity = {"RAY_CLOUD_INSTANCE_ID": folder.name, "RAY_NODE_TYPE_NAME": group}

    folder.mkdir()
    with open(folder / "start.log", "wb") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        return subprocess.Popen(command, env={**environment, **identity}, start_new_session=True, **streams)


class LocalProvider(NodeProvider):
    """The autoscaler's cloud. A machine exists from its launch until its `ray start` exits."""

    def __init__(self, provider_config, cluster_name):
        super().__init__(provider_config, cluster_name)
        self._folder = Path(provider_config["folder"])
        self._lock = threading.RLock()
        self._tags = {HEAD: {TAG_RAY_NODE_KIND: NODE_KIND_HEAD, TAG_RAY_USER_NODE_TYPE: HEAD}}
        self._processes = {}

    def non_terminated_nodes(self, tag_filters):
        with self._lock:
            running = [HEAD, *(name for name, process in self._processes.items() if process.returncode is None)]
            return [name for name in running if tag_filters.items() <= self._tags[name].items()]

    def is_running(self, node_id):
        return node_id in self.non_terminated_nodes({})

    def is_terminated(self, node_id):
        return not self.is_running(node_id)

    def node_tags(self, node_id):
        return self._tags[node_id]

    def internal_ip(self, node_id):
        return node_id

    def create_node_with_resources_and_labels(self, node_config, tags, count, resources, labels):
        del node_config
        marker = self._folder / f"sold-out-{labels.get(NODE_TYPE_LABEL)}"
        with self._lock, suppress(FileNotFoundError):
            available = int(marker.read_text() or 0)
            if not available:
                raise NodeLaunchException("InsufficientInstanceCapacity", "no capacity in this zone", None)
            count = min(count, available)
            marker.write_text(str(available - count))

        group = tags[TAG_RAY_USER_NODE_TYPE]
        role = [f"--address={(self._folder / HEAD / JOINED).read_text().strip()}"]

        for _ in range(count):
            with self._lock:
                instance = f"n{len(self._tags)}"
                process = _start_node(self._folder / instance, group, resources, labels, role, os.environ)
                self._tags[instance] = dict(tags)
                self._processes[instance] = process
                self._log(instance, group=group, pid=process.pid, launched_s=time.time())
            threading.Thread(target=self._watch, args=(instance, process), daemon=True).start()

    def terminate_node(self, node_id):
        with suppress(ProcessLookupError):
            os.killpg(self._processes[node_id].pid, signal.SIGKILL)

    def _watch(self, instance: str, process: subprocess.Popen) -> None:
        """Log when a node joins and when it exits, and remove what is left of it."""
        while process.poll() is None and not (self._folder / instance / JOINED).exists():
            time.sleep(0.05)
        if process.returncode is None:
            self._log(instance, joined_s=time.time())

        process.wait()
        self._log(instance, ended_s=time.time())
        self.terminate_node(instance)

    def _log(self, instance: str, **fields) -> None:
        with self._lock, open(self._folder / EVENTS, "a") as file:
            file.write(json.dumps({"instance": instance, **fields}) + "\n")
