"""The load that autoscaled replicas are held for, in the service and in its cost."""

from __future__ import annotations

import math

import numpy as np

from coe.types import FloatArray, IntArray, Plan, Scaling

_TOLERANCE_STEPS = 1e-6


def calls_per_query(plan: Plan, member: str) -> float:
    """Return a model's planned share of the queries. As in the planner, it is at least half a row of the sample."""
    return max(plan.stats.calls[member], 1 / (2 * plan.stats.items))


def peak_load(rate_per_s: FloatArray, step_s: float, scaling: Scaling) -> FloatArray:
    """Return, for each step of a load trace, the highest load of the peak window that ends with that step.

    The service acts on a rise about `look_back_s + upscale_delay_s` after it begins. That lag is not included.

    Args:
        rate_per_s: The mean load in consecutive steps.
        step_s: The length of a step, typically one minute.
        scaling: The peak window.
    """
    steps = max(1, math.ceil(scaling.effective_peak_window_s / step_s - _TOLERANCE_STEPS))
    return recent_max(np.asarray(rate_per_s, dtype=np.float64), steps - 1)


def recent_max[Series: (FloatArray, IntArray)](values: Series, steps: int) -> Series:
    """Return the largest value of each step and the `steps` before it."""
    window = min(steps + 1, len(values))
    largest = values.copy()

    # Each pass up to doubles the number of steps that an entry covers.
    covered = 1
    while covered < window:
        shift = min(covered, window - covered)
        largest[shift:] = np.maximum(largest[shift:], largest[:-shift])
        covered += shift
    return largest
