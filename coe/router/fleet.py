"""Autoscaling decisions that involve several deployments: fallbacks and the cost ceiling.

`ReplicaPolicy` sizes each deployment for its planned share of the calls, or for its part by `coe.router.overflow`.
`FleetPolicy` then applies three rules:

1. If a deployment cannot get its replicas, the model's other deployments grow instead. The standby comes last.
2. Those extra replicas stay until the planned ones are ready.
3. The rent stays within the ceiling, and the nodes within their families' quotas. Requested nodes count, and so do
   empty ones that have not been released yet. If a limit binds, the model with the least capacity for its load gets the
   next replica.

The service and the simulator both run it. The current time is an argument.

A standby is a deployment at zero replicas, because Ray retries a sold-out instance type indefinitely, even with a
`fallback_strategy`.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from coe.router.overflow import DeploymentLoad, fill_in_order
from coe.router.scaling import (
    USD_TOLERANCE,
    Bounds,
    ReplicaPolicy,
    Sizing,
    ceiling_usd_per_hour,
    configured_maximum,
    deployed_placements,
    nodes_of_type,
    paid_nodes,
    plan_limits,
    replica_bounds,
    replicas_for,
)
from coe.types import SURVIVING_UTILISATION, Offer, Placement, Plan, RouterPlacement, Scaling
from coe.types.base import FrozenModel
from coe.types.quotas import FamilyLimit, exceeded_limits, family_limits
from coe.types.scenarios import MAX_COUNT

START_MARGIN = 1.5
"""The multiple of a node's expected start-up time after which a replica is overdue."""
LOAD_ALLOWANCE_S = 60.0
"""The further time that a replica gets to load its model before work moves elsewhere."""

Counts = dict[str, int]


class FleetDeployment(FrozenModel):
    """One self-hosted deployment of a fleet.

    Attributes:
        placement: Its model, instance type and planned replicas.
        sizing: The rule that converts its work to replicas.
        bounds: Its range of replicas.
        timeout_s: The time without a new ready replica after which the missing ones count as unavailable.
        holds_at_plan: Whether it exceeds its planned replicas only for more than the noise of a constant load.
    """

    placement: Placement
    sizing: Sizing
    bounds: Bounds
    timeout_s: float
    holds_at_plan: bool


class Fleet(FrozenModel):
    """The part of a plan that `FleetPolicy` needs. It is small enough to send to Ray Serve's controller.

    Attributes:
        deployments: The self-hosted deployments by name.
        router: The planned routers.
        offers: The instance types of the deployments and the routers.
        paid_nodes: The nodes that are paid for even if they are empty, by instance type.
        ceiling_usd_per_hour: The highest rent; None if only the cluster's node groups limit it.
        scaling: The autoscaling settings.
    """

    deployments: dict[str, FleetDeployment]
    router: RouterPlacement
    offers: tuple[Offer, ...]
    paid_nodes: Counts
    ceiling_usd_per_hour: float | None
    scaling: Scaling

    @classmethod
    def of(cls, plan: Plan, scaling: Scaling) -> Fleet:
        """Return the fleet of a plan."""
        deployments = {
            placement.deployment: FleetDeployment(
                placement=placement,
                sizing=Sizing.of(plan, placement, scaling),
                bounds=replica_bounds(plan, placement, scaling),
                timeout_s=START_MARGIN * scaling.start_s_of(plan.offer(placement.node_type)) + LOAD_ALLOWANCE_S,
                holds_at_plan=configured_maximum(placement, scaling) is None,
            )
            for placement in deployed_placements(plan, scaling)
            if placement.api is None
        }
        return cls(
            deployments=deployments,
            router=plan.router,
            offers=tuple(plan.offer(nodes.node_type) for nodes in plan.rentable_nodes),
            paid_nodes=paid_nodes(plan),
            ceiling_usd_per_hour=ceiling_usd_per_hour(plan, scaling) if scaling.rent_beyond_plan else None,
            scaling=scaling,
        )

    def nodes(self, replicas: Mapping[str, int]) -> Counts:
        """Return the nodes to pay for, by instance type, if the replicas are tightly packed."""
        placed = [(self.deployments[name].placement, np.array(count)) for name, count in replicas.items()]

        nodes = {}
        for offer in self.offers:
            filled = int(nodes_of_type(offer, self.router, placed))
            nodes[offer.node_type] = max(filled, self.paid_nodes.get(offer.node_type, 0))
        return nodes

    def rent_usd_per_hour(self, replicas: Mapping[str, int], held_nodes: Sequence[Counts] = ()) -> float:
        """Return the rent for the replicas, with at least the nodes of each entry of `held_nodes`."""
        nodes = self._rented_nodes(replicas, held_nodes)
        return sum(offer.usd_per_hour * nodes[offer.node_type] for offer in self.offers)

    def _rented_nodes(self, replicas: Mapping[str, int], held_nodes: Sequence[Counts]) -> Counts:
        counts = [self.nodes(replicas), *held_nodes]

        rented = {}
        for offer in self.offers:
            count = max(nodes[offer.node_type] for nodes in counts)
            rented[offer.node_type] = min(count, offer.quota or count)
        return rented

    def exceeded_quotas(self, replicas: Mapping[str, int], held_nodes: Sequence[Counts] = ()) -> list[FamilyLimit]:
        """Return the family quotas that the replicas exceed. The minimum replicas always run, so they exceed none."""
        limits = family_limits(self.offers)
        if not limits:
            return []

        nodes = self._rented_nodes(replicas, held_nodes)
        minimum = self.nodes({name: deployment.bounds.minimum for name, deployment in self.deployments.items()})
        return [limit for limit in exceeded_limits(limits, nodes) if limit.used(nodes) > limit.used(minimum)]

    def allows(self, replicas: Mapping[str, int], held_nodes: Sequence[Counts] = ()) -> bool:
        """Return whether the replicas are within the ceiling and the family quotas."""
        return self.can_afford(replicas, held_nodes) and not self.exceeded_quotas(replicas, held_nodes)

    def can_afford(self, replicas: Mapping[str, int], held_nodes: Sequence[Counts] = ()) -> bool:
        """Return whether `rent_usd_per_hour` is within the ceiling."""
        ceiling = self.ceiling_usd_per_hour
        return ceiling is None or self.rent_usd_per_hour(replicas, held_nodes) <= ceiling + USD_TOLERANCE


def needs_fleet_policy(plan: Plan, scaling: Scaling) -> bool:
    """Return whether a plan's deployments depend on each other, through a common model, a quota or the cost ceiling."""
    models = [placement.member for placement in deployed_placements(plan, scaling) if placement.api is None]
    has_alternatives = len(set(models)) < len(models)
    return scaling.policy == "reach" and (has_alternatives or bool(plan_limits(plan)) or scaling.max_cost is not None)


class Reading(NamedTuple):
    """The state of one deployment.

    Attributes:
        ready: The replicas that take calls.
        work: The work of its planned share of the calls, in replica-seconds per second; None if it is unknown.
        whole_work: The work if it took all calls to its model; None if it is unknown.
        obtainable: The most replicas that it can get, if the cluster has failed to add a node for it.
    """

    ready: int
    work: float | None = None
    whole_work: float | None = None
    obtainable: int | None = None


class _Need(NamedTuple):
    """One deployment's replica counts at the time of a decision."""

    name: str
    bounds: Bounds
    target: int
    ready: int
    wanted: int
    """For its planned share of the calls. A standby wants none."""
    alone: int
    """For all calls to its model. Each replica therefore covers `1 / alone` of the model's load."""
    obtainable: int


class _Tracker:
    """Follows one deployment's work and ready replicas over time."""

    def __init__(self, deployment: FleetDeployment, scaling: Scaling, target: int, bounds: Bounds) -> None:
        self.target = target
        self._bounds = bounds
        self._deployment = deployment

        settings = (deployment.sizing, scaling.upscale_delay_s, scaling.effective_peak_window_s)
        self._wanted_policy = ReplicaPolicy(*settings)
        self._alone_policy = ReplicaPolicy(*settings)
        self._wanted = 0 if deployment.placement.is_standby else target
        self._alone = 0

        self._ready = 0
        self._waiting_since_s = math.inf

    def update(self, now_s: float, reading: Reading) -> _Need:
        """Take a reading, and return what the deployment needs."""
        placement = self._deployment.placement
        if not placement.is_standby:
            work = self._without_noise(reading.work)
            self._wanted = self._wanted_policy.decide(now_s, self._wanted, work, self._bounds)

        self._alone = self._alone_policy.decide(now_s, self._alone, reading.whole_work, Bounds(0, MAX_COUNT))
        alone = max(self._alone, self._wanted, placement.min_replicas, 1)
        if reading.whole_work is None:
            alone = max(alone, self.target)

        if reading.ready >= self.target or reading.ready > self._ready:
            self._waiting_since_s = math.inf
        else:
            self._waiting_since_s = min(self._waiting_since_s, now_s)
        self._ready = reading.ready

        obtainable = MAX_COUNT if reading.obtainable is None else reading.obtainable
        if now_s - self._waiting_since_s > self._deployment.timeout_s:
            obtainable = min(obtainable, reading.ready)
        return _Need(placement.deployment, self._bounds, self.target, reading.ready, self._wanted, alone, obtainable)

    def _without_noise(self, work: float | None) -> float | None:
        """Keep the planned load from renting more than the plan, which the forecast would not have shown."""
        sizing = self._deployment.sizing
        planned = self._deployment.placement.replicas
        if work is None or not self._deployment.holds_at_plan or sizing.exceeds(work, planned):
            return work
        return min(work, planned * sizing.utilization)


class FleetPolicy:
    """Decides the replicas of all deployments of a fleet over time. Each starts at its minimum."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self._trackers: dict[str, _Tracker] = {}
        for name, deployment in sorted(fleet.deployments.items(), key=lambda entry: entry[1].placement.is_standby):
            self.adopt(name, deployment.bounds.minimum, deployment.bounds)

        self._held: deque[tuple[float, Counts]] = deque()
        """The nodes that were in use before each recent removal of replicas, and the time of their release."""
        self._last_needs: list[_Need] = []

    def adopt(self, name: str, replicas: int, bounds: Bounds) -> None:
        """Continue from replicas and bounds that this policy did not choose, such as those of a rollout."""
        self._trackers[name] = _Tracker(self.fleet.deployments[name], self.fleet.scaling, replicas, bounds)

    def decide(self, now_s: float, readings: Mapping[str, Reading]) -> Counts:
        """Return the number of replicas that each deployment should have."""
        readings = self._with_overflow(readings)
        needs = [tracker.update(now_s, readings[name]) for name, tracker in self._trackers.items()]

        has_changed = needs != self._last_needs
        while self._held and self._held[0][0] <= now_s:
            self._held.popleft()
            has_changed = True

        if has_changed:
            self._last_needs = needs
            for name, target in self._allocate(now_s, needs).items():
                self._trackers[name].target = target
        return {name: tracker.target for name, tracker in self._trackers.items()}

    def _with_overflow(self, readings: Mapping[str, Reading]) -> dict[str, Reading]:
        """Return the readings with the work divided in order, for each model that has an overflow deployment."""
        planned = {name: d for name, d in self.fleet.deployments.items() if not d.placement.is_standby}
        divided = dict(readings)

        for member in {d.placement.member for d in planned.values() if d.placement.is_overflow}:
            peers = {name: d for name, d in planned.items() if d.placement.member == member}
            loads = [
                DeploymentLoad(d.placement, whole_work, d.sizing.max_work(d.bounds.clamp(d.placement.replicas)))
                for name, d in peers.items()
                if (whole_work := readings[name].whole_work) is not None
            ]
            work = fill_in_order(loads) if len(loads) == len(peers) else {}

            for name, deployment in peers.items():
                # Without calls, the base keeps the token work that stops a model from going cold.
                if deployment.placement.is_overflow or readings[name].whole_work:
                    divided[name] = readings[name]._replace(work=float(work[name]) if work else None)
        return divided

    def _allocate(self, now_s: float, needs: Sequence[_Need]) -> Counts:
        """Return the targets within the ceiling, and remember the nodes that they leave empty."""
        steps = self._ranked_replicas(needs)
        goal = self._add_affordable({need.name: need.bounds.minimum for need in needs}, steps)

        running = {need.name: min(need.ready, need.target) for need in needs}
        if any(goal[name] < count for name, count in running.items()):
            self._held.append((now_s + self.fleet.scaling.node_idle_s, self.fleet.nodes(running)))

        # Removals apply at once. Additions may have to wait until the emptied nodes are released.
        kept = {need.name: need.bounds.clamp(min(need.target, goal[need.name])) for need in needs}
        additions = [step for step in steps if step.replicas <= goal[step.name]]
        return self._add_affordable(kept, additions, [nodes for _, nodes in self._held])

    def _ranked_replicas(self, needs: Sequence[_Need]) -> list[_Step]:
        """Return one step for each replica that a model asks for, the most urgent first."""
        by_model: dict[str, list[_Need]] = {}
        for need in needs:
            by_model.setdefault(self.fleet.deployments[need.name].placement.member, []).append(need)

        steps: list[_Step] = []
        for model_needs in by_model.values():
            utilization = self.fleet.deployments[model_needs[0].name].sizing.utilization
            steps += _model_steps(model_needs, sufficient_coverage=utilization / SURVIVING_UTILISATION)
        return sorted(steps, key=lambda step: step.coverage)

    def _add_affordable(self, replicas: Counts, steps: Sequence[_Step], held_nodes: Sequence[Counts] = ()) -> Counts:
        """Return the replica counts after all the steps that the ceiling and the quotas allow."""
        complete = dict(replicas)
        for step in steps:
            complete[step.name] = max(complete[step.name], step.replicas)
        if self.fleet.allows(complete, held_nodes):
            return complete

        full = set()
        for step in steps:
            if step.name in full or step.replicas <= replicas[step.name]:
                continue

            grown = replicas | {step.name: replicas[step.name] + 1}
            if self.fleet.allows(grown, held_nodes) or self.fleet.nodes(grown) == self.fleet.nodes(replicas):
                replicas = grown
            else:
                full.add(step.name)
        return replicas


# --- The deployments of one model, with the standby last ---


class _Step(NamedTuple):
    """The growth of a deployment to a number of replicas, with the share of its model's load that is covered before."""

    coverage: float
    name: str
    replicas: int


def _model_steps(needs: Sequence[_Need], sufficient_coverage: float) -> Iterator[_Step]:
    """Yield a step for each replica that a model asks for.

    Args:
        needs: The model's deployments.
        sufficient_coverage: The coverage from which the model can answer all calls, though without headroom.
    """
    expected, requested = _replace_unobtainable(needs)
    ready = {need.name: min(need.wanted, need.ready) for need in needs}

    bridging = _bridge_until_ready(needs)
    useful = {name: max(count, bridging[name]) for name, count in expected.items()}
    substitutes = {need.name: useful[need.name] if useful[need.name] > need.wanted else 0 for need in needs}

    coverage = 0.0
    reached = dict.fromkeys(ready, 0)
    for stage in (ready, substitutes, useful):
        for need in needs:
            while reached[need.name] < stage[need.name]:
                reached[need.name] += 1
                yield _Step(coverage, need.name, reached[need.name])
                coverage += 1 / need.alone

    for need in needs:
        # Only a pending replica shows that an instance type is available again, so one ranks above mere headroom.
        if need.ready < need.wanted:
            yield _Step(max(sufficient_coverage, _coverage(needs, ready)), need.name, need.ready + 1)

        for replicas in range(reached[need.name], requested[need.name]):
            yield _Step(math.inf, need.name, replicas + 1)


def _replace_unobtainable(needs: Sequence[_Need]) -> tuple[Counts, Counts]:
    """Return the replicas that are expected to run, and those to request, which include the unobtainable ones."""
    requested = {need.name: need.wanted for need in needs}
    expected = {need.name: min(need.wanted, need.obtainable) for need in needs}
    if expected == requested:
        return expected, requested

    for need in needs:
        if need.wanted <= need.obtainable:
            requested[need.name] = min(_replicas_to_cover(needs, expected, need), need.bounds.maximum)
            expected[need.name] = min(requested[need.name], need.obtainable)
    return expected, requested


def _bridge_until_ready(needs: Sequence[_Need]) -> Counts:
    """Return the current replicas that must stay because planned ones are not ready."""
    kept = {need.name: min(need.wanted, need.ready) for need in needs}
    if all(need.ready >= need.wanted for need in needs):
        return kept

    # Ready replicas count first. Of those that are starting, the last resort's were ordered with the most knowledge.
    extra = [need for need in needs if need.target > need.wanted]
    limits = [(need, need.ready) for need in extra] + [(need, need.obtainable) for need in reversed(extra)]
    for need, limit in limits:
        replicas = min(_replicas_to_cover(needs, kept, need), need.target, need.bounds.maximum, limit)
        kept[need.name] = max(kept[need.name], replicas)
    return kept


def _replicas_to_cover(needs: Sequence[_Need], replicas: Counts, growing: _Need) -> int:
    """Return the replicas with which one deployment covers all the load that the others leave."""
    uncovered = max(0.0, 1 - _coverage(needs, replicas))
    return replicas[growing.name] + replicas_for(uncovered * growing.alone)


def _coverage(needs: Sequence[_Need], replicas: Counts) -> float:
    """Return the share of a model's load that the replicas serve at the target utilization."""
    return sum(replicas[need.name] / need.alone for need in needs)
