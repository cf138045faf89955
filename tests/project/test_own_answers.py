"""A model's answers are those of its library's own `predict`, with its probabilities as they are; or the check says why not."""

from __future__ import annotations

import importlib
import io
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import pytest

import coe
from coe.errors import InvalidInput

pytest.importorskip("skops", reason="needs pip install '.[dev]'")
pytest.importorskip("xgboost", reason="needs pip install '.[dev]'")
pytest.importorskip("lightgbm", reason="needs pip install '.[dev]'")
pytest.importorskip("catboost", reason="needs pip install '.[dev]'")
pytest.importorskip("skl2onnx", reason="needs pip install '.[dev]'")
import catboost
import lightgbm
import onnx
import pandas as pd
import skops.io
import xgboost
from PIL import Image
from scipy.sparse import csr_matrix
from skl2onnx import to_onnx
from sklearn.compose import make_column_transformer
from sklearn.dummy import DummyClassifier
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LinearRegression, LogisticRegression, RidgeClassifier
from sklearn.model_selection import FixedThresholdClassifier, TunedThresholdClassifierCV
from sklearn.multiclass import OneVsRestClassifier
from sklearn.multioutput import ClassifierChain, MultiOutputClassifier
from sklearn.neural_network import MLPClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, StandardScaler
from sklearn.tree import DecisionTreeClassifier

pytestmark = pytest.mark.slow

DRAW = np.random.default_rng(0)
ROWS = pd.DataFrame(DRAW.normal(size=(900, 3)).astype(np.float32).astype(float), columns=["a", "b", "c"])
LABELS = (ROWS.a + ROWS.b + DRAW.normal(size=900) > 1).to_numpy().astype(int)
X, Y, REST, TRUTH = ROWS[:500], LABELS[:500], ROWS[500:], LABELS[500:]
TAGS = np.stack([Y, X.c > 0], axis=1).astype(int)
QUIET: dict[str, Any] = {"iterations": 20, "verbose": 0, "thread_count": 1, "allow_writing_files": False}
OWN = """
import numpy as np
from sklearn.linear_model import LogisticRegression

class Wary(LogisticRegression):
    def predict(self, x):
        return self.classes_[(self.predict_proba(x)[:, 1] >= 0.2).astype(int)]

def hours(table):
    return table.assign(at=table["at"].dt.hour)

def digits(table):
    return table.astype(str).map(len)
"""


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """A module of the user's in the project's folder."""
    (tmp_path / "wary_steps.py").write_text(OWN)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("wary_steps")
    sys.modules.pop("wary_steps", None)


def project(model: str, rows: Any = REST, labels: Any = TRUTH, file: str = "rest.csv") -> Any:
    """A project whose only model is `m`."""
    if file.endswith(".npz"):
        np.savez(file, x=np.asarray(rows), y=labels)
    else:
        getattr(rows.assign(label=labels), "to_csv" if file.endswith(".csv") else "to_parquet")(file, index=False)
    Path("coe.yaml").write_text(f"name: shop\nmodels:\n  m: {model}\ndata: {file}\nmachines: [aws/c7i.large]\n")
    return coe.open(".")


def answers(opened: Any) -> list[str]:
    table = opened.predictions()
    return [table.classes[answer] for answer in table.answers[:, 0]]


def names(values: Any) -> list[str]:
    return list(map(str, np.asarray(values).tolist()))


def notes(opened: Any) -> str:
    """The warnings about the predictions, without the search and the timings."""
    return " ".join(opened.stages.predictions.notes())


def dumped(model: Any) -> str:
    skops.io.dump(model, "m.skops")
    return "m.skops"


def saved(model: Any, file: str) -> str:
    getattr(model, "booster_", model).save_model(file)
    return file


def exported(model: Any, **options: Any) -> str:
    onnx.save(to_onnx(model, X.to_numpy(np.float32)[:1], options=options or None), "m.onnx")
    return "m.onnx"


# --- Decision thresholds ---


def assert_as_its_own(opened: Any, predicted: Any, probs: Any) -> None:
    assert (np.asarray(predicted) != probs.argmax(axis=1)).any(), "the threshold matters on these rows"
    assert answers(opened) == names(predicted)
    assert opened.predictions().probs[:, 0] == pytest.approx(probs, abs=1e-5)
    assert "compared" not in notes(opened)


def test_a_threshold_in_a_class_of_ones_own_decides(own: Any) -> None:
    model = make_pipeline(own.Wary()).fit(X, Y)
    opened = project(f"{{sklearn: {dumped(model)}, trusted: [wary_steps.Wary]}}")
    assert_as_its_own(opened, model.predict(REST), model.predict_proba(REST))


@pytest.mark.parametrize(
    "model",
    [
        FixedThresholdClassifier(LogisticRegression(), threshold=0.2),
        TunedThresholdClassifierCV(LogisticRegression(), cv=2),
    ],
    ids=["fixed", "tuned"],
)
def test_a_threshold_of_scikit_learn_decides_and_needs_no_trust(model: Any) -> None:
    model.fit(X, Y)
    assert_as_its_own(project(dumped(model)), model.predict(REST), model.predict_proba(REST))


def test_a_threshold_in_catboosts_file_decides() -> None:
    model = catboost.CatBoostClassifier(**QUIET).fit(X, Y)
    model.set_probability_threshold(0.2)
    assert_as_its_own(project(saved(model, "m.cbm")), model.predict(REST), model.predict_proba(REST))


@pytest.mark.parametrize("options", ["", ", output: probabilities, output_name: probabilities"])
def test_a_threshold_in_an_onnx_graph_decides_even_for_most_rows(options: str) -> None:
    model = LogisticRegression().fit(X.to_numpy(), Y)
    graph = onnx.load(exported(model, zipmap=False))
    for node in graph.graph.node:
        node.output[:] = ["unused" if name == "label" else name for name in node.output]
    graph.graph.initializer.append(onnx.numpy_helper.from_array(np.array([0.02, 0.98], dtype=np.float32), "weights"))
    graph.graph.node.append(onnx.helper.make_node("Mul", ["probabilities", "weights"], ["weighted"]))
    graph.graph.node.append(onnx.helper.make_node("ArgMax", ["weighted"], ["label"], axis=1, keepdims=0))
    del graph.opset_import[:]
    graph.opset_import.extend([onnx.helper.make_opsetid("", 17), onnx.helper.make_opsetid("ai.onnx.ml", 1)])
    onnx.save(graph, "m.onnx")
    probs = model.predict_proba(REST.to_numpy())
    assert_as_its_own(project(f"{{onnx: m.onnx{options}}}"), (probs[:, 1] > 0.02).astype(int), probs)


@pytest.mark.parametrize(
    ("classes", "key"),
    [((0, 1), "0.2"), ((0, 1), "{1: 20%}"), (("ok", "fraud"), "{fraud: 0.2}"), (("no", "yes"), "{yes: 0.2}")],
)
def test_the_key_threshold_decides(classes: tuple[Any, Any], key: str) -> None:
    named = np.array(classes)
    model = LogisticRegression().fit(X, named[Y])
    before = project(dumped(model), labels=named[TRUTH]).predictions()
    opened = project(f"{{sklearn: m.skops, threshold: {key}}}", labels=named[TRUTH])
    positive = model.predict_proba(REST)[:, model.classes_.tolist().index(classes[1])]
    assert answers(opened) == names(named[(positive >= 0.2).astype(int)])
    assert (opened.predictions().probs == before.probs).all()
    assert (opened.predictions().answers != before.answers).any()


@pytest.mark.parametrize(
    ("key", "message"),
    [
        ("0.2", r"must name one of the classes fraud, ok.*write threshold: \{fraud: 0.2\}"),
        ("{spam: 0.2}", "must name one of the classes fraud, ok"),
        ("{fraud: 20}", "must be a probability above 0 and below 1"),
        ("{fraud: 0.2, ok: 0.5}", "for one class"),
    ],
)
def test_an_ambiguous_threshold_is_refused(key: str, message: str) -> None:
    named = np.array(["ok", "fraud"])
    opened = project(
        f"{{sklearn: {dumped(LogisticRegression().fit(X, named[Y]))}, threshold: {key}}}", labels=named[TRUTH]
    )
    with pytest.raises(InvalidInput, match=message):
        opened.predictions()


# --- Early stopping ---


def stopped_early() -> Any:
    model = xgboost.XGBClassifier(n_estimators=60, learning_rate=0.8, early_stopping_rounds=20, n_jobs=1)
    return model.fit(X[:300], Y[:300], eval_set=[(X[300:], Y[300:])], verbose=False)


def test_xgboosts_classifier_stops_at_its_best_iteration() -> None:
    model = stopped_early()
    opened = project(saved(model, "m.ubj"))
    assert answers(opened) == names(model.predict(REST))
    assert "early stopping" not in notes(opened)


def test_xgboosts_booster_uses_all_trees_and_the_other_reading_is_offered() -> None:
    model = stopped_early()
    opened = project(saved(model.get_booster(), "m.ubj"))
    assert answers(opened) == names((model.get_booster().predict(xgboost.DMatrix(REST)) > 0.5).astype(int))
    (line,) = re.findall(r"`m: (.*?)`", notes(opened))
    assert answers(project(line)) == names(model.predict(REST)) != answers(opened)


@pytest.mark.filterwarnings("ignore:.*eval_set")
def test_lightgbm_and_catboost_count_the_trees_that_their_predict_does() -> None:
    held = [(X[300:], Y[300:])]
    light = lightgbm.LGBMClassifier(learning_rate=0.8, n_jobs=1, verbose=-1)
    light.fit(X[:300], Y[:300], eval_set=held, callbacks=[lightgbm.early_stopping(20, verbose=False)])
    assert answers(project(saved(light, "m.txt"))) == names(light.predict(REST))
    for keeps_best in (True, False):
        cat = catboost.CatBoostClassifier(**QUIET, learning_rate=0.9, use_best_model=keeps_best)
        cat.fit(X[:300], Y[:300], eval_set=held, early_stopping_rounds=8)
        assert answers(project(saved(cat, "m.cbm"))) == names(cat.predict(REST))


@pytest.mark.filterwarnings("ignore:.*logitraw` is now deprecated")
@pytest.mark.parametrize("objective", ["binary:logitraw", "binary:hinge", "multi:softmax"])
def test_other_objectives_of_xgboost_answer_as_its_classifier(objective: str) -> None:
    more = {"num_class": 2} if objective.startswith("multi") else {}
    model = xgboost.XGBClassifier(n_estimators=10, objective=objective, n_jobs=1, **more).fit(X, Y)
    assert answers(project(saved(model, "m.ubj"))) == names(model.predict(REST))


# --- Time zones and bit depth ---


def at_night(own: Any, zone: str) -> tuple[str, Any, Any]:
    """A model of the local hour, its rows and their labels."""
    moments = pd.date_range("2025-01-01", periods=400, freq="17h", tz="UTC").tz_convert(zone)
    rows = pd.DataFrame({"at": moments, "amount": np.arange(400.0)})
    labels = (rows["at"].dt.hour < 6).astype(int)
    model = make_pipeline(FunctionTransformer(own.hours), DecisionTreeClassifier()).fit(rows, labels)
    return f"{{sklearn: {dumped(model)}, trusted: [wary_steps.hours]}}", rows, labels


@pytest.mark.parametrize(
    ("zone", "file"),
    [("Europe/Berlin", "r.parquet"), ("+05:30", "r.parquet"), ("UTC", "r.parquet"), ("-08:00", "r.csv")],
)
def test_times_reach_a_pipeline_in_their_zone_however_a_request_writes_them(own: Any, zone: str, file: str) -> None:
    from coe.io.data.records import RecordReader
    from coe.members.base import make_runner

    model, rows, labels = at_night(own, zone)
    opened = project(model, rows, labels, file)
    assert answers(opened) == names(labels)
    assert notes(opened) == ""
    reader = RecordReader(opened.pool.columns)
    sent = [{"at": at.tz_convert("Asia/Tokyo").isoformat(), "amount": 1.0} for at in rows["at"]]
    runner = make_runner(opened.pool.members[0], opened.pool, opened.folder)
    runner.load()
    assert (
        runner.predict(np.array([[reader.record("", row)] for row in sent])).argmax(axis=1).tolist() == labels.tolist()
    )


def test_offsets_of_summer_and_winter_in_a_csv_file_are_refused(own: Any) -> None:
    with pytest.raises(InvalidInput, match=r"several UTC offsets.*to_parquet"):
        project(*at_night(own, "Europe/Berlin")).predictions()


@pytest.mark.parametrize("ending", ["png", "tiff"])
def test_a_function_gets_all_16_bits_of_an_image(ending: str) -> None:
    for number in range(8):
        folder = Path("scans", "dense" if number % 2 else "clear")
        folder.mkdir(parents=True, exist_ok=True)
        Image.fromarray(np.full((4 + number, 4), 3000 + number % 2, dtype=np.uint16)).save(
            folder / f"{number}.{ending}"
        )
    Path("scanner.py").write_text(
        "import numpy as np\ndef m(images): return ['dense' if np.max(i) == 3001 else 'clear' for i in images]"
    )
    Path("coe.yaml").write_text("name: shop\nmodels: {m: 'scanner:m'}\ndata: scans\nmachines: [aws/c7i.large]\n")
    assert answers(coe.open(".")) == ["clear"] * 4 + ["dense"] * 4


def test_images_of_floating_point_numbers_are_refused() -> None:
    from coe.io.data.images import read_pixels

    content = io.BytesIO()
    Image.fromarray(np.full((4, 4), 0.3, dtype=np.float32)).save(content, "TIFF")
    Path("a.tiff").write_bytes(content.getvalue())
    with pytest.raises(InvalidInput, match="floating point"):
        read_pixels([Path("a.tiff")])


# --- The comparison ---


def test_a_model_that_answers_otherwise_than_its_predict_stops_every_check_with_a_row(own: Any) -> None:
    rows = pd.DataFrame({"code": np.arange(1, 201), "other": 1})  # as float32, 7 is spelled 7.0
    labels = (rows.code >= 100).astype(int)
    model = make_pipeline(FunctionTransformer(own.digits), DecisionTreeClassifier()).fit(rows, labels)
    for _ in range(2):
        with pytest.raises(
            InvalidInput, match=r"own predict.*'1' instead of '0' for row 1 \(code=1, other=1\); 99 of 200"
        ):
            project(f"{{sklearn: {dumped(model)}, trusted: [wary_steps.digits]}}", rows, labels).predictions()


def test_an_answer_that_float32_changes_is_reported() -> None:
    train = pd.DataFrame({"a": [1.0] * 50 + [1.2] * 50, "b": 1.0})  # the split is at 1.1, which float32 rounds up
    model = lightgbm.LGBMClassifier(n_estimators=5, n_jobs=1, verbose=-1).fit(train, train.a > 1)
    rows = pd.DataFrame({"a": [1.1, *[1.0] * 100, *[1.2] * 100], "b": np.arange(201.0)})
    assert "own predict on 1 of 201 rows" in notes(project(saved(model, "m.txt"), rows, (rows.a > 1.1).astype(int)))


@pytest.mark.parametrize("has_categories", [False, True])
def test_an_onnx_graph_with_an_input_per_column_is_compared_too(has_categories):
    rows = ROWS.astype(np.float32)
    steps = [(StandardScaler(), list(rows))]
    if has_categories:
        rows = rows.assign(visits=np.arange(len(rows)) % 5, plan=np.where(LABELS, "paid", "free"))
        steps.append((OneHotEncoder(), ["visits", "plan"]))
    model = make_pipeline(make_column_transformer(*steps), LogisticRegression()).fit(rows[:500], Y)
    onnx.save(to_onnx(model, rows[:1]), "m.onnx")

    opened = project("m.onnx", rows[500:])

    assert answers(opened) == names(model.predict(rows[500:]))
    assert notes(opened) == ""


def test_a_file_with_semicolons_and_decimal_commas_is_compared_too() -> None:
    opened = project(dumped(LogisticRegression().fit(X, Y)))
    REST.assign(label=TRUTH).to_csv("rest.csv", sep=";", decimal=",", index=False)
    assert notes(opened) == ""


# --- Models that are no better than the most frequent class ---


def test_a_model_that_always_gives_the_most_frequent_class_is_reported() -> None:
    told = notes(project(dumped(DummyClassifier().fit(X, Y))))
    share = f"{1 - TRUTH.mean():.1%}"
    assert f"m has an accuracy of {share}, no better than always answering '0' ({share})" in told


def test_a_low_threshold_is_named_as_the_cause() -> None:
    opened = project(f"{{sklearn: {dumped(LogisticRegression().fit(X, Y))}, threshold: 0.05}}")
    assert re.search("no better than.*a low decision threshold", notes(opened))


def test_the_remedy_for_sparse_training_data_gives_the_models_own_answers() -> None:
    model = xgboost.XGBClassifier(n_estimators=20, n_jobs=1).fit(csr_matrix(X.where(X < 0.5, 0)), Y)
    rows = REST.where(REST < 0.5, 0).drop_duplicates()
    with pytest.raises(InvalidInput, match="sparse matrix") as error:
        notes(project(saved(model, "m.ubj"), rows, LABELS[rows.index]))
    (line,) = re.findall(r"`m: (.*?)`", str(error.value))
    dense = project(line.replace("gaps: 0", "gaps: .nan"), rows, LABELS[rows.index])
    assert answers(dense) == names(model.predict(rows))
    mended = project(line, rows, LABELS[rows.index])
    assert answers(mended) == names(model.predict(csr_matrix(rows)))
    assert notes(mended) == ""


@pytest.mark.parametrize(
    "write",
    [
        lambda: saved(xgboost.XGBClassifier(n_estimators=5, n_jobs=1).fit(X.to_numpy(), Y), "m.ubj"),
        lambda: dumped(LogisticRegression().fit(X.to_numpy(), Y)),
    ],
    ids=["xgboost", "sklearn"],
)
def test_the_remedy_for_labels_from_one_gives_the_models_own_answers(write: Callable[[], str]) -> None:
    own = np.array(answers(project(file := write(), file="r.npz")), dtype=int)
    with pytest.raises(InvalidInput, match="numbers its classes from 0") as caught:
        project(file, labels=TRUTH + 1, file="r.npz").predictions()
    line = caught.value.problems[0].remedy.partition("m: ")[2]
    assert answers(project(line, labels=TRUTH + 1, file="r.npz")) == names(own + 1)


# --- Other kinds of model ---

MULTI_LABEL: dict[str, Callable[[], str]] = {
    "one-vs-rest": lambda: dumped(OneVsRestClassifier(LogisticRegression()).fit(X, TAGS)),
    "multi-output": lambda: dumped(make_pipeline(MultiOutputClassifier(LogisticRegression())).fit(X, TAGS)),
    "chain": lambda: dumped(ClassifierChain(LogisticRegression()).fit(X, TAGS)),
    "forest": lambda: dumped(RandomForestClassifier(2).fit(X, TAGS)),
    "ridge": lambda: dumped(RidgeClassifier().fit(X, TAGS)),
    "network": lambda: dumped(MLPClassifier((2,), tol=10, n_iter_no_change=1).fit(X, TAGS)),
    "xgboost": lambda: saved(xgboost.XGBClassifier(n_estimators=2, n_jobs=1).fit(X, TAGS), "m.ubj"),
    "xgboost in skops": lambda: dumped(xgboost.XGBClassifier(n_estimators=2, n_jobs=1).fit(X, TAGS)),
    "catboost": lambda: saved(catboost.CatBoostClassifier(**QUIET, loss_function="MultiLogloss").fit(X, TAGS), "m.cbm"),
    "onnx forest": lambda: exported(RandomForestClassifier(2).fit(X.to_numpy(), TAGS), zipmap=False),
    "onnx multi-output": lambda: exported(
        MultiOutputClassifier(LogisticRegression()).fit(X.to_numpy(), TAGS), zipmap=False
    ),
}
REGRESSORS: dict[str, Callable[[], str]] = {
    "sklearn": lambda: dumped(make_pipeline(LinearRegression()).fit(X, Y)),
    "xgboost": lambda: saved(xgboost.XGBRegressor(n_estimators=2, n_jobs=1).fit(X, Y), "m.ubj"),
    "lightgbm": lambda: saved(lightgbm.LGBMRegressor(n_estimators=2, n_jobs=1, verbose=-1).fit(X, Y), "m.txt"),
    "lightgbm in skops": lambda: dumped(lightgbm.LGBMRegressor(n_estimators=2, n_jobs=1, verbose=-1).fit(X, Y)),
    "catboost": lambda: saved(catboost.CatBoostRegressor(**QUIET).fit(X, Y), "m.cbm"),
    "onnx": lambda: exported(LinearRegression().fit(X.to_numpy(), Y)),
    "onnx of two targets": lambda: exported(LinearRegression().fit(X.to_numpy(), TAGS)),
}


@pytest.mark.parametrize("kind", MULTI_LABEL)
def test_multi_label_models_are_refused_as_such(kind: str) -> None:
    with pytest.raises(InvalidInput, match="is a multi-label model"):
        project(MULTI_LABEL[kind]()).predictions()


@pytest.mark.parametrize("kind", REGRESSORS)
def test_regressors_are_refused_as_such(kind: str) -> None:
    with pytest.raises(InvalidInput, match="is a regressor"):
        project(REGRESSORS[kind]()).predictions()
