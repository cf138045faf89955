"""`CascadeClassifier` on rows that come in groups, and with estimators that were fitted before."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn.ensemble import StackingClassifier
from sklearn.feature_selection import SelectFromModel
from sklearn.frozen import FrozenEstimator
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import FixedThresholdClassifier
from sklearn.neighbors import KNeighborsClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import coe
from coe.errors import InvalidInput
from coe.estimator import CascadeClassifier

COSTS = {"small": 1e-6, "large": 1e-4}


def visits(patients: int, each: int, seed: int = 0) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Rows, labels and patients. The first trait decides the label; the others only tell patients apart."""
    rng = np.random.default_rng(seed)
    traits = np.repeat(rng.normal(size=(patients, 12)), each, axis=0)
    return (
        traits + rng.normal(0, 0.01, traits.shape),
        (traits[:, 0] > 0).astype(int),
        np.repeat(np.arange(patients), each),
    )


def cascade(small: Any, large: Any = None, **options: Any) -> CascadeClassifier:
    pairs = [("small", small), ("large", LogisticRegression() if large is None else large)]
    return CascadeClassifier(
        pairs, **{"max_loss": 0.05, "costs": COSTS, "reference": "large", "random_state": 0, **options}
    )


def test_model_that_memorizes_groups_is_certified_only_without_groups() -> None:
    x, y, patient = visits(300, 10)
    assert cascade(KNeighborsClassifier(1)).fit(x, y).cascade_.members == ("small",)
    with pytest.warns(UserWarning, match="large alone"):
        assert cascade(KNeighborsClassifier(1)).fit(x, y, groups=patient).certificate_ is None


@pytest.mark.slow
@pytest.mark.parametrize("with_gap", [False, True], ids=["npz", "jsonl"])
def test_the_groups_reach_the_certificate_and_the_saved_project(tmp_path: Path, with_gap: bool) -> None:
    x, y, patient = visits(600, 3)
    frame = pd.DataFrame(x[:, :2], columns=["a", "group"])
    frame.loc[::7, "group"] = np.nan if with_gap else 0.0
    pipeline = make_pipeline(SimpleImputer(), LogisticRegression())
    model = cascade(pipeline, pipeline).fit(frame, y, groups=pd.Series(patient).map("P{}".format))
    assert model.certificate_ is not None
    assert model.certificate_.groups is not None
    assert model.certificate_.items == 3 * model.certificate_.groups.number
    held_out = coe.open(model.save(tmp_path)).predictions().split("certification")
    assert held_out.group_count == model.certificate_.groups.number
    with pytest.raises(InvalidInput, match="must name the groups that were passed to `fit`"):
        model.fit(frame, y).save(tmp_path)


@pytest.mark.parametrize("reference", ["large", "best"])
def test_warning_about_too_few_groups_gives_the_required_number(reference: str) -> None:
    x, y, patient = visits(40, 50)
    with pytest.warns(
        UserWarning, match="40 groups are too few to certify a loss of at most 5.00%: at least 169 are needed"
    ):
        model = cascade(KNeighborsClassifier(1), reference=reference).fit(x, y, groups=patient)
    assert model.cascade_.members == ("large",)


@pytest.mark.parametrize(
    ("groups", "message"), [([1, 2], r"must have shape \(4,\)"), ([1, 1, np.nan, 2], r"groups\[2\]")]
)
def test_invalid_groups_are_rejected(groups: list[float], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        cascade(LogisticRegression()).fit(np.eye(4), [0, 1, 0, 1], groups=groups)


TRAINING = visits(200, 1, seed=1)[:2]
FITTED = LogisticRegression().fit(*TRAINING)
PREFIT = {
    "frozen": FrozenEstimator(FITTED),
    "frozen step": make_pipeline(FrozenEstimator(StandardScaler().fit(TRAINING[0])), LogisticRegression()),
    "frozen in a wrapper": FixedThresholdClassifier(FrozenEstimator(FITTED)),
    "prefit stack": StackingClassifier([("linear", FITTED)], cv="prefit"),
    "prefit step": make_pipeline(SelectFromModel(FITTED, prefit=True), LogisticRegression()),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", PREFIT)
def test_an_estimator_that_was_fitted_before_is_used_with_a_warning(kind: str) -> None:
    x, y, _ = visits(1000, 1)
    with pytest.warns(UserWarning, match=r"Already trained .*: small\. .*none of its training rows"):
        model = cascade(PREFIT[kind], max_loss=0.1).fit(x, y)
    assert model.cascade_.members == ("small",)
    assert model.score(*visits(500, 1, seed=2)[:2]) > 0.9


@pytest.mark.filterwarnings("ignore:Already trained")
def test_frozen_estimators_leave_all_rows_to_search_and_certificate(tmp_path: Path) -> None:
    x, y, _ = visits(400, 1)
    model = cascade(FrozenEstimator(FITTED), FrozenEstimator(FITTED)).fit(x, y)
    assert len(coe.open(model.save(tmp_path)).predictions()) == 400
    with pytest.raises(ValueError, match="small was fitted on classes that are not in y: 0"):
        model.fit(x, y + 1)


def test_a_decision_threshold_decides_the_answer_and_leaves_the_probabilities() -> None:
    x, y, _ = visits(600, 1)
    cautious = FixedThresholdClassifier(LogisticRegression(), threshold=0.15)
    model = cascade(cautious, cautious).fit(x, y)
    own = model.named_estimators_["small"]
    assert (own.predict(x) != own.predict_proba(x).argmax(axis=1)).any()
    np.testing.assert_array_equal(model.predict(x), own.predict(x))
    np.testing.assert_allclose(model.predict_proba(x), own.predict_proba(x), atol=1e-6)
