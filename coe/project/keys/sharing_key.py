"""The `share_replicas` key of `coe.yaml`. `NodeProfiles.is_fusable` applies it to models without a common step."""

from __future__ import annotations

from collections.abc import Mapping

from coe.cost.estimate import CoreTimes
from coe.errors import InvalidInput, Problem
from coe.project.file import FILE, ProjectFile


def apply_sharing_key(file: ProjectFile, times: Mapping[str, CoreTimes]) -> Mapping[str, CoreTimes]:
    """Return the models' times, in which each model has preprocessing steps of its own if sharing is off.

    Raises:
        InvalidInput: Sharing is off, but `placement` requires it.
    """
    if file.share_replicas:
        return times

    for model, places in file.placement.items():
        if any(place.shared for place in places):
            rule = "contradicts `share_replicas: false`"
            raise InvalidInput(Problem(f"{FILE}: placement.{model}.shared", rule, "true", "remove one of the two keys"))

    return {model: _with_own_steps(model_times) for model, model_times in times.items()}


def _with_own_steps(times: CoreTimes) -> CoreTimes:
    if not times.step_shares:
        return times

    shares = {f"{key} of {times.member}": share for key, share in times.step_shares.items()}
    return times.model_copy(update={"step_shares": shares})
