"""A running application's own settings in Ray Serve, and the warnings where a plan conflicts with them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress

from coe.errors import CoeError
from coe.io.storage import files
from coe.members.deployment_entry import ReplicaSettings, options_of
from coe.project.cache import Fingerprints, ProjectCache, digest
from coe.types import Member
from coe.types.notes import Note


def read_settings(cache: ProjectCache, member: Member) -> ReplicaSettings | None:
    """Return the settings from the cluster, or else as they were last read. The application gets no request."""
    options = options_of(member)
    if options.application is None:
        return None

    name = f"deployments/{digest(member.name)[:16]}-settings.json"
    inputs = {"deployment": digest(options.application, options.replicas_of or options.deployment)}
    stored = _read_stored(cache, name, inputs)

    settings = _read_from_cluster(member)
    if settings is not None and settings != stored:
        with suppress(OSError, CoeError):  # a read-only folder
            cache.store_text(name, inputs, settings.model_dump_json())
    return settings or stored


def _read_stored(cache: ProjectCache, name: str, inputs: Fingerprints) -> ReplicaSettings | None:
    with suppress(CoeError):  # a later release may have written the file
        if cache.is_fresh(name, inputs, survives_upgrade=True):
            return files.validated(name, cache.read_json(name), ReplicaSettings)
    return None


def _read_from_cluster(member: Member) -> ReplicaSettings | None:
    from coe.serving.cluster.local_cluster import default_address

    ray = sys.modules.get("ray")
    is_connected = ray is not None and ray.is_initialized()
    if not is_connected and default_address() is None:
        return None

    from coe.serving.cluster.deployment_access import running_settings  # imports Ray

    return running_settings(member)


def limit_notes(model: str, settings: ReplicaSettings, *, per_replica: int, at_once: int) -> Iterator[Note]:
    """Yield a warning for each limit on requests that is below the plan's.

    Args:
        model: The model's name.
        settings: Its deployment's settings.
        per_replica: The concurrent requests that a replica needs for its planned speed.
        at_once: The requests that a router may send together.
    """
    if settings.max_ongoing_requests < per_replica:
        yield Note(
            "deployment_settings",
            f"{model} is planned with batches of {per_replica}, which `max_ongoing_requests="
            f"{settings.max_ongoing_requests}` does not allow. Raise it, or remove the larger batches from `timings`.",
        )
    if 0 < settings.max_queued_requests < at_once:
        yield Note(
            "deployment_settings",
            f"{model} has `max_queued_requests={settings.max_queued_requests}`, but may get {at_once} requests at "
            "once. Raise that limit, or Serve will reject some of them.",
        )
