"""Pickles with code: they hold what the code reads, and their header names the data that they capture."""

import pickle
import sys
from types import ModuleType

import numpy as np
import pytest

import coe
from coe.members import code_pickles

MARK = "markofunreaddata"
PACKAGE = {
    "helpers/__init__.py": f"from helpers import numbers\nNOTES = '{MARK}'\n",
    "helpers/numbers.py": f"""
import helpers

real = ["{MARK}"]
FACTOR = 3

def scale(x):
    return FACTOR * x

def twice(x):
    return helpers.numbers.scale(helpers.numbers.scale(x))

def through(module, x):
    return module.scale(x)
""",
}
X = np.random.default_rng(0).normal(size=(200, 3))
TEXTS = [f"ticket {number}" for number in range(200)]


@pytest.fixture
def notebook(tmp_path, monkeypatch):
    """Return a function that runs a cell beside a package that is not installed, and returns its `model`."""
    (tmp_path / "helpers").mkdir()
    for name, source in PACKAGE.items():
        (tmp_path / name).write_text(source)
    monkeypatch.syspath_prepend(tmp_path)

    def run(cell, **variables):
        namespace = {"__name__": "__main__", "__file__": f"/home/{MARK}/cells.py", "np": np, **variables}
        exec(f"import helpers\nfrom helpers import numbers\n{cell}", namespace)
        return namespace["model"]

    yield run
    for name in ("helpers", "helpers.numbers"):
        sys.modules.pop(name, None)


def captures(model, x=None):
    content = code_pickles.dumps(code_pickles.prepare(model, x))
    return {str(capture): capture.is_private for capture in code_pickles.stored_captures(content, "model.pkl")}


@pytest.mark.parametrize(
    "cell",
    [
        pytest.param("model = lambda x: numbers.scale(x.real) * 3", id="attribute-of-another-object"),
        pytest.param("model = lambda x: helpers.numbers.twice(x)", id="submodule-that-imports-its-package"),
        pytest.param("model = lambda x: sum([numbers.scale(x) for _ in range(numbers.FACTOR)])", id="nested-code"),
        pytest.param("model = (lambda m: lambda x: m.twice(x))(numbers)", id="closure"),
        pytest.param("model = lambda x, m=numbers: m.twice(x)", id="default-argument"),
        pytest.param("model = lambda x: 3 * numbers.through(numbers, x)", id="passed-on"),
        pytest.param(
            "class Net:\n def run(self, x): return self.m.twice(x)\nnet = Net(); net.m = numbers; model = net.run",
            id="attribute-of-a-bound-method",
        ),
    ],
)
def test_only_the_attributes_that_code_reads_are_saved(notebook, cell):
    content = code_pickles.dumps(notebook(cell))

    assert MARK.encode() not in content
    assert pickle.loads(content)(2) == 18


def test_a_module_with_computed_attribute_names_is_saved_whole(notebook):
    model = notebook("model = lambda x: getattr(numbers, 'twi' + str('ce'))(x)")
    assert pickle.loads(code_pickles.dumps(model))(2) == 18


def test_the_functions_of_a_pickle_share_one_module(notebook):
    cell = "def store(x): numbers.last = x\nmodel = lambda x: (store(x), numbers.last)[1]"
    assert pickle.loads(code_pickles.dumps(notebook(cell)))(5) == 5


def test_a_module_that_was_loaded_from_a_path_is_saved_in_part(notebook):
    loaded = ModuleType("loaded_from_a_path")
    vars(loaded).update(used=7, unused=MARK)

    content = code_pickles.dumps(notebook("model = lambda: loaded.used", loaded=loaded))

    assert (pickle.loads(content)(), MARK.encode() in content) == (7, False)


def test_only_the_named_variables_of_the_environment_are_saved(notebook, monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", MARK)
    monkeypatch.setenv("SHOP_REGION", "north-east")
    model = notebook("from os import environ\nmodel = lambda: environ['SHOP_REGION']")

    content = code_pickles.dumps(model)

    assert (pickle.loads(content)(), MARK.encode() in content) == ("north-east", False)
    assert captures(model) == {"`environ.SHOP_REGION` (the value of $SHOP_REGION, 10 characters)": False}


@pytest.mark.parametrize(
    ("value", "x", "expected"),
    [
        (X[50:].astype(np.float32), X, {"`value` (150 items, with 150 from the rows of the data)": True}),
        (X.tolist(), X, {"`value` (200 items, with 200 from the rows of the data)": True}),
        (dict.fromkeys(TEXTS[:30]), TEXTS, {"`value` (30 items, with 30 from the rows of the data)": True}),
        ([(text, 1) for text in TEXTS], TEXTS, {"`value` (200 items, with 200 from the rows of the data)": True}),
        ([{"text": text} for text in TEXTS], X, {"`value` (a table of 200 records)": True}),
        (X + 1, X, {"`value` (an array of 200 rows)": False}),
        ({"words": TEXTS}, X, {"`value.words` (a list of 200 items)": False}),
        ([X.T, X.mean(axis=0), ["cat", "dog"], list(range(500))], X, {}),
        (TEXTS[:30], TEXTS[:30] * 2, {}),
    ],
    ids=["rows", "lists", "texts", "pairs", "records", "like-rows", "vocabulary", "weights", "categories"],
)
def test_captured_values_are_named_with_their_size(notebook, value, x, expected):
    assert captures(notebook("model = lambda: value", value=value), x) == expected


@pytest.mark.slow
def test_tables_and_data_sets_are_private_unless_they_are_statistics(notebook):
    torch = pytest.importorskip("torch", reason="needs torch")
    pandas, polars = pytest.importorskip("pandas"), pytest.importorskip("polars")
    frame = pandas.DataFrame(X).assign(text=TEXTS)
    cell = "def outer(table):\n return lambda: (table, summary, column, loader, layer)\nmodel = outer(table)"

    model = notebook(
        cell,
        table=polars.DataFrame(X),
        summary=frame.describe(),
        column=frame["text"],
        loader=torch.utils.data.DataLoader(torch.utils.data.TensorDataset(torch.tensor(X))),
        layer=torch.nn.Linear(3, 500),
    )

    assert captures(model, frame) == {
        "`table` (a table of 200 rows x 3 columns)": True,
        "`summary` (a table of 8 rows x 3 columns)": False,
        "`column` (200 items, with 200 from the rows of the data)": True,
        "`loader` (a data set of 200 rows)": True,
    }


def test_a_newer_pickle_is_rejected_before_its_model_loads(monkeypatch):
    monkeypatch.setattr(code_pickles, "VERSION", 2)
    content = code_pickles.dumps(code_pickles._Call(pytest.fail, "the model was loaded"))
    monkeypatch.undo()

    for read in (pickle.loads, lambda content: code_pickles.stored_captures(content, "model.pkl")):
        with pytest.raises(coe.InvalidInput, match=r"newer release.*version 2"):
            read(content)
