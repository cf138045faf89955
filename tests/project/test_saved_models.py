"""Estimators as teams keep them: pickled, in pieces, in MLflow, in archives. Each answers as its library's own `predict`."""

from __future__ import annotations

import hashlib
import importlib
import io
import pickle
import sys
import tarfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

import coe
from coe.cli.commands import init
from coe.errors import InvalidInput, Unavailable
from coe.opening import kind_of
from coe.project.consent import agree, new_actions
from coe.project.folder import ProjectFolder
from tests.project.saved_case import assert_answers, offline, project, served

pytest.importorskip("xgboost", reason="needs pip install '.[dev]'")
import catboost
import joblib
import lightgbm
import pandas as pd
import sklearn
import skops.io
import xgboost
from sklearn.compose import make_column_transformer
from sklearn.feature_extraction import DictVectorizer
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.naive_bayes import GaussianNB
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, LabelEncoder, OneHotEncoder, StandardScaler

pytestmark = pytest.mark.slow

DRAW = np.random.default_rng(0)
TABLE = pd.DataFrame((DRAW.normal(size=(240, 3)) * [1, 50, 1]).round(3), columns=["a", "b", "c"])
TABLE["city"] = DRAW.choice(["Lima", "Oslo"], 240)
LABELS = np.where(TABLE.a + TABLE.b / 50 + (TABLE.city == "Oslo") > 0.5, "stay", "leave")
CODES = (LABELS == "stay").astype(int)
X, Y, REST, TRUTH, NUMBERS = TABLE[:160], LABELS[:160], TABLE[160:], LABELS[160:], ["a", "b", "c"]
ROWS = REST.assign(customerID=[f"C-{n}" for n in range(80)], label=TRUTH)
OBJECTS, LISTS = ROWS.to_dict("records"), REST[NUMBERS].to_numpy().tolist()
TEXTS = [f"ticket w{n} is {'good' if code else 'bad'}" for n, code in enumerate(CODES)]
PIPELINE = make_pipeline(
    make_column_transformer((OneHotEncoder(), ["city"]), remainder=StandardScaler()), LogisticRegression()
)
PIPELINE.fit(X, Y)


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "configuration"))
    ROWS.to_csv("rest.csv", index=False)
    ROWS[[*NUMBERS, "label"]].to_csv("numbers.csv", index=False)
    pd.DataFrame({"idx": range(80), "review": TEXTS[160:], "mood": "very calm", "label": TRUTH}).to_csv(
        "texts.csv", index=False
    )


class Marks:
    """An object whose unpickling creates the file `ran`."""

    def __reduce__(self) -> tuple[Any, ...]:
        return Path.touch, (Path("ran"),)


def unagreed() -> Any:
    return new_actions(Path(), kind_of(ProjectFolder()).actions)


def sha256(name: str) -> str:
    return hashlib.sha256(Path(name).read_bytes()).hexdigest()


# --- Pickles ---


@pytest.mark.parametrize("file", ["m.joblib", "m.pkl.gz", "m.pkl.z", "m.sav"])
def test_a_pickled_pipeline_answers_as_its_predict_and_requests_may_have_unread_columns(file: str) -> None:
    Path(file).write_bytes(pickle.dumps(PIPELINE)) if file == "m.sav" else joblib.dump(PIPELINE, file)
    opened = project(f"{{joblib: {file}}}")
    assert_answers(opened, PIPELINE.predict(REST), OBJECTS)
    with pytest.raises(InvalidInput, match="customerId: is not a column of the data"):
        served(opened, [OBJECTS[0] | {"customerId": 1}])


@pytest.mark.parametrize("form", ["m.pkl", "{sklearn: m.pkl}", "{runner: sklearn, weights: m.pkl}", "{torch: m.pkl}"])
def test_a_pickle_is_not_loaded_unless_its_kind_is_written(form: str) -> None:
    joblib.dump(Marks(), "m.pkl")
    with pytest.raises(InvalidInput, match=r"if you trust it, write \{joblib: m.pkl\}|cannot be read by skops"):
        offline(project(form))
    assert not Path("ran").exists()


@pytest.mark.parametrize("form", ["{joblib: m.pkl}", "{runner: sklearn, weights: m.pkl, options: {pickle: true}}"])
def test_the_agreement_to_a_pickle_holds_for_its_content(form: str) -> None:
    joblib.dump(Marks(), "m.pkl")
    project(form)
    assert str(unagreed()) == "runs the pickle m.pkl"
    agree(unagreed())
    assert not unagreed()
    joblib.dump([Marks()], "m.pkl")
    assert unagreed()
    assert not Path("ran").exists()


@pytest.mark.parametrize("name", ["../m.pkl", "{folder}/m.pkl", "file://{folder}/m.pkl"])
def test_a_pickle_elsewhere_is_loaded_only_with_its_hash(name: str, tmp_path: Path) -> None:
    name = name.format(folder=tmp_path)
    joblib.dump(PIPELINE, "../m.pkl")
    form = f'{{joblib: "{name}", sha256: {sha256("../m.pkl")}}}'
    assert offline(project(form)) == PIPELINE.predict(REST).tolist()
    joblib.dump(Marks(), "../m.pkl")
    with pytest.raises(InvalidInput, match="must match the hash in `sha256`"):
        offline(project(form))
    with pytest.raises(InvalidInput, match="outside the project folder.*sha256: HASH"):
        offline(project(f'{{joblib: "{name}"}}'))
    assert not Path("ran").exists()


def test_another_version_of_scikit_learn_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    broken = pickle.loads(pickle.dumps(PIPELINE))
    del broken[-1].intercept_
    with monkeypatch.context() as patch:
        patch.setattr(sklearn.base, "__version__", "1.2.2")
        joblib.dump(PIPELINE, "m.pkl", compress=3)
        joblib.dump(broken, "broken.pkl")
    told = f"saved with scikit-learn 1.2.2, but {sklearn.__version__} is installed"
    notes = {note.code: note for note in project("{joblib: m.pkl}").stages.predictions.notes()}
    assert told in notes["other_library_version"]
    with pytest.raises(InvalidInput, match=told):
        offline(project("{joblib: broken.pkl}"))


@pytest.mark.parametrize("is_from_script", [False, True])
def test_own_code_in_a_pickle_is_deployed_with_it(is_from_script: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("own_steps.py").write_text("def halved(table):\n    return table / 2\n")
    monkeypatch.syspath_prepend(".")
    model = make_pipeline(FunctionTransformer(importlib.import_module("own_steps").halved), LogisticRegression())
    content = pickle.dumps(model.fit(X[NUMBERS], Y), protocol=2 if is_from_script else 5)
    Path("m.pkl").write_bytes(content.replace(b"cown_steps\n", b"c__main__\n"))
    del sys.modules["own_steps"]
    if is_from_script:
        with pytest.raises(InvalidInput, match=r"copy that code into steps.py, and add `modules: \[steps\]`"):
            offline(project("{joblib: m.pkl}"))
    opened = project("{joblib: m.pkl, modules: [own_steps]}" if is_from_script else "{joblib: m.pkl}")
    assert opened.pool.member("m").options["modules"] == ["own_steps"]
    assert_answers(opened, model.predict(REST[NUMBERS]), OBJECTS)
    del sys.modules["own_steps"]


@pytest.mark.parametrize("is_booster", [False, True])
@pytest.mark.parametrize("library", ["xgboost", "lightgbm"])
def test_pickled_trees_that_were_trained_on_categories(library: str, is_booster: bool) -> None:
    train, rest = (rows.astype({"city": pd.CategoricalDtype(["Oslo", "Lima"])}) for rows in (X, REST))
    if library == "xgboost":
        model = xgboost.XGBClassifier(n_estimators=9, n_jobs=1, enable_categorical=True).fit(train, CODES[:160])
        own, booster = np.array(["leave", "stay"])[model.predict(rest)], model.get_booster()
    else:
        model = lightgbm.LGBMClassifier(n_estimators=30, n_jobs=1, verbose=-1, min_data_per_group=5).fit(train, Y)
        own, booster = model.predict(rest), model.booster_
    assert_answers(project(dumped(booster if is_booster else model)), own, OBJECTS)


# --- Pieces ---


def dumped(*pieces: Any) -> str:
    return "{joblib: [" + ", ".join(joblib.dump(one, f"{n}.pkl")[0] for n, one in enumerate(pieces)) + "]}"


@pytest.mark.parametrize("classifier", [LogisticRegression, GaussianNB])
def test_vectorizer_classifier_and_label_encoder_read_the_text_among_other_columns(classifier: Any) -> None:
    words, encoder = TfidfVectorizer().fit(TEXTS[:160]), LabelEncoder().fit(["leave", "stay"])
    model = classifier().fit(words.transform(TEXTS[:160]).toarray(), encoder.transform(Y))
    own = encoder.inverse_transform(model.predict(words.transform(TEXTS[160:]).toarray()))
    opened = project(dumped(words, model, encoder), "texts.csv")
    assert_answers(opened, own, TEXTS[160:])
    assert "columns that no model reads: idx, mood" in str(opened.data.found)


def test_a_scaler_of_some_columns_leaves_the_others() -> None:
    scaler = StandardScaler().fit(X[["b"]])
    train, rest = (rows[["c", "b", "a"]].assign(b=scaler.transform(rows[["b"]])) for rows in (X, REST))
    model = LogisticRegression().fit(train, Y)
    assert_answers(project(dumped(scaler, model)), model.predict(rest), OBJECTS)


def test_pieces_may_be_files_of_skops() -> None:
    scaler = StandardScaler().fit(X[NUMBERS].to_numpy())
    model = LogisticRegression().fit(scaler.transform(X[NUMBERS].to_numpy()), Y)
    skops.io.dump(scaler, "scaler.skops")
    skops.io.dump(model, "m.skops")
    opened = project("[scaler.skops, m.skops]", "numbers.csv")
    assert_answers(opened, model.predict(scaler.transform(LISTS)), LISTS)
    assert not unagreed()


@pytest.mark.parametrize("as_dict", [False, True])
def test_one_file_may_hold_a_dict_vectorizer_and_its_classifier(as_dict: bool) -> None:
    dicts = DictVectorizer(sparse=False).fit(X.to_dict("records"))
    model = LogisticRegression().fit(dicts.transform(X.to_dict("records")), Y)
    form = dumped({"model": model, "dv": dicts, "auc": 0.9} if as_dict else (dicts, model))
    assert_answers(project(form), model.predict(dicts.transform(REST.to_dict("records"))), OBJECTS)


def test_pieces_that_do_not_fit_are_refused() -> None:
    scaler, model = StandardScaler().fit(X[["a"]]), LogisticRegression().fit(X[NUMBERS].to_numpy(), Y)
    for pieces, message in (
        ((model, scaler), "transformers first.*got LogisticRegression, StandardScaler"),
        ((scaler, model), "takes 3 features, got 1 from StandardScaler"),
        ((model, LabelEncoder().fit(Y)), "trained on the codes of its label encoder"),
        (({"first": scaler, "second": scaler, "model": model},), "save them as a tuple"),
    ):
        with pytest.raises(InvalidInput, match=message):
            offline(project(dumped(*pieces), "numbers.csv"))


# --- Columns ---


def test_a_function_gets_the_columns_that_it_names_and_may_return_one_probability() -> None:
    Path("by_name.py").write_text(
        "def rule(rows):\n    assert list(rows[0]) == ['b', 'a']\n    return [0.9 if r['a'] > 0 else 0.2 for r in rows]\n"
        "def logit(rows):\n    return [row['b'] for row in rows]\n"
    )
    opened = project('{function: "by_name:rule", columns: [b, a]}', "numbers.csv")
    assert_answers(opened, np.where(REST.a > 0, "stay", "leave"), REST[NUMBERS].to_dict("records"))
    with pytest.raises(InvalidInput, match="must be the probability of the second class.*expit"):
        offline(project('{function: "by_name:logit", columns: b}'))
    with pytest.raises(InvalidInput, match="columns that are missing from the data, got d"):
        offline(project('{function: "by_name:rule", columns: [d, a]}'))


def test_one_of_several_texts_must_be_named() -> None:
    pd.read_csv("texts.csv").assign(title=TEXTS[:80]).to_csv("two.csv", index=False)
    model = make_pipeline(TfidfVectorizer(), LogisticRegression()).fit(TEXTS[:160], Y)
    with pytest.raises(InvalidInput, match=r"got review, title; select one: `data: \{file: two.csv, text: review\}`"):
        offline(project(dumped(model), "two.csv"))
    assert_answers(project(dumped(model), "{file: two.csv, text: review}"), model.predict(TEXTS[160:]), TEXTS[160:])


@pytest.mark.parametrize("form", ["{joblib: m.pkl}", "m.ubj"])
@pytest.mark.parametrize(
    ("cells", "line", "value"), [(["7", "$1,234"] * 40, 3, r"\$1,234"), ([" False", " True"] * 40, 2, " False")]
)
def test_a_value_that_a_model_cannot_take_is_shown_with_line_and_column(
    form: str, cells: Any, line: int, value: str
) -> None:
    joblib.dump(LogisticRegression().fit(X[NUMBERS], Y), "m.pkl")
    xgboost.XGBClassifier(n_estimators=2, n_jobs=1).fit(X[NUMBERS], CODES[:160]).save_model("m.ubj")
    ROWS.assign(c=cells).to_csv("rest.csv", index=False)
    with pytest.raises(InvalidInput, match=f"^rest.csv:{line}: c: must be a number or a boolean.*got '{value}'"):
        offline(project(form))


# --- MLflow ---


@pytest.fixture
def mlflow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """MLflow with a local store, and without its telemetry."""
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", (tmp_path / "store").as_uri())
    with warnings.catch_warnings(action="ignore"):
        yield importlib.import_module("mlflow")


def saved(mlflow: Any, flavor: str, model: Any, path: str = "churn", columns: Any = X, **more: Any) -> str:
    signature = mlflow.models.infer_signature(columns)
    importlib.import_module(f"mlflow.{flavor}").save_model(
        model, path, signature=signature, pip_requirements=[], **more
    )
    return path


def test_an_mlflow_folder_needs_its_kind_only_for_a_pickle(mlflow: Any) -> None:
    assert_answers(
        project(saved(mlflow, "sklearn", PIPELINE, serialization_format="skops")), PIPELINE.predict(REST), OBJECTS
    )
    assert not unagreed()
    with pytest.raises(InvalidInput, match=r'contains a pickle.*write \{mlflow: "old"\}'):
        offline(project(saved(mlflow, "sklearn", PIPELINE, "old", serialization_format="cloudpickle")))
    assert_answers(project("{mlflow: old}"), PIPELINE.predict(REST), OBJECTS)
    assert str(unagreed()) == "runs the pickle old/model.pkl"


@pytest.mark.parametrize(
    ("flavor", "model"),
    [
        ("sklearn", LogisticRegression()),
        ("xgboost", xgboost.XGBClassifier(n_estimators=5, n_jobs=1)),
        ("lightgbm", lightgbm.LGBMClassifier(n_estimators=5, n_jobs=1, verbose=-1)),
        ("catboost", catboost.CatBoostClassifier(iterations=5, verbose=0, thread_count=1, allow_writing_files=False)),
    ],
)
def test_the_signature_names_the_columns_of_a_model_that_was_trained_on_an_array(
    mlflow: Any, flavor: str, model: Any
) -> None:
    model.fit(X[["b", "a"]].to_numpy(), CODES[:160])
    opened = project(f"{{mlflow: {saved(mlflow, flavor, model, columns=X[['b', 'a']])}}}")
    assert_answers(opened, np.array(["leave", "stay"])[model.predict(REST[["b", "a"]].to_numpy())], OBJECTS)


def test_an_alias_is_resolved_once(mlflow: Any, tmp_path: Path) -> None:
    client, other = mlflow.MlflowClient(), LogisticRegression().fit(X[["c"]], Y)
    client.create_registered_model("churn")
    for name, model in (("one", PIPELINE), ("two", other)):
        client.create_model_version(
            "churn", saved(mlflow, "sklearn", model, str(tmp_path / name), serialization_format="skops")
        )
    client.set_registered_model_alias("churn", "champion", "1")
    assert_answers(project('"models:/churn@champion"'), PIPELINE.predict(REST), OBJECTS)
    client.set_registered_model_alias("churn", "champion", "2")
    assert offline(coe.open(".")) == PIPELINE.predict(REST).tolist()
    assert "pinned to version 1; to resolve it again, delete fetched-models/" in " ".join(
        coe.open(".").stages.predictions.notes()
    )
    for name in ("churn/2", "churn/latest"):
        assert offline(project(f'{{mlflow: "models:/{name}"}}')) == other.predict(REST[["c"]]).tolist()
    with pytest.raises(Unavailable, match="MLflow cannot fetch models:/churn/3"):
        offline(project('"models:/churn/3"'))


def test_a_model_with_only_a_python_function_is_refused_with_the_way_that_works() -> None:
    Path("own").mkdir()
    Path("own/MLmodel").write_text("flavors: {python_function: {loader_module: mlflow.pyfunc.model}}\n")
    with pytest.raises(
        InvalidInput, match=r'got python_function; call .*\{function: "mymodels:predict", weights: own\}'
    ):
        offline(project("own"))


# --- Archives ---


def packed(files: dict[str, bytes | None], name: str = "model.tar.gz") -> None:
    """An archive of these files; None stands for a link."""
    with tarfile.open(name, "w:gz") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size, entry.type = len(content or b""), tarfile.SYMTYPE if content is None else tarfile.REGTYPE
            entry.linkname = ".." if content is None else ""
            tar.addfile(entry, io.BytesIO(content or b""))


def test_sagemakers_archive_is_unpacked() -> None:
    trees = xgboost.XGBClassifier(n_estimators=5, n_jobs=1).fit(X[NUMBERS], CODES[:160])
    packed({"xgboost-model": bytes(trees.get_booster().save_raw())})
    assert_answers(project("model.tar.gz"), np.array(["leave", "stay"])[trees.predict(REST[NUMBERS])], OBJECTS)
    packed({"./model.joblib": pickle.dumps(PIPELINE), "code/inference.py": b"raise SystemExit"})
    with pytest.raises(InvalidInput, match=r'write \{sagemaker: "model.tar.gz"\}'):
        offline(project("model.tar.gz"))
    assert_answers(project("{sagemaker: model.tar.gz}"), PIPELINE.predict(REST), OBJECTS)
    assert not list(Path().rglob("xgboost-model"))
    Path("model.tar.gz").rename("../model.tar.gz")
    with pytest.raises(InvalidInput, match="its hash is required"):
        offline(project("{sagemaker: ../model.tar.gz}"))
    assert offline(project(f"{{sagemaker: ../model.tar.gz, sha256: {sha256('../model.tar.gz')}}}"))


@pytest.mark.parametrize(("path", "content"), [("../../../outside", b"x"), ("{folder}/outside", b"x"), ("link", None)])
def test_an_archive_writes_nothing_outside_its_folder(path: str, content: bytes | None, tmp_path: Path) -> None:
    packed({path.format(folder=tmp_path): content})
    with pytest.raises(InvalidInput, match="must contain only files and folders, with paths inside"):
        offline(project("model.tar.gz"))
    assert not [*tmp_path.rglob("outside"), *tmp_path.rglob("link")]


# --- coe init ---


def test_init_proposes_a_project_that_runs_and_loads_no_pickle() -> None:
    for name in ("numbers.csv", "texts.csv"):
        Path(name).unlink()
    Path("models").mkdir()
    scaler = StandardScaler().fit(X[NUMBERS])
    linear = LogisticRegression().fit(scaler.transform(X[NUMBERS]), CODES[:160])
    pieces = {"scaler": scaler, "linear": linear, "labels": LabelEncoder().fit(Y), "pipe": PIPELINE, "other": Marks()}
    for name, piece in pieces.items():
        joblib.dump(piece, f"models/{name}.pkl", compress=name == "pipe")
    xgboost.XGBClassifier(n_estimators=2, n_jobs=1).fit(X[NUMBERS], CODES[:160]).save_model("trees.json")
    X.assign(label=Y).to_csv("train.csv", index=False)
    Path("requirements.txt").write_text("scikit-learn\n")
    init(Path())
    written = yaml.safe_load(Path("coe.yaml").read_text())
    assert written["models"] == {
        "trees": {"xgboost": "trees.json"},
        "linear": {"joblib": ["models/scaler.pkl", "models/linear.pkl", "models/labels.pkl"]},
        "pipe": {"joblib": "models/pipe.pkl"},
    }
    assert written["data"] == {"file": "rest.csv", "label": "label", "trained_on": ["train.csv"]}
    assert not Path("ran").exists()
    assert "the pickle models/pipe.pkl" in str(unagreed())
    assert coe.open(".").predictions().members == ("trees", "linear", "pipe")
    with pytest.raises(InvalidInput, match="coe.yaml: already exists"):
        init(Path())


def test_init_agrees_to_nothing_in_a_folder_with_models_and_no_table(capsys: pytest.CaptureFixture[str]) -> None:
    for table in Path().glob("*.csv"):
        table.unlink()
    joblib.dump(PIPELINE, "m.pkl")
    init(Path())
    assert "has models but no data file" in capsys.readouterr().err
    project("{joblib: m.pkl}", "points.csv")
    assert unagreed()
