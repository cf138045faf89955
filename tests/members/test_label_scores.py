"""Label scores survive their encoding as class probabilities, and sets are compared exactly."""

from __future__ import annotations

import json

import numpy as np
import pytest
from scipy.special import expit, logit

import coe
from coe.cascade.counts import class_losses
from coe.members.label_scores import SetCodec
from coe.types import Member, Pool
from coe.types.label_sets import MAX_SETS, OTHER_SET, set_classes
from coe.types.pool import LabelOutputs


def codec_of(n_labels: int, *, is_reference: bool = True) -> tuple[SetCodec, Pool]:
    labels = tuple(f"l{number}" for number in range(n_labels))
    outputs = LabelOutputs(names=labels, thresholds=dict.fromkeys(labels, 0.3), answers_any_set=is_reference)
    member = Member(name="m", runner="callable", label_outputs=outputs)
    pool = Pool(classes=set_classes(labels), labels=labels, input_shape=(1,), members=(member,))
    return SetCodec(member, pool), pool


def random_scores(n_labels: int, seed: int = 0) -> np.ndarray:
    return expit(np.random.default_rng(seed).normal(-4, 3, size=(500, n_labels))).astype(np.float32)


@pytest.mark.parametrize("n_labels", [1, 2, 3, 9, 28, 600])
def test_scores_and_sets_are_recovered(n_labels: int) -> None:
    codec, pool = codec_of(n_labels)
    scores = random_scores(n_labels)
    scores[0, 0] = 0.3

    probs = codec.encode(scores)
    decoded, is_present = codec.decode(probs, probs.argmax(axis=1))

    assert len(pool.classes) <= max(MAX_SETS, n_labels + 1) + 1
    assert np.abs(decoded - scores).max() < 3e-6
    assert (is_present == (scores >= np.float32(0.3))).all()
    assert probs.max(axis=1) == pytest.approx(expit(np.abs(logit(scores) - logit(0.3)).min(axis=1)), abs=1e-5)
    for answer, present in zip(probs.argmax(axis=1), is_present, strict=True):
        if pool.classes[answer] != OTHER_SET:
            assert json.loads(pool.classes[answer]) == np.array(pool.labels)[present].tolist()


def test_only_the_reference_answers_with_a_set_that_has_no_class() -> None:
    scores = random_scores(28)
    codec, _ = codec_of(28, is_reference=False)
    assert (codec.encode(scores).any(axis=1) == ((scores >= 0.3).sum(axis=1) <= 2)).all()


def test_recall_is_counted_by_label() -> None:
    codec, pool = codec_of(3)
    truth, large, small = (random_scores(3, seed) ** 0.3 for seed in range(3))
    labels = np.array(pool.classes)[codec.encode(truth).argmax(axis=1)]
    outputs = {"small": codec.encode(small), "large": codec.encode(large)}
    table = coe.predictions(outputs, labels, np.arange(500), classes=pool.classes)

    (loss,) = class_losses(table.answers[:, 0], table, "large", {"l1": 0.1})

    has_label, by_large, by_small = (scores[:, 1] >= 0.3 for scores in (truth, large, small))
    assert loss.items == has_label.sum()
    assert loss.losses == (has_label & by_large & ~by_small).sum()
    assert loss.gains == (has_label & ~by_large & by_small).sum()
