"""`coe up` on a cluster where Ray Serve is already running, possibly with other options than the project's."""

from __future__ import annotations

from typing import Any

from coe.deploy.http_proxy import HttpProxy, proxy_of, running_proxy
from coe.errors import Command, Unavailable
from coe.project.file import FILE, ServiceSettings
from coe.project.folder import Notify, ProjectFolder
from coe.serving.cluster import applications
from coe.serving.cluster.node_groups import LOOPBACKS


def join_serve(
    project: ProjectFolder,
    config: dict[str, Any],
    address: str,
    *,
    replace: bool,
    notify: Notify,
    needs_http: bool = False,
) -> None:
    """Prepare the connected cluster's Ray Serve for a config.

    If its options differ and no other application uses it, it is shut down so that the deployment starts it again.
    Otherwise the project adopts its options.

    Args:
        project: The project.
        config: The project's Serve config.
        address: The cluster's address, for messages.
        replace: Whether to stop other applications if the project cannot run with their options.
        notify: Receives notes on the differences.
        needs_http: Whether the service is useless without an HTTP proxy.

    Raises:
        Unavailable: If other applications use options that contradict `coe.yaml`.
    """
    proxy = running_proxy()
    if proxy is None:
        return

    wanted = proxy_of(config)
    name = config["applications"][0]["name"]
    others = applications.applications().keys() - {name, *applications.companions(name)}
    conflicts = _conflicts(proxy, wanted, project.file.service, needs_http=needs_http)
    differences = proxy.differences(wanted)

    if (differences and not others) or (conflicts and replace):
        notify(f"Ray Serve {' and '.join(differences)}: restarting it")
        applications.end_serve()
        return

    if conflicts:
        raise Unavailable(
            f"Ray Serve {' and '.join(conflicts)}. Changing that requires a restart, which would stop the application "
            f"{', '.join(sorted(others))}. To run beside it, {' and '.join(conflicts.values())}. Or stop all "
            f"applications: {Command('up', '--replace', '--address', address)}"
        )
    for note in proxy.notes(wanted):
        notify(note)


def _conflicts(proxy: HttpProxy, wanted: HttpProxy, settings: ServiceSettings, *, needs_http: bool) -> dict[str, str]:
    """Return the running options that the project cannot accept, each with its remedy."""
    if not proxy.is_enabled:
        is_required = (
            needs_http or wanted.is_exposed or wanted.grpc_port is not None or "port" in settings.model_fields_set
        )
        remedy = (
            f"use `{Command('up', '--local')}`"
            if needs_http
            else f"remove host, port and grpc_port under `service` in {FILE}"
        )
        return {"has no HTTP proxy": remedy} if is_required else {}

    conflicts = {}
    listens = f"listens on {proxy.address}, not on {wanted.address}"
    remedies = []
    is_same_host = proxy.host == wanted.host or {proxy.host, wanted.host} <= set(LOOPBACKS)
    if proxy.is_exposed and settings.access.is_local:
        remedies.append(
            f"set `service: {{host: {proxy.host}, access: {{tokens: FILE}}}}` (`coe token new` creates one)"
        )
    elif not is_same_host and (wanted.is_exposed or "host" in settings.model_fields_set):
        remedies.append(f"set `service: {{host: {proxy.host}}}`")
    if proxy.port != wanted.port and "port" in settings.model_fields_set:
        remedies.append(f"set `service: {{port: {proxy.port}}}`")
    if remedies:
        conflicts[listens] = f"{' and '.join(remedies)} in {FILE}"

    if wanted.grpc_port not in (None, proxy.grpc_port):
        conflicts[f"has no gRPC on port {wanted.grpc_port}"] = f"remove `service.grpc_port` from {FILE}"
    return conflicts
