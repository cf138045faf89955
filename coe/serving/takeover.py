"""Holds a new cluster at its planned size until it has taken over the traffic of the old one.

KubeRay switches all traffic once Ray Serve reports RUNNING, and Serve does so as soon as autoscaling resizes the
deployments that are still starting. No planned deployment may therefore be resized before the fleet can carry the load.

Like `coe.serving.reported_work`, this needs a module of its own so that all policies see the same globals.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

from coe.router.fleet import Counts, Fleet
from coe.router.scaling import replicas_for

MAX_IDLE_S = 1800.0
"""How long a complete fleet waits for its first query. A service without clients must not pay for its peak forever."""


class Progress(NamedTuple):
    """The state of one deployment.

    Attributes:
        target: The replicas that are running or starting.
        ready: The replicas that take calls.
        has_queries: Whether calls have arrived recently.
        obtainable: The most replicas that it can get, if the cluster has failed to add a node for it.
    """

    target: int
    ready: int
    has_queries: bool = False
    obtainable: int | None = None


class Takeover:
    """Decides the replicas of a new fleet until it is complete and receives queries.

    A standby replaces the planned replicas that cannot start, if the ceiling allows for both.
    """

    def __init__(self, fleet: Fleet, now_s: float) -> None:
        self.progress: dict[str, Progress] = {}
        self._fleet = fleet
        self._started_s = now_s
        self._complete_since_s = math.inf
        self._is_over = False

        self._planned = {
            name: deployment.bounds.clamp(deployment.placement.replicas)
            for name, deployment in fleet.deployments.items()
            if not deployment.placement.is_standby
        }
        self._targets = dict.fromkeys(fleet.deployments, 0) | self._planned

    def decide(self, now_s: float, name: str, progress: Progress) -> int | None:
        """Return the number of replicas that a deployment should have, or None once the takeover is over."""
        # A fleet that has already been resized was serving when Serve's controller restarted.
        if name not in self.progress and progress.target != self._targets[name]:
            self._is_over = True

        self.progress[name] = progress
        if not self._is_over and self.progress.keys() == self._targets.keys():
            self._advance(now_s)
        return None if self._is_over else self._targets[name]

    def _advance(self, now_s: float) -> None:
        if self._complete_since_s <= now_s:
            is_applied = all(self.progress[name].target == target for name, target in self._targets.items())
            has_queries = any(progress.has_queries for progress in self.progress.values())
            self._is_over = is_applied and (has_queries or now_s - self._complete_since_s >= MAX_IDLE_S)
            return

        ready = {name: progress.ready for name, progress in self.progress.items()}
        if self._can_carry_load(ready):
            self._complete_since_s = now_s
            self._targets = {name: self._without_pending(name) for name in self._targets}
            return

        expected = {name: self._expected_replicas(name, now_s) for name in self._planned}
        with_standbys = self._planned | self._standbys_for(expected)
        if self._fleet.can_afford(with_standbys):
            self._targets = {name: max(target, with_standbys.get(name, 0)) for name, target in self._targets.items()}

    def _can_carry_load(self, ready: Counts) -> bool:
        """Return whether the ready replicas cover every model's planned load, and Serve can be told so."""
        short = [name for name, planned in self._planned.items() if ready[name] < planned]
        if any(self._without_pending(name) == self._planned[name] for name in short):
            return False  # Serve keeps waiting for a deployment that cannot shrink.

        standbys = self._standbys_for(ready)
        covered = {self._member(name) for name, replicas in standbys.items() if ready[name] >= replicas}
        return all(self._member(name) in covered for name in short)

    def _standbys_for(self, replicas: Mapping[str, int]) -> Counts:
        """Return the replicas with which each standby covers the load that these planned replicas leave."""
        standbys = {}
        for name, deployment in self._fleet.deployments.items():
            if name in self._planned:
                continue

            planned = [other for other in self._planned if self._member(other) == self._member(name)]
            uncovered = sum(self._uncovered_share(other, replicas[other]) for other in planned)
            needed = replicas_for(uncovered * deployment.placement.replicas)
            if needed <= deployment.bounds.maximum:
                standbys[name] = needed
        return standbys

    def _uncovered_share(self, name: str, replicas: int) -> float:
        return self._fleet.deployments[name].placement.traffic * max(0.0, 1 - replicas / self._planned[name])

    def _expected_replicas(self, name: str, now_s: float) -> int:
        progress = self.progress[name]
        if now_s - self._started_s > self._fleet.deployments[name].timeout_s:
            return progress.ready
        return self._planned[name] if progress.obtainable is None else progress.obtainable

    def _without_pending(self, name: str) -> int:
        return self._fleet.deployments[name].bounds.clamp(min(self._targets[name], self.progress[name].ready))

    def _member(self, name: str) -> str:
        return self._fleet.deployments[name].placement.member


_takeovers: dict[str, tuple[str, Takeover]] = {}
"""Each application's fleet as JSON, and its takeover."""


def takeover_of(application: str, deployment: str, fleet_json: str, now_s: float, *, is_new: bool) -> Takeover:
    """Return an application's takeover. Another fleet, or a deployment that is deployed again, begins a new one."""
    known_json, takeover = _takeovers.get(application, ("", None))
    if takeover is None or known_json != fleet_json or (is_new and deployment in takeover.progress):
        takeover = Takeover(Fleet.model_validate_json(fleet_json), now_s)
        _takeovers[application] = (fleet_json, takeover)
    return takeover
