"""The tiers that a project is likely to serve, as far as they are known without certifying anything."""

from __future__ import annotations

from contextlib import suppress

from coe.errors import CoeError
from coe.io.storage import files
from coe.project.folder import ProjectFolder
from coe.project.stages.plans import PLAN_FILE
from coe.types import Plan


def known_tiers(project: ProjectFolder) -> list[tuple[str, ...]]:
    """Return the models of each tier of the written cascade, and of the latest plan, even if that is stale."""
    tiers = [tier.ask for tier in project.file.cascade]
    with suppress(CoeError):  # there is no plan yet
        tiers += [tier.members for tier in files.read(project.cache.path(PLAN_FILE), Plan).cascade.tiers]
    return tiers
