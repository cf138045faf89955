"""The applications that Ray Serve runs on a cluster, among which ours are guests.

A file that `serve run` or `serve deploy` gets is the whole wish for the cluster: Serve ends every application of the file before
that is not in it. It leaves alone what a program has deployed, and a program's deployment ends nothing. So that is how `coe up`
deploys. Serve then also restarts only those replicas whose own version has changed.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

import ray
from ray import serve
from ray.exceptions import ActorDiedError, GetTimeoutError, RayActorError, RayTaskError
from ray.serve import Application, RunTarget
from ray.serve.config import HTTPOptions, gRPCOptions
from ray.serve.deployment import Deployment
from ray.serve.schema import ApplicationStatus, ServeApplicationSchema, ServeDeploySchema

from coe.errors import Command, Unavailable
from coe.serving.cluster import private_api
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.deployment_names import planned_name
from coe.serving.cluster.labels import PACKING_ENV
from coe.serving.cluster.private_api import BuiltApplication, running_deployment, serve_controller
from coe.serving.cluster.serve_state import config_entries as config_entries
from coe.serving.cluster.serve_state import deployment_details
from coe.serving.cluster.serve_state import serve_details as serve_details
from coe.serving.cluster.serve_state import submit_config as submit_config
from coe.serving.cluster.versions import RELEASE_ENV as RELEASE_ENV
from coe.serving.scaling_policy import ROUTER

GATEWAY = "gateway"
"""Name of the only deployment of a gateway."""
COMPANION = "~"
"""Follows the name of a gateway in those of the applications that run its models; no project's name has it."""
FOLDER_ENV = "COE_FOLDER"
"""Tells a gateway the folder of its project."""

PROXY_START_S = 120.0
"""Seconds that a proxy may take on a busy machine, where Serve replaces those that are late."""
PROXY_POLL_S = 0.5


@dataclass(frozen=True)
class Served:
    """An application that a cluster serves."""

    route_prefix: str | None
    plan: Mapping[str, Any] | None = None
    """The plan that is served, where it is a cascade of ours."""
    folder: str | None = None
    """The folder of the project whose gateway it is."""
    release: str = ""
    """The release of `coe` that has deployed it; empty if that is unknown, or if it is not ours."""
    has_deployments: bool = True
    """False while Ray Serve is still creating the application."""
    is_bound: bool = False
    """Whether the cascade is only a part of the user's application."""
    further_plans: tuple[Mapping[str, Any], ...] = ()
    """The plans of the other cascades that are bound in it."""

    def for_project(self, name: str) -> Served:
        """Return the application with a project's own plan as `plan`, if it has several."""
        return next((replace(self, plan=plan) for plan in self.further_plans if plan["name"] == name), self)


def applications() -> dict[str, Served]:
    """The applications of the connected cluster by their names."""
    found = serve_details().get("applications", {})
    return {name: _served(details) for name, details in found.items() if details["status"] != "DELETING"}


def _served(details: Mapping[str, Any]) -> Served:
    deployments = {name: d.get("deployment_config") or {} for name, d in details.get("deployments", {}).items()}
    routers = [config for name, config in deployments.items() if name == ROUTER or _is_bound_router(name, config)]
    first = routers[0] if routers else deployments.get(GATEWAY, {})
    environment = ((first.get("ray_actor_options") or {}).get("runtime_env") or {}).get("env_vars") or {}
    written = (details.get("deployed_app_config") or {}).get("args") or {}
    plan = (first.get("user_config") or {}).get("plan") or written.get("plan")
    folder = environment.get(FOLDER_ENV)
    is_bound = bool((first.get("user_config") or {}).get("is_bound"))
    further_plans = tuple(config["user_config"]["plan"] for config in routers[1:] if _is_bound_router(ROUTER, config))

    release = environment.get(RELEASE_ENV, "")
    return Served(details.get("route_prefix"), plan, folder, release, bool(deployments), is_bound, further_plans)


def _is_bound_router(name: str, config: Mapping[str, Any]) -> bool:
    return planned_name(name) == ROUTER and "is_bound" in (config.get("user_config") or {})


def end_serve() -> None:
    """End Ray Serve on the connected cluster, with all its applications."""
    with quiet():
        serve.shutdown()


def companions(name: str) -> set[str]:
    """The applications that run models for this one."""
    return {other for other in applications() if other.startswith(name + COMPANION)}


def end(name: str) -> bool:
    """End one application of the connected cluster, with its companions; False where there is none of that name."""
    with quiet():
        if name not in serve.status().applications:
            return False
        for each in (name, *companions(name)):
            _write_file(without=each)
            serve.delete(each)
        return True


def _write_file(*, without: str, entry: ServeApplicationSchema | None = None) -> None:
    """Take an application out of the file that Serve keeps, or put it in. All others stay in it as they are.

    Serve deploys this file again whenever its controller restarts: also what has ended since, or was deployed by a program.
    """
    written = config_entries()
    if entry is None and without not in written:
        return
    others = [found for name, found in written.items() if name != without]
    submit_config(others if entry is None else [*others, entry])


@contextmanager
def quiet() -> Iterator[None]:
    """Keep to itself what Serve says of its doings on stderr."""
    log = logging.getLogger("ray.serve")
    before, log.level = log.level, logging.WARNING
    try:
        yield
    finally:
        log.setLevel(before)


def start_serve(config: Mapping[str, Any]) -> None:
    """Start Ray Serve on the connected cluster as a `serve.yaml` says, unless it runs.

    Raises `Unavailable` if its proxy does not start.
    """
    checked = ServeDeploySchema.model_validate(config)

    # By default, Serve spreads replicas over all nodes that fit, and each of them would be billed.
    options: dict[str, Any] = {}
    if PACKING_ENV not in os.environ:
        options["controller_options"] = {"runtime_env": {"env_vars": {PACKING_ENV: "1"}}}

    with quiet():
        try:
            serve.start(
                http_options=HTTPOptions(**checked.http_options.model_dump()),
                grpc_options=gRPCOptions(**checked.grpc_options.model_dump()),
                proxy_location=checked.proxy_location,
                **options,
            )
        except (TimeoutError, RayActorError, RayTaskError) as error:
            recover_from_failed_start(error)


def built(config: Mapping[str, Any]) -> BuiltApplication:
    """The application of a `serve.yaml`, ready for `send`."""
    (entry,) = config["applications"]
    checked = ServeDeploySchema.model_validate(config).applications[0]
    module, _, function = entry["import_path"].partition(":")
    builder = getattr(__import__(module, fromlist=[function]), function)
    environment = entry.get("runtime_env", {})
    found = private_api.build_app(
        private_api.call_app_builder(builder, entry["args"]),
        name=entry["name"],
        route_prefix=entry["route_prefix"],
        logging_config=checked.logging_config,
    )
    changes = {d["name"]: {k: v for k, v in d.items() if k != "name"} for d in entry.get("deployments", ())}
    deployments = []
    for deployment in found.deployments:
        options = {
            **(deployment.ray_actor_options or {}),
            **changes.get(deployment.name, {}).pop("ray_actor_options", {}),
        }
        options["runtime_env"] = {**environment, **options.get("runtime_env", {})}
        deployments.append(deployment.options(**changes.get(deployment.name, {}), ray_actor_options=options))
    return replace(found, deployments=deployments)


def deployed(name: str) -> list[Deployment]:
    """The deployments of a running application, just as Serve has them: to send one of them again changes nothing. None where
    there is no such application, not all of it runs, or private APIs are off."""
    application = serve.status().applications.get(name)
    if application is None or application.status != ApplicationStatus.RUNNING or not uses_private_apis():
        return []
    return submitted_deployments(name)


def submitted_deployments(name: str) -> list[Deployment]:
    """Return the deployments that Ray Serve last received for an application, whatever their status.

    Without private APIs, they have only their names, `user_config` and actor options, and cannot be sent again.
    """
    if not uses_private_apis():
        return [_described(entry["deployment_config"]) for entry in deployment_details(name).values()]

    infos = ray.get(serve_controller().list_deployments_internal.remote())
    return [running_deployment(key.name, info) for key, (info, _) in infos.items() if key.app_name == name]


def _described(config: Mapping[str, Any]) -> Deployment:
    options = {key: config[key] for key in ("name", "user_config", "ray_actor_options") if config.get(key)}
    return serve.deployment(**options)(object)


def mounted(
    application: Application, name: str, route_prefix: str | None, runtime_env: dict[str, Any] | None = None
) -> BuiltApplication | RunTarget:
    """Return an application under a name, ready for `send`. Only a built one can be updated in steps."""
    if not uses_private_apis():
        return RunTarget(application, name=name, route_prefix=route_prefix)
    return private_api.build_app(application, name=name, route_prefix=route_prefix, default_runtime_env=runtime_env)


def submit(application: BuiltApplication | RunTarget) -> None:
    """Start deploying an application, without changing the config file that Ray Serve keeps."""
    deploy = (
        serve.run_many if isinstance(application, RunTarget) else private_api.get_serve_client().deploy_applications
    )
    with quiet():
        deploy([application], wait_for_ingress_deployment_creation=False, wait_for_applications_running=False)


def send(application: BuiltApplication | RunTarget) -> None:
    """Have Serve bring an application to this state, and return before it has."""
    submit(application)
    with quiet():
        _write_file(without=application.name)


def send_file(config: Mapping[str, Any]) -> None:
    """Put the application of a `serve.yaml` into the file that Serve keeps, beside those of others."""
    with quiet():
        (entry,) = ServeDeploySchema.model_validate(config).applications
        _write_file(without=entry.name, entry=entry)


def recover_from_failed_start(error: Exception) -> None:
    """Wait for the proxy of a Ray Serve that this process has just tried to start.

    Serve itself retries forever, and only logs the cause.

    Args:
        error: The error of that attempt. If the proxy was merely slow, Serve may still bring one up.

    Raises:
        Unavailable: If the proxy cannot start. Serve, which has no applications yet, is then shut down, so that the
            next attempt does not mistake it for a working one.
    """
    deadline_s = time.monotonic() + PROXY_START_S
    cause = _cause_of_failure(error)
    while not cause and time.monotonic() < deadline_s:
        try:
            if _are_proxies_ready():
                return
        except (GetTimeoutError, RayActorError, RayTaskError) as later:
            cause = _cause_of_failure(later)
        time.sleep(PROXY_POLL_S)

    if not serve.status().applications:
        serve.shutdown()
    raise Unavailable(f"Ray Serve's proxy cannot start: {cause or error}{_proxy_remedy(cause)}")


def _are_proxies_ready() -> bool:
    """Return whether the proxies run. Only through private APIs does a failed one raise its error."""
    if not uses_private_apis():
        return set(serve.status().proxies.values()) == {"HEALTHY"}

    proxies = ray.get(serve_controller().get_proxies.remote())
    return bool(ray.get([proxy.ready.remote() for proxy in proxies.values()], timeout=PROXY_START_S / 4))


def _cause_of_failure(error: Exception) -> str:
    """Return the exception that the proxy raised; empty if it was only late or was replaced."""
    has_raised = isinstance(error, RayTaskError) or (isinstance(error, ActorDiedError) and error.actor_init_failed)
    return str(error).strip().splitlines()[-1] if has_raised else ""


def _proxy_remedy(cause: str) -> str:
    if "/tmp/haproxy-serve" not in cause:
        return ""
    return (
        ". Another user of this machine owns that folder: remove it, or restart Ray with RAY_SERVE_ENABLE_HA_PROXY=0, "
        f"or let `{Command('up', '--local')}` start Ray"
    )
