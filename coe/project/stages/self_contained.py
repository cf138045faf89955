"""The models whose cached predictions need no verification, as long as the installed packages stay the same."""

from __future__ import annotations

import functools
import os
import sys

from coe.project.cache import digest
from coe.types import Member


def is_self_contained(member: Member) -> bool:
    """Return whether a model's fingerprint covers everything that it reads."""
    runs_code = member.options.get("trusted") or member.options.get("pickle")
    return member.traits.is_self_contained and not runs_code


@functools.cache
def packages_fingerprint() -> str:
    """Return a fingerprint of the names and versions of the installed packages."""
    folders = [folder for folder in sys.path if folder.endswith("-packages") and os.path.isdir(folder)]
    metadata = {name for folder in folders for name in os.listdir(folder) if name.endswith("-info")}
    return digest(*sorted(metadata))
