"""A student that costs more per call than a GPU model is still tested, because its nodes are smaller."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.special import expit

import coe
from coe.cascade.candidates import with_cpu_student
from coe.cascade.certify import certify_all
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import constant

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("noise", "is_certified"), [(0.02, True), (0.5, False)])
def test_only_a_close_copy_is_added(noise, is_certified):
    signal, error = np.random.default_rng(0).normal(size=(2, 2000))
    logits = {"student-tokens": signal + error, "student-int8": signal + noise * error, "large": signal}
    outputs = {name: expit(np.outer(values, [-1, 1])) for name, values in logits.items()}
    table = coe.predictions(outputs, (signal > 0).astype(int), signal[:, None])

    costs = constant({"student-tokens": 0.1, "student-int8": 4.0, "large": 1.0}, "usd", "test")
    front = threshold_front(table, costs, "large", 0.05, 0.05)
    certified = {cascade.members for cascade in certify_all(with_cpu_student(front), table)}

    assert (("student-int8",) in certified) is is_certified
    assert (with_cpu_student(front) == front) is not is_certified
    assert ("student-tokens", "large") in certified
