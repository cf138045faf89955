"""Connections of this process to a Ray cluster, with the token that it wants."""

from __future__ import annotations

import json
import os
import secrets
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import AuthenticationError

from coe.errors import Unavailable
from coe.serving.cluster import private_api
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.local_cluster import AUTH_ENV, TOKEN_ENV, private_settings, token_of
from coe.serving.cluster.private_api import disable_uv_upload, forget_serve_client, rejects_connection, stop_long_polls
from coe.serving.cluster.ray_start import without_dashboard

CONNECT_S = 60.0
"""Seconds that a cluster has to let a program of its machines in; a healthy one takes a second or two."""
ANSWER_S = 12.0
"""Seconds that it has to say which machines it has."""
LISTEN_S = 5.0
"""Seconds that a machine has to accept a connection."""
PROBE_S = 4.0
"""Seconds that a cluster has to say whether it requires a token, before both ways are tried."""
PREFIX = "RAY_AUTH_"
"""The beginning of Ray's settings for tokens."""
_UPLOAD = """\
import json, sys, ray
ray.init(sys.argv[1], runtime_env=json.loads(sys.argv[2]), log_to_driver=False)
print(ray.get_runtime_context().runtime_env["working_dir"])
"""
_PROBE = """\
import json, sys
from coe.serving.cluster.connection import Unavailable, token_settings
try:
    reply = {"settings": token_settings(sys.argv[1], float(sys.argv[2]))}
except Unavailable as error:
    reply = {"error": str(error)}
print("\\n" + json.dumps(reply))
"""


def connect(address: str, within_s: float = CONNECT_S, *, runtime_env: dict[str, Any] | None = None) -> None:
    """Connect this process to the cluster at `address`. Raises `Unavailable` with the reason where that fails or takes longer."""
    _keep_folder_local()
    settings = token_settings(address, min(within_s, ANSWER_S))
    if ray.is_initialized():
        raise Unavailable(other_connection(address))

    why = f"Ray did not accept a connection from this machine within {within_s:g} s; run coe doctor for details"

    def join() -> None:
        ray.init(address=address, logging_level="ERROR", log_to_driver=False, runtime_env=runtime_env)

    with _showing(settings):
        try:
            _in_time(join, address, within_s, why)
        except AuthenticationError as error:
            raise _refused(address, error) from None

    forget_serve_client()


def start_here() -> None:
    """Start a Ray cluster of one node that ends with this process, and connect to it.

    It contacts nothing outside the machine. Unless the user has settings for tokens, it gets a token of its own, which Ray would
    otherwise write into their home.
    """
    if ray.is_initialized():
        raise Unavailable(other_connection("a new cluster on this machine"))

    _keep_folder_local()
    os.environ.update(private_settings())

    users = {name: value for name, value in os.environ.items() if name.startswith(PREFIX)}
    settings = users or {AUTH_ENV: "token", f"{PREFIX}TOKEN": secrets.token_hex(32)}
    with _showing(settings), without_dashboard():
        ray.init(address="local", include_dashboard=False)

    if not uses_private_apis():
        os.environ.update(settings)  # for `upload_as_driver`


def _keep_folder_local() -> None:
    """Under `uv run`, Ray would upload the current folder with its data and secrets. Only the user may ask for that."""
    if os.environ.setdefault("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "0") == "0":
        disable_uv_upload()


def upload_as_driver(folder: Path, excludes: list[str]) -> str:
    """Upload a folder to the connected cluster as the `working_dir` of another driver, and return its URI.

    That is the only public way. Ray keeps the package for ten minutes, and then for as long as something uses it.
    """
    address = ray.get_runtime_context().gcs_address
    runtime_env = json.dumps({"working_dir": str(folder), "excludes": excludes})

    # Inside a Ray job, the driver would inherit that job's own `working_dir`.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAY_JOB_")}
    environment |= token_settings(address) | {"RAY_RUNTIME_ENV_IGNORE_GITIGNORE": "1"}

    command = [sys.executable, "-P", "-c", _UPLOAD, address, runtime_env]
    result = subprocess.run(command, env=environment, input="", capture_output=True, text=True, check=False)
    uris = [line for line in result.stdout.splitlines() if line.startswith("gcs://")]
    if not uris:
        reason = result.stderr.strip().rpartition("\n")[2]
        raise Unavailable(
            f"cannot upload {folder} to Ray ({reason}); use a bucket: `service: {{code: s3://bucket/coe}}`"
        )
    return uris[0]


def token_settings(address: str, within_s: float = ANSWER_S) -> dict[str, str]:
    """Ray's settings in the environment of a program that connects to the cluster at ``host:port``.

    A cluster that we started has a token of its own. For others they are the user's, if there are any. Otherwise the cluster is
    asked: some want the token in ``~/.ray``, and from Ray 2.61 on those without tokens refuse whoever shows one. Raises
    `Unavailable` where no Ray cluster answers, where none of this lets us in, and where this machine is no part of the cluster.
    Addresses of another form (``auto``) are left to Ray, and so is the asking without private APIs.
    """
    users = {name: value for name, value in os.environ.items() if name.startswith(PREFIX)}
    host, _, port = address.rpartition(":")
    if "://" in address:
        rule = "must be the host and port of a Ray head node, such as 10.0.0.1:6379"
        raise Unavailable(f"{address} {rule}")
    if not host or not port.isdigit():
        return users
    _check_reachable(address, host.strip("[]"), int(port))

    token = token_of(address)
    known = {AUTH_ENV: "token", TOKEN_ENV: str(token)} if token else users
    if not uses_private_apis():
        return known
    if ray.is_initialized():
        return _probe_in_subprocess(address, within_s)

    for settings in [known] if known else _settings_to_try(address, min(within_s, PROBE_S)):
        with _showing(settings):
            try:
                # Ray would abort this process without a token.
                private_api.ensure_token_if_auth_enabled(create_token_if_missing=False)
                nodes = _in_time(
                    lambda: private_api.GcsClient(address=address).get_all_node_info(timeout=within_s),
                    address,
                    within_s,
                )
            except AuthenticationError as error:
                refused = error
            else:
                _check_part_of(nodes, address)
                return settings
    raise _refused(address, refused)


def _probe_in_subprocess(address: str, within_s: float) -> dict[str, str]:
    """Return `token_settings` from another process. Trying a token in this one would replace that of its connection."""
    command = [sys.executable, "-P", "-c", _PROBE, address, str(within_s)]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)

    try:
        reply = json.loads(result.stdout.rstrip().rpartition("\n")[2])
    except ValueError:
        reason = result.stderr.strip().rpartition("\n")[2]
        raise Unavailable(f"cannot connect to a Ray cluster at {address} ({reason})") from None

    if "error" in reply:
        raise Unavailable(reply["error"])
    return dict(reply["settings"])


def _settings_to_try(address: str, within_s: float) -> list[dict[str, str]]:
    """Return the token settings that a cluster may accept, in the order in which to try them.

    Ray's client prints every rejection, so a silent request first finds out whether the cluster requires a token.
    """
    without_token = {AUTH_ENV: "disabled"}
    with_token = {AUTH_ENV: "token"}

    with _showing(without_token):
        requires_token = rejects_connection(address, within_s)

    return [with_token] if requires_token else [without_token, with_token]


def _refused(address: str, error: AuthenticationError) -> Unavailable:
    remedy = f"copy ~/.ray/auth_token from the head node, or set {TOKEN_ENV} to the token file"
    return Unavailable(f"authentication with the Ray cluster at {address} failed: {str(error).rstrip('.')}; {remedy}")


def _check_part_of(nodes: Mapping[Any, Any], address: str) -> None:
    """Raise `Unavailable` where none of the cluster's nodes runs on this machine: Ray only lets in programs beside one."""
    alive = {
        node.hex(): found for node, found in nodes.items() if found.state == private_api.GcsNodeInfo.GcsNodeState.ALIVE
    }
    if alive and alive.keys().isdisjoint(private_api.find_node_ids()):
        others = ", ".join(sorted({found.node_manager_address for found in alive.values()})[:3])
        raise Unavailable(
            f"this machine is not part of the Ray cluster at {address}, which accepts drivers only on its own nodes: run coe on "
            f"one of them ({others}), or join the cluster: ray start --address {address}"
        )


def _check_reachable(address: str, host: str, port: int) -> None:
    """Raise `Unavailable` where nothing listens: Ray itself would try for many minutes."""
    try:
        socket.create_connection((host, port), LISTEN_S).close()
    except ConnectionRefusedError:
        reason = f"connection refused: {host} is reachable, but nothing is listening on port {port}"
    except TimeoutError:
        reason = f"timed out: {host} is down or behind a firewall"
    except socket.gaierror:
        reason = f"cannot resolve the host name {host}"
    except (OSError, OverflowError) as error:
        reason = str(error)
    else:
        return
    raise Unavailable(f"cannot connect to a Ray cluster at {address} ({reason})")


def _in_time(step: Callable[[], Any], address: str, within_s: float, why: str = "") -> Any:
    """The result of a step of Ray, which tries for ever if a program there hangs or is not Ray. So a thread tries, and may be
    abandoned.

    why: the likely cause where it hangs. Raises `Unavailable` where it fails; `AuthenticationError` is passed on.
    """
    found: list[Any] = []
    failed: list[Exception] = []

    def trying() -> None:
        try:
            found.append(step())
        except Exception as error:  # the caller raises it
            failed.append(error)

    thread = threading.Thread(target=trying, name="ray.init", daemon=True)
    thread.start()
    thread.join(within_s)
    if failed and isinstance(failed[0], AuthenticationError):
        raise failed[0]
    if failed or thread.is_alive():
        silent = f"the port is open, but did not respond as Ray within {within_s:g} s; Ray's port is usually 6379"
        reason = str(failed[0]) if failed else why or silent
        raise Unavailable(f"cannot connect to a Ray cluster at {address} ({reason})") from None
    return found[0]


@contextmanager
def _showing(settings: Mapping[str, str]) -> Iterator[None]:
    """Let Ray read these settings in place of the environment's.

    Ray has one token per process, which lasts until the next call. This process must therefore have no connection yet.
    """
    before = {name: os.environ.pop(name) for name in [*os.environ] if name.startswith(PREFIX)}
    os.environ.update(settings)
    try:
        if uses_private_apis() or settings != before:
            private_api.Config.initialize("")  # Ray has read the environment when it was imported
            private_api.AuthenticationTokenLoader.instance().reset_cache()
        yield
    finally:
        for name in [name for name in os.environ if name.startswith(PREFIX)]:  # Ray may have added some
            del os.environ[name]
        os.environ.update(before)


_open_addresses: set[str] = set()
"""The address of the enclosing `connected`, as it was given. Ray reports `auto` or a host name as an IP address."""


@contextmanager
def connected(address: str) -> Iterator[None]:
    """A driver's connection to the cluster at `address`; an existing one is used and left open.

    Raises `Unavailable` where this process is connected to another cluster.
    """
    if ray.is_initialized():
        if address not in _open_addresses and not _is_same(ray.get_runtime_context().gcs_address, address):
            raise Unavailable(other_connection(address))
        yield
        return
    connect(address)
    _open_addresses.add(address)
    try:
        yield
    finally:
        _open_addresses.clear()
        stop_long_polls()
        ray.shutdown()


def is_autoscaled() -> bool:
    """Return whether the cluster adds nodes for pending replicas, as those of KubeRay and `ray up` do."""
    launcher_config = Path("~/ray_bootstrap_config.yaml").expanduser()
    if launcher_config.is_file() and "available_node_types" in launcher_config.read_text(encoding="utf-8"):
        return True
    return "KUBERNETES_SERVICE_HOST" in os.environ


def other_connection(address: str) -> str:
    """The message for a process that is connected to another cluster than the one at `address`."""
    there = ray.get_runtime_context().gcs_address
    return f"this process is connected to Ray at {there} instead of {address}; call ray.shutdown() first"


def _is_same(connected_to: str, address: str) -> bool:
    """True where two addresses name the same cluster; loopback stands for this machine."""
    (host, _, port), (other, _, other_port) = connected_to.rpartition(":"), address.rpartition(":")
    here = {"127.0.0.1", "localhost", ray.util.get_node_ip_address()}
    return port == other_port and (host == other or {host, other} <= here)
