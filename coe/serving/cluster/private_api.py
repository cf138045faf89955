"""Every use of Ray's and uvicorn's private APIs from outside Ray Serve's controller.

A new release of either package may change these without notice, so `tests/utils/test_private_api.py` checks each use.
On an untested Ray, callers take a public alternative (see `coe.serving.cluster.capabilities.uses_private_apis`). The
few uses that have none are still attempted, and raise `Unavailable` if a name is gone.
`coe.serving.http.protocol_probe` tests uvicorn.

`coe.serving.cluster.private_controller` has the operations that run inside Ray Serve's controller.

Write `private_api.NAME` where a name is used. It is imported only then, so a missing one stops nothing else.
"""

from __future__ import annotations

import copy
import gc
import inspect
import sys
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from functools import wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any

from coe.errors import Unavailable
from coe.serving.cluster.capabilities import forbids_private_apis, private_api_remedy, uses_private_apis

if TYPE_CHECKING:
    from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol as HttpToolsProtocol

type BuiltApplication = Any
"""The result of `build_app`."""

PRIVATE_NAMES = {
    # Connecting to a cluster and starting one
    "AuthenticationTokenLoader": "ray._raylet:AuthenticationTokenLoader",
    "Config": "ray._raylet:Config",
    "GcsClient": "ray._raylet:GcsClient",
    "GcsNodeInfo": "ray.core.generated.gcs_pb2:GcsNodeInfo",
    "Node": "ray._private.node:Node",
    "ensure_token_if_auth_enabled": (
        "ray._private.authentication.authentication_token_setup:ensure_token_if_auth_enabled"
    ),
    "find_node_ids": "ray._private.services:find_node_ids",
    "init_grpc_channel": "ray._private.grpc_utils:init_grpc_channel",
    "uploads_under_uv": "ray._private.ray_constants:RAY_ENABLE_UV_RUN_RUNTIME_ENV",
    "ray_command_line": "ray.scripts.scripts:cli",
    # Cluster state and uploads
    "GetClusterStatusReply": "ray.core.generated.autoscaler_pb2:GetClusterStatusReply",
    "DRAIN_NODE_REASON_PREEMPTION": "ray.core.generated.autoscaler_pb2:DRAIN_NODE_REASON_PREEMPTION",
    "available_resources_per_node": "ray._private.state:available_resources_per_node",
    "get_uri_for_directory": "ray._private.runtime_env.packaging:get_uri_for_directory",
    "internal_kv_get_gcs_client": "ray.experimental.internal_kv:internal_kv_get_gcs_client",
    "upload_package_if_needed": "ray._private.runtime_env.packaging:upload_package_if_needed",
    # Deploying one application without changing the others
    "DeploymentVersion": "ray.serve._private.version:DeploymentVersion",
    "build_app": "ray.serve._private.build_app:build_app",
    "call_app_builder": "ray.serve._private.api:call_user_app_builder_with_args_if_necessary",
    "get_serve_client": "ray.serve.context:_get_global_client",
    "set_serve_client": "ray.serve.context:_set_global_client",
    "DeploymentConfig": "ray.serve._private.config:DeploymentConfig",
    "deploy_args_to_deployment_info": "ray.serve._private.deploy_utils:deploy_args_to_deployment_info",
    "get_deploy_args": "ray.serve._private.deploy_utils:get_deploy_args",
    "override_deployment_info": "ray.serve._private.application_state:override_deployment_info",
    # Finding and calling single replicas
    "DeploymentID": "ray.serve._private.common:DeploymentID",
    "LongPollClient": "ray.serve._private.long_poll:LongPollClient",
    "LongPollNamespace": "ray.serve._private.long_poll:LongPollNamespace",
    "ReplicaID": "ray.serve._private.common:ReplicaID",
    "RequestMetadata": "ray.serve._private.common:RequestMetadata",
    "SERVE_NAMESPACE": "ray.serve._private.constants:SERVE_NAMESPACE",
    # Ray Serve's settings
    "RAY_SERVE_USE_GRPC_BY_DEFAULT": "ray.serve._private.constants:RAY_SERVE_USE_GRPC_BY_DEFAULT",
    # Replacing uvicorn's HTTP protocol
    "HTTP_PROTOCOLS": "uvicorn.config:HTTP_PROTOCOLS",
    "HttpToolsProtocol": "uvicorn.protocols.http.httptools_impl:HttpToolsProtocol",
    "ProxyHeadersMiddleware": "uvicorn.middleware.proxy_headers:ProxyHeadersMiddleware",
}
"""The names that can be imported from this module, each with its source as ``module:attribute``."""

PRIVATE_MEMBERS = {
    "ray.serve._private.client:ServeControllerClient": (
        "deploy_applications",
        "deploy_apps",
        "get_serve_details",
        "get_serve_status",
        "http_config",
    ),
    "ray.serve._private.controller:ServeController": (
        "_all_running_replicas",
        "get_app_configs",
        "get_proxies",
        "list_deployments_internal",
        "listen_for_change",
    ),
    "ray._raylet:InnerGcsClient": (
        "drain_node",
        "get_all_node_info",
        "get_cluster_status",
        "internal_kv_del",
        "internal_kv_keys",
        "internal_kv_multi_get",
        "internal_kv_put",
    ),
}
"""The methods and properties that other modules use on the private objects that they get from this one."""

PROTOCOL_HOOKS = ("on_headers_complete", "on_message_begin", "on_message_complete", "shutdown")
"""The methods of uvicorn's `HttpToolsProtocol` that subclasses override, besides those of `asyncio.Protocol`."""

PROTOCOL_MEMBERS = (
    "_unset_keepalive_if_required",
    "app",
    "cycle",
    "deadline",
    "flow",
    "headers",
    "loop",
    "scope",
    "server_state",
    "timeout_keep_alive",
    "timeout_keep_alive_task",
    "transport",
    "url",
)
"""The other attributes and methods of `HttpToolsProtocol` that subclasses use."""

RAY_SETTINGS = (
    "RAY_CLOUD_INSTANCE_ID",
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER",
    "RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES",
    "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S",
    "RAY_SERVE_DIRECT_INGRESS_MAX_GRPC_PORT",
    "RAY_SERVE_DIRECT_INGRESS_MAX_HTTP_PORT",
    "RAY_SERVE_DIRECT_INGRESS_MIN_DRAINING_PERIOD_S",
    "RAY_SERVE_DIRECT_INGRESS_MIN_GRPC_PORT",
    "RAY_SERVE_DIRECT_INGRESS_MIN_HTTP_PORT",
    "RAY_SERVE_ENABLE_DIRECT_INGRESS",
    "RAY_SERVE_ENABLE_HA_PROXY",
    "RAY_SERVE_FALLBACK_PROXY_GRPC_PORT",
    "RAY_SERVE_FALLBACK_PROXY_HTTP_PORT",
    "RAY_SERVE_HAPROXY_CONFIG_FILE_LOC",
    "RAY_SERVE_HAPROXY_EXPORTER_SOCKET_PATH",
    "RAY_SERVE_HAPROXY_MAXCONN",
    "RAY_SERVE_HAPROXY_METRICS_PORT",
    "RAY_SERVE_HAPROXY_METRICS_SOCKET_PATH",
    "RAY_SERVE_HAPROXY_RETRY_ON",
    "RAY_SERVE_HAPROXY_SERVER_STATE_BASE",
    "RAY_SERVE_HAPROXY_SERVER_STATE_FILE",
    "RAY_SERVE_HAPROXY_SOCKET_PATH",
    "RAY_SERVE_HAPROXY_STATS_PORT",
    "RAY_SERVE_HAPROXY_TIMEOUT_CLIENT_S",
    "RAY_SERVE_LLM_ENABLE_DIRECT_STREAMING",
    "RAY_SERVE_PROXY_READY_CHECK_TIMEOUT_S",
    "RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH",
    "RAY_SERVE_THROUGHPUT_OPTIMIZED",
    "RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY",
    "RAY_enable_worker_prestart",
    "RAY_external_storage_namespace",
    "RAY_gcs_rpc_server_reconnect_timeout_s",
    "RAY_preload_python_modules",
    "RAY_prestart_worker_first_driver",
    "RAY_worker_maximum_startup_concurrency",
)
"""The environment variables outside Ray's stable API that `coe` sets or reads. Ray ignores one that it has renamed."""

OPTIONAL_COMMANDS = ("ray.serve.scripts", "ray.dashboard.modules.job.cli", "ray.util.state.state_cli")
"""The modules of `serve`, `ray job` and `ray list`. Ray's command line runs without them, and imports much faster."""

GCS_PROBE = "/ray.rpc.NodeInfoGcsService/GetClusterId"
"""The first gRPC method that a client calls on a cluster. It takes an empty message."""


def __getattr__(name: str) -> Any:
    if name not in PRIVATE_NAMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    module, _, attribute = PRIVATE_NAMES[name].partition(":")
    if not forbids_private_apis():
        with suppress(ImportError, AttributeError):
            return getattr(import_module(module), attribute)

    remedy = private_api_remedy()
    raise Unavailable(f"this needs the private API {module}.{attribute}, which is not available; {remedy}")


def _precaution(function: Callable[..., None]) -> Callable[..., None]:
    """Mark a step that has no public alternative, but that most programs can do without on an untested Ray."""

    @wraps(function)
    def attempt(*args: Any) -> None:
        if uses_private_apis():
            function(*args)
        elif not forbids_private_apis():
            with suppress(Unavailable, AttributeError, TypeError):
                function(*args)

    return attempt


def skip_node_step(method: str) -> AbstractContextManager[object]:
    """Return a context in which starting a Ray node skips a method of `Node`. It fails if Ray has renamed it."""
    from unittest import mock

    return mock.patch.object(__getattr__("Node"), method)


def rejects_connection(address: str, timeout_s: float) -> bool:
    """Return whether a Ray cluster rejects this process's token settings; False if it does not answer.

    Unlike `GcsClient`, this does not log the rejection to standard error.
    """
    grpc = import_module("grpc")

    with __getattr__("init_grpc_channel")(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        try:
            channel.unary_unary(GCS_PROBE)(b"", timeout=timeout_s)
        except grpc.RpcError as error:
            return bool(error.code() == grpc.StatusCode.UNAUTHENTICATED)

    return False


def serve_controller() -> Any:
    """Return the actor handle of Ray Serve's controller on the connected cluster."""
    return __getattr__("get_serve_client")()._controller


@_precaution
def forget_serve_client() -> None:
    """Drop the cached client of Ray Serve's controller. Call it after connecting to a cluster.

    Ray Serve keeps the client while the driver's job ID is the same, but job IDs start from 1 on every cluster.
    """
    if "ray.serve" in sys.modules:
        __getattr__("set_serve_client")(None)


@_precaution
def disable_uv_upload() -> None:
    """Keep `ray.init` from uploading the current folder under `uv run`. Ray has read its variable on import."""
    __getattr__("uploads_under_uv")
    module, _, name = PRIVATE_NAMES["uploads_under_uv"].partition(":")
    setattr(import_module(module), name, False)


@_precaution
def stop_long_polls() -> None:
    """Stop this process's background polls of Ray Serve's controller. Call it before `ray.shutdown`.

    A poll that starts after the shutdown makes Ray initialize itself again, which starts a new cluster.
    """
    if "ray.serve" not in sys.modules:
        return

    client_class = __getattr__("LongPollClient")
    for referrer in gc.get_referrers(client_class):  # Ray Serve keeps no list of its clients
        if type(referrer) is client_class:
            referrer.stop()


def deployment_version(deployment: Any) -> Any:
    """Return the `DeploymentVersion` by which Ray Serve decides whether to restart a deployment's replicas."""
    version_class = __getattr__("DeploymentVersion")
    return version_class(deployment._version, deployment._deployment_config, deployment.ray_actor_options)


def with_version(deployment: Any, version: str) -> Any:
    """Return a copy of a deployment with a code version. Ray Serve restarts the replicas when that version changes."""
    return deployment.options(version=version, _internal=True) if uses_private_apis() else deployment


def max_replicas_per_node(deployment: Any) -> int | None:
    """Return the limit on the replicas of a deployment that share a node, or None."""
    limit: int | None = deployment._replica_config.max_replicas_per_node
    return limit


def autoscaling_config(deployment: Any) -> Any:
    """Return a deployment's `AutoscalingConfig`, or None if its number of replicas is fixed."""
    return deployment._deployment_config.autoscaling_config


def with_fixed_replicas(deployment: Any, count: int) -> Any:
    """Return a copy of a deployment with a fixed number of replicas.

    Unlike `Deployment.options`, this accepts 0, and does not unpickle the code, which may be that of another release.
    """
    resized = copy.copy(deployment)
    changes = {"num_replicas": count, "autoscaling_config": None}
    resized._deployment_config = deployment._deployment_config.model_copy(update=changes)
    return resized


def running_deployment(name: str, info: Any) -> Any:
    """Rebuild a `Deployment` from the `DeploymentInfo` that the controller keeps for it."""
    deployment_class = import_module("ray.serve.deployment").Deployment
    return deployment_class(name, info.deployment_config, info.replica_config, version=info.version, _internal=True)


def running_replica_ids(application: str) -> dict[str, list[str]]:
    """Return the IDs of an application's running replicas by deployment, even while Ray Serve rebuilds it."""
    running = import_module("ray").get(serve_controller()._all_running_replicas.remote())
    return {
        key.name: [replica.replica_id.unique_id for replica in replicas]
        for key, replicas in running.items()
        if key.app_name == application
    }


def replica_counts(application: str) -> dict[str, int]:
    """Return the number of an application's running replicas by deployment."""
    return {name: len(replicas) for name, replicas in running_replica_ids(application).items()}


def keep_versions(application: Any) -> None:
    """Make the deployments of an `Application` keep their versions when Ray Serve builds it from a config file.

    Ray Serve otherwise assigns one hash of the config to all of them, so that any change restarts every replica.
    """
    if not uses_private_apis():
        return

    class FixedVersionConfig(__getattr__("DeploymentConfig")):  # type: ignore[misc]
        def __setattr__(self, name: str, value: Any) -> None:
            if name != "version":
                super().__setattr__(name, value)

    deployment = application._bound_deployment
    deployment._deployment_config.version = deployment._version
    object.__setattr__(deployment._deployment_config, "__class__", FixedVersionConfig)

    for argument in deployment.init_args:
        for child in argument.values() if isinstance(argument, dict) else [argument]:
            if isinstance(child, type(application)):
                keep_versions(child)


def deployment_infos(application: str, deployments: Iterable[Any]) -> dict[str, Any]:
    """Return the `DeploymentInfo` that the controller would keep for each built deployment, by name."""
    infos = {}
    for deployment in deployments:
        arguments = __getattr__("get_deploy_args")(
            deployment.name,
            deployment._replica_config,
            deployment_config=deployment._deployment_config,
            version=deployment._version,
        )
        infos[deployment.name] = __getattr__("deploy_args_to_deployment_info")(**arguments, app_name=application)
    return infos


def with_config_overrides(deployments: list[Any], entry: Any) -> list[Any]:
    """Return built deployments as Ray Serve would run them under a config file's `ServeApplicationSchema`."""
    overridden = __getattr__("override_deployment_info")(deployment_infos(entry.name, deployments), entry)
    return [running_deployment(name, info) for name, info in overridden.items()]


def application_being_built() -> str | None:
    """Return the name of the config file's application that this call is building for Ray Serve, if any."""
    if not uses_private_apis():
        return None

    builder = ("ray.serve._private.application_state", "build_serve_application")

    frame = inspect.currentframe()
    while frame is not None and (frame.f_globals.get("__name__"), frame.f_code.co_name) != builder:
        frame = frame.f_back
    return None if frame is None else str(frame.f_locals["name"])


def call_around_serve_run(prepare: Callable[[Any], None], confirm: Callable[[Any], None]) -> None:
    """Make `serve.run` in this process pass each `BuiltApplication` to `prepare`, and to `confirm` once it runs.

    It replaces the functions of an earlier call. Deployments for which the caller does not wait are left alone.
    """
    client_class = import_module("ray.serve._private.client").ServeControllerClient
    deploy = getattr(client_class.deploy_applications, "without_coe", client_class.deploy_applications)

    @wraps(deploy)
    def prepare_and_deploy(client: Any, built_apps: Any, **options: Any) -> Any:
        awaited = built_apps if options.get("wait_for_applications_running", True) else ()
        for application in awaited:
            prepare(application)

        handles = deploy(client, built_apps, **options)
        for application in awaited:
            confirm(application)
        return handles

    prepare_and_deploy.without_coe = deploy  # type: ignore[attr-defined]
    client_class.deploy_applications = prepare_and_deploy


def unchecked_handle(deployment: str, application: str) -> Any:
    """Return a `DeploymentHandle` without the blocking check that the deployment exists."""
    options = {"_check_exists": False} if uses_private_apis() else {}
    return import_module("ray.serve").get_deployment_handle(deployment, application, **options)


def with_configured_transport(handle: Any, **options: Any) -> Any:
    """Return a `DeploymentHandle` with these options that uses gRPC if this process's Ray Serve settings say so."""
    if not uses_private_apis():
        return handle
    return handle.options(_by_reference=not __getattr__("RAY_SERVE_USE_GRPC_BY_DEFAULT"), **options)


@_precaution
def route_in_separate_loop(handle: Any) -> None:
    """Make a `DeploymentHandle` usable from synchronous code, whatever Ray Serve's settings are."""
    # Ray Serve caches handles for as long as the process is connected, and each can be initialized only once.
    if not handle.is_initialized:
        handle._init(_run_router_in_separate_loop=True)


def set_default_http_protocol(protocol: type) -> None:
    """Make uvicorn use `protocol` in servers that do not name one, such as those that Ray Serve starts."""
    __getattr__("HTTP_PROTOCOLS")["auto"] = f"{protocol.__module__}:{protocol.__name__}"
