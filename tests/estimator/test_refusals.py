"""`CascadeClassifier` refuses what a project refuses, and keeps its estimators from changing each other's rows."""

import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, StandardScaler

from coe import CascadeClassifier
from tests.support.classifiers.coverage_defaults import covered_under_defaults

X = np.random.default_rng(0).normal(3, 1, size=(2000, 2))
Y = X[:, 0] > 3


def cascade(small):
    models = [("small", small), ("large", LogisticRegression())]
    return CascadeClassifier(models, max_loss=0.03, costs={"small": 1, "large": 9}, reference="large", random_state=0)


def test_a_repeated_id_needs_groups():
    rows = pd.DataFrame(X, columns=["a", "b"]).assign(patient_id=np.arange(len(X)) % 12)

    with pytest.raises(ValueError, match=r"groups=X\['patient_id'\]"):
        cascade(LogisticRegression()).fit(rows, Y)

    assert cascade(LogisticRegression()).fit(rows, Y, groups=False).certificate_
    assert cascade(LogisticRegression()).fit(rows.rename(columns={"patient_id": "category_id"}), Y).certificate_


def test_an_estimator_that_depends_on_its_batch_is_refused():
    centered = make_pipeline(FunctionTransformer(lambda x: x - x.mean(axis=0)), LogisticRegression())

    with pytest.raises(ValueError, match="must answer a row alike"):
        cascade(centered).fit(X, Y)


def test_an_estimator_cannot_change_the_rows_of_the_next():
    rows = X.copy()

    fitted = cascade(make_pipeline(StandardScaler(copy=False), LogisticRegression())).fit(rows, Y)

    assert (rows == X).all()
    assert fitted.named_estimators_["large"].score(X, Y) > 0.98
    assert fitted.score(rows, Y) > 0.97


@pytest.mark.slow
def test_dependent_rows_get_no_wrong_certificate():
    for row in covered_under_defaults(3, np.random.default_rng(0)):
        assert row["wrong claims"] == 0 < row["refused"]
