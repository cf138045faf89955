"""Trained gates as cascades like any other: evaluated, searched, certified, and never on what they were trained on."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

pytest.importorskip("torch")

import coe
from coe.cascade.evaluate import evaluate
from coe.errors import InvalidInput
from coe.methods.gate_training import TrainingSettings
from coe.methods.idk_cascades import neural_gates
from coe.methods.learned_selection import policy
from coe.methods.stages import StagedGates, cascade_of, stages_of
from tests.support import factories
from tests.support.calibration import calibrate

pytestmark = pytest.mark.slow

TABLE = factories.table(n=2000)
SHAPE = factories.cascade(("small",))
COSTS = {"small": 1.0, "large": 12.5}
QUICK = TrainingSettings(steps=60)
TRAIN: dict[str, Callable[..., StagedGates]] = {
    "idk, cost-aware": neural_gates.train,
    "idk, cross-entropy": lambda *a, **o: neural_gates.train(*a, objective="cross_entropy", **o),
    "policy, exact": policy.train,
    "policy, reinforce": lambda *a, **o: policy.train(*a, trainer="reinforce", **o),
}


def trained(folder: Path, method: str = "idk, cost-aware", split: str = "train", **options: Any) -> coe.Cascade:
    sample = TABLE.split(split)
    gates = TRAIN[method](stages_of(SHAPE, sample, COSTS), 0.2, settings=QUICK, **options)
    return cascade_of(gates, SHAPE, sample, folder)


@pytest.mark.parametrize("method", TRAIN)
def test_every_method_gives_a_cascade_that_is_evaluated_and_certified(method: str, tmp_path: Path) -> None:
    gated = trained(tmp_path, method)
    test = TABLE.split("test")
    stats = evaluate(gated, test)
    alone = float((test.answers[:, test.members.index("small")] == test.labels).mean())
    if method == "idk, cross-entropy":  # at 0.5 it passes on what is more likely wrong than right: hardly anything here
        assert stats.accuracy >= alone
    else:
        assert 0 < stats.reach[1] < 1
        assert stats.accuracy > alone
    assert calibrate(gated, TABLE, "large", 0.1, 0.05, "loss").certificate is not None


def test_the_same_seed_gives_the_same_file(tmp_path: Path) -> None:
    rules = [trained(tmp_path).tiers[0].rule for _ in range(2)]
    assert rules[0] == rules[1]


def test_items_of_the_training_certify_nothing(tmp_path: Path) -> None:
    """On these, the cascade looks better than it is."""
    gated = trained(tmp_path)
    moved = replace(TABLE, splits=np.where(TABLE.splits == "train", "certification", TABLE.splits))
    front = coe.search(TABLE, {m: COSTS.get(m, 2.0) for m in TABLE.members}, "large", max_loss=0.1, extra=[gated])
    assert gated.tiers in [point.cascade.tiers for point in front.candidates]
    with pytest.raises(InvalidInput, match="must not contain items that were used to select the cascades, got 500 of"):
        coe.certify(front, moved)
