"""Ray Serve's REST API, which the dashboard of the connected cluster serves. All calls block."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import ray

from coe.errors import Unavailable
from coe.serving.cluster.nodes import HEAD, living

TIMEOUT_S = 300.0
"""The dashboard imports Ray Serve for its first request, and waits for a restarting controller."""

_PRINT_ADDRESS = "import ray, sys; print('dashboard:', ray.init(sys.argv[1], log_to_driver=False).dashboard_url or '')"
_lookup_lock = threading.Lock()


def dashboard_address() -> str | None:
    """Return the host and port at which the head node reaches the dashboard, or None if the cluster has none."""
    context = ray.get_runtime_context()
    with _lookup_lock:
        return _find_address(context.gcs_address, context.get_node_id())


@cache
def _find_address(gcs_address: str, _node_id: str) -> str | None:
    """Start a driver, since Ray tells the address to no other process. The node's ID tells clusters apart."""

    def run_driver() -> str:
        return subprocess.check_output([sys.executable, "-P", "-c", _PRINT_ADDRESS, gcs_address], text=True)

    output: str = _run_on_head(run_driver)  # a task has the cluster's token in its environment
    return output.rpartition("dashboard: ")[2].partition("\n")[0] or None


def _run_on_head(function: Callable[..., Any], *args: object) -> Any:
    task = ray.remote(function).options(num_cpus=0, resources={HEAD: 0.001})
    return ray.get(task.remote(*args), timeout=TIMEOUT_S)


def call_serve_api(method: str, body: str | None = None) -> dict[str, Any]:
    """Send a request to `/api/serve/applications/` from the head node, since the dashboard may listen only there."""
    url = f"http://{dashboard_address()}/api/serve/applications/"
    own_id = ray.get_runtime_context().get_node_id()
    if any(node.is_head and node.id == own_id for node in living(ray.nodes())):
        return _request(method, url, body)
    return dict(_run_on_head(_request, method, url, body))


def _request(method: str, url: str, body: str | None) -> dict[str, Any]:
    headers = {"content-type": "application/json"}
    if token := _read_token():
        headers["authorization"] = f"Bearer {token}"

    request = urllib.request.Request(url, None if body is None else body.encode(), headers, method=method)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return dict(json.loads(response.read() or "{}"))
    except OSError as error:
        raise Unavailable(f"Ray's dashboard failed on {method} {url} ({error}); check it with: serve status") from None


def _read_token() -> str:
    """Return the cluster's token from the places that Ray documents, or an empty string."""
    path = Path(os.environ.get("RAY_AUTH_TOKEN_PATH", "~/.ray/auth_token")).expanduser()
    return os.environ.get("RAY_AUTH_TOKEN") or (path.read_text(encoding="utf-8").strip() if path.is_file() else "")
