"""Detects tiers whose models have been scaled to zero.

Starting a model can take minutes, far longer than any latency SLO. A query that needs such a tier is therefore rejected
with `ColdStart`. It does not get an earlier tier's answer, which the certificate would not cover.
"""

from __future__ import annotations

from collections.abc import Callable

from coe.router.queries import Overloaded
from coe.router.scaling import deployed_placements, replica_bounds
from coe.types import Plan, Scaling
from coe.types.causes import MODEL_MISSING, Cause

MAX_RETRY_AFTER_S = 10.0
"""The router cannot know whether a node has to start first, so clients are asked to retry well before that is over."""


class ColdStart(Overloaded):
    """A query needs a model that has no running replica, and that is starting now."""

    def __init__(self, member: str, retry_after_s: float) -> None:
        super().__init__(retry_after_s, Cause(MODEL_MISSING, member))
        self.args = (f"the model '{member}' was scaled to zero and is starting; try again in {retry_after_s:.0f} s",)


def deployments_allowed_at_zero(plan: Plan, scaling: Scaling | None) -> set[str]:
    """Return the deployments whose minimum is no replica."""
    return {p.deployment for p in deployed_placements(plan, scaling) if replica_bounds(plan, p, scaling).minimum == 0}


class ColdTiers:
    """The models of a plan that may be scaled to zero, by tier.

    Args:
        plan: The plan that the router serves.
        scaling: The autoscaling settings.
        has_replica: Returns whether a deployment has a running replica.
        start: Requests a replica of a deployment, for a policy that does not see the router's demand.
    """

    def __init__(
        self,
        plan: Plan,
        scaling: Scaling,
        has_replica: Callable[[str], bool],
        start: Callable[[str], None] = lambda _deployment: None,
    ) -> None:
        self._has_replica = has_replica
        self._start = start
        self._retry_after_s = max(1.0, min(MAX_RETRY_AFTER_S, scaling.node_start_s))

        allowed = deployments_allowed_at_zero(plan, scaling)
        self._deployments: dict[str, list[str]] = {}
        for placement in deployed_placements(plan, scaling):
            for member in placement.members:
                self._deployments.setdefault(member, []).append(placement.deployment)

        self._members_by_tier = [
            [member for member in tier.members if allowed.issuperset(self._deployments[member])]
            for tier in plan.cascade.tiers
        ]

    def cold_member(self, tier: int) -> str | None:
        """Return a model of the tier that is at zero, or None if the tier can answer."""
        for member in self._members_by_tier[tier]:
            if not any(map(self._has_replica, self._deployments[member])):
                return member
        return None

    def start_from(self, tier: int, member: str) -> ColdStart:
        """Start the models of this tier and the later ones, and return the error for the queries that need `member`."""
        for members in self._members_by_tier[tier:]:
            for deployment in (name for other in members for name in self._deployments[other]):
                if not self._has_replica(deployment):
                    self._start(deployment)
        return ColdStart(member, self._retry_after_s)
