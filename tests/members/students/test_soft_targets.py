"""Students learn the reference model's probabilities, and not only where its answer changes."""

import numpy as np
import pytest
from scipy.special import softmax
from sklearn.linear_model import LogisticRegression
from sklearn.neural_network import MLPClassifier

import coe
from coe.members.base import make_runner
from coe.members.students import mlp
from coe.members.students.recipe import Targets, TrainingSet
from coe.members.students.soft_targets import cross_entropy_gradients
from coe.members.students.training import load_or_train_students, recipes_for
from coe.types import Member, Pool

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(1500, 3)).astype(np.float32)
UNSORTED_CLASSES = ("low", "high", "medium")


@pytest.fixture(autouse=True)
def few_synthetic_rows(monkeypatch):
    monkeypatch.setattr(mlp, "SYNTHETIC_ROWS", 500)


@pytest.mark.parametrize("classes", [2, 3])
def test_gradients_equal_finite_differences_of_scikit_learns_probabilities(classes):
    x = X[:20].astype(np.float64)
    targets = softmax(x[:, :classes], axis=1)
    network = MLPClassifier((5, 4), random_state=0).partial_fit(x, targets.argmax(axis=1), classes=range(classes))

    def loss():
        return -(targets * network.predict_log_proba(x)).sum(axis=1).mean()

    gradients = cross_entropy_gradients(network, x, targets)
    for parameter, gradient in zip([*network.coefs_, *network.intercepts_], gradients, strict=True):
        for index in np.ndindex(parameter.shape):
            before = loss()
            parameter[index] += 1e-8
            assert (loss() - before) / 1e-8 == pytest.approx(gradient[index], abs=1e-5)


@pytest.mark.parametrize("classes", [2, 3])
@pytest.mark.parametrize("recipe", ["mlp", "trees", "ngrams"])
def test_a_stored_student_has_the_probabilities_of_the_reference(tmp_path, recipe, classes):
    def label_rows(rows):
        probs = softmax(rows[:, :classes], axis=1)
        return Targets(probs.argmax(axis=1), probs)

    x = X.round()
    answers, probs = label_rows(x)
    if recipe == "ngrams":
        x = np.array([[f"a{a} b{b} c{c}"] for a, b, c in x.astype(int) + 5], dtype=object)

    large = Member(name="large", runner="sklearn", weights="large.skops")
    dtype = "text" if recipe == "ngrams" else "float32"
    pool = Pool(classes=UNSORTED_CLASSES[:classes], input_shape=x.shape[1:], input_dtype=dtype, members=(large,))
    data = TrainingSet.from_outputs(large, pool, tmp_path, x[:1000], answers[:1000], probs[:1000], label_rows)
    (student,) = load_or_train_students(data, "fingerprint", recipes_for(large, pool, [recipe]), lambda *_: None)

    runner = make_runner(student, pool, tmp_path)
    runner.load()
    assert np.abs(runner.predict(x[1000:]) - probs[1000:]).mean() < 0.03


def test_synthetic_rows_without_an_answer_are_left_out():
    def abstain_or_fail(rows):
        return Targets(np.zeros(len(rows), dtype=int), np.resize([[0, 0], [np.nan, np.nan]], (len(rows), 2)))

    probs = softmax(X[:, :2], axis=1)
    student = mlp.fit_mlp(X, Targets(probs.argmax(axis=1), probs), np.arange(2), abstain_or_fail, seed=0)

    assert np.abs(student.predict_proba(X) - probs).mean() < 0.01


@pytest.mark.filterwarnings("ignore:.*alone")  # A linear model is faster than its student.
def test_the_estimator_passes_probabilities_to_its_student():
    reference = LogisticRegression(alpha=100).fit(X, np.where(X[:, 0] > 0, "yes", "no"))

    student = coe.CascadeClassifier(reference, max_loss=0.05, random_state=0).fit(X).named_estimators_["student-mlp"]

    assert np.abs(student.predict_proba(X) - reference.predict_proba(X)).mean() < 0.01
