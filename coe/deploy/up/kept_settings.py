"""The route, host and port that `coe up` leaves to a running service, because `coe.yaml` does not state them."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any

from coe.deploy.http_proxy import proxy_of, running_proxy
from coe.deploy.services.deployed_files import has_file_record
from coe.deploy.services.identity import Identity, stated_route
from coe.errors import CoeError
from coe.project.file import FILE, read_kept_settings
from coe.project.folder import ProjectFolder
from coe.project.history import read_history
from coe.project.release_files import stored_path
from coe.types import Plan

KEYS = frozenset({"route_prefix", "host", "port"})


def kept_keys(project: ProjectFolder, identity: Identity, served: Plan | None) -> frozenset[str]:
    """Return the keys of `service` whose running values stay. One that this folder has removed gets its default."""
    if served is None or identity.served is None or not identity.service.cluster:
        return frozenset()

    stated = set(project.file.service.model_fields_set)
    if has_file_record(project, served):
        for release in read_history(project.cache, is_local=False).releases[-1:]:
            with suppress(CoeError, OSError):  # another clone has deployed it
                kept = read_kept_settings(stored_path(project.cache, release.files[FILE]))
                stated |= kept.service.model_fields_set
    return KEYS - stated


def route_for(project: ProjectFolder, identity: Identity, kept: Collection[str]) -> str | None:
    """Return the route prefix to deploy at, or None for the running one."""
    if "route_prefix" in kept or identity.keeps_route_from(stated_route(project)):
        return None

    # The project's route is that of its first service, even while that is stopped.
    service = identity.service
    if service.is_additional and not service.has_default_name:
        return f"/{service.application}" if identity.served is None else None
    return project.file.service.route_prefix


def keep_proxy_options(project: ProjectFolder, config: dict[str, Any], kept: Collection[str]) -> None:
    """Write the running host and port into a Serve config, unless that would expose or hide the service."""
    proxy = running_proxy() if kept else None
    if proxy is None or not proxy.is_enabled:
        return

    if "port" in kept:
        config["http_options"]["port"] = proxy.port

    is_unsuitable = project.file.service.access.is_local if proxy.is_exposed else proxy_of(config).is_exposed
    if "host" in kept and not is_unsuitable:
        config["http_options"]["host"] = proxy.host
