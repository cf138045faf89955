"""`CascadeClassifier` on a table in which a few rows make up most of the traffic."""

import numpy as np
import pytest
from sklearn.naive_bayes import GaussianNB
from sklearn.tree import DecisionTreeClassifier

import coe

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:large alone")]

FREQUENT = 40


def traffic(seed, rows=6000):
    """Return rows of which 70% are frequent. Their labels are arbitrary, so a model must have seen each."""
    rng = np.random.default_rng(seed)
    codes = np.where(rng.random(rows) < 0.7, rng.integers(FREQUENT, size=rows), FREQUENT + rng.random(rows))
    return codes[:, np.newaxis], np.where(codes < FREQUENT, codes % 2, 1).astype(int)


def classifier(**options):
    estimators = [("small", GaussianNB()), ("large", DecisionTreeClassifier())]
    defaults = {"reference": "large", "max_loss": 0.02, "costs": {"small": 1e-6, "large": 1e-4}, "random_state": 0}
    return coe.CascadeClassifier(estimators, **(defaults | options))


def test_frequent_rows_are_trained_on_with_the_option_that_the_error_names():
    with pytest.raises(ValueError, match=r"distinct rows among 6,000.*pass sample='traffic'"):
        classifier().fit(*traffic(0))
    distinct = classifier(sample="distinct").fit(*traffic(0))
    with_option = classifier(sample="traffic").fit(*traffic(0))

    assert distinct.score(*traffic(1)) < 0.9
    assert with_option.score(*traffic(1)) >= 0.98


def test_too_few_distinct_rows_may_be_enough_traffic():
    x, y = traffic(0)
    x = x.clip(max=FREQUENT)

    with pytest.warns(UserWarning, match="41 distinct rows are too few.*pass sample='traffic'"):
        classifier().fit(x, y)
    assert len(classifier(sample="traffic").fit(x, y).named_estimators_) == 2


def test_a_saved_project_counts_the_same_rows(tmp_path):
    model = classifier(sample="traffic").fit(*traffic(0))

    project = coe.open(model.save(tmp_path, strict=True))
    assert len(project.data) == len(model._held_back[0]) > 2800

    path = tmp_path / "coe.yaml"
    path.write_text(path.read_text().replace("sample: traffic", "sample: distinct"))
    with pytest.raises(coe.InvalidInput, match="data.sample: must count duplicates.*sample: traffic"):
        model.save(tmp_path)


def test_an_unknown_sample_is_refused():
    with pytest.raises(ValueError, match="sample must be 'distinct' or 'traffic', got 'all'"):
        classifier(sample="all").fit(*traffic(0))
