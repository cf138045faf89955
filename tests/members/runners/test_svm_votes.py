"""A support vector machine's scores and answers come from one pass, and equal those of scikit-learn."""

import numpy as np
import pytest
from sklearn.frozen import FrozenEstimator
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import Pipeline, make_pipeline
from sklearn.preprocessing import StandardScaler
from sklearn.svm import SVC, NuSVC

from coe.io.data.labels import softmax
from coe.members.runners.sklearn_runner import scores_and_answers

RNG = np.random.default_rng(0)
X = RNG.normal(size=(120, 4))
FRESH = RNG.normal(size=(500, 4))

MODELS = {
    "plain": lambda y: SVC().fit(X, y),
    "nu": lambda y: NuSVC().fit(X, y),
    "break_ties": lambda y: SVC(break_ties=True).fit(X, y),
    "pipeline": lambda y: Pipeline([("no", "passthrough"), ("scale", StandardScaler()), ("svm", SVC())]).fit(X, y),
    "search": lambda y: GridSearchCV(make_pipeline(StandardScaler(), SVC()), {"svc__C": [1, 3]}, cv=2).fit(X, y),
    "frozen": lambda y: FrozenEstimator(SVC().fit(X, y)),
}


@pytest.mark.parametrize("class_count", [2, 5])
@pytest.mark.parametrize("kind", MODELS)
def test_one_pass_gives_the_results_of_predict_and_decision_function(kind, class_count, monkeypatch):
    model = MODELS[kind](np.array(list("edcba"))[np.arange(len(X)) % class_count])
    predicted = model.predict(FRESH)
    margins = model.decision_function(FRESH)
    if class_count == 2:
        margins = np.stack([np.zeros(len(FRESH)), margins], axis=1)
    elif kind != "break_ties":
        assert (model.classes_[margins.argmax(axis=1)] != predicted).any(), "some votes are tied"
    for svm in (SVC, NuSVC):
        monkeypatch.setattr(svm, "predict", lambda *_: pytest.fail("a second pass"))

    scores, answers = scores_and_answers(model, FRESH)

    np.testing.assert_array_equal(model.classes_[answers], predicted)
    np.testing.assert_allclose(scores, softmax(margins), atol=1e-6)


@pytest.mark.parametrize("centers", [[-1, 1], [-1, 1, 3]])
def test_a_row_on_the_boundary_gets_the_answer_of_predict(centers):
    model = SVC(kernel="linear").fit(np.array(centers)[:, None], range(len(centers)))
    rows = np.array([[0.0], [2.0]])

    np.testing.assert_array_equal(scores_and_answers(model, rows)[1], model.predict(rows))


def test_a_subclass_keeps_its_predict():
    class AlwaysFirst(SVC):
        def predict(self, x):
            return np.zeros(len(x), dtype=int)

    model = AlwaysFirst().fit(X, np.arange(len(X)) % 3)

    assert not scores_and_answers(model, FRESH)[1].any()
