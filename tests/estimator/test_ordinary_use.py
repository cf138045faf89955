"""`CascadeClassifier` with trained models, weights, polars and categories, and on its way to other processes."""

import copy
import pickle
import subprocess
import sys

import numpy as np
import pandas as pd
import pytest
from sklearn.calibration import CalibratedClassifierCV
from sklearn.compose import make_column_transformer
from sklearn.ensemble import VotingClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import FixedThresholdClassifier, GridSearchCV, TunedThresholdClassifierCV
from sklearn.neighbors import KNeighborsClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

import coe

pytestmark = pytest.mark.slow

RNG = np.random.default_rng(0)
X = pd.DataFrame(RNG.normal(size=(2000, 2)).round(4), columns=["a", "b"])
Y = (X["a"] + 0.2 * X["b"] + 0.2 * RNG.normal(size=2000) > 0).to_numpy(int)
WRAPPERS = {
    "plain": lambda trees: trees,
    "tuned": lambda trees: TunedThresholdClassifierCV(trees, cv=2),
    "calibrated": lambda trees: FixedThresholdClassifier(CalibratedClassifierCV(trees, cv=2), threshold=0.4),
    "searched": lambda trees: GridSearchCV(trees, {"max_depth": [3]}, cv=2),
    "voting": lambda trees: make_pipeline(VotingClassifier([("trees", trees)], voting="soft")),
}


def linear(*columns):
    return make_pipeline(make_column_transformer(("passthrough", list(columns))), LogisticRegression())


def cascade(small=None, large=None, **options):
    pairs = [("small", small or linear("a")), ("large", large or linear("a", "b"))]
    defaults = {"max_loss": 0.05, "costs": {"small": 1e-6, "large": 1e-4}, "reference": "large", "random_state": 0}
    return coe.CascadeClassifier(pairs, **(defaults | options))


def test_trained_models_are_certified_as_they_are_or_retrained_with_a_warning():
    small, large = (model.fit(X[:500], Y[:500]) for model in (linear("a"), linear("a", "b")))

    kept = cascade(small, large, prefit=True).fit(X[500:], Y[500:])
    assert kept.named_estimators_["large"] is large
    assert kept.explain().endswith("No estimator was trained.")

    with pytest.warns(UserWarning, match="Already fitted: small, large.*prefit=True"):
        retrained = cascade(small, large).fit(X[500:], Y[500:])
    assert "of the 1,500 rows: small, large" in retrained.explain()
    assert kept.certificate_.items > 1.5 * retrained.certificate_.items

    with pytest.raises(ValueError, match="small is not fitted"):
        cascade(None, large, prefit=True).fit(X, Y)


def test_sample_weights_equal_class_weights():
    weighted = cascade().fit(X, Y, sample_weight=np.where(Y, 5.0, 1.0))
    by_class = cascade(large=linear("a", "b").set_params(logisticregression__class_weight={0: 1, 1: 5})).fit(X, Y)

    ours, theirs = (model.named_estimators_["large"].predict_proba(X) for model in (weighted, by_class))
    np.testing.assert_allclose(ours, theirs)
    assert "weights applied only to training" in weighted.explain()


def test_weights_are_never_ignored_silently():
    weights = RNG.random(len(Y))
    with pytest.raises(TypeError, match="large does not support sample_weight"):
        cascade(large=KNeighborsClassifier()).fit(X, Y, sample_weight=weights)
    with pytest.raises(TypeError, match="large__eval_set"):
        cascade().fit(X, Y, eval_set=[])
    with pytest.warns(UserWarning, match="pass them by name"):
        cascade().fit(X, Y, weights)


def test_an_argument_reaches_one_estimator():
    from xgboost import XGBClassifier

    model = cascade(large=XGBClassifier(early_stopping_rounds=2, n_jobs=1))
    model.fit(X[200:], Y[200:], large__eval_set=[(X[:200], Y[:200])], large__verbose=False)
    assert model.named_estimators_["large"].best_iteration < 90


def test_polars_equals_pandas():
    import polars

    frame = polars.from_pandas(X)
    model = cascade().fit(frame, polars.Series(Y))
    assert model.feature_names_in_.tolist() == ["a", "b"]
    np.testing.assert_array_equal(model.predict_proba(frame), cascade().fit(X, Y).predict_proba(X))


def test_a_pickle_has_no_rows():
    x = X.assign(account=[f"ACCOUNT-{row}" for row in range(len(X))])
    model = copy.deepcopy(cascade().fit(x, Y, groups=x["account"]))

    answers = model.predict(x)
    content = pickle.dumps(model)
    assert model._held_back is not None
    assert b"ACCOUNT-" not in content
    np.testing.assert_array_equal(pickle.loads(content).predict(x), answers)


@pytest.mark.filterwarnings("ignore")
def test_mlflow_stores_our_code_instead_of_requiring_a_package(tmp_path, monkeypatch):
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    import mlflow.sklearn

    model = cascade().fit(X, Y)
    mlflow.sklearn.save_model(model.drop_rows(), tmp_path / "model", **model.mlflow_options())

    required = {line.partition("==")[0] for line in (tmp_path / "model/requirements.txt").read_text().splitlines()}
    assert {"scikit-learn", "pydantic"} <= required
    assert not {"coe", "ray"} & required

    code = (
        "import sys, pandas, mlflow.pyfunc; sys.modules['ray'] = None; model = mlflow.pyfunc.load_model('model');"
        "print(*model.predict(pandas.DataFrame({'a': [2., -2.], 'b': 0.})), sys.modules['coe'].__file__)"
    )
    *answers, source = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, text=True).split()
    assert answers == ["1", "0"]
    assert source.endswith("model/code/coe/__init__.py")


@pytest.mark.filterwarnings("ignore:large alone")
@pytest.mark.parametrize(
    ("wrapper", "columns"), [*((name, "zip size city") for name in WRAPPERS), ("tuned", "zip"), ("plain", "zip stars")]
)
@pytest.mark.parametrize("library", ["lightgbm", "xgboost"])
def test_trees_on_categories_answer_in_a_project_as_in_memory(tmp_path, library, wrapper, columns):
    from lightgbm import LGBMClassifier
    from xgboost import XGBClassifier

    codes = np.random.default_rng(1).integers(-1 if "city" in columns else 0, 3, (3, len(X)))
    x = X.assign(
        city=pd.Categorical.from_codes(codes[0], ["Rome", "Lima", "Oslo"]),
        zip=pd.Categorical.from_codes(codes[1], [90210, 10001, 60601]),
        size=pd.Categorical.from_codes(codes[2], ["S", "M", "L"], ordered=True),
        stars=pd.Categorical.from_codes(codes[2], [5, 3, 1], ordered=True),
    )[["a", *columns.split()]]
    y = (X["a"] + codes.sum(axis=0) > 2).astype(int)

    trees = XGBClassifier(enable_categorical=True) if library == "xgboost" else LGBMClassifier(verbose=-1)
    model = cascade(large=WRAPPERS[wrapper](trees.set_params(n_estimators=10, n_jobs=1))).fit(x, y)
    table = coe.open(model.save(tmp_path)).predictions()

    expected = model.named_estimators_["large"].predict(model._held_back[0])
    np.testing.assert_array_equal(table.outputs(["large"]).answers[:, 0], expected)


def test_a_function_that_cannot_be_imported_is_saved_with_its_estimator(tmp_path):
    large = make_pipeline(FunctionTransformer(lambda x: -x), LogisticRegression())
    table = coe.open(cascade(large=large).fit(X, Y).save(tmp_path)).predictions()
    assert (table.outputs(["large"]).answers[:, 0] == table.labels).mean() > 0.9


def test_save_reports_an_estimator_that_would_answer_differently(tmp_path):
    reads_index = FunctionTransformer(lambda x: x.assign(b=Y[x.index]))
    model = cascade(large=make_pipeline(reads_index, LogisticRegression())).fit(X, Y)

    with pytest.raises(coe.InvalidInput, match="'large': must answer alike"):
        model.save(tmp_path / "shop", strict=True)
    assert not (tmp_path / "shop").exists()

    with pytest.warns(UserWarning, match="'large': must answer alike"):
        model.save(tmp_path / "shop")
    assert (tmp_path / "shop/coe.yaml").exists()


def test_save_warns_if_it_keeps_another_guarantee(tmp_path):
    cascade().fit(X, Y).save(tmp_path)
    with pytest.warns(UserWarning, match="is kept.*accuracy: within 3% of large"):
        cascade(max_loss=0.03).fit(X, Y).save(tmp_path)


def test_probabilities_in_a_frame_are_matched_by_their_column_names():
    table = coe.predictions({"model": pd.DataFrame({"yes": Y, "no": 1 - Y})}, np.where(Y, "yes", "no"), X)
    np.testing.assert_array_equal(table.answers[:, 0], table.labels)
