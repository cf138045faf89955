"""One check for each use of Ray's and uvicorn's private APIs, so that a new release names what it breaks.

`tests/unit/test_private_api_boundary.py` checks that `coe/serving/cluster/private_api.py` lists every use.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import mmap
import pkgutil
import re
import subprocess
import sys
from functools import cache
from pathlib import Path
from unittest import mock

import pytest
import ray
import uvicorn
from packaging.version import Version
from ray import serve
from ray.serve.schema import ReplicaState, ServeApplicationSchema
from uvicorn.server import ServerState

from coe.io.web.web_server import TRUSTED_ENV
from coe.serving.cluster import private_api as api
from coe.serving.cluster import private_controller
from coe.serving.cluster.nodes import HEAD
from coe.serving.http.serve_bypass import BufferedProtocol

RAY_FOLDER = Path(ray.__file__).parent
CLIENT = "ray.serve._private.client:ServeControllerClient"


def accepts(*positional, **keywords):
    """Return a check that a callable can be called with these arguments."""
    return lambda function: inspect.signature(function).bind(*positional, **keywords)


def has(*names):
    """Return a check that an object or dataclass has these attributes."""

    def check(owner):
        fields = {field.name for field in dataclasses.fields(owner)} if dataclasses.is_dataclass(owner) else set()
        assert set(names) <= fields | set(dir(owner))

    return check


def is_a(kind):
    def check(value):
        assert isinstance(value, kind)

    return check


def check_token_loader(loader):
    has("reset_cache")(loader.instance())


def check_node_states(node_info):
    node = node_info(state=node_info.GcsNodeState.DEAD, node_manager_address="10.0.0.1")
    assert node.state != node_info.GcsNodeState.ALIVE
    has("instance_id", "start_time_ms", "end_time_ms", "labels", "resources_total")(node)


def check_cluster_status(reply):
    status = reply()
    state = status.autoscaling_state
    has("last_seen_cluster_resource_state_version")(state)
    has("label_key", "label_values")(
        state.infeasible_resource_requests.add().label_selectors.add().label_constraints.add()
    )
    has("ray_node_type_name", "reason", "failed_ts")(state.failed_instance_requests.add())
    for nodes in (state.pending_instance_requests, state.pending_instances, status.cluster_resource_state.node_states):
        has("ray_node_type_name")(nodes.add())


def check_head_steps(node):
    """If Ray started these processes another way, a local cluster would contact the internet again."""
    source = inspect.getsource(node.start_head_processes)
    assert "self.start_api_server(" in source
    assert "self.start_ray_client_server(" in source


def check_command_line(command_line):
    assert "start" in command_line.commands


def check_deployment_id(deployment_id):
    key = deployment_id("model", "shop")
    assert (key.name, key.app_name) == ("model", "shop")


def check_replica_id(replica_id):
    name = replica_id("r1", api.DeploymentID("model", "shop")).to_full_id_str()
    assert name.endswith("shop#model#r1")


def check_deployment_config(config):
    assert {"version", "autoscaling_config"} <= config.model_fields.keys()


def check_default_protocol(protocols):
    assert isinstance(protocols["auto"], str)


NAME_CHECKS = {
    "AuthenticationTokenLoader": check_token_loader,
    "Config": has("initialize"),
    "GcsClient": is_a(type),
    "GcsNodeInfo": check_node_states,
    "Node": check_head_steps,
    "ensure_token_if_auth_enabled": accepts(create_token_if_missing=False),
    "find_node_ids": accepts(),
    "init_grpc_channel": accepts("address", options=[]),
    "uploads_under_uv": is_a(bool),
    "ray_command_line": check_command_line,
    "GetClusterStatusReply": check_cluster_status,
    "DRAIN_NODE_REASON_PREEMPTION": is_a(int),
    "available_resources_per_node": accepts(),
    "get_uri_for_directory": accepts("folder", include_gitignore=False),
    "internal_kv_get_gcs_client": accepts(),
    "upload_package_if_needed": accepts("uri", "base", "folder", include_gitignore=False),
    "DeploymentVersion": has("requires_actor_restart"),
    "build_app": accepts("application", name="shop", route_prefix="/", logging_config=None),
    "call_app_builder": accepts("builder", {}),
    "get_serve_client": accepts(raise_if_no_controller_running=False),
    "set_serve_client": accepts(None),
    "DeploymentConfig": check_deployment_config,
    "deploy_args_to_deployment_info": accepts("name", b"deployment", b"replica", "job", app_name="shop"),
    "get_deploy_args": accepts("name", "replica config", deployment_config=None, version="1"),
    "override_deployment_info": accepts({}, "entry"),
    "DeploymentID": check_deployment_id,
    "LongPollClient": has("stop"),
    "LongPollNamespace": has("DEPLOYMENT_TARGETS"),
    "ReplicaID": check_replica_id,
    "RequestMetadata": accepts("request", "internal request", call_method="ask", app_name="shop"),
    "SERVE_NAMESPACE": is_a(str),
    "RAY_SERVE_USE_GRPC_BY_DEFAULT": is_a(bool),
    "HTTP_PROTOCOLS": check_default_protocol,
    "HttpToolsProtocol": is_a(type),
    "ProxyHeadersMiddleware": accepts("application", "trusted hosts"),
}

MEMBER_CHECKS = {
    "deploy_applications": accepts(
        "self", [], wait_for_ingress_deployment_creation=False, wait_for_applications_running=False
    ),
    "deploy_apps": accepts("self", "config"),
    "get_serve_details": accepts("self"),
    "get_serve_status": accepts("self", "name"),
    "http_config": is_a(property),
    "_all_running_replicas": accepts("self"),
    "get_app_configs": accepts("self"),
    "get_proxies": accepts("self"),
    "list_deployments_internal": accepts("self"),
    "listen_for_change": accepts("self", {}),
    "drain_node": accepts("self", "node", 2, "reason", 0, timeout=1.0),
    "get_all_node_info": accepts("self", timeout=1.0, state_filter=None),
    "get_cluster_status": accepts("self", timeout_s=1.0),
    "internal_kv_del": accepts("self", b"key", False, b"namespace", 1.0),
    "internal_kv_keys": accepts("self", b"prefix", b"namespace", 1.0),
    "internal_kv_multi_get": accepts("self", [], b"namespace", 1.0),
    "internal_kv_put": accepts("self", b"key", b"value", True, b"namespace", 1.0),
}


@pytest.mark.parametrize("name", api.PRIVATE_NAMES)
def test_a_private_name_has_the_form_that_we_use(name):
    NAME_CHECKS[name](getattr(api, name))


@pytest.mark.parametrize(
    ("owner", "name"), [(owner, name) for owner, names in api.PRIVATE_MEMBERS.items() for name in names]
)
def test_a_member_of_a_private_class_has_the_form_that_we_use(owner, name):
    MEMBER_CHECKS[name](getattr(pkgutil.resolve_name(owner), name))


@pytest.mark.parametrize(
    ("source", "check"),
    [
        ("ray.serve._private.long_poll:UpdatedObject", has("snapshot_id")),
        ("ray.serve._private.application_state:StatusOverview", has("app_status", "deployment_statuses")),
        ("ray.serve._private.replica:ReplicaActor.handle_request", accepts("self", b"metadata", "argument")),
        ("ray.serve._private.proxy:ProxyActorInterface.ready", accepts("self")),
        ("ray.serve._private.build_app:BuiltApplication", has("name", "deployments")),
        ("ray.serve._private.common:TimeStampedValue", has("timestamp", "value")),
    ],
    ids=["long poll update", "application status", "call to one replica", "proxy", "built application", "metric"],
)
def test_an_object_that_serve_returns_has_the_form_that_we_use(source, check):
    check(pkgutil.resolve_name(source))


# --- Ray Serve's deployments ------------------------------------------------------------------------------------------


class Model:
    def __init__(self, *children):
        self.children = children


def versioned(name, version, **options):
    return api.with_version(serve.deployment(Model).options(name=name, **options), version)


def test_serve_controller_is_the_handle_that_the_client_keeps():
    source = inspect.getsource(pkgutil.resolve_name(CLIENT).__init__)
    assert "self._controller" in source


@pytest.mark.slow
def test_a_stopped_long_poll_does_not_call_the_controller():
    program = """
import asyncio
from unittest import mock
from ray import serve
from coe.serving.cluster import private_api as api

loop = asyncio.new_event_loop()
before, after = mock.Mock(), mock.Mock()
stopped = api.LongPollClient(before, {}, loop, "stopped")
api.stop_long_polls()
running = api.LongPollClient(after, {}, loop, "running")
loop.run_until_complete(asyncio.sleep(0))
print(before.listen_for_change.remote.call_count, after.listen_for_change.remote.call_count)
"""
    # In a process of its own, because it would also stop the handles of other tests.
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["0", "1"]


def test_deployment_version_requires_a_restart_only_for_a_new_version():
    running = api.deployment_version(versioned("model", "1"))

    assert not running.requires_actor_restart(api.deployment_version(versioned("model", "1", num_replicas=2)))
    assert running.requires_actor_restart(api.deployment_version(versioned("model", "2")))


def test_autoscaling_config_is_none_for_a_fixed_number_of_replicas():
    assert api.autoscaling_config(versioned("model", "1")) is None
    assert api.autoscaling_config(versioned("model", "1", autoscaling_config={"max_replicas": 3})).max_replicas == 3


def test_max_replicas_per_node_is_the_deployments_option():
    assert api.max_replicas_per_node(versioned("model", "1")) is None
    assert api.max_replicas_per_node(versioned("model", "1", max_replicas_per_node=1)) == 1


def test_a_handle_can_skip_the_existence_check_and_choose_its_transport():
    accepts("model", "shop", _check_exists=False)(serve.get_deployment_handle)
    accepts("self", _by_reference=False)(serve.handle.DeploymentHandle.options)


def test_with_config_overrides_rebuilds_deployments_from_the_controllers_records():
    entry = ServeApplicationSchema(name="shop", import_path="a:b", deployments=[{"name": "model", "num_replicas": 3}])

    with mock.patch.object(ray, "get_runtime_context") as context:
        context().get_job_id.return_value = "01000000"
        (deployment,) = api.with_config_overrides([versioned("model", "1")], entry)

    assert (deployment.name, deployment.num_replicas, deployment._version) == ("model", 3, "1")


def test_keep_versions_survives_the_assignment_of_a_config_hash():
    child = versioned("model", "1").bind()
    application = versioned("router", "2").bind({"model": child})

    api.keep_versions(application)

    for bound, version in ((child, "1"), (application, "2")):
        config = bound._bound_deployment._deployment_config
        config.version = "hash of the config"
        assert config.version == version


def test_a_handle_can_route_in_a_separate_loop():
    options = pkgutil.resolve_name("ray.serve._private.handle_options:InitHandleOptions")

    accepts("self", _run_router_in_separate_loop=True)(serve.handle.DeploymentHandle._init)
    has("_run_router_in_separate_loop")(options)


def test_the_name_of_a_config_files_application_is_found_while_serve_builds_it(monkeypatch):
    state = pkgutil.resolve_name("ray.serve._private.application_state")
    names = []

    def import_application(_path):
        names.append(api.application_being_built())
        raise serve.exceptions.RayServeException("seen enough")

    monkeypatch.setattr(state, "import_attr", import_application)
    monkeypatch.setattr(state, "configure_component_logger", mock.Mock())
    inspect.unwrap(state.build_serve_application._function)("a:b", "1", "shop", {}, None, None, {}, {}, {})

    assert names == ["shop"]
    assert api.application_being_built() is None


def test_serve_run_passes_applications_to_the_latest_function_first(monkeypatch):
    client = pkgutil.resolve_name(CLIENT)
    calls = []
    monkeypatch.setattr(client, "deploy_applications", lambda *_, **__: calls.append("deploy"))

    api.call_around_serve_run(lambda _: calls.append("outdated"), print)
    api.call_around_serve_run(calls.append, lambda name: calls.append(f"{name} runs"))
    client.deploy_applications(None, ["shop"], wait_for_applications_running=True)
    client.deploy_applications(None, ["step"], wait_for_applications_running=False)

    assert calls == ["shop", "deploy", "shop runs", "deploy"]
    assert "client.deploy_applications(" in inspect.getsource(serve.api)


def test_serve_run_has_the_parameters_that_the_builder_reads():
    command = pkgutil.resolve_name("ray.serve.scripts:run")
    used = {
        "config_or_import_path",
        "arguments",
        "name",
        "route_prefix",
        "blocking",
        "reload",
        "app_dir",
        "working_dir",
        "address",
    }

    assert used <= {parameter.name for parameter in command.params}


# --- Ray Serve's controller -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("owner", "uses"),
    [
        ("controller:ServeController", "deployment_state_manager application_state_manager cluster_node_info_cache"),
        ("cluster_node_info_cache:ClusterNodeInfoCache", "get_draining_nodes"),
        ("deployment_scheduler:DeploymentScheduler", "_compacting_node _fail_compaction"),
        ("deployment_scheduler:CompactingNodeInfo", "target_node_id"),
        ("deployment_state:DeploymentStateManager", "_deployment_states _deployment_scheduler get_deployment"),
        ("deployment_state:DeploymentState", "_replicas target_version target_num_replicas stop_replicas"),
        ("deployment_state:DeploymentState", "migrate_replicas_on_draining_nodes get_running_replica_ids"),
        ("deployment_state:DeploymentState", "curr_status_info _target_state"),
        ("deployment_state:DeploymentTargetState", "deleting"),
        ("deployment_state:DeploymentReplica", "actor_details version actor_node_id replica_id"),
        ("version:DeploymentVersion", "requires_actor_restart ray_actor_options max_replicas_per_node"),
        ("application_state:ApplicationStateManager", "_application_states get_external_scaler_enabled"),
        ("application_state:ApplicationStateManager", "save_checkpoint"),
        ("application_state:ApplicationState", "deploy_app"),
        ("common:RunningReplicaInfo", "replica_id"),
    ],
)
def test_the_controller_has_the_parts_that_we_use(owner, uses):
    owner = pkgutil.resolve_name(f"ray.serve._private.{owner}")
    attributes = {*owner.__init__.__code__.co_names, *inspect.get_annotations(owner)}

    assert set(uses.split()) <= attributes | set(dir(owner))


class Deployment:
    """A deployment with one running replica, with Ray Serve's own container and its own step of migration."""

    def __init__(self, monkeypatch):
        module = pkgutil.resolve_name("ray.serve._private.deployment_state")
        key = api.DeploymentID("model", "shop")

        self.state = object.__new__(module.DeploymentState)
        self.state._replicas = module.ReplicaStateContainer()
        self.state._in_transition = True
        self.state._target_state = mock.Mock(target_num_replicas=1, version="1")
        self.state._target_state.info.deployment_config.gang_scheduling_config = None
        self.state._stop_replica = lambda replica, **_: self.state._replicas.add(ReplicaState.STOPPING, replica)
        self.old = self.add("old")

        controller = mock.Mock()
        controller.deployment_state_manager._deployment_states = {key: self.state}
        monkeypatch.setattr(private_controller, "_call", lambda function: function(controller))
        monkeypatch.setattr(private_controller, "time", mock.Mock(monotonic=lambda: self.now_s))
        self.now_s = 0.0

    def add(self, name):
        replica = mock.Mock(replica_id=api.ReplicaID(name, api.DeploymentID("model", "shop")), version="1")
        replica.update_state = lambda state: setattr(replica.actor_details, "state", state)
        self.state._replicas.add(ReplicaState.RUNNING, replica)
        return replica

    def state_after(self, seconds):
        self.now_s += seconds
        self.state.migrate_replicas_on_draining_nodes({}, compacting_node_id=None)
        return self.old.actor_details.state


def test_a_migrating_replica_stops_only_after_its_successor_has_run_for_a_while(monkeypatch):
    deployment = Deployment(monkeypatch)
    private_controller.migrate_replica("shop", "model", "old")

    assert [deployment.state_after(60), deployment.state_after(60)] == [ReplicaState.PENDING_MIGRATION] * 2
    assert deployment.state._get_target_replica_delta() == 1

    deployment.add("new")
    assert deployment.state_after(0.1) == ReplicaState.PENDING_MIGRATION
    assert deployment.state_after(private_controller.HANDOVER_S) == ReplicaState.STOPPING
    assert "migrate_replicas_on_draining_nodes" not in vars(deployment.state)


@pytest.mark.parametrize("cause", ["router", "timeout", "update"])
def test_a_replica_whose_migration_is_canceled_keeps_running(monkeypatch, cause):
    deployment = Deployment(monkeypatch)
    private_controller.migrate_replica("shop", "model", "old")
    deployment.state_after(1)

    if cause == "router":
        private_controller.cancel_migration("shop", "model")
    if cause == "update":
        deployment.state._target_state.version = "2"

    assert deployment.state_after(private_controller.MIGRATION_S if cause == "timeout" else 1) == ReplicaState.RUNNING


def test_an_update_can_stop_the_only_replica(monkeypatch):
    deployment = Deployment(monkeypatch)
    private_controller.stop_replica("shop", "model", "old")

    assert deployment.state_after(1) == ReplicaState.STOPPING


def test_a_deployment_reaches_the_controller_with_zero_replicas_and_the_same_version():
    scaled = api.with_version(serve.deployment(name="model", num_replicas="auto")(lambda: None), "1")
    version = api.deployment_version(api.with_fixed_replicas(scaled, 0))
    received = api.DeploymentConfig.from_proto_bytes(version.deployment_config.to_proto_bytes())

    assert (version.code_version, received.num_replicas, received.autoscaling_config) == ("1", 0, None)
    assert api.autoscaling_config(scaled) is not None


def test_the_only_replica_is_not_restarted(monkeypatch):
    deployment = Deployment(monkeypatch)

    private_controller.restart_replica("shop", "model", "old")
    assert deployment.state_after(1) == ReplicaState.RUNNING

    deployment.add("sibling")
    private_controller.restart_replica("shop", "model", "old")
    assert deployment.state_after(1) == ReplicaState.STOPPING


# --- Ray's names and settings -----------------------------------------------------------------------------------------


def test_the_head_node_has_the_resource_that_we_look_for():
    assert pkgutil.resolve_name("ray._common.constants:HEAD_NODE_RESOURCE_NAME") == HEAD


def test_serve_knows_the_header_that_turns_off_its_disconnect_watch():
    header = pkgutil.resolve_name("ray.serve._private.constants:SERVE_HTTP_REQUEST_DISCONNECT_DISABLED_HEADER")
    assert header == "x-request-disconnect-disabled"


def test_serve_buffers_replica_logs_in_a_memory_handler():
    configure = pkgutil.resolve_name("ray.serve._private.logging_utils:configure_component_logger")
    assert "MemoryHandler(" in inspect.getsource(configure)


def test_the_control_service_has_the_method_that_we_probe():
    stub = pkgutil.resolve_name("ray.core.generated.gcs_service_pb2_grpc:NodeInfoGcsServiceStub")
    channel = mock.Mock()

    stub(channel)

    assert api.GCS_PROBE in [call.args[0] for call in channel.unary_unary.call_args_list]


@cache
def python_settings():
    """Return the `RAY_` names in the modules where Ray defines its settings."""
    paths = [
        *RAY_FOLDER.glob("_private/*constants.py"),
        *RAY_FOLDER.glob("serve/_private/*constants*.py"),
        RAY_FOLDER / "_private/accelerators/nvidia_gpu.py",
        RAY_FOLDER / "autoscaler/v2/instance_manager/ray_installer.py",
        *RAY_FOLDER.glob("llm/_internal/serve/**/constants.py"),
    ]
    return {name for path in paths for name in re.findall(r"[\"'](RAY_\w+)[\"']", path.read_text(encoding="utf-8"))}


SETTINGS_SINCE = {"RAY_SERVE_HAPROXY_EXPORTER_SOCKET_PATH": Version("2.61")}


@pytest.mark.parametrize("name", api.RAY_SETTINGS)
def test_ray_reads_an_environment_variable_that_we_set(name):
    if name.isupper():
        should_exist = Version(ray.__version__) >= SETTINGS_SINCE.get(name, Version("0"))
        assert (name in python_settings()) == should_exist
        return

    # The others are compiled into Ray's C++ configuration.
    with open(ray._raylet.__file__, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as library:
        assert library.find(name.removeprefix("RAY_").encode() + b"\0") >= 0


@pytest.mark.slow
def test_rays_command_line_runs_without_its_optional_commands():
    script = pkgutil.resolve_name("coe.serving.cluster.ray_start").__file__

    result = subprocess.run([sys.executable, "-P", script, "--help"], capture_output=True, text=True, check=True)

    commands = re.findall(r"^  (\w+) ", result.stdout, flags=re.MULTILINE)
    assert "start" in commands
    assert not {"serve", "job", "list"} & set(commands), "the modules that we block no longer provide these"


# --- uvicorn's protocol -----------------------------------------------------------------------------------------------


async def application(_scope, _receive, send):
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b""})


def after_one_request(protocol_class):
    """Return a protocol that has answered one request, and was then told to shut down."""

    async def run():
        config = uvicorn.Config(application, log_config=None, lifespan="off", ws="none")
        state = ServerState()
        transport = mock.Mock(**{"get_extra_info.return_value": None, "is_closing.return_value": False})

        protocol = protocol_class(config=config, server_state=state, app_state={})
        protocol.connection_made(transport)
        protocol.data_received(b"POST /predict HTTP/1.1\r\nhost: shop\r\ncontent-length: 2\r\n\r\n{}")
        await asyncio.gather(*state.tasks)

        server = uvicorn.Server(config)
        server.servers = []
        server.server_state = state
        server.force_exit = True
        state.connections = mock.MagicMock(**{"__iter__.return_value": [protocol], "__bool__.return_value": False})
        await server.shutdown()
        return protocol

    return asyncio.run(run())


@pytest.mark.parametrize("name", api.PROTOCOL_HOOKS)
def test_uvicorn_calls_a_hook_that_we_override(name):
    calls = []

    def hook(self):
        calls.append(name)
        getattr(api.HttpToolsProtocol, name)(self)

    after_one_request(type("Recording", (api.HttpToolsProtocol,), {name: hook}))

    assert calls == [name]


PROTOCOL_CHECKS = {
    "_unset_keepalive_if_required": accepts(),
    "app": accepts("scope", "receive", "send"),
    "cycle": has("response_complete"),
    "deadline": is_a(float),
    "flow": has("pause_reading", "resume_reading", "write_paused"),
    "headers": is_a(list),
    "loop": is_a(asyncio.AbstractEventLoop),
    "scope": lambda scope: is_a(dict)(scope["state"]),
    "server_state": has("default_headers"),
    "timeout_keep_alive": is_a(int | float),
    "timeout_keep_alive_task": is_a(asyncio.TimerHandle),
    "transport": has("write", "close"),
    "url": is_a(bytes),
}


@pytest.fixture(scope="module")
def protocol():
    return after_one_request(api.HttpToolsProtocol)


@pytest.mark.parametrize("name", api.PROTOCOL_MEMBERS)
def test_a_member_of_uvicorns_protocol_has_the_form_that_we_use(name, protocol):
    PROTOCOL_CHECKS[name](getattr(protocol, name))


def test_set_default_http_protocol_changes_servers_that_name_none(monkeypatch):
    monkeypatch.setitem(api.HTTP_PROTOCOLS, "auto", api.HTTP_PROTOCOLS["auto"])
    monkeypatch.setenv(TRUSTED_ENV, "")

    api.set_default_http_protocol(BufferedProtocol)
    config = uvicorn.Config(application, log_config=None, ws="none")
    config.load()

    assert config.http_protocol_class is BufferedProtocol
    assert config.forwarded_allow_ips == ""


def test_serve_leaves_the_choice_of_protocol_to_uvicorn():
    source = inspect.getsource(pkgutil.resolve_name("ray.serve._private.http_util:start_asgi_http_server"))

    assert "uvicorn.Config(" in source
    assert not re.search(r"\bhttp=", source)
