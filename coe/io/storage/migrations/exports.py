"""Up to 0.11.0, exports of live queries expired only in a project that had chosen a retention."""

from __future__ import annotations

from typing import Any

import yaml

RETENTION_KEYS = "history_rows|history_days|input_rows|input_hours|^defaults:"
"""A regular expression for the lines of `coe.yaml` that decided this."""


def mark_as_kept(age: dict[str, Any], _where: str) -> dict[str, Any]:
    """Keep an export that has no mark. `coe.project.upkeep` lifts it in a project that has chosen a retention."""
    return {"is_kept": True, **age}


def chooses_retention(content: bytes) -> bool | None:
    """Return whether one version of `coe.yaml` has chosen a retention, or None if it cannot be read."""
    try:
        keys = yaml.safe_load(content)
        ledger = (keys.get("service") or {}).get("ledger") or {}
        return bool(keys.get("defaults") == 2 or ledger.get("history_rows") or "history_days" in ledger)
    except yaml.YAMLError, AttributeError, ValueError, RecursionError:
        return None
