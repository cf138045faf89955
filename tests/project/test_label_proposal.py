"""`coe init` takes the label column that the models' files point to, even if another one looks more like labels."""

import numpy as np
import pytest

pytest.importorskip("catboost", reason="needs pip install '.[dev]'")
import catboost
import joblib
import lightgbm
import pandas as pd
import skops.io
import xgboost
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

from coe.io.data.formats import proposed_label
from coe.project.proposal import proposal

pytestmark = pytest.mark.slow

RNG = np.random.default_rng(0)
FEATURES = pd.DataFrame({"carat": RNG.random(300), "y": RNG.integers(3, 6, 300)})
CUTS = np.where(FEATURES.carat > 0.5, "Ideal", "Fair")
IS_IDEAL = (CUTS == "Ideal").astype(int)
QUIET = {"verbose": 0, "thread_count": 1, "allow_writing_files": False}

SAVERS = {
    "m.joblib": lambda path: joblib.dump(LogisticRegression().fit(FEATURES, IS_IDEAL), path, compress=3),
    "m.skops": lambda path: skops.io.dump(LogisticRegression().fit(FEATURES, IS_IDEAL), path),
    "m.ubj": lambda path: xgboost.XGBClassifier(n_estimators=2, n_jobs=1).fit(FEATURES, IS_IDEAL).save_model(path),
    "m.json": lambda path: xgboost.XGBClassifier(n_estimators=2, n_jobs=1).fit(FEATURES, IS_IDEAL).save_model(path),
    "m.txt": lambda path: lightgbm.train({"verbose": -1}, lightgbm.Dataset(FEATURES, IS_IDEAL), 2).save_model(path),
    "m.cbm": lambda path: catboost.CatBoostClassifier(2, **QUIET).fit(FEATURES, IS_IDEAL).save_model(str(path)),
}


def proposed(folder, table):
    table.to_csv(folder / "test.csv", index=False)
    return next(line for line in proposal(folder).splitlines() if line.startswith("data:"))


@pytest.mark.parametrize("name", SAVERS)
def test_a_column_that_a_model_reads_is_not_the_label(tmp_path, name):
    SAVERS[name](tmp_path / name)

    assert proposed(tmp_path, FEATURES.assign(cut=IS_IDEAL)) == "data: {file: test.csv, label: cut}"
    assert proposed_label(tmp_path / "test.csv") == "y"


@pytest.mark.parametrize("dtype", [object, str])
@pytest.mark.parametrize(("dump", "name"), [(joblib.dump, "m.joblib"), (skops.io.dump, "m.skops")])
def test_the_column_with_the_models_classes_wins_among_unread_ones(tmp_path, dump, name, dtype):
    dump(LogisticRegression().fit(FEATURES[["carat"]], CUTS.astype(dtype)), tmp_path / name)
    table = FEATURES.assign(cut=CUTS, status=np.resize(["sold", "open"], 300))

    assert proposed(tmp_path, table) == "data: {file: test.csv, label: cut}"


@pytest.mark.parametrize("has_names", [True, False])
def test_the_categories_of_an_encoder_are_not_taken_for_classes(tmp_path, has_names):
    flags = {"member": np.resize(["Yes", "No"], 300), "mailed": np.resize(["Yes", "No", "No"], 300)}
    table = FEATURES[["carat"]].assign(**flags, churn=IS_IDEAL)
    features = table[["carat", "member"]]
    steps = make_column_transformer((OneHotEncoder(), [1]), remainder="passthrough")
    model = make_pipeline(steps, LogisticRegression()).fit(features if has_names else features.to_numpy(), IS_IDEAL)
    joblib.dump(model, tmp_path / "m.joblib")

    assert proposed(tmp_path, table) == "data: {file: test.csv, label: churn}"
