"""The rule `pool`, compared with its definition written out class by class, and the fitting of its weights."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.cascade.contract import check_rule
from coe.cascade.pool import SMOOTHING, weighted_pool
from coe.cascade.pool_weights import LogProbabilities, fit_log_loss
from coe.cascade.probabilities import with_top_k
from coe.cascade.rules import Scored, rule
from coe.errors import InvalidInput
from coe.types import ABSTAINED, MISSING_VOTE, FloatArray, Tier
from coe.types.tables import Outputs
from tests.support import factories


def outputs_of(seed: int, members: int, classes: int = 6) -> Outputs:
    rng = np.random.default_rng(seed)
    probs = rng.dirichlet(np.full(classes, 0.4), size=(30, members)).astype(np.float32)
    answers = probs.argmax(axis=2).astype(np.int64)
    answers[rng.random(answers.shape) < 0.1] = ABSTAINED
    return Outputs(answers, probs, classes=classes)


def by_hand(outputs: Outputs, weights: tuple[float, ...], item: int) -> FloatArray:
    """Return the pooled probability of every class of one item."""
    assert outputs.probs is not None
    classes = outputs.probs.shape[2] if outputs.top is None else outputs.classes
    product = np.ones(classes)
    for member, weight in enumerate(weights):
        if outputs.answers[item, member] < 0:
            continue
        given = outputs.probs[item, member].astype(float)
        if outputs.top is None:
            every = given
        else:
            every = np.full(classes, max(0.0, 1 - given.sum()) / max(classes - len(given), 1))
            every[outputs.top[item, member]] = np.maximum(given, every[0] if len(given) == classes else every.min())
        product *= ((1 - SMOOTHING) * every + SMOOTHING / classes) ** weight
    result: FloatArray = product / product.sum()
    return result


@given(seed=st.integers(0, 10_000), members=st.integers(1, 4), k=st.none() | st.integers(1, 5))
def test_answer_is_the_voted_class_with_the_largest_weighted_product(seed: int, members: int, k: int | None) -> None:
    weights = (0.7, 0.3, 0.4, 0.1)[:members]
    outputs = with_top_k(outputs_of(seed, members), k)
    scored = weighted_pool(",".join(map(str, weights)))(outputs)
    for item, votes in enumerate(outputs.answers.tolist()):
        probabilities, voted = by_hand(outputs, weights, item), sorted({vote for vote in votes if vote >= 0})
        if not voted:
            assert (scored.answer[item], scored.score[item]) == (ABSTAINED, 0)
            continue
        best = max(probabilities[voted])
        assert probabilities[scored.answer[item]] == pytest.approx(best)
        assert scored.score[item] == pytest.approx(best)


def test_weighted_pool_keeps_the_contract_with_missing_votes() -> None:
    def with_weights(outputs: Outputs) -> Scored:
        return weighted_pool(",".join(str(1 / (n + 1)) for n in range(outputs.answers.shape[1])))(outputs)

    check_rule(with_weights)
    outputs = outputs_of(1, 2)
    outputs.answers[:, 1] = MISSING_VOTE
    scored = weighted_pool("1,0.001")(outputs)
    assert not scored.certain.any()
    assert not scored.score.any()


@pytest.mark.parametrize("argument", ["", "a", "1,,2", "-1,2", "0,0", "nan", "inf,1"])
def test_invalid_weights_are_rejected(argument: str) -> None:
    with pytest.raises(InvalidInput, match="one weight for each voter"):
        rule(f"pool:{argument}")


def test_each_voter_needs_a_weight() -> None:
    with pytest.raises(InvalidInput, match="3 weights for 2 voters"):
        rule("pool:1,1,1")(outputs_of(0, 2))


def test_threshold_that_always_accepts_is_rejected() -> None:
    with pytest.raises(ValueError, match="always accept"):
        Tier(members=("a",), rule="pool:1", threshold=0.0)


@pytest.mark.parametrize("classes", [3, 40])
def test_subset_weights_nearly_minimize_the_log_loss(classes: int) -> None:
    logs = LogProbabilities.from_table(factories.table(n=1500, classes=classes))
    log_loss = fit_log_loss(logs)

    def loss(members: tuple[int, ...], weights: FloatArray) -> float:
        probabilities = logs.pooled(members, weights)[np.arange(len(logs.label_column)), logs.label_column]
        return float(-np.log(probabilities).mean())

    for members in ((0, 3), (1, 2, 3), (0, 1, 2, 3)):
        fitted = log_loss.best_weights(members)
        steps = (fitted + change * np.eye(len(members))[m] for change in (-0.1, 0.1) for m in range(len(members)))
        assert (fitted >= 0).all()
        assert loss(members, fitted) < min(loss(members, np.maximum(step, 0)) for step in steps) + 0.002
