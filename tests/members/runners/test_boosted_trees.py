"""Models of LightGBM, XGBoost and CatBoost answer from their own files as in the program that trained them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import coe
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet
from tests.members.runners.trees_case import answers, catboost, lightgbm, pandas, saved, xgboost

pytestmark = pytest.mark.slow


ROWS = 400
NUMERIC = ["age", "Income [k$]"]


def table() -> Any:
    """Numbers, gaps, categories as texts and as numbers, and truth values; all rows differ."""
    rng = np.random.default_rng(0)
    found = pandas.DataFrame(
        {
            "age": rng.permutation(ROWS),
            "city": rng.choice(["Rome", "Oslo", "Lima"], ROWS),
            "plan": rng.integers(1, 4, ROWS),
            "paid": rng.random(ROWS) < 0.5,
            "Income [k$]": rng.normal(50, 10, ROWS).round(2),
        }
    )
    found.loc[rng.random(ROWS) < 0.1, "city"] = None
    found.loc[rng.random(ROWS) < 0.2, "Income [k$]"] = np.nan
    return found


def labels_of(found: Any, classes: int) -> Any:
    """Labels that depend on every column."""
    score = found["age"] / 100 + 2 * (found["city"] == "Oslo") + found["plan"] + found["Income [k$]"].fillna(20) / 20
    return pandas.qcut(score + found["paid"], classes, labels=False).to_numpy()


def for_library(found: Any, *, is_catboost: bool) -> Any:
    """The table as people train on it: XGBoost and LightGBM refuse some characters in names, CatBoost gaps in categories."""
    if is_catboost:
        return found.assign(city=found["city"].fillna("none"))
    named = found.rename(columns={"Income [k$]": "Income_k"})
    return named.assign(city=named["city"].astype("category"), plan=named["plan"].astype("category"))


def trained(kind: str, x: Any, y: Any, **options: Any) -> Any:
    if kind == "lightgbm":
        return lightgbm.LGBMClassifier(n_estimators=12, verbose=-1, **options).fit(x, y)
    if kind == "xgboost":
        return xgboost.XGBClassifier(n_estimators=12, enable_categorical=True, **options).fit(x, y)
    categories = [name for name in x if name not in NUMERIC] if hasattr(x, "columns") else None
    return catboost.CatBoostClassifier(iterations=12, verbose=0, allow_writing_files=False, **options).fit(
        x, y, cat_features=categories
    )


ENDINGS = [("lightgbm", "txt"), ("xgboost", "ubj"), ("xgboost", "json"), ("catboost", "cbm")]


@pytest.fixture
def data(tmp_path: Path) -> DataSet:
    found = table()
    found.assign(label=labels_of(found, 3)).to_csv(tmp_path / "rows.csv", index=False)
    return coe.read_data(tmp_path / "rows.csv")


@pytest.mark.parametrize("classes", [2, 3])
@pytest.mark.parametrize(("kind", "ending"), ENDINGS)
def test_a_table_with_gaps_and_categories_is_answered_as_by_the_library(
    tmp_path: Path, data: DataSet, kind: str, ending: str, classes: int
) -> None:
    x = for_library(table(), is_catboost=kind == "catboost")
    model = trained(kind, x, labels_of(table(), classes))
    saved(model, tmp_path / f"m.{ending}")
    options = {"gaps": "none"} if kind == "catboost" else {}
    found = answers(data, ("0", "1", "2")[:classes], tmp_path, kind, f"m.{ending}", **options)
    np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-6)


@pytest.mark.parametrize(("kind", "ending"), ENDINGS[:1] + ENDINGS[1:2] + ENDINGS[3:])
def test_rows_of_numbers_are_answered_as_by_the_library(tmp_path: Path, kind: str, ending: str) -> None:
    rng = np.random.default_rng(1)
    x = rng.normal(size=(ROWS, 4)).astype(np.float32)
    y = np.digitize(x[:, 0] + x[:, 1], [-1, 1])
    np.savez(tmp_path / "rows.npz", x=x, y=y)
    model = trained(kind, x, y)
    saved(model, tmp_path / f"m.{ending}")
    found = answers(coe.read_data(tmp_path / "rows.npz"), ("low", "medium", "high"), tmp_path, kind, f"m.{ending}")
    np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-6)


OBJECTIVES: list[tuple[str, str, Callable[[Any, Any], Any]]] = [
    ("lightgbm", "multiclassova", lambda x, y: trained("lightgbm", x, y, objective="multiclassova")),
    ("xgboost", "multi:softmax", lambda x, y: trained("xgboost", x, y, objective="multi:softmax")),
    ("catboost", "MultiClassOneVsAll", lambda x, y: trained("catboost", x, y, loss_function="MultiClassOneVsAll")),
]


@pytest.mark.parametrize(("kind", "name", "train"), OBJECTIVES, ids=[name for _, name, _ in OBJECTIVES])
def test_classes_learnt_one_by_one_are_answered_with_probabilities(
    tmp_path: Path, kind: str, name: str, train: Callable[[Any, Any], Any]
) -> None:
    rng = np.random.default_rng(2)
    x = rng.normal(size=(ROWS, 3)).astype(np.float32)
    y = np.digitize(x[:, 0], [-0.5, 0.5])
    np.savez(tmp_path / "rows.npz", x=x, y=y)
    model = train(x, y)
    saved(model, tmp_path / "m.model")
    found = answers(coe.read_data(tmp_path / "rows.npz"), ("0", "1", "2"), tmp_path, kind, "m.model")
    assert (found.argmax(axis=1) == np.ravel(model.predict(x))).all(), name


def test_early_stopping_answers_with_the_best_iteration(tmp_path: Path) -> None:
    rng = np.random.default_rng(3)
    x = rng.normal(size=(ROWS, 3)).astype(np.float32)
    y = (x[:, 0] + rng.normal(size=ROWS) > 0).astype(int)
    np.savez(tmp_path / "rows.npz", x=x, y=y)
    rows = coe.read_data(tmp_path / "rows.npz")
    options: dict[str, Any] = {"early_stopping_rounds": 3, "n_estimators": 200, "learning_rate": 0.5}
    boosted = xgboost.XGBClassifier(**options).fit(x[:200], y[:200], eval_set=[(x[200:], y[200:])], verbose=False)
    light = lightgbm.LGBMClassifier(verbose=-1, **options).fit(x[:200], y[:200], eval_X=x[200:], eval_y=y[200:])
    for kind, model, best in (("xgboost", boosted, boosted.best_iteration), ("lightgbm", light, light.best_iteration_)):
        assert best < 190
        saved(model, tmp_path / "m.txt")
        found = answers(rows, ("0", "1"), tmp_path, kind, "m.txt")
        np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-6)


def test_models_that_tell_no_classes_are_refused(tmp_path: Path) -> None:
    x = np.random.default_rng(4).normal(size=(100, 2)).astype(np.float32)
    np.savez(tmp_path / "rows.npz", x=x, y=(x[:, 0] > 0).astype(int))
    rows = coe.read_data(tmp_path / "rows.npz")
    models = {
        "lightgbm": lightgbm.LGBMRegressor(n_estimators=2, verbose=-1).fit(x, x[:, 0]),
        "xgboost": xgboost.XGBRegressor(n_estimators=2).fit(x, x[:, 0]),
        "catboost": catboost.CatBoostRegressor(iterations=2, verbose=0, allow_writing_files=False).fit(x, x[:, 0]),
    }
    for kind, model in models.items():
        saved(model, tmp_path / "m.model")
        with pytest.raises(
            InvalidInput,
            match=r"is a regressor, not a classifier, got (objective|loss function) \S+; if you .*threshold",
        ):
            answers(rows, ("0", "1"), tmp_path, kind, "m.model")


@pytest.mark.parametrize("kind", ["lightgbm", "xgboost", "catboost"])
@pytest.mark.parametrize("content", [b"", b"tree\nversion=v4\n", b"CBM1", b'{"learner": {}}', b"\x80\x04pickle"])
def test_other_and_broken_files_are_refused(tmp_path: Path, kind: str, content: bytes) -> None:
    np.savez(tmp_path / "rows.npz", x=np.arange(8.0).reshape(4, 2), y=[0, 1, 0, 1])
    (tmp_path / "m.model").write_bytes(content)
    with pytest.raises(InvalidInput, match=r"model 'm': .*m.model cannot be read by .*; save it with model\."):
        answers(coe.read_data(tmp_path / "rows.npz"), ("0", "1"), tmp_path, kind, "m.model")


def test_columns_that_are_not_those_of_training_are_refused(tmp_path: Path, data: DataSet) -> None:
    x = for_library(table(), is_catboost=False)
    y = labels_of(table(), 3)
    saved(trained("lightgbm", x.rename(columns={"age": "years"}), y), tmp_path / "other.txt")
    with pytest.raises(
        InvalidInput, match="was trained on columns that are missing from the data, got years; the data has: age"
    ):
        answers(data, ("0", "1", "2"), tmp_path, "lightgbm", "other.txt")
    saved(trained("xgboost", x.assign(city=x["city"].cat.codes), y), tmp_path / "codes.ubj")
    with pytest.raises(InvalidInput, match="was trained on numbers in 'city', got str in the data"):
        answers(data, ("0", "1", "2"), tmp_path, "xgboost", "codes.ubj")
    saved(trained("catboost", for_library(table(), is_catboost=True), y), tmp_path / "gaps.cbm")
    with pytest.raises(
        InvalidInput, match=r"placeholder for missing values in 'city', .*: \{catboost: gaps.cbm, gaps: missing\}"
    ):
        answers(data, ("0", "1", "2"), tmp_path, "catboost", "gaps.cbm")


def test_classifiers_in_skops_get_their_categories(tmp_path: Path, data: DataSet) -> None:
    skops = pytest.importorskip("skops.io")
    x, y = for_library(table(), is_catboost=False), labels_of(table(), 3)
    for kind in ("lightgbm", "xgboost"):
        skops.dump(model := trained(kind, x, y), tmp_path / "m.skops")
        found = answers(data, ("0", "1", "2"), tmp_path, "sklearn", "m.skops")
        np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-6)
    numbers = x[["age"]].assign(plan=x["plan"].astype(int)).to_numpy(np.float32)
    np.savez(tmp_path / "rows.npz", x=numbers, y=y)
    model = trained("catboost", numbers, y)
    skops.dump(model, tmp_path / "m.skops")
    found = answers(coe.read_data(tmp_path / "rows.npz"), ("0", "1", "2"), tmp_path, "sklearn", "m.skops")
    np.testing.assert_allclose(found, model.predict_proba(numbers), atol=1e-6)


def test_a_category_that_was_not_seen_counts_as_a_gap(tmp_path: Path, data: DataSet) -> None:
    x = for_library(table(), is_catboost=False)
    model = trained("lightgbm", x, labels_of(table(), 3))
    saved(model, tmp_path / "m.txt")
    classes = ("0", "1", "2")
    elsewhere = np.char.replace(data.x.astype(np.bytes_), b'"Rome"', b'"Bern"')
    gap = np.char.replace(data.x.astype(np.bytes_), b'"Rome"', b"null")
    found, expected = (
        answers(
            DataSet(rows, data.y, data.items, data.splits, columns=data.columns), classes, tmp_path, "lightgbm", "m.txt"
        )
        for rows in (elsewhere, gap)
    )
    np.testing.assert_array_equal(found, expected)
    assert (found != answers(data, classes, tmp_path, "lightgbm", "m.txt")).any()


def test_an_ordered_category_is_a_number_for_lightgbm(tmp_path: Path, data: DataSet) -> None:
    x = for_library(table(), is_catboost=False)
    x["city"] = x["city"].cat.reorder_categories(["Oslo", "Rome", "Lima"], ordered=True)
    model = trained("lightgbm", x.assign(plan=table()["plan"]), labels_of(table(), 3))
    saved(model, tmp_path / "m.txt")
    found = answers(data, ("0", "1", "2"), tmp_path, "lightgbm", "m.txt")
    np.testing.assert_allclose(found, model.predict_proba(x.assign(plan=table()["plan"])), atol=1e-6)


def test_a_project_names_them_by_their_files_and_reads_the_columns_that_they_know(tmp_path: Path) -> None:
    found = table()
    y = np.where(labels_of(found, 2) == 1, "stay", "leave")
    rows = found.assign(customer=[f"C{n:05}" for n in range(ROWS)], outcome=y)
    rows.to_csv(tmp_path / "customers.csv", index=False)
    expected = {}
    for name, kind, ending in (("small", "lightgbm", "txt"), ("large", "xgboost", "ubj"), ("other", "catboost", "cbm")):
        x = for_library(found, is_catboost=kind == "catboost")
        model = trained(kind, x, y if kind != "xgboost" else (y == "stay").astype(int))
        saved(model, tmp_path / f"{name}.{ending}")
        expected[name] = model.predict_proba(x)
    (tmp_path / "coe.yaml").write_text(
        "models: {small: small.txt, large: large.ubj, other: {catboost: other.cbm, gaps: none}}\n"
        "data: {file: customers.csv, label: outcome}\nmachines: here\n"
    )
    project = coe.open(tmp_path)
    assert {column.name for column in project.data.columns} == set(found)
    answered = project.predictions()
    assert answered.classes == ("leave", "stay")
    for column, name in enumerate(answered.members):
        np.testing.assert_allclose(answered.probs[:, column], expected[name], atol=1e-6)
