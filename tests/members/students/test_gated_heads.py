"""Heads with a learned deferral score: the recipes `joint` and `kernel`."""

from contextlib import closing

import numpy as np
import pytest
from sklearn.kernel_ridge import KernelRidge
from sklearn.linear_model import Ridge
from sklearn.metrics import roc_auc_score

from coe.members.base import make_runner
from coe.members.students import gated_head, ridge
from coe.members.students.gated_head import train_joint_head, train_kernel_head
from coe.members.students.recipe import TrainingSet
from coe.members.students.ridge import fit_ridge
from coe.types import Member, Pool

tokenizers = pytest.importorskip("tokenizers")

from coe.members.runners.encoder_gated import GATED_HEAD, probabilities_with_margin  # noqa: E402
from coe.members.runners.encoder_layers import lead  # noqa: E402
from coe.members.runners.encoder_runner import TABLE, save_tokenizer  # noqa: E402

FILLERS = [f"w{number}" for number in range(20)]
WORDS = ["[UNK]", "good", "bad", "odd", "but", *FILLERS]


def trained(folder, train_head, texts, answers, classes=("bad", "good")):
    """Train a head on a random token table, and return a function from texts to its probabilities."""
    tokenizer = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: n for n, word in enumerate(WORDS)}, "[UNK]"))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    save_tokenizer(tokenizer, 32, folder)
    np.save(folder / TABLE, np.random.default_rng(0).normal(size=(len(WORDS), 32)))

    student = Member(name="student", runner="encoder", weights=".")
    pool = Pool(classes=classes, input_shape=(1,), input_dtype="text", members=(student,))
    train_head(TrainingSet(student, pool, folder, np.array(texts)[:, None], np.array(answers), None, None), folder)

    def predict(new_texts):
        with closing(make_runner(student, pool, folder)) as runner:
            runner.load()
            return runner.predict(np.array(new_texts)[:, None])

    return predict


def reviews(count, seed, but_share=0.3):
    """Return texts and answers. The word `but` turns the answer around in one of five cases."""
    rng = np.random.default_rng(seed)
    tones = rng.integers(2, size=count)
    has_but = rng.random(count) < but_share
    texts = [
        " ".join([("bad", "good")[tone], *rng.choice(FILLERS, 2), "but" if but else rng.choice(FILLERS)])
        for tone, but in zip(tones, has_but, strict=True)
    ]
    return texts, tones ^ (has_but & (rng.random(count) < 0.2))


def test_leave_one_out_predictions_equal_those_of_refitting():
    rng = np.random.default_rng(0)
    features = rng.normal(size=(12, 4))
    targets = rng.normal(size=(12, 2))

    held_out = fit_ridge(features @ features.T, targets, penalty=0.7).held_out

    for row in range(12):
        model = KernelRidge(alpha=0.7).fit(np.delete(features, row, axis=0), np.delete(targets, row, axis=0))
        np.testing.assert_allclose(held_out[row], model.predict(features[[row]])[0])


def test_a_regression_on_some_examples_equals_that_on_the_nystroem_features(monkeypatch):
    monkeypatch.setattr(ridge, "BLOCK_ROWS", 7)
    monkeypatch.setattr(ridge, "JITTER", 0.0)
    rng = np.random.default_rng(0)
    points = rng.normal(size=(30, 4))
    targets = rng.normal(size=(30, 2))
    examples = np.array([1, 5, 8, 13, 29])
    kernel = np.exp(-((points[:, None] - points[examples]) ** 2).sum(axis=2) / 4)
    features = kernel @ np.linalg.inv(np.linalg.cholesky(kernel[examples])).T

    fit = ridge.KernelRidge(kernel.__getitem__, 30, examples).fit(targets, penalty=0.7)

    model = Ridge(alpha=0.7, fit_intercept=False)
    np.testing.assert_allclose(kernel @ fit.dual, model.fit(features, targets).predict(features))
    for row in range(30):
        model.fit(np.delete(features, row, axis=0), np.delete(targets, row, axis=0))
        np.testing.assert_allclose(fit.held_out[row], model.predict(features[[row]])[0])


@pytest.mark.parametrize("train_head", [train_joint_head, train_kernel_head])
def test_rows_beyond_the_examples_improve_a_head_and_do_not_enlarge_it(tmp_path, monkeypatch, train_head):
    monkeypatch.setattr(gated_head, "MAX_EXAMPLES", 60)
    texts, answers = reviews(600, seed=1)

    sizes = []
    scores = []
    for rows in (60, 1500):
        predict = trained(tmp_path, train_head, *reviews(rows, seed=0))
        probs = predict(texts)
        sizes.append((tmp_path / GATED_HEAD).stat().st_size)
        scores.append(roc_auc_score(probs.argmax(axis=1) == answers, lead(probs)))

    assert sizes[1] == sizes[0]
    assert scores[1] > scores[0] + 0.05


@pytest.mark.parametrize("train_head", [train_joint_head, train_kernel_head])
def test_examples_may_be_copies_of_each_other(tmp_path, monkeypatch, train_head):
    monkeypatch.setattr(gated_head, "MAX_EXAMPLES", 200)

    predict = trained(tmp_path, train_head, ["good w1", "bad w1"] * 2500, [1, 0] * 2500)

    assert predict(["good w1", "bad w1"]).argmax(axis=1).tolist() == [1, 0]


@pytest.mark.parametrize("classes", [2, 7])
def test_probabilities_keep_the_ranking_and_have_the_given_margin(classes):
    rng = np.random.default_rng(0)
    scores = rng.normal(size=(50, classes))
    margins = rng.uniform(0.001, 0.999, size=50)

    probs = probabilities_with_margin(scores, margins)

    np.testing.assert_allclose(probs.sum(axis=1), 1, atol=1e-6)
    np.testing.assert_allclose(lead(probs), margins, atol=1e-6)
    np.testing.assert_array_equal(probs.argsort(axis=1), scores.argsort(axis=1))


@pytest.mark.parametrize("train_head", [train_joint_head, train_kernel_head])
def test_the_margin_learns_which_texts_are_unreliable(tmp_path, train_head):
    predict = trained(tmp_path, train_head, *reviews(600, seed=0))
    texts, answers = reviews(600, seed=1)

    probs = predict(texts)

    assert (probs.argmax(axis=1) == answers).mean() > 0.88
    assert roc_auc_score(["but" not in text for text in texts], lead(probs)) > 0.95


@pytest.mark.parametrize("train_head", [train_joint_head, train_kernel_head])
def test_a_head_without_any_training_error_still_ranks_its_answers(tmp_path, train_head):
    predict = trained(tmp_path, train_head, *reviews(200, seed=0, but_share=0))

    clear, mixed = lead(predict(["good w1 w2 w3", "good bad w2 w3"]))

    assert clear > mixed


def test_the_kernel_head_knows_a_class_by_its_name_alone(tmp_path):
    predict = trained(tmp_path, train_kernel_head, *reviews(200, seed=0), classes=("bad", "good", "odd"))

    assert predict(["odd"]).argmax() == 2
