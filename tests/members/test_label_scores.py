"""Label scores survive their encoding as class probabilities, and sets are compared exactly."""

from __future__ import annotations

import json

import numpy as np
import pandas as pd
import pytest
from scipy.special import expit, logit

import coe
from coe.cascade.counts import class_losses
from coe.cascade.evaluate import recall_by_class
from coe.errors import InvalidInput
from coe.members.base import BatchReply
from coe.members.checks.self_check import FOLDER, CheckSample, run_self_check, sample_file
from coe.members.label_scores import SetCodec
from coe.members.runners.output_reader import function_scores
from coe.types import Member, Pool
from coe.types.label_sets import MAX_SETS, OTHER_SET, label_sets, set_classes, set_name
from coe.types.pool import LabelOutputs


def codec_of(n_labels: int, observed=(), *, is_reference: bool = True) -> tuple[SetCodec, Pool]:
    labels = tuple(f"l{number}" for number in range(n_labels))
    outputs = LabelOutputs(names=labels, thresholds=dict.fromkeys(labels, 0.3), answers_any_set=is_reference)
    member = Member(name="m", runner="callable", label_outputs=outputs)
    pool = Pool(classes=set_classes(labels, observed), labels=labels, input_shape=(1,), members=(member,))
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


@pytest.mark.parametrize("n_labels", [3, 28])
@pytest.mark.parametrize("is_labeled", [True, False])
def test_recall_is_counted_by_label(n_labels: int, is_labeled: bool) -> None:
    truth, large, small = (random_scores(n_labels, seed) for seed in range(3))
    truth = truth if is_labeled else large
    true_sets = [set_name(f"l{column}" for column in np.flatnonzero(row >= 0.3)) for row in truth]

    reference, pool = codec_of(n_labels, observed=true_sets if is_labeled else ())
    student, _ = codec_of(n_labels, observed=true_sets if is_labeled else (), is_reference=False)
    outputs = {"small": student.encode(small), "large": reference.encode(large)}
    labels = np.array(pool.classes)[reference.encode(truth).argmax(axis=1)]
    table = coe.predictions(outputs, labels, np.arange(500), classes=pool.classes)

    is_early = outputs["small"].any(axis=1) & (np.arange(500) % 2 == 0)
    answers = np.where(is_early, table.answers[:, 0], table.answers[:, 1])
    (loss,) = class_losses(answers, table, "large", {"l1": 0.1})
    (recall,) = [entry for entry in recall_by_class(answers, table, "large") if entry.name == "l1"]

    has_label, by_large, by_small = (scores[:, 1] >= 0.3 for scores in (truth, large, small))
    by_cascade = np.where(is_early, by_small, by_large)
    assert loss.items == recall.rows == has_label.sum()
    assert loss.losses == (has_label & by_large & ~by_cascade).sum() > 0
    assert loss.gains == (has_label & ~by_large & by_cascade).sum()
    assert (recall.found, recall.by_reference) == ((has_label & by_cascade).sum(), (has_label & by_large).sum())


@pytest.mark.parametrize("classes", [("[]", "[1]", "[2]"), ("[]", "['a']"), ("[]",), ("[]", '["b"]', '["a", "b"]')])
def test_ordinary_classes_may_look_like_sets(classes) -> None:
    assert label_sets(classes) is None


def test_a_stored_pool_keeps_its_labels_and_columns() -> None:
    _, pool = codec_of(3)
    pool = pool.model_copy(update={"members": (pool.members[0].model_copy(update={"columns": ("b", "a")}),)})
    assert Pool.model_validate_json(pool.model_dump_json(), strict=True) == pool


@pytest.mark.parametrize("is_reference", [True, False])
@pytest.mark.parametrize(("noise", "passes"), [(0.01, True), (1.0, False)])
def test_self_check_tolerates_a_score_that_barely_crosses_its_threshold(tmp_path, is_reference, noise, passes) -> None:
    codec, pool = codec_of(28, is_reference=is_reference)
    logits = logit(random_scores(28)[:32]).astype(np.float32)
    logits[:, 0] = logit(0.3) - 0.001
    rows = np.arange(32, dtype=np.float32)[:, None]

    certified = codec.encode(expit(logits))
    (tmp_path / FOLDER).mkdir()
    (tmp_path / sample_file("m")).write_text(CheckSample(None, rows, certified, certified.argmax(axis=1)).to_json())

    def predict(batch):
        return BatchReply(codec.encode(expit(logits[batch[:, 0].astype(int)] + noise)))

    assert (run_self_check(pool.members[0], predict, tmp_path, on_gpu=False) == "") is passes


@pytest.mark.parametrize(
    "result",
    [
        [[0, 1], [0, 0]],
        {"l1": [1, 0], "l0": [0, 0], "further": [1, 1]},
        pd.DataFrame({"l1": [1, 0], "l0": [0, 0]}),
        [{"l1": 1.0, "l0": 0.0}, {"l0": 0.0, "l1": 0.0}],
        [[{"label": "l1", "score": 1}, {"label": "l0", "score": 0}], [{"label": f"l{n}", "score": 0} for n in (0, 1)]],
        [["l1"], []],
    ],
)
def test_functions_return_scores_or_names(result) -> None:
    _, pool = codec_of(2)
    assert function_scores(result, pool.members[0]) == pytest.approx(np.array([[0, 1], [0, 0]]))


@pytest.mark.parametrize(
    ("result", "cause"),
    [([["L1"]], "did you mean 'l1'"), ([{"l0": 0.5}], "a score for 'l1'"), ([[2.0, 0.1]], "apply a sigmoid")],
)
def test_other_results_of_functions_are_rejected(result, cause) -> None:
    _, pool = codec_of(2)
    with pytest.raises(InvalidInput, match=cause):
        function_scores(result, pool.members[0])
