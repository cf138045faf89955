"""Tables and texts are found in a model's file without loading it."""

import os
import pickle
from functools import partial

import joblib
import numpy as np
import pandas as pd
import polars
import pyarrow
import pytest
import skops.io
from ray import cloudpickle
from sklearn.ensemble import HistGradientBoostingClassifier, RandomForestClassifier
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression

from coe.io.web.api_keys import holds_key
from coe.members.pickle_contents import read_contents

pytestmark = pytest.mark.slow

KEY = "sk-" + "a1B2" * 12
TABLE = pd.DataFrame({"mail": [f"{n}@example.com" for n in range(50)], "age": np.arange(50)})


def dump_pickle(value, path, protocol):
    path.write_bytes(pickle.dumps(value, protocol))


def dump_torch(value, path):
    import torch

    torch.save({"weight": torch.ones(3), "model": value}, path)


WRITERS = {
    "protocol-0": partial(dump_pickle, protocol=0),
    "protocol-2": partial(dump_pickle, protocol=2),
    "protocol-5": partial(dump_pickle, protocol=5),
    "joblib": joblib.dump,
    "joblib-zlib": partial(joblib.dump, compress=3),
    "joblib-gzip": partial(joblib.dump, compress="gzip"),
    "torch": dump_torch,
}


def contents_of(value, write, folder):
    write(value, folder / "model.pkl")
    return read_contents(folder / "model.pkl")


def holding(value):
    model = LogisticRegression().fit([[0], [1]], ["no", "yes"])
    model.dates = np.arange(3).astype("datetime64[D]")
    model.kept = value
    return model


@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.parametrize(
    "table",
    [TABLE, TABLE.set_index("mail"), TABLE.set_index("age"), TABLE.set_index(["mail", "age"]), pyarrow.table(TABLE)],
    ids=["range", "texts", "numbers", "levels", "arrow"],
)
def test_a_table_is_found_with_its_name_and_size(tmp_path, writer, table):
    contents = contents_of(holding([table, KEY]), WRITERS[writer], tmp_path)

    assert list(map(str, contents.tables)) == ["`kept` (a table of 50 rows)"]
    assert KEY in contents.texts


def test_a_table_of_unknown_size_counts(tmp_path):
    class Local:
        def __init__(self):
            self.kept = [TABLE, KEY]

    in_polars = contents_of(holding(polars.DataFrame({"age": range(50)})), joblib.dump, tmp_path)
    in_skops = contents_of(holding(polars.DataFrame({"age": range(50)})), skops.io.dump, tmp_path)
    with_class = contents_of(Local(), lambda value, path: path.write_bytes(cloudpickle.dumps(value)), tmp_path)

    assert [len(contents.tables) for contents in (in_polars, in_skops, with_class)] == [1, 1, 1]
    assert any(map(holds_key, with_class.texts))


@pytest.mark.parametrize("writer", WRITERS)
def test_ordinary_models_hold_no_table(tmp_path, writer):
    numbers = pd.DataFrame(np.random.default_rng(0).normal(size=(60, 25))).rename(columns=str)
    models = [
        RandomForestClassifier(2).fit(numbers, numbers["0"] > 0),
        HistGradientBoostingClassifier(max_iter=2).fit(numbers, numbers["0"] > 0),
        TfidfVectorizer(lowercase=False).fit(["a pandas DataFrame"]),
        numbers.describe(),
    ]

    contents = contents_of(models, WRITERS[writer], tmp_path)

    assert contents.tables == []
    assert "DataFrame" in contents.texts


def test_nothing_in_the_file_is_run(tmp_path):
    class MakesFolder:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "made"),)

    contents = contents_of(MakesFolder(), joblib.dump, tmp_path)

    assert str(tmp_path / "made") in contents.texts
    assert not (tmp_path / "made").exists()
