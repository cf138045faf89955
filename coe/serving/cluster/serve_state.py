"""The state of Ray Serve on the connected cluster. All calls block.

On a tested Ray, it comes from Serve's controller. Otherwise it comes from the REST API, which is slower, and lists no
deployments while Serve rebuilds their application. A cluster without a dashboard has only the controller.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path
from typing import Any

import ray
from ray.serve.config import HTTPOptions
from ray.serve.schema import ServeApplicationSchema, ServeDeploySchema

from coe.errors import Unavailable
from coe.io.web.api_keys import clean_key
from coe.serving.cluster import private_api, private_controller
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.nodes import HEAD, living

_HTTP_OPTIONS = {"host", "port", "request_timeout_s", "ssl_certfile"}

TIMEOUT_S = 300.0
"""The dashboard imports Ray Serve for its first request, and waits for a restarting controller."""

_PRINT_ADDRESS = "import ray, sys; print('dashboard:', ray.init(sys.argv[1], log_to_driver=False).dashboard_url or '')"
_lookup_lock = threading.Lock()


def _uses_rest_api() -> bool:
    return not uses_private_apis() and ray.is_initialized() and dashboard_address() is not None


def serve_details() -> dict[str, Any]:
    """Return Ray Serve's status, or an empty dict if it is not running.

    Raises:
        Unavailable: If Ray Serve was started with `host=None`, with which it cannot report its status.
    """
    if _uses_rest_api():
        details = call_serve_api("GET")
        if not details["controller_info"]:
            return {}
        options = HTTPOptions(**details["http_options"])
    else:
        client = private_api.get_serve_client(raise_if_no_controller_running=False)
        if client is None:
            return {}
        options = client.http_config
        _check_host(options)
        details = client.get_serve_details()

    # Ray Serve reports only the options that were set explicitly.
    return details | {"http_options": options.model_dump(include=_HTTP_OPTIONS)}


def _check_host(options: HTTPOptions) -> None:
    if options.host is None:
        raise Unavailable(
            "Ray Serve was started with `host=None`, with which it cannot list its applications (`serve status` fails "
            'too). To run it without HTTP, start it with `proxy_location="Disabled"` instead'
        )


def application_details(*, needs_serve: bool = True) -> dict[str, Any]:
    """Return the applications in `serve_details` by name. With `needs_serve`, an absent controller is an error."""
    if not _uses_rest_api():
        client = private_api.get_serve_client(raise_if_no_controller_running=needs_serve)
        return {} if client is None else dict(client.get_serve_details()["applications"])

    details = serve_details()
    if needs_serve and not details:
        raise Unavailable("Ray Serve is not running")
    return dict(details.get("applications", {}))


def deployment_details(application: str) -> dict[str, Any]:
    """Return an application's deployments in `serve_details` by name."""
    return dict(application_details().get(application, {}).get("deployments", {}))


def statuses(name: str) -> list[str]:
    """Return the status of an application and of each of its deployments, more cheaply than `serve.status()`."""
    if not uses_private_apis():
        details = application_details(needs_serve=False).get(name)
        if details is None:
            return []
        return [details["status"], *(f"{key} {entry['status']}" for key, entry in details["deployments"].items())]

    client = private_api.get_serve_client(raise_if_no_controller_running=False)
    if client is None:
        return []
    status = client.get_serve_status(name)
    return [str(status.app_status.status), *(f"{each.name} {each.status}" for each in status.deployment_statuses)]


def deployment_statuses(application: str) -> dict[str, str]:
    """Return the status of each of an application's deployments."""
    if uses_private_apis():
        return private_controller.deployment_statuses(application)
    return {name: entry["status"] for name, entry in deployment_details(application).items()}


def replica_counts(application: str) -> dict[str, int]:
    """Return the number of an application's running replicas by deployment."""
    if uses_private_apis():
        return private_api.replica_counts(application)
    return {
        name: sum(replica["state"] == "RUNNING" for replica in entry["replicas"])
        for name, entry in deployment_details(application).items()
    }


def config_entries() -> dict[str, ServeApplicationSchema]:
    """Return the applications of the config file that Ray Serve keeps, by name."""
    if uses_private_apis():
        return dict(ray.get(private_api.serve_controller().get_app_configs.remote()))

    configs = {name: entry.get("deployed_app_config") for name, entry in application_details().items()}
    return {name: ServeApplicationSchema.model_validate(config) for name, config in configs.items() if config}


def submit_config(entries: Iterable[ServeApplicationSchema]) -> None:
    """Replace the applications of the config file that Ray Serve keeps."""
    if not _uses_rest_api():
        client = private_api.get_serve_client()
        capacity = client.get_serve_details().get("target_capacity")
        client.deploy_apps(ServeDeploySchema(applications=list(entries), target_capacity=capacity))
        return

    details = call_serve_api("GET")
    kept = {key: details.get(key) for key in ("target_capacity", "proxy_location", "http_options", "grpc_options")}
    config = ServeDeploySchema(applications=list(entries), **kept)
    call_serve_api("PUT", config.model_dump_json(exclude_unset=True))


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
    text = os.environ.get("RAY_AUTH_TOKEN") or (path.read_text(encoding="utf-8") if path.is_file() else "")
    return clean_key(text, "RAY_AUTH_TOKEN", "Ray's token")
