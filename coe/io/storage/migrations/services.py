"""The entries that a project keeps of its services."""

from __future__ import annotations

from typing import Any

FORMER_APPLICATION_NAME = "coe"
"""The name that 0.2.0 gave to every application, and did not store. Such a service may still be running."""

_LAST_UP_FIELDS = ("up_s", "up_ray_address")


def drop_last_up(index: dict[str, Any], _where: str) -> dict[str, Any]:
    """Remove the fields by which commands of 0.11.0 followed the last `coe up`."""
    entries = index.get("services")
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        return index

    kept = [{key: value for key, value in entry.items() if key not in _LAST_UP_FIELDS} for entry in entries]
    return {**index, "services": kept}
