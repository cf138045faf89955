"""The outcome of an update in the model of Ray Serve."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from tests.support.service.rollout_model import RayModel, UpdateHangs
from tests.support.service.update_pairs import PlanPair

SURGE_PERCENT = {"Ray Serve, old replicas first": 0, "Ray Serve, new replicas first": 100}
METHODS = ("coe", *SURGE_PERCENT)


class UpdateOutcome(NamedTuple):
    """The effects of an update.

    Attributes:
        hangs: Whether it never ends.
        fewest: The fewest replicas of each deployment while the router used it.
        disturbed: The unchanged deployments that had fewer replicas than in both plans.
    """

    hangs: bool
    fewest: dict[str, int]
    disturbed: set[str]

    @property
    def unavailable(self) -> set[str]:
        """The deployments that had no replica at some time."""
        return {name for name, count in self.fewest.items() if not count}


def simulate(pair: PlanPair, seed: int = 0, method: str = "coe") -> UpdateOutcome:
    """Deploy the first plan on its nodes, add those of the second, and update. The seed decides Ray's choices."""
    before, after = pair.applications
    model = RayModel(pair.first_nodes(), seed).start(before)
    model.nodes = pair.nodes()
    model.fewest = {}
    old_targets = model.targets

    try:
        if method == "coe":
            model.update(after)
        else:
            deployments = [d.options(max_surge_percent=SURGE_PERCENT[method]) for d in after.deployments]
            model.submit(replace(after, deployments=deployments))
            model.wait()
    except UpdateHangs:
        return UpdateOutcome(True, model.fewest, set())

    disturbed = {
        name
        for name, old in old_targets.items()
        if (new := model.targets[name]).version == old.version
        and model.fewest.get(name, 0) < min(old.replicas, new.replicas)
    }
    return UpdateOutcome(False, model.fewest, disturbed)
