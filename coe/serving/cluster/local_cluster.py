"""A Ray cluster on this machine that simulates a mixed fleet: one real raylet per node, with declared accelerators.

Every raylet is a `ray start --block` in a session of its own, labelled with its node type; `COE_CPU_SHARE` sets the speed of its
accelerators. The first node of the fleet is the head. The processes are recorded in ``cluster.json`` in the
state folder, and each carries the cluster's id in its environment, so that `down` ends exactly these processes, workers and
proxies included, even where their parents have died. Ray listens on the machine's network address, not the loopback,
and wants the cluster's token from all that connect. The cluster contacts nothing outside this machine (`ray_start.py`).
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import random
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.io.storage.files import read, write
from coe.io.web.open_files import allow_open_files, proxy_setting
from coe.members.devices.local_hardware import visible_gpus
from coe.serving.cluster.gpu_nodes import gpu_environment
from coe.serving.cluster.labels import (
    CALL_S_ENV,
    CPU_SHARE_ENV,
    SERVE_ENV,
    accelerator_resource,
    node_cpus,
    node_labels,
)
from coe.serving.cluster.proxy_files import make_proxy_folder, proxy_fallback, remove_proxy_folder
from coe.types import Fleet, FleetNode, FrozenModel, Offer

STATE_DIR = Path(".coe")
STATE_FILE = "cluster.json"
CLUSTER_ENV = "COE_CLUSTER_ID"
"""Marks every process of a cluster with the cluster's id."""

AUTH_ENV = "RAY_AUTH_MODE"
"""Tells Ray whether all that connect must show a token. It listens on all addresses, and runs whatever it is sent."""
TOKEN_ENV = "RAY_AUTH_TOKEN_PATH"
TOKEN_FILE = "ray_token"
LOGS = "ray-logs"
"""The folder, in the state folder, that keeps Ray's logs of the last start that failed."""
JOINED = "ray_current_cluster"
"""The file into which a node writes the cluster's address once it has joined."""

START_TIMEOUT_S = 120.0
ATTEMPTS = 3
KILL_TIMEOUT_S = 5.0
DRAIN_S = "1"
"""Seconds that a router goes on answering after it was told to end. Ray's 30 are for load balancers on other machines."""
OBJECT_STORE_BYTES = 80 * 2**20
"""Per node, near Ray's minimum: batches travel by value, so the store holds next to nothing."""

ONE_THREAD_ENV = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
"""`coe` measures the CPU time of one thread, so numerical libraries must not start others."""

HEAD_ENV = {"RAY_enable_worker_prestart": "1", "RAY_preload_python_modules": "ray.serve"}
"""The head's idle worker becomes Serve's controller, and imports Serve while the other nodes join."""
WORKER_NODE_ENV = {"RAY_enable_worker_prestart": "0", "RAY_prestart_worker_first_driver": "0"}
"""Replicas have a runtime environment of their own, so they cannot use the idle workers that Ray would start for each CPU."""
PROXY_READY_S = "30"
"""Seconds that Serve waits for a new proxy, three times. With its own 5, a busy machine starts proxies again and again."""

_TEMPORARY_PREFIX = "coe-ray-"
_SHORT_FOLDER = "/tmp"
_MAX_SOCKET_BYTES = 107 if sys.platform == "linux" else 103
_LONGEST_SOCKET = "session_2000-01-01_00-00-00_000000_4194304/sockets/plasma_store"
"""The longest path of a socket below a node's folder."""

Elsewhere = Callable[[str, list[str]], list[str]]
"""A function from a node's type and the command that starts it here to one that starts it in another place."""


class NodeProcess(FrozenModel):
    """One `ray start`: the leader of a session that holds everything it started."""

    node_type: str
    pid: int
    started: str
    """The start time of the process from the kernel, to tell it from a later process with the same pid."""


class ClusterState(FrozenModel):
    """A running local cluster, as written to the state folder."""

    kind: Literal["cluster"] = "cluster"
    version: Literal[1] = 1
    name: str
    cluster_id: str
    address: str
    """The value for `RAY_ADDRESS`; empty while the head is starting."""
    temp_dir: str
    """The folder of Ray's sockets and logs, with one folder per node."""
    folder: str = ""
    """The state folder that started the cluster: a copy of this file elsewhere does not control it."""
    nodes: tuple[NodeProcess, ...] = ()

    @property
    def pids(self) -> tuple[int, ...]:
        """The leaders, head first."""
        return tuple(n.pid for n in self.nodes)


def up(
    fleet: Fleet,
    state_dir: Path = STATE_DIR,
    *,
    progress: Callable[[int, int], None] | None = None,
    settings: Mapping[str, str] = SERVE_ENV,
    elsewhere: Elsewhere | None = None,
) -> ClusterState:
    """Start every node of `fleet` and return when all have joined; `progress` gets (nodes joined, nodes).

    `settings` are environment variables for Serve. `elsewhere` turns a node's type and command into a command that starts the
    node in another place, like a network namespace. It must remain one process.

    Raises `InvalidInput` for a fleet that cannot be started and `Unavailable` where the cluster of this state folder is already
    running or a node does not start. Nothing is left running then, and Ray's logs are kept.
    """
    _check(fleet)
    path = state_dir / STATE_FILE
    running = current(state_dir)
    if running is not None:
        raise Unavailable(
            f"the local cluster '{running.name}' is already running at {running.address or 'an unknown address'} ({path}); "
            f"stop it first: {Command('down')}"
        )
    state_dir.mkdir(parents=True, exist_ok=True)
    for attempts_left in reversed(range(ATTEMPTS)):
        down(state_dir)  # clears the remains of a dead cluster
        state = ClusterState(
            name=fleet.name,
            cluster_id=uuid.uuid4().hex,
            address="",
            temp_dir=_make_cluster_folder(),
            folder=str(state_dir.resolve()),
        )
        write(path, state)
        try:
            return _start(fleet, state, path, progress or _ignore, settings, elsewhere or _here)
        except Unavailable as error:
            if not (isinstance(error, _TooSlow) and attempts_left):
                raise Unavailable(f"{error}\n{down_keeping_logs(state_dir)}") from None
        except BaseException:
            down(state_dir)
            raise
    raise AssertionError("the last attempt returns or raises")


def _can_hold_sockets(node_folder: Path) -> bool:
    return len(bytes(node_folder / _LONGEST_SOCKET)) <= _MAX_SOCKET_BYTES


def _make_cluster_folder() -> str:
    """Create a cluster's folder in the temporary folder, or in /tmp if that path is too long, as on macOS."""
    node_folder = Path(tempfile.gettempdir(), f"{_TEMPORARY_PREFIX}12345678", "99")
    return tempfile.mkdtemp(prefix=_TEMPORARY_PREFIX, dir=None if _can_hold_sockets(node_folder) else _SHORT_FOLDER)


class _TooSlow(Unavailable):
    """Ray gave a node 30 seconds to start, as it always does, and this machine was too busy."""


def _ignore(done: int, total: int) -> None:
    """The default for `progress`: do nothing."""


def _here(node_type: str, command: list[str]) -> list[str]:
    """The default for `elsewhere`: the command as it is."""
    del node_type
    return command


def _check(fleet: Fleet) -> None:
    """Refuse a fleet that Ray would refuse later, or misunderstand."""
    if fleet.nodes[0].count != 1:
        rule = "the first node is the head node, and a cluster has exactly one"
        remedy = "list additional nodes of this kind under a separate node_type"
        raise InvalidInput(Problem("fleet: nodes[0].count", rule, str(fleet.nodes[0].count), remedy))
    for node in fleet.nodes:
        node_labels(node.offer)


def _start(
    fleet: Fleet,
    state: ClusterState,
    path: Path,
    progress: Callable[[int, int], None],
    settings: Mapping[str, str],
    elsewhere: Elsewhere,
) -> ClusterState:
    """Start all nodes at once; the others get the head's address when it has one."""
    nodes = [node for node in fleet.nodes for _ in range(node.count)]
    temporary = Path(state.temp_dir)
    environment = _environment(state.cluster_id, settings) | make_proxy_folder(temporary)
    if os.environ.get(AUTH_ENV, "token") == "token" and not {"RAY_AUTH_TOKEN", TOKEN_ENV} & os.environ.keys():
        _write_token(state)
        environment[TOKEN_ENV] = str(temporary / TOKEN_FILE)
    state = _spawned(state, path, nodes[0], 0, environment | HEAD_ENV, _head_arguments(), elsewhere)
    for number, node in enumerate(nodes[1:], start=1):
        state = _spawned(state, path, node, number, environment | WORKER_NODE_ENV, ["--address", "-"], elsewhere)
    address = _wait_for(state.nodes[0], _folder(temporary, 0))
    state = state.model_copy(update={"address": address})
    write(path, state)
    progress(1, len(nodes))
    for process in state.nodes:
        _send_address(_children[process.pid], address)
    for number, process in enumerate(state.nodes[1:], start=1):
        _wait_for(process, _folder(temporary, number))
        progress(number + 1, len(nodes))
    return state


def _send_address(child: subprocess.Popen[bytes], address: str) -> None:
    assert child.stdin is not None
    with contextlib.suppress(BrokenPipeError), child.stdin:  # `_wait_for` says why a node has ended
        child.stdin.write(f"{address}\n".encode())


def _write_token(state: ClusterState) -> None:
    """Make the token that all must show to this cluster, readable by its owner alone.

    The nodes read it in their own folder, which stays where it is; Ray's own commands find it beside the state file. The user's
    own token (``~/.ray/auth_token``) is none of ours: where there is one, Ray wants it from programs for every cluster.
    """
    token = secrets.token_hex(32)
    for path in (Path(state.temp_dir) / TOKEN_FILE, Path(state.folder) / TOKEN_FILE):
        path.unlink(missing_ok=True)
        with open(path, "x", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(token)


def default_address() -> str | None:
    """The cluster that `ray.init()` would join: that of `RAY_ADDRESS`, or the one that `ray start` has started here."""
    temporary = os.environ.get("RAY_TMPDIR") or (sys.platform == "linux" and os.environ.get("TMPDIR")) or "/tmp"
    if os.environ.get("RAY_ADDRESS", "auto") not in ("", "auto"):
        return os.environ["RAY_ADDRESS"]
    with contextlib.suppress(OSError):
        return Path(temporary, "ray", JOINED).read_text().strip() or None
    return None


def token_of(address: str) -> Path | None:
    """The token of a cluster that `up` has started on this machine for this user; None for every other cluster."""
    host, _, port = address.rpartition(":")
    pattern = f"{_TEMPORARY_PREFIX}*/0/{JOINED}"
    for joined in (*Path(tempfile.gettempdir()).glob(pattern), *Path(_SHORT_FOLDER).glob(pattern)):
        token = joined.parent.parent / TOKEN_FILE
        with contextlib.suppress(OSError):
            there, _, its_port = joined.read_text().strip().rpartition(":")
            is_there = port == its_port and host in (there, "127.0.0.1", "localhost")
            if is_there and token.stat().st_uid == os.getuid():
                return token
    return None


def _head_arguments() -> list[str]:
    """Arguments for a head on any port, without dashboard and without autoscaler (the monitor): nothing can be rented here."""
    return ["--head", "--port", "0", "--include-dashboard=false", "--no-monitor"]


def _folder(temporary: Path, number: int) -> Path:
    """The folder of one node. Nodes that start at once must not share one: Ray would give two of them the same socket."""
    return temporary / str(number)


def _environment(cluster_id: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Environment variables of every node of a cluster."""
    kept = {k: v for k, v in os.environ.items() if k not in ("RAY_ADDRESS", CPU_SHARE_ENV, CALL_S_ENV)}
    return {
        **proxy_setting(allow_open_files()),
        "RAY_SERVE_PROXY_READY_CHECK_TIMEOUT_S": PROXY_READY_S,
        "RAY_worker_maximum_startup_concurrency": str(os.cpu_count() or 1),  # by default the CPUs that a node declares
        **kept,
        **settings,
        **proxy_fallback(),
        **ONE_THREAD_ENV,
        CLUSTER_ENV: cluster_id,
        "PYTHONPATH": os.pathsep.join([str(Path.cwd()), *filter(None, [kept.get("PYTHONPATH")])]),
        "RAY_USAGE_STATS_ENABLED": "0",
        AUTH_ENV: os.environ.get(AUTH_ENV, "token"),
        "grpc_proxy": "",  # otherwise the nodes would ask a company's proxy (http_proxy) for each other
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "1",  # Ray refuses a second node on macOS without it
        "RAY_SERVE_DIRECT_INGRESS_MIN_DRAINING_PERIOD_S": DRAIN_S,
        **private_ports(),
    }


def private_ports() -> dict[str, str]:
    """Return settings that give Serve's proxy free ports for its internal use.

    Two clusters on one machine would otherwise use the same ones, the fallback proxy's included. Requests that arrive
    while a router changes its plan could then be answered by another cluster's service.
    """
    names = ("FALLBACK_PROXY_HTTP", "FALLBACK_PROXY_GRPC", "HAPROXY_METRICS", "HAPROXY_STATS")
    return {f"RAY_SERVE_{name}_PORT": str(free_port()) for name in names}


def private_settings() -> dict[str, str]:
    """Return the variables, apart from those that are set, that keep `ray.init()` out of other users' files and ports."""
    temporary = os.environ.get("TMPDIR") if sys.platform == "linux" else None  # Ray ignores it on macOS
    has_folder = temporary is not None and _can_hold_sockets(Path(temporary, "ray"))

    folder = Path(tempfile.mkdtemp(prefix=_TEMPORARY_PREFIX, dir=_SHORT_FOLDER))
    settings = make_proxy_folder(folder) | private_ports() | ({} if has_folder else {"RAY_TMPDIR": str(folder)})
    return {name: value for name, value in settings.items() if name not in os.environ}


def _spawned(
    state: ClusterState,
    path: Path,
    node: FleetNode,
    number: int,
    environment: Mapping[str, str],
    arguments: list[str],
    elsewhere: Elsewhere,
) -> ClusterState:
    """The state with one more process, written at once, in case a later step fails."""
    folder = _folder(Path(state.temp_dir), number)
    folder.mkdir()
    command = [
        sys.executable,
        "-P",
        str(Path(__file__).with_name("ray_start.py")),
        "start",
        "--block",
        "--disable-usage-stats",
    ]
    command += ["--include-log-monitor=false"]  # it sends logs to drivers, and ours do not ask for them
    command += ["--temp-dir", str(folder), *arguments, *_node_arguments(node.offer)]
    with open(folder / "start.log", "wb") as log:
        child = subprocess.Popen(
            elsewhere(node.offer.node_type, command),
            env={**environment, **_real_gpus(node.offer), **_speed(node)},
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    _children[child.pid] = child
    process = NodeProcess(node_type=node.offer.node_type, pid=child.pid, started=_started(child.pid))
    state = state.model_copy(update={"nodes": (*state.nodes, process)})
    write(path, state)
    return state


def visible_device_ids() -> dict[str, list[str]]:
    """Return the entries of ``CUDA_VISIBLE_DEVICES`` for each GPU type of this machine."""
    device_ids: dict[str, list[str]] = {}
    for gpu in visible_gpus():
        device_ids.setdefault(gpu.accelerator, []).append(gpu.device_id)
    return device_ids


def _real_gpus(offer: Offer) -> dict[str, str]:
    """Return the variables that give a node this machine's GPUs of its type, or the user's simulation of them."""
    if not offer.accelerators_per_node or offer.market != "owned":
        return {}
    simulation = {name: os.environ[name] for name in (CPU_SHARE_ENV, CALL_S_ENV) if name in os.environ}
    device_ids = visible_device_ids().get(offer.accelerator)
    return simulation | (gpu_environment(device_ids) if device_ids else {})


def _speed(node: FleetNode) -> dict[str, str]:
    """Variables with the speed of a node's simulated accelerators; none where models run at the speed of this machine."""
    if node.cpu_share == 1 and not node.call_s:
        return {}
    return {CPU_SHARE_ENV: repr(node.cpu_share), CALL_S_ENV: repr(node.call_s)}


def _node_arguments(offer: Offer) -> list[str]:
    """Arguments of `ray start` for the resources of an offer."""
    gpus = offer.accelerators_per_node
    resources = {accelerator_resource(offer.accelerator): gpus} if gpus else {}
    labels = ",".join(f"{key}={value}" for key, value in node_labels(offer).items())
    return [
        *("--num-cpus", str(node_cpus(offer))),
        *("--num-gpus", str(gpus)),
        *("--resources", json.dumps(resources)),
        *("--labels", labels),
        *("--object-store-memory", str(OBJECT_STORE_BYTES)),
    ]


def _wait_for(process: NodeProcess, folder: Path) -> str:
    """The cluster's address, which a node writes into its folder once it has joined."""
    written = folder / JOINED
    child = _children[process.pid]
    due = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < due:
        if written.exists() and (address := written.read_text().strip()):
            return address
        if child.poll() is not None:
            said = _last_lines(folder / "start.log")
            error = _TooSlow if "timed out during startup" in said else Unavailable
            raise error(f"node {process.node_type} did not start:\n{said}")
        time.sleep(0.05)
    raise Unavailable(
        f"node {process.node_type} has not joined after {START_TIMEOUT_S:.0f} s:\n{_last_lines(folder / 'start.log')}"
    )


def _last_lines(path: Path, lines: int = 15) -> str:
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:])


PORTS = range(20_000, 30_000)
"""Ports that neither Ray nor the system gives away by itself, so that a free one is still free a minute later."""


def free_port() -> int:
    """A free TCP port."""
    while port_problem("", port := random.choice(PORTS)):
        pass
    return port


def port_problem(host: str, port: int) -> str:
    """The reason why no program can begin to listen at this address of this machine; empty where one can."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        is_taken = error.errno == errno.EADDRINUSE
        return "is already in use" if is_taken else f"is not available ({error.strerror})"
    return ""


# --- Ending -----------------------------------------------------------------------------------------------------------


def current(state_dir: Path = STATE_DIR) -> ClusterState | None:
    """The cluster that this state folder started, if any of its nodes is still running."""
    state = _state(state_dir)
    if state is None or not _sessions(state):
        return None
    return state


def _state(state_dir: Path) -> ClusterState | None:
    """The state of the cluster that this folder started; None for a copy of another folder's file."""
    path = state_dir / STATE_FILE
    if not path.exists():
        return None
    try:
        state = read(path, ClusterState)
    except InvalidInput:
        rule, remedy = (
            "cannot be read, so the cluster's processes cannot be identified",
            "stop Ray on this machine, then remove the file",
        )
        raise InvalidInput(Problem(str(path), rule, remedy=remedy)) from None
    begun_by = Path(state.folder or state_dir)
    is_copy = begun_by != state_dir.resolve() and (begun_by / STATE_FILE).exists()
    return None if is_copy else state


def down(state_dir: Path = STATE_DIR) -> int:
    """Kill the cluster of this state folder, and return how many of its nodes were still running; 0 without one.

    A service on it loses what it has not written yet: end it first, by `coe.serving.cluster.applications.end`. Raises
    `Unavailable` where processes survive, and keeps the state file.
    """
    state = _state(state_dir)
    if state is None:
        return 0
    sessions = _sessions(state)
    due = time.monotonic() + KILL_TIMEOUT_S
    while remaining := processes(state, sessions):
        if time.monotonic() > due:
            left = ", ".join(map(str, remaining))
            raise Unavailable(f"cannot stop these processes of the local cluster '{state.name}': {left}")
        for pid in remaining:
            _kill(pid)
        time.sleep(0.05)
        _reap(state)
    if Path(state.temp_dir).name.startswith(_TEMPORARY_PREFIX):
        remove_proxy_folder(Path(state.temp_dir))
        shutil.rmtree(state.temp_dir, ignore_errors=True)
    for name in (STATE_FILE, TOKEN_FILE):
        (state_dir / name).unlink(missing_ok=True)
    return len(sessions)


def down_keeping_logs(state_dir: Path = STATE_DIR) -> str:
    """As `down`, after a failure: Ray's logs are copied into the state folder first. Returns a sentence that says where."""
    state, kept = _state(state_dir), state_dir / LOGS
    if state is None:
        return "Ray left no logs."
    try:
        shutil.rmtree(kept, ignore_errors=True)
        kept.mkdir(mode=0o700)
        for number, node in enumerate(state.nodes):
            source, target = _folder(Path(state.temp_dir), number), kept / f"{number}-{node.node_type}"
            with contextlib.suppress(OSError):  # it may have failed before it had a session, or be rotating its logs
                shutil.copytree(source / "session_latest/logs", target)
            target.mkdir(exist_ok=True)
            shutil.copy(source / "start.log", target)
    except OSError as error:
        return f"Ray's logs could not be saved to {kept}: {error}"
    else:
        return f"Ray's logs are in {kept}"
    finally:
        down(state_dir)


def _sessions(state: ClusterState) -> list[int]:
    """Sessions of the nodes whose leader is alive and belongs to this cluster; head first."""
    alive = {p.pid: p for p in _all_processes()}
    return [n.pid for n in state.nodes if n.pid in alive and alive[n.pid].started == n.started]


def processes(state: ClusterState, sessions: list[int] | None = None) -> list[int]:
    """Every living process of a cluster: in a session of its nodes, or marked with its id."""
    ours = set(_sessions(state) if sessions is None else sessions)
    return [p.pid for p in _all_processes() if p.session in ours or _cluster_id(p.pid) == state.cluster_id]


def _cluster_id(pid: int) -> str | None:
    """Return the cluster's ID in a process's initial environment, if the system shows it."""
    import psutil

    with contextlib.suppress(psutil.Error, OSError):
        cluster_id: str | None = psutil.Process(pid).environ().get(CLUSTER_ENV)
        return cluster_id
    return None


_children: dict[int, subprocess.Popen[bytes]] = {}
"""Nodes that this process itself started: it must wait for them, or they stay as zombies."""


def _reap(state: ClusterState) -> None:
    for pid in state.pids:
        child = _children.get(pid)
        if child is not None and child.poll() is not None:
            assert child.stdin is not None
            child.stdin.close()
            del _children[pid]


def _kill(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, signal.SIGKILL)


# --- Process information from the system ------------------------------------------------------------------------------


@dataclass(frozen=True)
class _Process:
    """A process that is not a zombie."""

    pid: int
    session: int
    started: str


def _all_processes() -> Iterator[_Process]:
    import psutil  # coe-gateway imports this module, but starts no cluster

    boot_s = psutil.boot_time()
    for pid in psutil.pids():
        with contextlib.suppress(psutil.Error, OSError):  # it has ended meanwhile
            process = psutil.Process(pid)
            if process.status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
                yield _Process(pid, os.getsid(pid), _format_start_time(process.create_time(), boot_s))


def _format_start_time(created_s: float, boot_s: float) -> str:
    """Return a start time as `cluster.json` stores it: clock ticks since the boot on Linux, and otherwise the date."""
    ticks = round((created_s - boot_s) * os.sysconf("SC_CLK_TCK"))  # unlike a date, the same after the clock is set
    return str(ticks) if sys.platform == "linux" else time.asctime(time.gmtime(created_s))


def _started(pid: int) -> str:
    """Start time of a child that was just started; empty where it has already ended."""
    return next((p.started for p in _all_processes() if p.pid == pid), "")


def fleet_here(*offers: Offer) -> Fleet:
    """One node of each offer, at the full speed of this machine; the first is the head."""
    return Fleet(name="this-machine", nodes=tuple(FleetNode(offer=offer, count=1, cpu_share=1.0) for offer in offers))
