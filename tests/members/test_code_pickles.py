"""Pickles with code: they hold what the code reads, and their header names the data that they capture."""

import importlib
import inspect
import itertools
import os
import pickle
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import numpy as np
import pytest

import coe
from coe.members import code_pickles
from coe.members.function_source import function_source, load_source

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
    numbers = itertools.count()

    def run(cell, **variables):
        namespace = {"__name__": "__main__", "__file__": f"/home/{MARK}/cells.py", "np": np, **variables}
        source = f"import helpers\nfrom helpers import numbers\n{cell}"
        path = tmp_path / f"cell-{next(numbers)}.txt"
        path.write_text(source)
        exec(compile(source, path, "exec"), namespace)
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


@pytest.mark.parametrize(
    ("cell", "is_whole"),
    [
        ("import operator\nget = operator.attrgetter('numbers.twice')\nmodel = lambda x: get(helpers)(x)", False),
        ("import operator\ncall = operator.methodcaller('twice', x=2)\nmodel = lambda x: call(numbers)", False),
        ("model = lambda x: 3 * x * int('{0.numbers.FACTOR:d}'.format(helpers))", False),
        ("model = lambda x: numbers.scale(x) * eval('numbers.FACTOR')", True),
        ("RULE = 'numbers.FACTOR'\nmodel = lambda x: numbers.scale(x) * eval(RULE)", True),
        ("model = lambda x: numbers.scale(x) * globals()['numbers'].FACTOR", True),
        ("model = lambda x: numbers.scale(x) * eval('1 + 2')", False),
        ("model = lambda x: numbers.__getattribute__('twice')(x)", True),
    ],
    ids=["attrgetter", "methodcaller", "format", "eval", "stored rule", "globals", "other eval", "__getattribute__"],
)
def test_attributes_that_only_a_text_names_are_saved(notebook, cell, is_whole):
    model = notebook(f"numbers.rows = rows\n{cell}", rows=X)

    assert pickle.loads(code_pickles.dumps(model))(2) == 18
    assert list(captures(model, X).values()) == [True] * is_whole


@pytest.mark.parametrize("name", ["f'SHOP_{key}'", "'SHOP_{}'.format(key)", "'SHOP_' + key", "'shop_scale'.upper()"])
def test_a_variable_with_a_computed_name_is_saved_and_named_without_the_secret_beside_it(notebook, monkeypatch, name):
    monkeypatch.setenv("SHOP_SCALE", "3")
    monkeypatch.setenv("SHOP_PASSWORD", MARK)
    model = notebook(f"from os import environ\nmodel = lambda key: environ.get({name}, '1')")

    content = code_pickles.dumps(model)

    assert (pickle.loads(content)("SCALE"), MARK.encode() in content) == ("3", False)
    assert captures(model) == {"`environ.SHOP_SCALE` (the value of $SHOP_SCALE, 1 character)": False}


def test_a_secret_whose_name_the_code_assembles_is_saved_as_private(notebook, monkeypatch):
    monkeypatch.setenv("SHOP_PASSWORD", MARK)
    model = notebook("from os import environ\nmodel = lambda key='password': environ[f'SHOP_{key.upper()}']")

    assert pickle.loads(code_pickles.dumps(model))() == MARK
    assert list(captures(model).values()) == [True]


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


# --- Source code ------------------------------------------------------------------------------------------------------

PORTABLE = {
    "lambdas-on-one-line": "add, model = (lambda x: x + 9), (lambda x: x * 9)",
    "imported-names": "import math\nfrom math import *\ndef model(x):\n    return math.floor(x * 9.2)",
    "defaults-and-decorators": """
import functools

def tripled(function):
    @functools.wraps(function)
    def wrapper(*args):
        return 3 * function(*args)
    return wrapper

@tripled
def model(x: int, factor=len("abc"), *, offset=0) -> int:
    return factor * x + offset
""",
    "closure": """
def build(factor):
    calls = 0
    def run(x):
        nonlocal calls
        calls += 1
        return sum(factor * x for _ in range(3) if calls in {1, 2})
    return run

model = build(3)
""",
    "private-names-and-super": """
class Base:
    def run(self, x):
        return 3 * x

def build(offset):
    class Net(Base):
        __factor = 3
        twice = lambda self, x: 2 * x

        def run(self, x):
            return self.__factor * super().run(self.twice(x) // 2) + offset
    return Net()

model = build(0).run
""",
    "dataclasses": """
from __future__ import annotations
from dataclasses import dataclass, field, replace

@dataclass(frozen=True)
class Base:
    factors: list[int] = field(default_factory=lambda: [3, 3], compare=False)

@dataclass(frozen=True, order=True)
class Config(Base):
    offset: int = field(default=1, kw_only=True)

    def __post_init__(self):
        object.__setattr__(self, "factor", self.factors[0] * self.factors[1])

SAVED = Config()

def model(x):
    config = replace(SAVED, offset=0)
    is_generated = config < SAVED and hash(SAVED) == hash(Config()) and repr(config).endswith("offset=0)")
    return is_generated * config.factor * x
""",
    "dataclass-with-slots-and-other-variables": """
from dataclasses import InitVar, dataclass
from typing import ClassVar

@dataclass(frozen=True, slots=True)
class Config:
    base: ClassVar[int] = 3
    extra: InitVar[int]
    factor: int = 1

    def __post_init__(self, extra):
        object.__setattr__(self, "factor", self.factor + extra)

SAVED = Config(1, 2)

def model(x):
    return (SAVED == Config(2)) * SAVED.factor * Config.base * x
""",
    "named-tuple-and-enum": """
import enum
from typing import NamedTuple

class Factor(enum.IntEnum):
    LARGE = 9

class Result(NamedTuple):
    value: int
    offset: "int" = 0

model = lambda x: sum(Result(Factor.LARGE * x))
""",
    "annotations-for-type-checkers": """
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from numbers import Real

@dataclass
class Config:
    factor: Real = 9

def model(x: Real, config: Config | None = None) -> Real:
    return (config or Config()).factor * x
""",
    "renamed-code": """
def build(factor):
    def scale(x):
        return factor * x

    scale.__code__ = scale.__code__.replace(co_name="renamed", co_qualname="renamed")
    return scale

model = build(9)
""",
    "type-parameters": """
def model[Number](x: Number) -> Number:
    return 9 * x
""",
}


def run_script(path, source):
    path.write_text(source)
    namespace = {"__name__": "__main__"}
    exec(compile(source, path, "exec"), namespace)
    return namespace["model"]


def load_in_another_python(content, monkeypatch):
    monkeypatch.setattr(code_pickles, "PYTHON", "3.99")
    return pickle.loads(content)


@pytest.mark.parametrize("source", PORTABLE.values(), ids=PORTABLE)
def test_code_from_a_file_is_saved_without_bytecode(tmp_path, monkeypatch, source):
    content = code_pickles.dumps(run_script(tmp_path / "script.py", source))
    (tmp_path / "script.py").unlink()

    model = load_in_another_python(content, monkeypatch)

    assert model(2) == 18
    assert pickle.loads(code_pickles.dumps(model))(2) == 18, "loaded code can be saved again"
    assert b"load_code" not in code_pickles.dumps(model)


def test_a_class_is_saved_alike_before_and_after_its_annotations_are_read(tmp_path):
    model = run_script(tmp_path / "script.py", "class model:\n    factor: int = 9\n")
    content = code_pickles.dumps(model)

    assert pickle.loads(content).__annotations__ == model.__annotations__ == {"factor": int}
    assert code_pickles.dumps(model) == content


def test_saving_leaves_the_annotations_of_a_function_unevaluated(tmp_path):
    model = run_script(tmp_path / "script.py", "def model(x: Later):\n    return x\n")
    code_pickles.dumps(model)

    model.__globals__["Later"] = int

    assert model.__annotations__ == {"x": int}


def test_a_source_has_neither_comments_nor_the_rest_of_its_file(tmp_path):
    function = f"def model(x, size=len('{MARK}')):\n    return 9 * x  # {MARK}\n"
    content = code_pickles.dumps(run_script(tmp_path / "first.py", f"KEY = '{MARK}'\n{function}"))

    assert MARK.encode() not in content
    assert content == code_pickles.dumps(run_script(tmp_path / "second.py", function))


@pytest.mark.parametrize("edited", ["def model(x):\n    return 9.0 * x\n", "def model(x:\n", ""])
def test_a_function_whose_file_was_edited_is_refused(tmp_path, edited):
    model = run_script(tmp_path / "script.py", "def model(x):\n    return 9 * x\n")
    (tmp_path / "script.py").write_text(edited)

    with pytest.raises(pickle.PicklingError, match="model has no source code, or its file has changed"):
        code_pickles.dumps(model)


@pytest.mark.slow
@pytest.mark.parametrize("option", ["-c", "-i"])
def test_code_from_the_prompt_is_saved_as_source(tmp_path, monkeypatch, option):
    lines = f"""from coe.members.code_pickles import dumps
model = (lambda factor: lambda x: factor * x)(9)
open({str(tmp_path / "model.pkl")!r}, "wb", buffering=0).write(dumps(model))
"""
    subprocess.run([sys.executable, option, *[lines] * (option == "-c")], input=lines, text=True, check=True)

    assert load_in_another_python((tmp_path / "model.pkl").read_bytes(), monkeypatch)(2) == 18


@pytest.mark.slow
def test_a_notebooks_code_is_saved_as_source(tmp_path, monkeypatch):
    cells = ["import math\ndef model(x):\n    return math.floor(x * 9.2)", "content = dumps(model)"]
    script = f"""
import sys
from IPython.core.interactiveshell import InteractiveShell
from coe.members.code_pickles import dumps

shell = InteractiveShell.instance(user_ns={{"dumps": dumps}})
for cell in {cells!r}:
    shell.run_cell(cell, store_history=True).raise_error()
sys.stdout.buffer.write(shell.user_ns["content"])
"""
    content = subprocess.check_output([sys.executable, "-c", script], env=os.environ | {"IPYTHONDIR": str(tmp_path)})

    assert load_in_another_python(content, monkeypatch)(2) == 18


@pytest.mark.slow
@pytest.mark.parametrize("name", ["argparse", "asyncio.base_events", "dataclasses", "functools", "typing"])
def test_the_source_of_real_functions_compiles_to_their_code(name):
    path = importlib.import_module(name).__file__
    module_code = compile(Path(path).read_text(), path, "exec", dont_inherit=True)

    def functions_in(code):
        for constant in filter(inspect.iscode, code.co_consts):
            is_function = constant.co_flags & inspect.CO_OPTIMIZED and constant.co_name.isidentifier()
            is_lazy_type = constant.co_name == "__annotate__" or ".format" in constant.co_varnames
            yield from [constant] if is_function and not is_lazy_type else []
            yield from functions_in(constant)

    for code in list(functions_in(module_code))[::4]:
        source = function_source(code)
        assert source is not None, code.co_qualname

        loaded = load_source(source.text, source.depth, code.co_freevars)
        assert (loaded.co_names, loaded.co_varnames) == (code.co_names, code.co_varnames)
