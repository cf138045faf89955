"""The search for confidence thresholds of students."""

import numpy as np
import pytest

from coe.cascade.certify import certify
from coe.cascade.evaluate import route
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import constant
from coe.types.tables import PredictionTable

pytestmark = pytest.mark.slow

COSTS = constant({"tiny": 1, "medium": 200, "large": 1000})
EPSILON = 0.02


def predictions(rows, seed):
    """The outputs of two students that see the reference model's score with much and with little noise."""
    rng = np.random.default_rng(seed)
    scores = rng.normal(size=(rows, 1)) + rng.normal(size=(rows, 3)) * [0.6, 0.1, 0.0]
    positive = 1 / (1 + np.exp(-2 * scores))
    probs = np.stack([1 - positive, positive], axis=2).astype(np.float32)
    answers = probs.argmax(axis=2)
    return PredictionTable(
        members=("tiny", "medium", "large"),
        classes=("no", "yes"),
        items=np.char.add(f"{seed}-", np.arange(rows).astype(str)),
        labels=answers[:, -1],
        splits=np.where(np.arange(rows) < rows // 3, "calibration", "certification"),
        answers=answers,
        probs=probs,
    )


def test_path_with_a_middle_tier_escalates_ever_fewer_rows_and_certifies_three_tiers():
    table = predictions(9000, seed=0)
    front = threshold_front(table, COSTS, "large", EPSILON, delta=0.05)

    new_rows = predictions(30_000, seed=1)
    at_reference = [
        route(point.cascade, new_rows).asked[:, -1].mean() if "large" in point.cascade.members else 0.0
        for point in front.path
    ]
    assert at_reference == sorted(at_reference, reverse=True)

    cascade = certify(front, table)
    assert [tier.members for tier in cascade.tiers] == [("tiny",), ("medium",), ("large",)]
    assert np.mean(route(cascade, new_rows).answer != new_rows.labels) <= EPSILON
