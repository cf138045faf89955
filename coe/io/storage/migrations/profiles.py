"""The files with the timings of models."""

from __future__ import annotations

from typing import Any


def mark_local_timings(data: dict[str, Any], _where: str) -> dict[str, Any]:
    """Set `timed_on` in profiles that were measured on the planning machine. Up to 0.5.0, only `source` says so."""
    profiles = data.get("profiles")
    return {**data, "profiles": list(map(_marked, profiles))} if isinstance(profiles, list) else data


def _marked(profile: Any) -> Any:
    match profile:
        case {"origin": "measured", "source": str(source)} if source.startswith("timed on one core of"):
            return {**profile, "timed_on": profile.get("timed_on") or "local_core"}
    return profile


def drop_left_on_cpu(times: dict[str, Any], _where: str) -> dict[str, Any]:
    """Remove a finding that 0.9.0 stored with a model's CPU times. It is now part of the model's GPU fitness."""
    return {key: value for key, value in times.items() if key != "left_on_cpu"}
