"""Saving into a folder again rewrites the files that its coe.yaml names, whatever their format."""

import sys

import numpy as np
import pytest
import yaml
from sklearn.linear_model import LogisticRegression
from sklearn.tree import DecisionTreeClassifier

import coe
from coe.members.runners.sklearn_runner import save_estimator

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:(small|large) alone")]

X = np.random.default_rng(0).normal(size=(600, 2))
Y = (X[:, 0] + X[:, 1] > 0).astype(int)


@pytest.fixture
def own_class(monkeypatch):
    """An estimator's class that is defined in the main script."""
    own = type("Own", (LogisticRegression,), {"__module__": "__main__"})
    monkeypatch.setattr(sys.modules["__main__"], "Own", own, raising=False)
    return own


def save(folder, estimator_class, labels):
    estimators = [("small", DecisionTreeClassifier(max_depth=1)), ("large", estimator_class())]
    classifier = coe.CascadeClassifier(estimators, max_loss=0.1, costs={"small": 1, "large": 10}, random_state=0)
    classifier.fit(X, labels).save(folder)
    return classifier


def set_entry(folder, entry):
    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    settings["models"]["large"] = entry
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


def stored_weight(folder):
    import skops.io

    return skops.io.load(folder / "large.skops", trusted=["__main__.Own"]).coef_[0, 0]


def test_the_skops_file_of_a_scripts_class_is_rewritten(tmp_path, own_class):
    first = save(tmp_path, own_class, Y)
    save_estimator(first.named_estimators_["large"], tmp_path / "large.skops")
    set_entry(tmp_path, {"sklearn": "large.skops", "trusted": ["__main__.Own"]})
    assert stored_weight(tmp_path) > 0

    save(tmp_path, own_class, 1 - Y)

    assert stored_weight(tmp_path) < 0


def test_a_pickle_is_rewritten_when_the_class_is_no_longer_the_scripts(tmp_path, own_class):
    save(tmp_path, own_class, Y)

    save(tmp_path, LogisticRegression, 1 - Y)

    table = coe.open(tmp_path).predictions()
    assert (table.outputs(["large"]).answers[:, 0] == table.labels).mean() > 0.9


def test_an_entry_that_does_not_trust_the_new_class_gets_its_replacement(tmp_path, own_class):
    save(tmp_path, LogisticRegression, Y)

    with pytest.warns(UserWarning, match=r"large: \{joblib: large.pkl\}"):
        save(tmp_path, own_class, 1 - Y)

    assert stored_weight(tmp_path) < 0


def test_the_argument_defaults_has_no_effect(tmp_path):
    classifier = save(tmp_path / "plain", LogisticRegression, Y)
    classifier.save(tmp_path / "numbered", defaults=2)

    assert (tmp_path / "numbered/coe.yaml").read_text() == (tmp_path / "plain/coe.yaml").read_text()
    with pytest.raises(coe.InvalidInput, match="defaults: is retired"):
        classifier.save(tmp_path / "earlier", defaults=1)
