"""The plan that a service last ran, as `.coe` remembers it."""

from __future__ import annotations

from coe.errors import InvalidInput
from coe.io.storage import files
from coe.project.cache import ProjectCache
from coe.types import Plan

SERVED = "served-plan.yaml"
PAST = "served"
"""The folder of every plan that was ever served: ledgers name theirs."""


def last_served(cache: ProjectCache) -> Plan | None:
    """Return that plan, or None if there is none or its file cannot be read."""
    try:
        return files.read(cache.path(SERVED), Plan)
    except InvalidInput, OSError:
        return None
