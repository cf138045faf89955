"""Gates on recorded top-5 outputs of ImageNet models: what is chosen on one part holds, within chance, on another."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from coe.cascade.evaluate import evaluate
from coe.methods.stages import cascade_of, cheapest_within, deployed, stages_of
from tests.support.published_data import DATA, needs_data

pytest.importorskip("torch")

from coe.methods.gate_training import TrainingSettings
from coe.methods.idk_cascades import neural_gates
from tests.support.classifiers.imagenet_chain import Chain, cascade, recorded  # needs torch

pytestmark = pytest.mark.slow

CHAIN = Chain(("keras/mobilenetV2", "pytorch/resnet152"), (0, 0))


@needs_data("vision_imagenet/top5.npz")
def test_a_gate_on_half_known_probabilities_saves_cost_and_keeps_its_accuracy(tmp_path: Path) -> None:
    table, costs = recorded(DATA / "vision_imagenet", CHAIN.members, 4500)
    shape = cascade(CHAIN)
    train, select = (stages_of(shape, table.split(s), costs) for s in ("train", "calibration"))
    gate = neural_gates.train(train, 0.0, objective="cross_entropy", settings=TrainingSettings(steps=100))
    bars = np.linspace(0, 1, 101).tolist()
    found = [deployed(gate, select, bar) for bar in bars]
    number = cheapest_within(found, float(select.accuracy[-1]), 0.01)
    assert number is not None
    gated = cascade_of(gate, shape, table.split("train"), tmp_path, bar=bars[number])
    assert gated.top_k == 5
    report = table.split("test")
    stats = evaluate(gated, report)
    last = stages_of(shape, report, costs).accuracy[-1]
    assert deployed(gate, stages_of(shape, report, costs), bars[number]).accuracy == stats.accuracy
    assert stats.reach[1] < 0.7
    # 1,500 items: the standard error of a difference in accuracy is below one point
    assert stats.accuracy > 0.99 * last - 0.03
