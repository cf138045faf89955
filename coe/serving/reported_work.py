"""The routers' latest report of work, shared among the policies that run in Ray Serve's controller.

Serve shows a deployment's policy only that deployment's metrics, and accepts a policy for a whole application only from
a config file. All policies run in one process, though. The routers' policy therefore stores their report here, and the
models' policies read it.

This needs a module of its own: Serve pickles a policy's module by value, so each policy has a copy of its globals.
"""

from __future__ import annotations

from collections.abc import Mapping

OBTAINABLE = "coe_obtainable:"
"""In a report, followed by a deployment's name: the most replicas that it can get during a shortage of nodes."""
NO_SHORTAGE = -1.0

MAX_AGE_S = 10.0
"""The age at which a report is discarded, because its routers or its application are gone."""

_reports: dict[str, tuple[float, Mapping[str, float]]] = {}


def store_work(application: str, work: Mapping[str, float], now_s: float) -> None:
    """Store an application's work by deployment, in replica-seconds per second."""
    _reports[application] = (now_s, work)


def stored_work(application: str, deployment: str, now_s: float) -> float | None:
    """Return a deployment's work, or None if no router has reported it recently."""
    if application not in _reports:
        return None

    stored_s, work = _reports[application]
    return work.get(deployment) if now_s - stored_s <= MAX_AGE_S else None
