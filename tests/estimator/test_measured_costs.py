"""The costs that `CascadeClassifier` measures, on a clock that only the estimators and the decision rule advance."""

import numpy as np
import pytest
from sklearn.datasets import make_moons
from sklearn.linear_model import LogisticRegression
from sklearn.tree import DecisionTreeClassifier

from coe.cascade import evaluate
from coe.estimator import CascadeClassifier, timing

pytestmark = pytest.mark.slow

X, Y = make_moons(4000, noise=0.1, random_state=0)
LINEAR_S = 1e-5
TREE_S = 1e-3


class Clock:
    def __init__(self):
        self.now_s = 0.0
        self.overhead_s = 0.0

    def charging(self, method, seconds_per_row):
        def charged(estimator, x):
            self.now_s += seconds_per_row * len(x)
            return method(estimator, x)

        return charged


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    decide = evaluate.decide

    def slow_decide(tier, outputs):
        decision = decide(tier, outputs)
        clock.now_s += clock.overhead_s * len(decision.answer)
        return decision

    monkeypatch.setattr(evaluate, "decide", slow_decide)
    monkeypatch.setattr(timing, "process_time", lambda: clock.now_s)
    monkeypatch.setattr(timing, "_cached_seconds", {})
    for kind, seconds in ((LogisticRegression, LINEAR_S), (DecisionTreeClassifier, TREE_S)):
        for method in ("predict", "predict_proba"):
            monkeypatch.setattr(kind, method, clock.charging(getattr(kind, method), seconds))
    return clock


def fit(**options):
    estimators = [("linear", LogisticRegression()), ("tree", DecisionTreeClassifier())]
    return CascadeClassifier(estimators, max_loss=0.03, random_state=0, **options).fit(X, Y)


def seconds_per_1k(clock, model):
    started_s = clock.now_s
    model.predict(X)
    return 1000 * (clock.now_s - started_s) / len(X)


def test_the_cost_is_the_time_of_predict_with_its_overhead(clock):
    clock.overhead_s = TREE_S / 5

    model = fit()

    assert model.cascade_.in_words == "linear, then tree"
    assert model.reference_cost_ == pytest.approx(1000 * TREE_S)
    assert model.cost_ == pytest.approx(seconds_per_1k(clock, model), rel=0.15)
    assert f"{model.cost_:.3g} s per 1,000" in model.cascade_.explain()


def test_the_reference_answers_alone_if_the_overhead_cancels_the_saving(clock):
    clock.overhead_s = TREE_S

    with pytest.warns(UserWarning, match=r"tree alone: with its overhead, .*\(linear, then tree\) takes 1\d\d% of"):
        model = fit()

    assert model.certificate_ is None
    assert model.cost_ == model.reference_cost_ == pytest.approx(seconds_per_1k(clock, model))
    np.testing.assert_array_equal(model.predict(X), model.named_estimators_["tree"].predict(X))


def test_given_costs_are_not_overruled_by_timings(clock):
    clock.overhead_s = TREE_S

    model = fit(costs={"linear": 0.0001, "tree": 0.01})

    assert model.cascade_.in_words == "linear, then tree"
    assert model.cost_ < model.reference_cost_ == pytest.approx(10)
