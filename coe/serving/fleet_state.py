"""Runs `FleetPolicy` in Ray Serve's controller, which calls the policy of one deployment at a time.

Like `coe.serving.reported_work`, this needs a module of its own so that all policies see the same globals.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from coe.router.demand import WHOLE_WORK
from coe.router.fleet import Fleet, FleetPolicy, Reading
from coe.router.scaling import Bounds
from coe.serving.reported_work import MAX_AGE_S, OBTAINABLE, stored_work

FORGET_AFTER_S = 600.0


class Observation(NamedTuple):
    """The state of a deployment, as Ray Serve passes it to the autoscaling policy."""

    at_s: float
    target: int
    ready: int
    bounds: Bounds


class _Application:
    """One application's policies. During a rollout, its deployments belong to two versions of the fleet."""

    def __init__(self) -> None:
        self.observations: dict[str, Observation] = {}
        self._policies: dict[str, tuple[float, FleetPolicy]] = {}

    def policy_for(self, fleet_json: str, now_s: float) -> FleetPolicy:
        """Return the policy of a fleet. A new one continues from the replicas that the deployments have."""
        self._policies = {key: entry for key, entry in self._policies.items() if now_s - entry[0] < FORGET_AFTER_S}

        if fleet_json in self._policies:
            _, policy = self._policies[fleet_json]
        else:
            policy = FleetPolicy(Fleet.model_validate_json(fleet_json))
            for name in policy.fleet.deployments:
                if (seen := self.recent(name, now_s)) is not None:
                    policy.adopt(name, seen.target, seen.bounds)

        self._policies[fleet_json] = (now_s, policy)
        return policy

    def recent(self, deployment: str, now_s: float) -> Observation | None:
        """Return a deployment's latest observation. Serve skips its policy while calls wait for its first replica."""
        seen = self.observations.get(deployment)
        return seen if seen is not None and now_s - seen.at_s <= MAX_AGE_S else None


_applications: defaultdict[str, _Application] = defaultdict(_Application)


def decide_in_fleet(application: str, deployment: str, fleet_json: str, seen: Observation, *, is_new: bool) -> int:
    """Return the number of replicas that one deployment of a fleet should have.

    Args:
        application: The name of the Serve application.
        deployment: The name of the deployment.
        fleet_json: The `Fleet` that it belongs to.
        seen: Its current state.
        is_new: Whether Serve has just registered its policy.
    """
    now_s = seen.at_s
    state = _applications[application]
    policy = state.policy_for(fleet_json, now_s)

    previous = state.observations.get(deployment)
    if is_new or previous is None or (previous.target, previous.bounds) != (seen.target, seen.bounds):
        policy.adopt(deployment, seen.target, seen.bounds)
    state.observations[deployment] = seen

    # After a restart of the controller, the other deployments are unknown until Serve has called their policies.
    if is_new:
        return seen.target

    readings = {name: _reading(application, name, now_s) for name in policy.fleet.deployments}
    target = seen.bounds.clamp(policy.decide(now_s, readings)[deployment])
    state.observations[deployment] = seen._replace(target=target)
    return target


def _reading(application: str, deployment: str, now_s: float) -> Reading:
    seen = _applications[application].recent(deployment, now_s)
    obtainable = stored_work(application, OBTAINABLE + deployment, now_s)
    return Reading(
        ready=0 if seen is None else seen.ready,
        work=stored_work(application, deployment, now_s),
        whole_work=stored_work(application, WHOLE_WORK + deployment, now_s),
        obtainable=None if obtainable is None else int(obtainable),
    )
