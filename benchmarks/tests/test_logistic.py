"""Logistic gates against scikit-learn, and the search over them against its own promises."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from benchmarks.classifiers.gate_search import learned_front
from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify
from coe.cascade.evaluate import evaluate
from coe.cascade.search import search
from coe.cascade.space import Space
from coe.cost.calls import constant
from coe.errors import InvalidInput
from coe.members.students.logistic import logistic_regression
from coe.methods.gate_features import matrix
from coe.methods.gate_learner import FEATURES, RIDGE, logistic_gate
from coe.methods.gates import Gate, read, save, sigmoid
from tests.support import factories

COST = {"small": 0.1, "middle": 0.16, "other": 0.12, "large": 2.0}


def test_newton_finds_what_scikit_learn_finds() -> None:
    table = factories.table(n=600, seed=2)
    outputs = table.outputs(("small", "other"))
    right = table.answers[:, 0] == table.labels
    gate = logistic_gate(outputs, right)
    x = (matrix(outputs, (*FEATURES, "answers")) - gate.mean) / gate.scale
    theirs = logistic_regression(1 / RIDGE, tol=1e-8, max_iter=5000).fit(x, right)
    np.testing.assert_allclose(sigmoid(gate.log_odds(outputs)), theirs.predict_proba(x)[:, 1], atol=2e-3)


def test_a_gate_file_of_an_earlier_version_names_a_feature_otherwise_and_decides_the_same(tmp_path: Path) -> None:
    table = factories.table(n=200, seed=2)
    outputs = table.outputs(("small", "other"))
    gate = logistic_gate(outputs, table.answers[:, 0] == table.labels)
    assert gate.features[-1] == "answers"
    save(tmp_path / "old.safetensors", replace(gate, features=(*gate.features[:-1], "said")))
    np.testing.assert_array_equal(read(tmp_path / "old.safetensors").log_odds(outputs), gate.log_odds(outputs))


@pytest.mark.slow
def test_learned_cascades_join_the_front_and_are_certified_like_any_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    table = factories.table(n=4000, seed=6)
    sample, costs = table.split("calibration"), constant(COST)

    def keep(name: str, gate: Gate) -> str:
        return save(f"{name}.safetensors", gate)

    found = learned_front(table.split("train"), sample, costs, "large", keep)
    assert found
    assert {len(c.tiers) for c in found} <= {2, 3}
    stats = [evaluate(c, sample) for c in found]
    cost = [sum(COST[m] * calls for m, calls in s.calls.items()) for s in stats]
    accuracy = [s.accuracy for s in stats]
    assert cost == sorted(cost)
    assert accuracy == sorted(accuracy)
    front = search(table, costs, "large", 0.03, 0.05, Space(first_members=2, last_members=1), extra=found)
    assert "of other origin" in front.method
    certified = certify(front, table)
    verify_certificate(certified, table)
    assert certified.certificate is not None
    assert certified.certificate.claim == "excess"


@pytest.mark.slow
@pytest.mark.parametrize(("train", "searched"), [("certification", "train"), ("train", "certification")])
def test_nothing_is_certified_on_items_that_learned_cascades_have_seen(
    train: str, searched: str, tmp_path: Path
) -> None:
    table = factories.table(members=("small", "large"))
    samples = table.split(train), table.split(searched)
    found = learned_front(*samples, constant(COST), "large", lambda name, gate: save(tmp_path / f"{name}.gate", gate))
    front = search(table, constant(COST), "large", 0.1, 0.05, extra=found)
    with pytest.raises(
        InvalidInput, match="must not contain items that were used to select the cascades, got 200 of 200"
    ):
        certify(front, table)


def test_gates_need_items_of_their_own() -> None:
    sample = factories.table().split("calibration")
    with pytest.raises(InvalidInput, match="got 200 of 200 items.*train gates on other items"):
        learned_front(sample, sample, constant(COST), "large", lambda name, _: name)


def test_answers_alone_give_a_gate_nothing_to_look_at() -> None:
    table = factories.table(probs=False)
    with pytest.raises(InvalidInput, match="need probabilities"):
        learned_front(table, table, constant(COST), "large", lambda name, _: name)
