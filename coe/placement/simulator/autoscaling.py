"""Autoscaling of a simulated service's models, with the service's own policies and measurements of demand."""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Mapping
from statistics import fmean

from coe.placement.simulator.service import SimulatedService
from coe.router.demand import WHOLE_WORK
from coe.router.fleet import Fleet, FleetPolicy, Reading, needs_fleet_policy
from coe.router.scaling import (
    ReplicaPolicy,
    ScalingDelay,
    Sizing,
    deployed_placements,
    replica_bounds,
    replicas_by_ongoing_requests,
)
from coe.types import Placement, Scaling

DETECTION_S = 20.0
"""The time from a failed launch until the service's routers have seen and confirmed it."""


class ReplicaScaler:
    """Plays the parts of Ray Serve's controller and Ray's autoscaler: it adds and removes replicas and nodes."""

    def __init__(self, service: SimulatedService, scaling: Scaling) -> None:
        self._service = service
        self._scaling = scaling

        plan = service.setting.plan
        readings = max(1, round(scaling.look_back_s / scaling.interval_s))
        placements = [placement for placement in deployed_placements(plan, scaling) if placement.api is None]
        self._deployments = [_ScaledDeployment(service, placement, scaling, readings) for placement in placements]

        self._fleet = None
        if needs_fleet_policy(plan, scaling):
            self._fleet = FleetPolicy(Fleet.of(plan, scaling))
            for deployment in self._deployments:
                self._fleet.adopt(deployment.name, deployment.target, deployment.bounds)

    async def run(self) -> None:
        """Make a scaling decision at every interval, until canceled."""
        service = self._service
        while True:
            await asyncio.sleep(self._scaling.interval_s)
            now_s = asyncio.get_running_loop().time()

            work_s: Counter[str] = Counter()
            cold_starts: set[str] = set()
            for router in service.routers:
                if router.demand is not None:
                    work_s.update(router.demand.take_work(now_s))
                cold_starts |= router.cold_starts
                router.cold_starts.clear()

            targets = self._decide(now_s, work_s, cold_starts)
            for deployment in self._deployments:
                deployment.scale_to(now_s, targets[deployment.name])

            service.resize_routers()
            service.machines.give_back_idle()

    def _decide(self, now_s: float, work_s: Mapping[str, float], cold_starts: set[str]) -> dict[str, int]:
        """Return each deployment's replicas, given the new work and the deployments that queries found at zero."""
        deployments = self._deployments
        if self._scaling.policy == "ongoing":
            return {
                d.name: d.decide_by_ongoing_requests(now_s, is_requested=d.name in cold_starts) for d in deployments
            }

        readings = {d.name: d.take_reading(now_s, work_s) for d in deployments}
        if self._fleet is not None:
            return self._fleet.decide(now_s, readings)
        return {d.name: d.policy.decide(now_s, d.target, readings[d.name].work, d.bounds) for d in deployments}


class _ScaledDeployment:
    """One deployment, with its readings in the look-back period and the state of its policy."""

    def __init__(self, service: SimulatedService, placement: Placement, scaling: Scaling, readings: int) -> None:
        plan = service.setting.plan
        self.name = placement.deployment
        self._service = service
        self._scaling = scaling
        self._station = service.members.station(placement)
        self.bounds = replica_bounds(plan, placement, scaling)

        self._sizing = Sizing.of(plan, placement, scaling)
        self.policy = ReplicaPolicy(self._sizing, scaling.upscale_delay_s, scaling.effective_peak_window_s)
        self._work_s: deque[float] = deque(maxlen=readings)
        self._whole_work_s: deque[float] = deque(maxlen=readings)

        self._delay = ScalingDelay(scaling)
        self._ongoing: deque[int] = deque(maxlen=readings)

        self.target = service.machines.replicas_of(self._station)
        self._has_reached_ceiling = False
        self._pending_since_s = math.inf

    def take_reading(self, now_s: float, work_s: Mapping[str, float]) -> Reading:
        """Add the work that has arrived since the last reading, and return the deployment's state."""
        self._work_s.append(work_s[self.name])
        self._whole_work_s.append(work_s[WHOLE_WORK + self.name])

        # As in the service, the first few readings are spread over half the look-back period.
        span_s = max(len(self._work_s) * self._scaling.interval_s, self._scaling.look_back_s / 2)
        work = sum(self._work_s) / span_s

        if self._sizing.exceeds(work, self.bounds.maximum) and not self._has_reached_ceiling:
            self._has_reached_ceiling = True
            self._service.journal.tell(f"{self.name} needs more than its maximum of {self.bounds.maximum} replicas")

        has_shortage = now_s - self._pending_since_s >= DETECTION_S
        return Reading(
            ready=self._service.members.running_replicas(self.name),
            work=work,
            whole_work=sum(self._whole_work_s) / span_s,
            obtainable=self._service.machines.replicas_of(self._station) if has_shortage else None,
        )

    def decide_by_ongoing_requests(self, now_s: float, *, is_requested: bool) -> int:
        """Return the replicas under Serve's default policy. `is_requested` means that a query has found none."""
        self._ongoing.append(self._station.under_way)

        # The router's queued call makes Serve start one replica at once, and keep it until it runs.
        is_starting = self.target > 0 and not self._service.members.running_replicas(self.name)
        if is_requested or is_starting:
            return max(1, self.target)

        desired = replicas_by_ongoing_requests(self.target, fmean(self._ongoing), self._scaling, self.bounds)
        return self._delay.apply(now_s, self.target, desired)

    def scale_to(self, now_s: float, target: int) -> None:
        """Bring the replicas to the target. Those that find no node stay pending until there is room."""
        if target != self.target:
            self._service.journal.tell(f"{self.name}: {self.target} -> {target} replicas")
            self.target = target

        machines = self._service.machines
        current = machines.replicas_of(self._station)

        for _ in range(current - self.target):
            machines.remove_replica(self._station)

        for _ in range(self.target - current):
            if machines.add_replica(self._service.setting.plan, self._station) is None:
                if math.isinf(self._pending_since_s):
                    self._pending_since_s = now_s
                    node_type = self._station.placement.node_type
                    cause = "sold out" if machines.sold_out_for_s(node_type) else "quota exhausted"
                    self._service.journal.tell(f"{node_type}: {cause}")
                return
        self._pending_since_s = math.inf
