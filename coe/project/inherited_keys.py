"""The keys that a project takes from its fleet: the `coe.yaml` one folder up, if that lists it under `projects`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput
from coe.io.storage import files
from coe.io.storage.parsing import LineNumbers

PROJECTS = "projects"
FLEET_KEYS = ("machines", "prices", "quotas")
"""The keys that a fleet owns."""


def load_project_keys(path: Path) -> tuple[dict[str, Any], LineNumbers]:
    """Read the keys of a project's `coe.yaml`, and add those of its fleet that it does not write."""
    keys, line_numbers = files.load_keys(path)
    return inherited_keys(path) | keys, line_numbers


def inherited_keys(path: Path) -> dict[str, Any]:
    """Return the fleet's keys as the `coe.yaml` at a path would write them; nothing if it belongs to no fleet."""
    folder = Path(os.path.abspath(path)).parent
    fleet = fleet_keys(folder.parent / path.name) or {}

    listed = fleet.get(PROJECTS)
    if not isinstance(listed, list) or folder.name not in listed:
        return {}

    keys = {key: fleet[key] for key in FLEET_KEYS if key in fleet}
    if "prices" in keys:
        keys["prices"] = from_subfolder(keys["prices"])
    return keys


def fleet_keys(path: Path) -> dict[str, Any] | None:
    """Return the keys of a fleet's `coe.yaml`, or None if the file is missing, unreadable or a project's."""
    with suppress(InvalidInput, OSError):
        keys = files.yaml_mapping(path) if path.is_file() else {}
        if PROJECTS in keys:
            return keys
    return None


def from_subfolder(prices: object) -> object:
    """Return the key `prices` with the path that its file has from a project's folder."""
    if isinstance(prices, Mapping) and "file" in prices:
        return {**prices, "file": from_subfolder(prices["file"])}
    if isinstance(prices, str) and not prices.startswith("~"):
        return os.path.join(os.pardir, prices)
    return prices
