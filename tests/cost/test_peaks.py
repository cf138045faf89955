"""The load that autoscaled replicas are held for."""

import numpy as np
import pytest

from coe.cost.peaks import calls_per_query, peak_load, recent_max
from coe.types import Scaling
from tests.support import report_case


@pytest.mark.parametrize("length", [0, 1, 2, 7, 20])
def test_the_recent_maximum_covers_a_step_and_those_before_it(length):
    falling = np.arange(length, 0, -1)

    for values in (falling, np.random.default_rng(0).permutation(falling)):
        for steps in range(length + 2):
            expected = [max(values[max(0, end - steps) : end + 1]) for end in range(length)]
            assert recent_max(values, steps).tolist() == expected


def test_the_recent_maximum_leaves_its_input_unchanged():
    values = np.array([3.0, 2.0, 1.0])

    recent_max(values, 2)

    assert values.tolist() == [3, 2, 1]


@pytest.mark.parametrize(
    ("window_s", "step_s", "held_steps"),
    [(0, 60, 1), (30, 60, 1), (60, 60, 1), (61, 60, 2), (120, 60, 2), (180, 60, 3), (301, 60, 6), (2.1, 0.3, 7)],
)
def test_a_peak_is_held_for_the_window_in_whole_steps(window_s, step_s, held_steps):
    """In floating point, 2.1 / 0.3 is slightly above 7."""
    load = np.array([1.0, 9.0] + [2.0] * 10)

    held = peak_load(load, step_s, Scaling(peak_window_s=window_s))

    assert held.tolist() == [1] + [9] * held_steps + [2] * (11 - held_steps)


@pytest.mark.parametrize(("observed", "planned"), [(0.25, 0.25), (0.01, 0.01), (0.0, 0.005)])
def test_a_model_is_planned_for_at_least_half_a_row_of_the_sample(observed, planned):
    plan = report_case.plan()
    stats = plan.stats.model_copy(update={"items": 100, "calls": {"large": observed}})

    assert calls_per_query(plan.model_copy(update={"stats": stats}), "large") == pytest.approx(planned)
