"""A router's report of work for the autoscaling policy, and its alerts about models that are at their ceiling."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Mapping

from coe.cluster.pending import UPDATE_NODE_GROUPS
from coe.router.scaling import Sizing, max_replicas
from coe.serving.scaling_policy import MODEL_WORK, ROUTER_WORK
from coe.types import Plan, Scaling

log = logging.getLogger("coe.router")

LOG_INTERVAL_S = 600.0
"""The least time between two log lines about one deployment's ceiling."""


class WorkReport:
    """The work that has arrived at one router since it started, across live changes of plan."""

    def __init__(self, scaling: Scaling) -> None:
        self._scaling = scaling
        self._totals_s: dict[str, float] = {}
        self._history: deque[tuple[float, Mapping[str, float]]] = deque()
        """The totals during the look-back period."""
        self._ceiling_alerts: dict[str, str] = {}
        self._logged_s: dict[str, float] = {}

    def add(self, work_s: Mapping[str, float], now_s: float) -> None:
        """Add the replica-seconds of work that have arrived for each deployment since the last call."""
        self._totals_s = {name: self._totals_s.get(name, 0.0) + seconds for name, seconds in work_s.items()}

        self._history.append((now_s, self._totals_s))
        while len(self._history) > 2 and self._history[1][0] <= now_s - self._scaling.look_back_s:
            self._history.popleft()

    def for_serve(self, plan: Plan, cpu_s: float) -> dict[str, float]:
        """Return the totals and the router's own CPU time, under the names that the policies read."""
        report = {MODEL_WORK + deployment: seconds for deployment, seconds in self._totals_s.items()}
        report[ROUTER_WORK] = cpu_s / plan.workload.target_utilisation
        return report

    @property
    def ceiling_alerts(self) -> list[str]:
        """One sentence for each deployment that needed more replicas than its maximum at the last check."""
        return list(self._ceiling_alerts.values())

    def check_ceilings(self, plan: Plan, routers: int) -> None:
        """Update the alerts, and log them. All routers are assumed to have the same load."""
        first_s, first_totals_s = self._history[0]
        now_s, _ = self._history[-1]
        span_s = max(now_s - first_s, self._scaling.look_back_s)

        alerts = {}
        for placement in plan.placements:
            name = placement.deployment
            if name not in self._totals_s:
                continue

            work = routers * (self._totals_s[name] - first_totals_s.get(name, 0.0)) / span_s
            sizing = Sizing.of(plan, placement, self._scaling)
            ceiling = max_replicas(placement, self._scaling)
            if sizing.exceeds(work, ceiling):
                alerts[name] = (
                    f"{name} needs {sizing.replicas(work)} replicas for the current load, but its maximum is "
                    f"{ceiling}. Next: raise {self._limiting_key(placement.member)}, {UPDATE_NODE_GROUPS}"
                )

        for name, alert in alerts.items():
            if now_s - self._logged_s.get(name, -math.inf) >= LOG_INTERVAL_S:
                self._logged_s[name] = now_s
                log.warning("%s", alert)
        self._ceiling_alerts = alerts

    def _limiting_key(self, member: str) -> str:
        if self._scaling.max_replicas_of(member) is None:
            return "promise.load or set service.scaling.max_replicas"
        return "service.scaling.max_replicas"
