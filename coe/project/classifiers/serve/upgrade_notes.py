"""Names the options that restore an earlier default, the first time that an upgraded project is deployed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from coe.project.cache import ProjectCache
from coe.project.file import FILE
from coe.project.folder import Notify, ProjectFolder
from coe.project.on_cluster import SERVED
from coe.project.rollout import STAGED
from coe.types import Plan

MARKER = "options-of-0.7-named"
"""An empty file in `.coe`. Every deployment creates it, so a deployment without it is an older release's."""


@contextmanager
def upgrade_notes(project: ProjectFolder, plan: Plan, notify: Notify) -> Iterator[None]:
    """Enclose the staging of a project's files. If an older release deployed it last, name the options afterward."""
    cache = project.cache
    was_deployed = cache.path(SERVED).exists() or cache.path(STAGED).exists()
    is_upgrade = was_deployed and not cache.path(MARKER).exists()

    # A new project is marked first, since even a failed attempt leaves staged files.
    if not is_upgrade:
        _mark(cache)
    yield

    if is_upgrade:
        for note in _notes(project, plan):
            notify(note)
        _mark(cache)


def _mark(cache: ProjectCache) -> None:
    cache.make_folder()
    cache.path(MARKER).touch(0o600)


def _notes(project: ProjectFolder, plan: Plan) -> Iterator[str]:
    """Yield a note for each default that concerns the project, unless its `coe.yaml` already has the option."""
    file = project.file
    if len(plan.cascade.tiers) > 1 and "readiness" not in file.service.model_fields_set:
        yield (
            "since 0.6.0, /readyz stays at 200 while a later tier is down; for a 503, as in 0.5.0, write in "
            f"{FILE}: `service: {{readiness: all_tiers}}`"
        )

    if plan.pool.is_picture and len(plan.pool.members) > 1 and "share_replicas" not in file.model_fields_set:
        yield (
            "since 0.6.0, the image models of a tier may share replicas and one entry of a plan's `placements`; for an "
            f"entry each, as in 0.5.0, write in {FILE}: `share_replicas: false`"
        )
