"""Rows of a table as records: every value is the same in the file, in a request, in a function and in pandas' own DataFrame."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import orjson
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st
from sklearn.compose import make_column_transformer
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder

import coe
from coe.errors import InvalidInput
from coe.io.data.records import RecordReader, as_dicts, as_frame
from coe.members.base import as_inputs, blank_batch, make_runner, seen_by
from coe.members.runners.sklearn_runner import save_estimator
from coe.types import Member, Pool
from coe.types.pool import Column
from tests.support import factories

ROWS = 60
RNG = np.random.default_rng(0)


def table() -> pd.DataFrame:
    """Columns of every kind, with and without gaps."""
    return pd.DataFrame(
        {
            "number": 10**17 + np.arange(ROWS),
            "price": RNG.normal(size=ROWS),
            "is_new": np.arange(ROWS) % 3 == 0,
            "city": RNG.choice(["Rome", "Milan", "Zürich", '"'], ROWS),
            "since": pd.date_range("2024-02-27", periods=ROWS).strftime("%Y-%m-%d"),
            "income": np.where(np.arange(ROWS) % 7 == 3, np.nan, np.arange(ROWS)),
            "note": np.where(np.arange(ROWS) % 5 == 2, None, RNG.choice(["a", "b"], ROWS)),
            "label": np.arange(ROWS) % 2,
        }
    )


CELLS = st.sampled_from(
    ["", "1", " 4", "-7", "2.5", "1e3", "True", "False", "NA", "None", "x", "Zürich", "2024-03-01", "9007199254740993"]
)


@given(st.lists(st.tuples(CELLS, CELLS, CELLS), min_size=2, max_size=8))
def test_models_get_the_table_that_pandas_reads(tmp_path_factory: Any, rows: list[tuple[str, ...]]) -> None:
    path = tmp_path_factory.mktemp("d") / "d.csv"
    lines = [f"{','.join(row)},{n % 2}" for n, row in enumerate(rows)]
    path.write_text("a,b,c,label\n" + "\n".join(lines) + "\n")
    data = coe.read_data(path, sample="traffic")
    expected = pd.read_csv(path)[["a", "b", "c"]]
    if not data.columns:  # numbers without gaps
        np.testing.assert_array_equal(data.x, expected.to_numpy(np.float32))
        return
    pd.testing.assert_frame_equal(as_frame(data.x, data.columns), expected)


@pytest.mark.parametrize("name", ["d.csv", "d.jsonl", "d.parquet"])
def test_every_value_stays_what_it_is(name: str, tmp_path: Path) -> None:
    rows = table()
    if name.endswith("csv"):
        rows.to_csv(tmp_path / name, index=False)
    elif name.endswith("jsonl"):
        rows.to_json(tmp_path / name, orient="records", lines=True, double_precision=15)
        rows["price"] = pd.read_json(tmp_path / name, lines=True)["price"]
    else:
        rows.to_parquet(tmp_path / name)
    data = coe.read_data(tmp_path / name)
    pd.testing.assert_frame_equal(as_frame(data.x, data.columns), rows.drop(columns="label"))
    first = as_dicts(data.x)[0]
    assert first == {
        "number": 10**17,
        "price": rows.price[0],
        "is_new": True,
        "city": rows.city[0],
        "since": "2024-02-27",
        "income": 0,
        "note": rows.note[0],
    }
    read = RecordReader(data.columns).record
    for record, row in zip(data.x[:, 0], as_dicts(data.x), strict=True):
        sent = dict(reversed([cell for cell in row.items() if cell[1] is not None]))
        assert read("item", orjson.loads(orjson.dumps(sent))) == record, "in any order, and without the gaps"


def test_times_are_times_where_the_file_says_so(tmp_path: Path) -> None:
    rows = pd.DataFrame({"at": pd.date_range("2024-03-01", periods=9, freq="36h"), "label": np.arange(9) % 2})
    rows["utc"] = rows["at"].dt.tz_localize("UTC")
    rows.loc[3, "at"] = pd.NaT
    rows.to_parquet(tmp_path / "d.parquet")
    data = coe.read_data(tmp_path / "d.parquet")
    pd.testing.assert_frame_equal(as_frame(data.x, data.columns), rows[["at", "utc"]])
    read = RecordReader(data.columns).record
    assert read("item", {"at": "2024-03-01T00:00", "utc": "2024-03-01T01:00+01:00"}) == data.x[0, 0]
    with pytest.raises(InvalidInput, match="item.utc: must be a time with its time zone"):
        read("item", {"at": None, "utc": "2024-03-01"})


MISTAKES: dict[str, tuple[dict[str, Any], str]] = {
    "missing": (
        {"city": None},
        "i.city: must have a value, because this column has no missing values in the data, got null",
    ),
    "text for a number": ({"price": "cheap"}, 'i.price: must be a number, got "cheap"'),
    "fraction": ({"number": 1.5}, "i.number: must be an integer, as in the data, got 1.5"),
    "65 bits": ({"number": 2**63}, "i.number: must be an integer of at most 64 bits, got 9223372036854775808"),
    "truth for a number": ({"price": True}, "i.price: must be a number, got true"),
    "number for a truth": ({"is_new": 2}, "i.is_new: must be true or false, got 2"),
    "number for a text": ({"city": 4}, "i.city: must be a string, got 4"),
    "no date": ({"since": "soon"}, "i.since: must be a date or time such as 2024-03-01"),
    "NaN": (
        {"price": float("nan")},
        "i.price: must have a value, because this column has no missing values in the data, got NaN",
    ),
    "infinity": ({"income": float("inf")}, "i.income: must be a finite number, got Infinity"),
    "unknown": ({"town": "Rome"}, "i.town: is not a column of the data"),
    "half a letter": ({"city": "\ud800"}, "i.city: must not contain an unpaired surrogate"),
}


@pytest.mark.parametrize(("change", "message"), MISTAKES.values(), ids=MISTAKES)
def test_a_mistake_names_its_column(change: dict[str, Any], message: str, tmp_path: Path) -> None:
    table().to_csv(tmp_path / "d.csv", index=False)
    data = coe.read_data(tmp_path / "d.csv")
    row = as_dicts(data.x)[0]
    with pytest.raises(InvalidInput) as caught:
        RecordReader(data.columns).record("i", row | change)
    assert message in str(caught.value)
    with pytest.raises(InvalidInput, match="i.city: must have a value.*got no such key"):
        RecordReader(data.columns).record("i", {k: v for k, v in row.items() if k != "city"})
    as_text = {k: v if v is None else str(v) for k, v in row.items()}
    assert RecordReader(data.columns).record("i", as_text) == data.x[0, 0], "numbers as texts have one reading"


def year(rows: pd.DataFrame) -> Any:
    return rows.apply(lambda column: column.dt.year)


def by_city(records: list[dict[str, Any]]) -> list[int]:
    return [int(record["city"] == "Rome") for record in records]


def test_a_category_that_a_model_has_never_seen_is_told_with_its_row(tmp_path: Path) -> None:
    rows = table()
    by_city = make_pipeline(make_column_transformer((OneHotEncoder(), ["city"])), LogisticRegression())
    save_estimator(by_city.fit(rows[["city"]], rows["label"]), tmp_path / "city.skops")
    rows.loc[41, "city"] = "Turin"
    rows.to_csv(tmp_path / "d.csv", index=False)
    data = coe.read_data(tmp_path / "d.csv")
    members = (Member(name="city", runner="sklearn", weights="city.skops"),)
    pool = Pool(classes=("0", "1"), input_shape=(1,), input_dtype="record", columns=data.columns, members=members)
    with pytest.raises(
        InvalidInput, match=r"failed on the item '42', got ValueError: .*Turin.*; requests will also contain unseen"
    ):
        coe.predict(pool, tmp_path, data)


@pytest.mark.slow
def test_members_get_what_they_were_trained_on(tmp_path: Path) -> None:
    """A pipeline by names, one that reads dates, one that takes gaps, and a function."""
    rows = table()
    rows["label"] = (rows.city == "Rome").astype(int)
    rows.to_csv(tmp_path / "d.csv", index=False)
    parsed = pd.read_csv(tmp_path / "d.csv", parse_dates=["since"])
    by_name = make_column_transformer((OneHotEncoder(), ["city"]), ("passthrough", ["price"]))
    dated = make_column_transformer((FunctionTransformer(year), ["since"]), (OneHotEncoder(), ["city"]))
    models = {
        "names": (make_pipeline(by_name, LogisticRegression()), ["price", "city"]),
        "dates": (make_pipeline(dated, LogisticRegression()), ["city", "since"]),
        "gaps": (HistGradientBoostingClassifier(max_iter=3, min_samples_leaf=5), ["income", "number"]),
    }
    data = coe.read_data(tmp_path / "d.csv")
    members = [Member(name="function", runner="callable", model=f"{__name__}:by_city")]
    for name, (model, columns) in models.items():
        model.fit(parsed[columns], parsed["label"])
        own = save_estimator(model, tmp_path / f"{name}.skops")
        members.append(Member(name=name, runner="sklearn", weights=f"{name}.skops", options={"trusted": own}))
    pool = Pool(classes=("0", "1"), input_shape=(1,), input_dtype="record", columns=data.columns, members=members)
    found = coe.predict(pool, tmp_path, data)
    assert (found.answers[:, 0] == data.y).all()
    assert found.probs is not None
    for number, (model, columns) in enumerate(models.values(), start=1):
        np.testing.assert_array_equal(found.probs[:, number], model.predict_proba(parsed[columns]).astype(np.float32))
    net = Member(name="net", runner="torch", model="nets:small")
    with pytest.raises(
        InvalidInput, match="runner 'torch' needs numeric columns, but these are not numeric: city, sin"
    ):
        make_runner(net, pool, tmp_path)
    language = Member(name="mini", runner="openai", options={"model": "m", "base_url": "http://127.0.0.1"})
    (text,) = as_inputs(data.x[:1], seen_by(language, pool))[0]
    assert json.loads(text) == as_dicts(data.x)[0], "a language model reads the row as a request has it"
    assert Pool.model_validate(json.loads(pool.model_dump_json())) == pool


def test_a_pool_of_records_warms_up_on_the_examples_of_its_columns():
    columns = (Column(name="age", type="int64", example=41), Column(name="city", type="str", example="Oslo"))
    pool = factories.pool(input_shape=(1,), input_dtype="record", columns=columns)

    assert as_dicts(blank_batch(pool, 2)) == [{"age": 41, "city": "Oslo"}] * 2
