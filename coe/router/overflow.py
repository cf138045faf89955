"""The order in which a model's deployments fill. The service, the simulator and the forecast all use this rule.

The *base* deployments, such as those on paid nodes, take the load up to the capacity of their planned replicas. The
*overflow* deployments divide the rest, and have no work while there is none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from coe.types import FloatArray, Placement

_TINY = 1e-12


class DeploymentLoad(NamedTuple):
    """One deployment of a model. Work is in replica-seconds per second.

    Attributes:
        placement: The deployment.
        whole_work: Its work if it took all calls to the model.
        max_work: The work that its planned replicas do at the target utilization.
    """

    placement: Placement
    whole_work: FloatArray | float
    max_work: float


def fill_in_order(loads: Sequence[DeploymentLoad]) -> dict[str, FloatArray]:
    """Return the work of each of a model's deployments, by name."""
    base = [load for load in loads if not load.placement.is_overflow]
    overflow = [load for load in loads if load.placement.is_overflow]

    # The base could serve this multiple of the calls.
    coverage = np.sum([load.max_work / np.maximum(load.whole_work, _TINY) for load in base], axis=0)
    work = {load.placement.deployment: load.max_work / np.maximum(1.0, coverage) for load in base}

    uncovered = np.maximum(0.0, 1 - coverage)
    weights = [max(load.placement.traffic, _TINY) for load in overflow]
    for load, weight in zip(overflow, weights, strict=True):
        work[load.placement.deployment] = uncovered * load.whole_work * weight / sum(weights)
    return work
