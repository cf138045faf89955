"""Keeps the plan of an existing `rayservice.yaml` if the new one differs only in explanations and noise.

Any change to the Serve config restarts every replica, so it needs a new cluster. That is not worth it for the date of a
price list, for a rejected alternative, or for timings that were measured again.
"""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import yaml

from coe.cost.money import EXPLICIT_CASCADE
from coe.deploy.manifests import Fields
from coe.serving.cluster.node_groups import MARK

ESTIMATE_TOLERANCE = 0.2
"""The relative change of an estimate that counts as noise: a factor of 1.25, as for stored timings."""

_IGNORED = {
    *("inputs", "rejected", "sensitivities", "tried", "solver", "simulated", "note"),
    *("profile_origins", "profile_origin", "source", "date", "cost_per_1k", "reference_cost_per_1k"),
    *("batch_curves", "observations", "rents", "version"),
}
"""The keys that only explain how the plan was found."""
_EXACT = {
    *("cascade", "workload", "scales", "share", "memory_share", "traffic", "vcpus", "memory_gib", "target_utilization"),
    *("offer", "offers", "nodes", "apis", "allocation_lines", "usd_per_hour_allocation", "loads"),
}
"""The keys of decisions, requirements and prices. Fractional numbers elsewhere are estimates."""


def written_service(path: Path) -> Fields | None:
    """Return the RayService in a file that `coe` wrote, or None if there is none."""
    try:
        text = path.read_text(encoding="utf-8")
        service = yaml.safe_load(text) if text.startswith(MARK) else None
    except OSError, ValueError, yaml.YAMLError:
        return None
    return service if isinstance(service, dict) else None


def with_kept_plan(serve: Fields, service: Fields | None) -> Fields | None:
    """Return a Serve config with the plan of an earlier RayService, or None unless that plan is equivalent."""
    try:
        (application,) = serve["applications"]
        (written,) = yaml.safe_load((service or {})["spec"]["serveConfigV2"])["applications"]
        old, new = written["args"]["plan"], application["args"]["plan"]
        is_same_kind = (EXPLICIT_CASCADE in old["inputs"]) == (EXPLICIT_CASCADE in new["inputs"])
    except LookupError, TypeError, ValueError, AttributeError, yaml.YAMLError:  # a gateway, or an edited file
        return None

    if old == new or not is_same_kind or not _is_equivalent(old, new):
        return None
    return {**serve, "applications": [{**application, "args": {**application["args"], "plan": old}}]}


def _is_equivalent(old: Any, new: Any, tolerance: float = ESTIMATE_TOLERANCE) -> bool:
    if isinstance(old, dict) and isinstance(new, dict):
        keys = (old.keys() | new.keys()) - _IGNORED
        return all(
            old.get(key) == new.get(key)
            if key in ("stats", "pool")  # These have keys that the user names.
            else _is_equivalent(old.get(key), new.get(key), 0.0 if key in _EXACT else tolerance)
            for key in keys
        )

    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(_is_equivalent(*pair, tolerance) for pair in zip(old, new, strict=True))
    if isinstance(old, float) and isinstance(new, float):
        return math.isclose(old, new, rel_tol=tolerance)
    return bool(old == new)
