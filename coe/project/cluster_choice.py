"""The cluster that a command without `--address` means, in a folder that has deployed to several.

`RAY_ADDRESS` decides. Without it, a command means the latest deployment, and an unclear change is refused.
On that cluster, `coe.deploy.services.resolution` then finds the service.
"""

from __future__ import annotations

import logging
import os
from typing import Protocol

from coe.errors import Command, InvalidInput, Problem, command_application
from coe.project.cache import ProjectCache
from coe.project.services import Service, read_index
from coe.project.store_entries import STATE
from coe.serving.cluster import local_cluster
from coe.serving.cluster.reachability import is_reachable

log = logging.getLogger("coe")


class Checkout(Protocol):
    """The parts of a `ProjectFolder` that decide. It makes its first choice while it opens."""

    name: str
    cache: ProjectCache


def recall_service(project: Checkout, address: str | None = None) -> None:
    """Point `project.cache` at the service that a command is likely to mean, until it reaches the cluster."""
    project.cache.service = None
    index = read_index(project.cache.folder)
    if not index.services:
        return

    if address is not None or command_application.get() or local_cluster.current(project.cache.folder) is None:
        address = local_cluster.default_address() if address in (None, "auto") else address
        project.cache.service = index.recall(project.name, address)


def check_cluster_choice(project: Checkout, address: str | None, *command: str) -> None:
    """Warn or refuse if a change could mean services on several clusters.

    Raises:
        InvalidInput: It has `--name`, or it would pass over the latest deployment or a service of `coe up`.
    """
    if address or os.environ.get("RAY_ADDRESS") or project.cache.service is None:
        return

    name = command_application.get()
    chosen = project.cache.service.cluster
    entries = [entry for entry in read_index(project.cache.folder).services if name in (None, entry.application)]
    clusters = [key for key in dict.fromkeys(entry.cluster for entry in entries) if key == chosen or is_reachable(key)]
    if len(clusters) < 2:
        return

    is_latest = max(entries, key=lambda entry: entry.deployed_s).cluster == chosen
    up_clusters = {entry.cluster for entry in entries if entry.cluster in clusters and _has_up_state(project, entry)}
    is_clear = is_latest and (chosen in up_clusters or not up_clusters)

    commands = "\n".join(f"  {Command(command[0], *command[1:], '--address', cluster)}" for cluster in clusters)
    if name is not None or not is_clear:
        rule = "is required, because this project has services on several clusters"
        raise InvalidInput(Problem("--address", rule, remedy=f"nothing was changed. Run one of:\n{commands}"))

    effect = f", so this uses that of the last `coe up`, {chosen}" if chosen in up_clusters else ""
    log.warning("this project has run on several clusters%s. To choose one:\n%s", effect, commands)


def _has_up_state(project: Checkout, service: Service) -> bool:
    """Return whether `coe up` has started a service, and `coe down` has not stopped it."""
    return project.cache.for_service(service).path(STATE).exists()
