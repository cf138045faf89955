"""The steps of `up` that cascades and routes share: a cluster on this machine, and the change in Ray Serve."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import yaml

from coe.deploy.flow import deploy_and_wait
from coe.deploy.http_proxy import proxy_of, running_proxy
from coe.deploy.services.shutdown import stop_local_cluster
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.project.file import FILE
from coe.project.folder import Notify, ProjectFolder, log
from coe.project.running import RunningService, Where, running
from coe.project.store_entries import STATE
from coe.serving.cluster import local_cluster, service
from coe.serving.cluster.applications import RELEASE_ENV, start_serve
from coe.types import Fleet
from coe.utils.release import release_id

CONFIG = "serve.yaml"


@contextmanager
def cluster_here(project: ProjectFolder, fleet: Fleet, notify: Notify) -> Iterator[str]:
    """The address of the project's own cluster, which is started unless it is running already.

    For another port it is started anew, since Ray Serve keeps its first one, and for another release of `coe`, whose code its
    nodes may have, and whose Ray. Where the deployment on it fails, it ends again if it was
    started for that; a service that ran before goes on.
    """
    state, before = local_cluster.current(project.cache.folder), running(project)
    has_port = before is None or _has_port(before, project.file.service.port)
    is_ours = before is None or _release(project) == release_id()
    if state is not None and has_port and is_ours and not _lacks(state, fleet):
        yield state.address
        return
    if state is not None and not is_ours:
        notify(f"the service runs a different release of coe: restarting it with {release_id()}")
    state = _started(project, fleet, notify)
    try:
        yield state.address
    except BaseException:
        notify("deployment failed: stopping the Ray nodes that were started for it")
        notify(local_cluster.down_keeping_logs(project.cache.folder))
        project.cache.path(STATE).unlink(missing_ok=True)
        raise


def refuse_taken_ports(project: ProjectFolder) -> None:
    """Raise `InvalidInput` where another program has a port of the service. Ray Serve would find out after a minute.

    The running service of this project keeps its own ports.
    """
    settings, state = project.file.service, running(project)
    has_service = state is not None and state.owns_cluster
    ports = {} if has_service or settings.grpc_port is None else {"grpc_port": settings.grpc_port}
    if state is None or not has_service or not _has_port(state, settings.port):
        ports["port"] = settings.port
    problems = []
    for key, port in ports.items():
        if why := local_cluster.port_problem(settings.host, port):
            others = (other for other in range(port + 1, 65536) if not local_cluster.port_problem(settings.host, other))
            remedy = f"set `service: {{{key}: {next(others, local_cluster.free_port())}}}` in {FILE}"
            problems.append(Problem(f"{FILE}: service.{key}", f"port {port} {why}", remedy=remedy))
    if problems:
        raise InvalidInput(problems)


def _has_port(state: RunningService, port: int) -> bool:
    """True where a service listens on this port."""
    return urlsplit(state.url).port == port


def service_of(config: Mapping[str, Any], address: str, where: Where, *, owns_cluster: bool) -> RunningService:
    """The service that the connected cluster is about to run, with the address for its clients. config: its `serve.yaml`."""
    application = config["applications"][0]
    proxy = running_proxy() or proxy_of(config)
    return RunningService(
        url=proxy.url(application["route_prefix"]),
        address=address,
        where=where,
        owns_cluster=owns_cluster,
        application=application["name"],
        head="" if proxy.is_exposed else service.head(),
    )


def change_to(
    project: ProjectFolder,
    config: Mapping[str, Any],
    state: RunningService,
    notify: Notify,
    is_working: Callable[[], bool] = lambda: False,
) -> RunningService:
    """Bring a `serve.yaml` into service on the connected cluster, and return when it answers there; with how long models took.

    is_working: see `wait_until_ready`.
    """
    previous = running(project)
    files.write(project.cache.path(STATE), state)

    start_serve(config)
    loading_s = deploy_and_wait(
        config,
        state.url,
        notify,
        command=str(Command("up")),
        loading_s=None if previous is None else previous.loading_s,
        is_working=is_working,
    )

    state = state.model_copy(update={"loading_s": loading_s})
    files.write(project.cache.path(STATE), state)
    return state


def _started(project: ProjectFolder, fleet: Fleet, notify: Notify) -> local_cluster.ClusterState:
    project.cache.make_folder()
    stop_local_cluster(project)  # one that was started for other machines

    if (state := running(project)) is not None:
        stop = Command("down", "--name", state.application, "--address", state.address)
        log.warning("the service on %s keeps running, and `coe down` will not stop it. Use: %s", state.address, stop)

    count = sum(n.count for n in fleet.nodes)
    notify(f"starting {count} Ray node{'s' if count > 1 else ''} on this machine")
    return local_cluster.up(fleet, project.cache.folder)


def environment(**variables: str) -> dict[str, Any]:
    """The `runtime_env` of all replicas, which names the release that deployed them."""
    return {"env_vars": {RELEASE_ENV: release_id(), **variables}}


def _release(project: ProjectFolder) -> str:
    """The release of `coe` that has deployed the service; empty if that is unknown."""
    try:
        application = yaml.safe_load(project.cache.path(CONFIG).read_text(encoding="utf-8"))["applications"][0]
        return str(application["runtime_env"]["env_vars"][RELEASE_ENV])
    except OSError, yaml.YAMLError, KeyError, TypeError, ValueError:
        return ""


def _lacks(state: local_cluster.ClusterState, fleet: Fleet) -> bool:
    """True where a running cluster has fewer nodes of some type than the fleet."""
    there = Counter(node.node_type for node in state.nodes)
    return any(there[node.offer.node_type] < node.count for node in fleet.nodes)


def no_cluster(nodes: Mapping[str, int]) -> str:
    """The message where no cluster is named. nodes: node type -> the machines of the plan."""
    wanted = ", ".join(f"{count} x {node_type}" for node_type, count in nodes.items())
    return f"no Ray cluster is specified (RAY_ADDRESS). The plan needs {wanted}: {_ways_to_get_nodes()}"


def missing_nodes_remedy() -> str:
    """Return the remedy for a cluster that lacks planned nodes."""
    return f"coe does not launch cloud instances: {_ways_to_get_nodes()}"


def _ways_to_get_nodes() -> str:
    return (
        f"generate cluster files with `{Command('plan', '--write', 'cluster')}`, "
        f"or, if this machine can run every model, use `{Command('up', '--local')}`"
    )
