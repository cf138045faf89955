"""However a table was read for training, a model answers from the file as it does in its own program, or is refused."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import coe
from coe.errors import InvalidInput
from coe.members.runners.categories import Categories
from coe.types.pool import Column
from tests.members.runners.trees_case import answers, catboost, lightgbm, pandas, saved, xgboost

pytest.importorskip("skops", reason="needs pip install '.[sklearn]'")
import skops.io
from sklearn.calibration import CalibratedClassifierCV
from sklearn.compose import make_column_transformer
from sklearn.ensemble import HistGradientBoostingClassifier, VotingClassifier
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, OrdinalEncoder

from coe.members.runners.xgboost_runner import _release_of

pytestmark = pytest.mark.slow

ROWS = 240
ZIP_CODES = ["01234", "00501", "10115", "08001"]
CITIES = ["Rome", "Oslo", "Bern", "Lima"]


def written(folder: Path, cells: list[Any], *, is_mixed: bool = True, **reading: Any) -> tuple[Any, np.ndarray]:
    """A file whose labels depend on a column `c` of these cells; its features as pandas reads them, and the labels."""
    rng = np.random.default_rng(0)
    which, size = rng.integers(0, len(cells), ROWS), rng.permutation(ROWS) / 64
    labels = (which % 2 * 2 + size + rng.normal(size=ROWS) / 2 > 3).astype(int)
    rows = pandas.DataFrame({"size": size, "c": [cells[n] for n in which]})
    (rows.assign(kind="a") if is_mixed else rows).assign(label=labels).to_csv(folder / "rows.csv", index=False)
    return pandas.read_csv(folder / "rows.csv", **reading)[["size", "c"]], labels


def served(folder: Path, model: Any, **options: Any) -> np.ndarray:
    """The probabilities that the saved model gives for the file."""
    runner, file = {
        "LGBMClassifier": ("lightgbm", "m.txt"),
        "XGBClassifier": ("xgboost", "m.ubj"),
        "CatBoostClassifier": ("catboost", "m.cbm"),
    }.get(type(model).__name__, ("sklearn", "m.skops"))
    (skops.io.dump if runner == "sklearn" else saved)(model, folder / file)
    data = coe.read_data(folder / "rows.csv", read_by=[("size", "c")])
    return answers(data, ("0", "1"), folder, runner, file, **options)


def assert_same(folder: Path, model: Any, x: Any, labels: np.ndarray, **options: Any) -> None:
    expected = model.fit(x, labels).predict_proba(x)
    np.testing.assert_allclose(served(folder, model, **options), expected, atol=1e-5)


def one_hot(*before: Any, column: Any = "c") -> Any:
    steps = make_pipeline(*before, OneHotEncoder(handle_unknown="ignore"))
    return make_pipeline(make_column_transformer((steps, [column]), remainder="passthrough"), LogisticRegression())


def trees() -> Any:
    return lightgbm.LGBMClassifier(n_estimators=5, verbose=-1, min_data_per_group=5)


def boosted(**options: Any) -> Any:
    return xgboost.XGBClassifier(n_estimators=5, enable_categorical=True, **options)


def as_category(x: Any) -> Any:
    return x.astype({"c": "category"})


READINGS = {
    "codes as texts": (ZIP_CODES, {"dtype": {"c": str}}),
    "codes as numbers": (ZIP_CODES, {}),
    "truth values as texts": (["True", "False"], {"dtype": {"c": str}}),
    "decimals that float32 rounds": ([0.1, 0.2, 0.3, 0.7], {}),
    "Namibia": (["DE", "NA", "FR", "IT"], {"keep_default_na": False}),
    "a question mark as a gap": (["DE", "?", "FR", "IT"], {"na_values": "?"}),
    "a question mark as a category": (["DE", "?", "FR", "IT"], {}),
    "spaces after commas, skipped": ([" a", " b", " c", " ?"], {"skipinitialspace": True, "na_values": "?"}),
    "spaces after commas, kept": ([" a", " b", " c", " ?"], {}),
}


@pytest.mark.parametrize("is_mixed", [True, False])
@pytest.mark.parametrize("reading", READINGS)
@pytest.mark.parametrize(("model", "prepared"), [(one_hot, pandas.DataFrame.copy), (trees, as_category)])
def test_a_cell_stands_for_the_category_that_it_was_in_training(
    tmp_path: Path, model: Callable[[], Any], prepared: Any, reading: str, is_mixed: bool
) -> None:
    cells, options = READINGS[reading]
    x, labels = written(tmp_path, cells, is_mixed=is_mixed, **options)
    assert_same(tmp_path, model(), prepared(x), labels)


def test_dates_that_were_parsed_for_training_are_known(tmp_path: Path) -> None:
    x, labels = written(tmp_path, ["2024-01-01", "2024-01-02", "2024-02-01", "2024-03-01"], parse_dates=["c"])
    assert_same(tmp_path, one_hot(), x, labels)


@pytest.mark.parametrize(
    "around",
    [
        CalibratedClassifierCV,
        lambda inner: GridSearchCV(inner, {"logisticregression__alpha": [1, 2]}, cv=2),
        lambda inner: VotingClassifier([("a", inner), ("b", one_hot(column=1))], voting="soft"),
    ],
)
def test_encoders_are_found_inside_other_estimators(tmp_path: Path, around: Any) -> None:
    x, labels = written(tmp_path, ZIP_CODES, dtype={"c": str})
    assert_same(tmp_path, around(one_hot()), x, labels)


@pytest.mark.parametrize(
    ("cells", "reading", "imputer"),
    [
        (["a", "?", "b", "b"], {"na_values": "?"}, {"strategy": "most_frequent"}),
        (["a", "?", "b", "b"], {}, {"strategy": "most_frequent", "missing_values": "?"}),
        (["a", "None", "b", "NA"], {}, {"strategy": "constant", "fill_value": "None"}),
    ],
)
def test_an_imputer_gets_the_gaps_that_it_knows(tmp_path: Path, cells: Any, reading: Any, imputer: Any) -> None:
    x, labels = written(tmp_path, cells, **reading)
    assert_same(tmp_path, one_hot(SimpleImputer(**imputer)), x, labels)


def test_a_category_among_several_words_for_gaps_is_refused_and_read_from_parquet(tmp_path: Path) -> None:
    x, labels = written(tmp_path, ["DE", "NA", "None", "IT"], keep_default_na=False)
    model = one_hot().fit(x, labels)
    with pytest.raises(InvalidInput, match=r"treats 'NA' as a category of 'c'.*as Parquet"):
        served(tmp_path, model)
    x.assign(label=labels).to_parquet(tmp_path / "rows.parquet")
    found = answers(coe.read_data(tmp_path / "rows.parquet"), ("0", "1"), tmp_path, "sklearn", "m.skops")
    np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-6)


def test_what_a_model_has_not_seen_is_not_taken_for_something_near() -> None:
    texts = Categories(["250", "01", "1", "Rome"], Column(name="c", type="str"), "m")
    assert [texts.place(cell) for cell in ("250.0", "rome", "1", "01", " Rome")] == [None, None, 2, 1, 3]
    assert [texts.place(cell) for cell in (250, 1, None)] == [0, None, None]
    large = Categories([str(10**17), str(10**17 + 1)], Column(name="c", type="int64"), "m")
    assert [large.place(10**17 + n) for n in range(3)] == [0, 1, None]


def test_histogram_boosting_with_categories_needs_the_line_that_its_refusal_gives(tmp_path: Path) -> None:
    x, labels = written(tmp_path, ZIP_CODES, dtype={"c": "category"})
    model = HistGradientBoostingClassifier(max_iter=5)
    with pytest.raises(InvalidInput, match="as histogram gradient boosting with categorical features does") as refusal:
        assert_same(tmp_path, model, x, labels)
    trusted = str(refusal.value).rpartition("trusted: ")[2].strip("[]`").split(", ")
    assert_same(tmp_path, model, x, labels, trusted=trusted)


@pytest.mark.parametrize("last", [trees, boosted])
def test_boosted_trees_at_the_end_of_a_pipeline_get_pandas_categories(tmp_path: Path, last: Any) -> None:
    x, labels = written(tmp_path, [*CITIES, None])
    chosen = make_column_transformer(("passthrough", ["c", "size"])).set_output(transform="pandas")
    assert_same(tmp_path, make_pipeline(chosen, last()), as_category(x), labels)


def filled_categories(cells: Any) -> Any:
    return cells.fillna("nowhere").astype("category")


def test_a_pipeline_that_makes_its_own_categories_gets_texts(tmp_path: Path) -> None:
    x, labels = written(tmp_path, [*CITIES, None])
    own = make_column_transformer((FunctionTransformer(filled_categories), ["c"]), remainder="passthrough")
    model = make_pipeline(own.set_output(transform="pandas"), trees())
    assert_same(tmp_path, model, x, labels, trusted=[f"{__name__}.filled_categories"])


@pytest.mark.parametrize("has_zeros", [True, False])
def test_catboost_is_told_whether_it_has_learnt_leading_zeros(tmp_path: Path, has_zeros: bool) -> None:
    x, labels = written(tmp_path, ZIP_CODES, dtype={"c": str} if has_zeros else None)
    model = catboost.CatBoostClassifier(iterations=8, verbose=0, allow_writing_files=False, cat_features=["c"])
    with pytest.raises(InvalidInput, match=r"leading zeros in training.*\{catboost: m.cbm, leading_zeros: true\}"):
        assert_same(tmp_path, model, x, labels)
    assert_same(tmp_path, model, x, labels, leading_zeros=has_zeros)


@pytest.mark.parametrize("model", [trees, boosted])
def test_codes_that_were_made_before_training_are_named_by_an_option(tmp_path: Path, model: Any) -> None:
    x, labels = written(tmp_path, CITIES)
    coded = x.assign(c=OrdinalEncoder().fit_transform(x[["c"]])[:, 0])
    with pytest.raises(InvalidInput, match=r'trained on numbers in .c.*categories: \{"c": \[...\]\}'):
        assert_same(tmp_path, model(), coded, labels)
    assert_same(tmp_path, model(), coded, labels, categories={"c": sorted(CITIES)})
    for wrong, message in (
        ({"town": CITIES}, "columns that the model reads: size, c, got town"),
        ({"c": "Rome"}, "must list"),
    ):
        with pytest.raises(InvalidInput, match=message):
            assert_same(tmp_path, model(), coded, labels, categories=wrong)


@pytest.mark.parametrize("names", [["Zürich", "東京", "Köln", "Åre"], ["Köln", "Rome"]])
def test_names_that_xgboost_has_cut_are_never_used(tmp_path: Path, names: list[str]) -> None:
    """dmlc/xgboost#12360. The second ones are cut between letters, so that they look like names."""
    x, labels = written(tmp_path, names)
    if _release_of(bytes(boosted().fit(x[["size"]], labels).get_booster().save_raw())) < (3, 4):
        with pytest.raises(InvalidInput, match="has lost the category names of 'c'"):
            assert_same(tmp_path, boosted(), as_category(x), labels)
    assert_same(tmp_path, boosted(), as_category(x), labels, categories={"c": sorted(names)})


@pytest.mark.parametrize("form", ["ubj", "json"])
def test_the_release_of_xgboost_is_read_from_its_file(form: str) -> None:
    content = bytes(boosted().fit(np.eye(2), [0, 1]).get_booster().save_raw(form))
    assert _release_of(content) == tuple(map(int, xgboost.__version__.split(".")[:2]))


@pytest.mark.parametrize("gap", [0, 1])
def test_a_missing_marker_that_equals_a_category_code_is_read_as_in_training(tmp_path: Path, gap: int) -> None:
    x, labels = written(tmp_path, ["Lima", "Oslo", "Rome", None])
    assert_same(tmp_path, boosted(missing=gap), as_category(x), labels, gaps=gap)


def test_xgboost_applies_its_missing_marker_to_codes_in_an_array(tmp_path: Path) -> None:
    x, labels = written(tmp_path, [0, 1, 2, 3], is_mixed=False)
    assert_same(tmp_path, boosted(missing=0, feature_types=["q", "c"]), x.to_numpy(), labels, gaps=0)


def test_the_missing_marker_applies_to_category_codes_in_a_file_of_xgboost_3_4(tmp_path: Path) -> None:
    x, labels = written(tmp_path, ["Lima", "Oslo", "Rome"])
    x = as_category(x)
    model = boosted(missing=0).fit(x, labels)
    content = json.loads(model.get_booster().save_raw("json")) | {"version": [3, 4, 1]}
    (tmp_path / "m.json").write_text(json.dumps(content))
    data = coe.read_data(tmp_path / "rows.csv", read_by=[("size", "c")])

    found = answers(data, ("0", "1"), tmp_path, "xgboost", "m.json", gaps=0)

    x["c"] = x["c"].where(x["c"] != "Lima")
    np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-5)


def test_xgboost_is_told_the_number_that_stood_for_gaps(tmp_path: Path) -> None:
    x, labels = written(tmp_path, [1, -999, 3, 4], is_mixed=False)
    assert_same(tmp_path, boosted(missing=-999), x, labels, gaps=-999)


def test_a_space_among_numbers_is_a_gap(tmp_path: Path) -> None:
    """As in the column TotalCharges of IBM's table of telephone customers."""
    x, labels = written(tmp_path, [" ", *np.arange(99) / 4])
    assert_same(tmp_path, trees(), x.assign(c=pandas.to_numeric(x["c"], errors="coerce")), labels)


def test_codes_of_which_few_have_a_letter_are_texts(tmp_path: Path) -> None:
    """As diagnoses in ICD-9 are."""
    lines = [f"{f'V{row // 100}7' if row % 100 == 0 else row % 50},{row},{row % 2}" for row in range(1000)]
    (tmp_path / "rows.csv").write_text("\n".join(["diagnosis_code,stay,label", *lines]))
    assert [column.type for column in coe.read_data(tmp_path / "rows.csv").columns] == ["str", "int64"]


def test_json_lines_may_leave_out_the_keys_of_gaps(tmp_path: Path) -> None:
    rows = [{"age": row, "city": "Rome" if row % 3 else None, "label": row % 2} for row in range(200)]
    for name, kept in (("whole", rows), ("short", [{k: v for k, v in row.items() if v is not None} for row in rows])):
        (tmp_path / f"{name}.jsonl").write_text("\n".join(map(json.dumps, kept)))
    whole, short = (coe.read_data(tmp_path / f"{name}.jsonl") for name in ("whole", "short"))
    assert (short.columns, short.x.tolist()) == (whole.columns, whole.x.tolist())
    (tmp_path / "odd.jsonl").write_text("\n".join(json.dumps({f"key{row}": 1, "label": 0}) for row in range(200)))
    with pytest.raises(InvalidInput, match="mostly the same keys in every line, got 201 different keys"):
        coe.read_data(tmp_path / "odd.jsonl")


def test_json_lines_may_have_words_for_gaps_among_numbers_and_empty_texts(tmp_path: Path) -> None:
    rows = [{"age": age, "city": city, "label": age == 30} for age, city in (("n/a", ""), (30, None), (41, "Rome"))]
    (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    found = [json.loads(record) for record in coe.read_data(tmp_path / "rows.jsonl").x[:, 0]]
    assert found == [{"age": None, "city": ""}, {"age": 30, "city": None}, {"age": 41, "city": "Rome"}]


def test_an_infinity_is_refused_with_its_line(tmp_path: Path) -> None:
    (tmp_path / "rows.csv").write_text("ratio,city,label\n1.5,Rome,0\ninf,Oslo,1\ninf,Rome,1\n")
    with pytest.raises(InvalidInput, match="rows.csv:3: ratio: must be a finite number, got 'inf'"):
        coe.read_data(tmp_path / "rows.csv")


@pytest.mark.parametrize(
    ("cells", "model", "options"),
    [
        ([*CITIES, None], trees, {}),
        ([5, 7, 9, 11], trees, {}),
        (["Köln", "Oslo", "Åre", None], boosted, {"missing": 0}),
    ],
)
def test_a_cascade_with_trees_on_pandas_categories_is_saved_so_that_they_answer_alike(
    tmp_path: Path, cells: list[Any], model: Any, options: dict[str, Any]
) -> None:
    x, labels = written(tmp_path, cells)
    x, labels = as_category(x), labels if model is boosted else np.array(["yes", "no"])[labels]
    cascade = coe.CascadeClassifier([("trees", model(**options))], max_loss=0.2, random_state=0)
    with pytest.warns(UserWarning, match="trees alone"):
        cascade.fit(x, labels)
    found = coe.open(cascade.save(tmp_path / "saved")).predictions().probs[:, 0]
    np.testing.assert_allclose(found, cascade.named_estimators_.trees.predict_proba(cascade._held_back[0]), atol=1e-5)
