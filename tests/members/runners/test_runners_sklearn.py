"""The scikit-learn runner: real estimators answer as before they were saved, under the pool's names; own code is refused."""

from __future__ import annotations

import sys
from collections import OrderedDict
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe import predict
from coe.errors import InvalidInput
from coe.io.data.dataset import read_data
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.predict import answered
from coe.types import Member, Pool
from coe.types.tables import PredictionTable

pytest.importorskip("skops", reason="needs pip install '.[sklearn]'")
import skops.io
from sklearn.compose import make_column_transformer
from sklearn.datasets import load_iris
from sklearn.ensemble import HistGradientBoostingClassifier, RandomForestClassifier, StackingClassifier
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LinearRegression, LogisticRegression, Perceptron, RidgeClassifier, SGDClassifier
from sklearn.model_selection import GridSearchCV
from sklearn.multiclass import OneVsRestClassifier
from sklearn.neighbors import KNeighborsClassifier, NearestCentroid
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, StandardScaler
from sklearn.svm import SVC, LinearSVC
from sklearn.tree import DecisionTreeClassifier

from coe.members.runners.sklearn_runner import save_estimator

X, Y = load_iris(return_X_y=True)
NAMES = np.array(["setosa", "versicolor", "virginica"])
POOL = ("virginica", "setosa", "versicolor")
"""In another order than the estimators', which sort them."""


def member(**options: Any) -> Member:
    return Member(name="m", runner="sklearn", weights="m.skops", options=options)


def answers(model: Any, folder: Path, batch: np.ndarray, pool: dict[str, Any] | None = None, **options: Any) -> Any:
    skops.io.dump(model, folder / "m.skops")
    given = Pool(**({"classes": POOL, "input_shape": (4,), "members": (member(**options),)} | (pool or {})))
    runner = make_runner(given.members[0], given, folder)
    runner.load()
    assert runner.memory_gib() > 0
    try:
        return runner.predict(batch)
    finally:
        runner.close()


def own_answers(folder: Path, batch: np.ndarray) -> list[str]:
    """The answers of the estimator that `answers` has saved."""
    runner = make_runner(member(), Pool(classes=POOL, input_shape=(4,), members=(member(),)), folder)
    runner.load()
    reply = runner.ask(batch)
    return [POOL[answer] for answer in answered(reply.probs, reply.answers)]


@pytest.mark.parametrize(
    "model",
    [
        LogisticRegression(max_iter=500),
        RandomForestClassifier(20, n_jobs=-1, random_state=0),
        HistGradientBoostingClassifier(max_iter=10),
        KNeighborsClassifier(),
        NearestCentroid(),
        RidgeClassifier(),
        Perceptron(),
        LinearSVC(),
        SVC(),
        make_pipeline(StandardScaler(), FunctionTransformer(np.tanh), SVC(decision_function_shape="ovo")),
        GridSearchCV(LogisticRegression(max_iter=500), {"fit_intercept": [True, False]}),
    ],
    ids=lambda model: type(model).__name__,
)
def test_an_estimator_answers_as_before_it_was_saved(model: Any, tmp_path: Path) -> None:
    model.fit(X, NAMES[Y])
    batch = X.astype(np.float32)
    probs = answers(model, tmp_path, batch)
    assert own_answers(tmp_path, batch) == model.predict(batch).tolist()
    if hasattr(model, "predict_proba"):
        columns = [model.classes_.tolist().index(name) for name in POOL]
        assert probs == pytest.approx(model.predict_proba(batch)[:, columns], abs=1e-6)


@pytest.mark.parametrize(
    "model",
    [
        SGDClassifier(loss="modified_huber", random_state=0),
        OneVsRestClassifier(DecisionTreeClassifier(random_state=0)),
        StackingClassifier(
            [("tree", DecisionTreeClassifier(random_state=0))], SGDClassifier(loss="modified_huber", random_state=0)
        ),
    ],
    ids=lambda model: type(model).__name__,
)
def test_its_own_answer_decides_between_equal_probabilities(model: Any, tmp_path: Path) -> None:
    """Of these, several classes are often equally probable, or none is probable at all."""
    model.fit(X[::3], NAMES[Y[::3]])
    probs = answers(model, tmp_path, X)
    assert own_answers(tmp_path, X.astype(np.float32)) == model.predict(X.astype(np.float32)).tolist()
    assert probs.any(axis=1).all()


def test_two_classes_and_margins_keep_their_side(tmp_path: Path) -> None:
    kept = Y > 0
    model = RidgeClassifier().fit(X[kept], NAMES[Y[kept]])
    probs = answers(model, tmp_path, X)
    assert [POOL[n] for n in probs.argmax(axis=1)] == model.predict(X).tolist()
    assert (probs[:, POOL.index("setosa")] == 0).all(), "a class that the model does not know"


@pytest.mark.parametrize(
    ("labels", "pool", "options", "order"),
    [
        (Y, POOL, {}, [0, 1, 2]),
        (Y, POOL, {"classes": NAMES.tolist()}, [1, 2, 0]),
        (Y.astype(float), ("2", "0", "1"), {}, [1, 2, 0]),
        (np.char.upper(NAMES[Y]), POOL, {}, [1, 2, 0]),
    ],
    ids=["numbers are the pool's classes", "names given", "numbers that are names", "another case"],
)
def test_classes_are_mapped_by_what_they_are_called(
    labels: np.ndarray, pool: tuple[str, ...], options: dict[str, Any], order: list[int], tmp_path: Path
) -> None:
    model = KNeighborsClassifier(1).fit(X, labels)
    probs = answers(model, tmp_path, X, {"classes": pool}, **options)
    assert (probs.argmax(axis=1) == np.array(order)[np.searchsorted(model.classes_, model.predict(X))]).all()


def test_a_pipeline_reads_texts(tmp_path: Path) -> None:
    texts = ["my card is lost", "the card was stolen", "where is my money", "money has not come"]
    model = make_pipeline(TfidfVectorizer(), LogisticRegression()).fit(texts, ["card", "card", "money", "money"])
    pool = {"classes": ("money", "card"), "input_shape": (1,), "input_dtype": "text"}
    probs = answers(model, tmp_path, np.array(texts)[:, None], pool)
    assert probs.argmax(axis=1).tolist() == [1, 1, 0, 0]


def test_a_pipeline_reads_a_column_of_texts(tmp_path: Path) -> None:
    texts = np.array([["my card"], ["the card"], ["my money"], ["money"]], dtype=object)
    columns = make_column_transformer((TfidfVectorizer(), 0))
    model = make_pipeline(columns, LogisticRegression()).fit(texts, ["card", "card", "money", "money"])
    pool = {"classes": ("money", "card"), "input_shape": (1,), "input_dtype": "text"}
    assert answers(model, tmp_path, texts.astype(str), pool).argmax(axis=1).tolist() == [1, 1, 0, 0]


def test_named_columns_need_no_table_library(tmp_path: Path) -> None:
    model = LogisticRegression(max_iter=500).fit(X, NAMES[Y])
    model.feature_names_in_ = np.array(["a", "b", "c", "d"], dtype=object)  # as after fitting on a data frame
    assert answers(model, tmp_path, X).shape == (150, 3)


def predicted(trained_on: str, columns: str, folder: Path) -> PredictionTable:
    """The answers of a model that was trained on columns of these names, for a file with others."""
    model = LogisticRegression(max_iter=500).fit(X, NAMES[Y])
    model.feature_names_in_ = np.array(trained_on.split(","), dtype=object)
    skops.io.dump(model, folder / "m.skops")
    rows = np.column_stack([X.astype(str), NAMES[Y]]).tolist()
    (folder / "d.csv").write_text("\n".join([f"{columns},label", *map(",".join, rows)]))
    return predict(Pool(classes=POOL, input_shape=(4,), members=(member(),)), folder, read_data(folder / "d.csv"))


@pytest.mark.parametrize(("columns", "found"), [("d,a,b,c", "d, a, b, c"), ("a,b,c,e", "e")])
def test_other_columns_than_in_training_are_refused(columns: str, found: str, tmp_path: Path) -> None:
    """Every number would be read as another one, and the answers be wrong without a word."""
    with pytest.raises(
        InvalidInput, match=f"on different columns.*, got {found}; use these names in this order: a, b, c, d"
    ):
        predicted("a,b,c,d", columns, tmp_path)


@pytest.mark.parametrize("trained_on", ["a b,c,d,e", "a_b,c,d,e", "Column_0,Column_1,Column_2,Column_3"])
def test_columns_may_have_the_names_that_lightgbm_makes_of_them(trained_on: str, tmp_path: Path) -> None:
    table = predicted(trained_on, "a b,c,d,e", tmp_path)
    assert (table.answers[:, 0] == table.labels).mean() > 0.9


def test_code_of_ones_own_is_refused_by_name_until_it_is_trusted(tmp_path: Path) -> None:
    source = "import numpy as np\ndef half(x):\n    return np.asarray(x) / 2\n"
    (tmp_path / "own_steps.py").write_text(source)
    sys.path.insert(0, str(tmp_path))
    try:
        from own_steps import half  # type: ignore[import-not-found]
    finally:
        sys.path.remove(str(tmp_path))
    model = make_pipeline(FunctionTransformer(half), LogisticRegression(max_iter=500)).fit(X, NAMES[Y])
    with pytest.raises(InvalidInput, match=r"got own_steps.half; if you trust the file.*trusted: \[own_steps.half\]"):
        answers(model, tmp_path, X)
    assert answers(model, tmp_path, X, trusted=["own_steps.half"]).shape == (150, 3)
    before = fingerprint(member(trusted=["own_steps.half"]), tmp_path)
    (tmp_path / "own_steps.py").write_text(source.replace("2", "3"))
    assert fingerprint(member(trusted=["own_steps.half"]), tmp_path) != before


def test_functions_of_libraries_that_run_code_are_refused(tmp_path: Path) -> None:
    model = make_pipeline(FunctionTransformer(np.testing.runstring), KNeighborsClassifier())
    model.steps[-1][1].fit(X, NAMES[Y])
    with pytest.raises(InvalidInput, match="refers to code .*got numpy.testing.*runstring"):
        answers(model, tmp_path, X)


@pytest.mark.parametrize(
    ("model", "pool", "options", "message"),
    [
        (LinearRegression(), {}, {}, "is a regressor.*got LinearRegression"),
        (KNeighborsClassifier(), {"input_shape": (5,)}, {}, "takes 4 features.*got 5 features"),
        (KNeighborsClassifier(), {"input_shape": (1,), "input_dtype": "text"}, {}, "takes 4 features.*got texts"),
        (KNeighborsClassifier(), {"classes": ("1", "2", "3")}, {}, r"got 0; if the rows only lack .*classes: \["),
        (KNeighborsClassifier(), {}, {"classes": ["a"]}, "must list the model's 3 classes in the model's order, got"),
        (KNeighborsClassifier(), {}, {"classes": ["setosa", "setosa", "virginica"]}, "must have the same classes as the data"),
        (KNeighborsClassifier(), {}, {"thread": 1}, "takes the options trusted and classes, got thread"),
    ],
)  # fmt: skip
def test_what_does_not_fit_is_refused_when_it_is_loaded(
    model: Any, pool: dict[str, Any], options: dict[str, Any], message: str, tmp_path: Path
) -> None:
    with pytest.raises(InvalidInput, match=f"model 'm': .*{message}"):
        answers(model.fit(X, Y), tmp_path, X, pool, **options)


@pytest.mark.parametrize(
    ("content", "message"), [(None, "does not exist; save it with skops.io.dump"), (b"PK", "cannot be read by skops")]
)
def test_a_file_that_is_none_is_refused(content: bytes | None, message: str, tmp_path: Path) -> None:
    if content is not None:
        (tmp_path / "m.skops").write_bytes(content)
    pool = Pool(classes=POOL, input_shape=(4,), members=(member(),))
    with pytest.raises(InvalidInput, match=message):
        make_runner(pool.members[0], pool, tmp_path).load()


def test_a_container_of_pythons_own_needs_no_trust(tmp_path: Path) -> None:
    """LightGBM's classifiers hold an OrderedDict."""
    model = LogisticRegression().fit([[0.0], [1.0]], [0, 1])
    model.notes_ = OrderedDict(depth=3)
    assert save_estimator(model, tmp_path / "m.skops") == []
