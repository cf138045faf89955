"""A router's report of work for the autoscaling policy, and its alerts about models that are at their ceiling."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Mapping
from types import MappingProxyType

from coe.router.fleet import Fleet, needs_fleet_policy
from coe.router.scaling import configured_maximum, deployed_placements
from coe.serving.cluster.pending import UPDATE_NODE_GROUPS
from coe.serving.reported_work import NO_SHORTAGE, OBTAINABLE
from coe.serving.scaling_policy import MODEL_WORK, ROUTER_WORK
from coe.types import Placement, Plan, Scaling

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
        self._fleet: tuple[Plan, Fleet] | None = None

    def add(self, work_s: Mapping[str, float], now_s: float) -> None:
        """Add the replica-seconds of work that have arrived for each deployment since the last call."""
        self._totals_s = {name: self._totals_s.get(name, 0.0) + seconds for name, seconds in work_s.items()}

        self._history.append((now_s, self._totals_s))
        while len(self._history) > 2 and self._history[1][0] <= now_s - self._scaling.look_back_s:
            self._history.popleft()

    def for_serve(
        self, plan: Plan, cpu_s: float, obtainable: Mapping[str, int] = MappingProxyType({})
    ) -> dict[str, float]:
        """Return the totals, the router's CPU time and any shortages, under the names that the policies read."""
        report = {MODEL_WORK + deployment: seconds for deployment, seconds in self._totals_s.items()}
        report[ROUTER_WORK] = cpu_s / plan.workload.target_utilisation

        if needs_fleet_policy(plan, self._scaling):
            for placement in deployed_placements(plan, self._scaling):
                report[OBTAINABLE + placement.deployment] = obtainable.get(placement.deployment, NO_SHORTAGE)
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

        fleet = self._fleet_of(plan)
        alerts = {}
        needed = {}
        for placement in plan.placements:
            name = placement.deployment
            if name not in self._totals_s:
                continue

            work = routers * (self._totals_s[name] - first_totals_s.get(name, 0.0)) / span_s
            sizing = fleet.deployments[name].sizing
            minimum, ceiling = fleet.deployments[name].bounds
            needed[name] = max(minimum, sizing.certain_replicas(work))
            if sizing.exceeds(work, ceiling):
                alerts[name] = (
                    f"{name} needs {sizing.replicas(work)} replicas for the current load, but its maximum is "
                    f"{ceiling}. Next: raise {self._limiting_key(placement)}, {UPDATE_NODE_GROUPS}"
                )

        for limit in fleet.exceeded_quotas(needed):
            alerts[limit.quota.family] = (
                f"The models need {limit.needed(fleet.nodes(needed))} {limit.quota.unit} for this load, but the quota "
                f"is {limit.quota}. Next: raise it with your cloud and under quotas, {UPDATE_NODE_GROUPS}"
            )

        if not alerts and not fleet.can_afford(needed):
            alerts["fleet"] = (
                f"The models need ${fleet.rent_usd_per_hour(needed):,.2f} per hour for this load, but the ceiling "
                f"is ${fleet.ceiling_usd_per_hour:,.2f}. Next: raise service.scaling.max_cost, {UPDATE_NODE_GROUPS}"
            )

        for name, alert in alerts.items():
            if now_s - self._logged_s.get(name, -math.inf) >= LOG_INTERVAL_S:
                self._logged_s[name] = now_s
                log.warning("%s", alert)
        self._ceiling_alerts = alerts

    def _fleet_of(self, plan: Plan) -> Fleet:
        if self._fleet is None or self._fleet[0] is not plan:
            self._fleet = (plan, Fleet.of(plan, self._scaling))
        return self._fleet[1]

    def _limiting_key(self, placement: Placement) -> str:
        if configured_maximum(placement, self._scaling) is None:
            has_cost = self._scaling.max_cost is not None
            return "service.scaling.max_cost" if has_cost else "promise.load or set service.scaling.max_cost"
        return "service.scaling.max_replicas"
