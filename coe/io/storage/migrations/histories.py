"""Histories of releases, in `.coe/releases` and in a service's record.

Those of 0.9.0 lack the time of their last change, and their pin means the last release. Those of 0.10.0 lack the time
at which the pin changed. Up to 0.11.0, a clone could ignore the pin of another one.
"""

from __future__ import annotations

from typing import Any


def complete_history(history: dict[str, Any], _where: str) -> dict[str, Any]:
    """Fill in the times that a merge needs, and make the pin apply in every clone."""
    try:
        times_s = _times_s(history)
    except KeyError, TypeError:
        return history  # it is damaged, which validation reports

    return {key: value for key, value in history.items() if key != "obeys_pin"} | times_s


def complete_record(record: dict[str, Any], where: str) -> dict[str, Any]:
    """Complete the history in a service's record."""
    history = record.get("history")
    return {**record, "history": complete_history(history, where)} if isinstance(history, dict) else record


def _times_s(history: dict[str, Any]) -> dict[str, float | None]:
    deployed_s = [release["deployed_s"] for release in history.get("releases", ())]
    pinned_s = history.get("pinned_s")
    changed_s = max(history.get("changed_s", 0.0), pinned_s or 0.0, *deployed_s)

    pinned_release_s = history.get("pinned_release_s")
    if pinned_release_s is None and pinned_s is not None and deployed_s:
        pinned_release_s = deployed_s[-1]

    # A history without a pin may have ended one in its last change.
    pin_changed_s = history.get("pin_changed_s")
    if pin_changed_s is None:
        pin_changed_s = pinned_s or (changed_s if deployed_s else 0.0)

    return {"changed_s": changed_s, "pinned_release_s": pinned_release_s, "pin_changed_s": pin_changed_s}
