"""Categories that are spelled like missing values get the model's own answers: offline, served and scored."""

import re
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.errors import InvalidInput
from tests.project.saved_case import assert_answers, offline, project

pytest.importorskip("catboost", reason="needs catboost")
import catboost
import lightgbm
import pandas as pd
import skl2onnx
import skops.io
import xgboost
from skl2onnx.common.data_types import FloatTensorType, StringTensorType
from sklearn.compose import make_column_transformer
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder

pytestmark = pytest.mark.slow

ROWS = 400
PROMISE = "rest.csv\nstudents: []\npromise: {accuracy: within 5% of best, p99: 1 s, load: 1/s}"


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")


def table(*countries):
    """Return features, and labels that are mostly 1 for the first country only."""
    rng = np.random.default_rng(0)
    x = pd.DataFrame({"size": rng.permutation(ROWS) / ROWS, "country": rng.choice([*countries, "DE", "FR"], ROWS)})
    return x, ((x["country"] == countries[0]) | (x["size"] > 0.9)).astype(int)


def with_catboost(x, y):
    categorical = [name for name in x if name != "size"]
    model = catboost.CatBoostClassifier(
        30, cat_features=categorical, thread_count=1, verbose=0, allow_writing_files=False
    )
    model.fit(x, y).save_model("m.cbm")
    return "catboost: m.cbm", model.predict(x)


def with_lightgbm(x, y):
    x = x.astype({"country": "category"})
    model = lightgbm.LGBMClassifier(n_estimators=20, verbose=-1, n_jobs=1, min_data_per_group=5).fit(x, y)
    model.booster_.save_model("m.txt")
    return "lightgbm: m.txt", model.predict(x)


def with_xgboost(x, y):
    x = x.astype({"country": "category"})
    model = xgboost.XGBClassifier(n_estimators=5, n_jobs=1, enable_categorical=True).fit(x, y)
    model.save_model("m.ubj")
    return "xgboost: m.ubj", model.predict(x)


def pipeline(encoder, columns=("country",)):
    columns = columns if isinstance(columns, str) else list(columns)
    return make_pipeline(make_column_transformer((encoder, columns), remainder="passthrough"), LogisticRegression())


def with_sklearn(x, y):
    model = pipeline(OneHotEncoder(handle_unknown="ignore")).fit(x, y)
    skops.io.dump(model, "m.skops")
    return "sklearn: m.skops", model.predict(x)


def with_onnx(x, y):
    model = pipeline(OneHotEncoder()).fit(x, y)
    types = [("size", FloatTensorType([None, 1])), ("country", StringTensorType([None, 1]))]
    Path("m.onnx").write_bytes(skl2onnx.convert_sklearn(model, initial_types=types).SerializeToString())
    return "onnx: m.onnx", model.predict(x)


def notes(opened):
    return " ".join(opened.stages.inputs.notes())


@pytest.mark.parametrize("category", ["NA", "None", "null", "N/A", ""])
@pytest.mark.parametrize("train", [with_catboost, with_lightgbm, with_xgboost, with_sklearn, with_onnx])
def test_a_category_that_is_spelled_like_a_missing_value_reaches_the_model(train, category):
    x, y = table(category)
    entry, own = train(x, y)
    x.assign(label=y).to_csv("rest.csv", index=False)

    assert_answers(project(f"{{{entry}}}"), own, x.to_dict("records"))


def test_a_category_and_a_placeholder_in_different_columns_both_reach_the_model():
    x, y = table("NA")
    x["city"] = np.random.default_rng(1).choice(["Rome", "Oslo", None], ROWS)
    y ^= x["city"].isna()
    _, own = with_catboost(x.fillna("missing"), y)
    x.assign(label=y).to_csv("rest.csv", index=False)
    requests = x.astype(object).where(x.notna(), None).to_dict("records")

    with pytest.raises(InvalidInput, match="placeholder for missing values in 'city'") as refusal:
        offline(project("m.cbm"))
    assert_answers(project(re.search(r"\{catboost.*\}", str(refusal.value))[0]), own, requests)

    opened = project("{catboost: m.cbm, gaps: missing}")
    assert_answers(opened, own, requests)
    assert "the category 'NA' in 'country'" in notes(opened)
    assert project(re.search("`m: (.*)`", notes(opened))[1]).pool == opened.pool


@pytest.mark.parametrize("data", [PROMISE, None], ids=["with data", "without data"])
def test_a_scoring_job_passes_the_category_to_the_model(data):
    x, y = table("NA")
    _, own = with_catboost(x, y)
    x.assign(label=y).to_csv("rest.csv", index=False)
    x.to_csv("new.csv", index=False)
    others = f"data: {data}" if data else "students: []"
    Path("coe.yaml").write_text(f"models:\n  m: {{catboost: m.cbm, gaps: missing}}\n{others}\n")

    coe.score("new.csv", "scored.parquet", differs="5%", local=True)

    assert pd.read_parquet("scored.parquet")["answer"].astype(int).tolist() == own.tolist()


def test_a_marker_that_was_missing_in_training_stays_missing():
    x, y = table("NA")
    _, own = with_catboost(x.replace("NA", "missing"), y)
    x.assign(label=y).to_csv("rest.csv", index=False)

    opened = project("{catboost: m.cbm, gaps: missing}")

    assert_answers(opened, own, x.to_dict("records"))
    assert opened.pool.member("m").options == {"gaps": "missing"}


@pytest.mark.parametrize("train", [with_catboost, with_onnx])
def test_a_category_among_several_markers_is_rejected_and_read_from_parquet(train):
    x, y = table("NA", "")
    entry, own = train(x.replace("", "missing"), y)
    x.assign(label=y).to_csv("rest.csv", index=False)
    x.replace("", "missing").assign(label=y).to_parquet("rest.parquet")

    with pytest.raises(InvalidInput, match=r"treats 'NA' as a category of 'country'.*as Parquet"):
        offline(project(f"{{{entry}, gaps: missing}}"))

    opened = project(f"{{{entry}, gaps: missing}}", "rest.parquet")
    assert_answers(opened, own, x.replace("", "missing").to_dict("records"))


def test_integer_codes_beside_a_question_mark_are_spelled_as_in_the_file():
    x, y = table("3", "?")
    x = x.replace({"DE": "4", "FR": "5"})
    _, own = with_catboost(x, y)
    x.assign(label=y).to_csv("rest.csv", index=False)

    assert_answers(project('{catboost: m.cbm, gaps: "?"}'), own, x.to_dict("records"))


def test_an_encoder_behind_another_step_is_refused_until_it_gets_its_category():
    x, y = table("NA")
    model = pipeline(make_pipeline(FunctionTransformer(), OneHotEncoder(handle_unknown="ignore"))).fit(x, y)
    skops.io.dump(model, "m.skops")
    x.assign(label=y).to_csv("rest.csv", index=False)

    with pytest.raises(InvalidInput, match=r"trained with the category 'NA' in 'country'.*keep_default_na=False"):
        offline(project("m.skops"))

    pd.read_csv("rest.csv", keep_default_na=False).to_parquet("rest.parquet")
    assert_answers(project("m.skops", "rest.parquet"), model.predict(x), x.to_dict("records"))


def test_a_word_of_a_text_is_not_taken_for_a_category():
    x, y = table("None")
    skops.io.dump(pipeline(CountVectorizer(), "country").fit(x, y), "m.skops")
    x.assign(label=y).to_csv("rest.csv", index=False)

    assert not notes(project("m.skops"))
