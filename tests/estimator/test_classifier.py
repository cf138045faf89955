"""`CascadeClassifier`: scikit-learn's conventions, honest rows, and the routing that all else uses."""

from __future__ import annotations

import pickle
import warnings
from copy import copy
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from sklearn.base import clone
from sklearn.compose import make_column_transformer
from sklearn.datasets import load_digits, make_classification
from sklearn.dummy import DummyClassifier
from sklearn.feature_extraction.text import HashingVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression, RidgeClassifier
from sklearn.naive_bayes import GaussianNB
from sklearn.neighbors import KNeighborsClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler
from sklearn.tree import DecisionTreeClassifier
from sklearn.utils.estimator_checks import parametrize_with_checks

import coe
from coe.errors import InvalidInput
from coe.estimator import CascadeClassifier, inference
from coe.io.data.dataset import DataSet, content_hashes
from coe.io.storage import files
from coe.types import Looks
from coe.types.tables import PredictionTable
from tests.estimator.fixed_timings import fix_timings

COSTS = {"bayes": 0.00001, "ridge": 0.00002, "neighbours": 0.001}
ESTIMATORS = [("bayes", GaussianNB()), ("ridge", RidgeClassifier()), ("neighbours", KNeighborsClassifier())]


@pytest.mark.slow
@parametrize_with_checks(
    [
        CascadeClassifier(ESTIMATORS, max_loss=0.3, costs=COSTS, random_state=0),
        CascadeClassifier([DecisionTreeClassifier(), LogisticRegression()], max_loss=0.3, random_state=0),
    ]
)
@pytest.mark.filterwarnings("ignore")  # most of its samples are too small to certify anything, which `fit` says
def test_passes_scikit_learn_estimator_checks(estimator: Any, check: Any) -> None:
    check(estimator)


@pytest.fixture(scope="module")
def digits() -> tuple[np.ndarray, np.ndarray]:
    x, y = load_digits(return_X_y=True)
    return x, np.array(["zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"])[y]


@pytest.fixture(scope="module")
def model(digits: tuple[np.ndarray, np.ndarray]) -> CascadeClassifier:
    return CascadeClassifier(ESTIMATORS, max_loss=0.03, costs=COSTS, random_state=0).fit(*digits)


def test_predictions_match_offline_routing(model: CascadeClassifier, digits: Any) -> None:
    x, y = digits
    assert len(model.cascade_.tiers) == 2
    members = model.cascade_.members
    probs = np.stack(
        [inference.predict_one(model.named_estimators_[name], name, model.classes_, x)[0] for name in members], axis=1
    )
    labels = np.searchsorted(model.classes_, y)
    table = PredictionTable(
        members=members,
        classes=tuple(model.classes_),
        items=np.arange(len(x)).astype(str),
        labels=labels,
        splits=np.full(len(x), "test"),
        answers=probs.argmax(axis=2),
        probs=probs,
    )
    routing = coe.route(model.cascade_, table)
    assert set(routing.tier) == {0, 1}
    assert (model.predict(x) == model.classes_[routing.answer]).all()
    assert (model.predict_proba(x).argmax(axis=1) == routing.answer).all()


def test_later_tiers_receive_only_escalated_rows(
    model: CascadeClassifier, digits: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    x, _ = digits
    asked: dict[str, int] = {}
    watched = pickle.loads(pickle.dumps(model))
    predict_one = inference.predict_one

    def counting(estimator: Any, name: str, classes: Any, rows: Any) -> Any:
        asked[name] = len(rows)
        return predict_one(estimator, name, classes, rows)

    monkeypatch.setattr(inference, "predict_one", counting)
    watched.predict(x)
    first, last = (tier.members[0] for tier in model.cascade_.tiers)
    assert asked[first] == len(x)
    assert 0 < asked[last] < len(x) / 2


def test_certificate_and_cost_are_those_of_the_cascade(model: CascadeClassifier) -> None:
    assert model.certificate_ is not None
    assert "At most 3.00% less accurate than neighbours, with 95% confidence" in model.certificate_.explain()
    assert 0 < model.cost_ < model.reference_cost_ == pytest.approx(1000 * COSTS["neighbours"])


@pytest.mark.slow
def test_duplicates_of_held_out_rows_are_not_trained_on() -> None:
    x, y = make_classification(1500, random_state=0)
    x, y = np.concatenate([x, x]), np.concatenate([y, y])
    seen: list[np.ndarray] = []

    class Remembers(GaussianNB):  # type: ignore[misc]
        def fit(self, X: Any, y: Any) -> Any:  # noqa: N803
            seen.append(content_hashes(X))
            return super().fit(X, y)

    pairs = [("first", Remembers()), ("second", LogisticRegression())]
    fitted = CascadeClassifier(pairs, max_loss=0.05, costs={"first": 1, "second": 2}, random_state=0).fit(x, y)
    rows, held = fitted._held_back
    assert not np.isin(content_hashes(rows), seen[0]).any()
    assert len(np.unique(content_hashes(rows))) == len(held.rows)
    assert len(np.unique(seen[0])) + len(held.rows) == 1500


def test_labels_with_trailing_spaces_are_merged() -> None:
    x, y = make_classification(1500, random_state=0)
    labels = np.where(np.arange(1500) % 2, np.array(["no", "yes"])[y], np.array(["no ", "yes "])[y])
    with pytest.warns(
        UserWarning, match="y has labels that differ only in surrounding spaces or Unicode normalization: 'no ', 'yes '"
    ):
        fitted = CascadeClassifier(ESTIMATORS, max_loss=0.1, costs=COSTS, random_state=0).fit(x, labels)
    assert fitted.classes_.tolist() == ["no", "yes"]


def test_estimator_with_zero_recall_on_a_rare_class_is_not_chosen() -> None:
    x, y = make_classification(6000, weights=[0.98], flip_y=0, class_sep=3, random_state=0)
    pairs = [("always", DummyClassifier()), ("neighbours", KNeighborsClassifier())]
    fitted = CascadeClassifier(pairs, max_loss=0.05, costs={"always": 0.00001, "neighbours": 0.001}, random_state=0)
    with pytest.warns(
        UserWarning,
        match="Rejected: always. It is cheaper per call, but correctly classifies only 0 of the .* rows of class '1'",
    ):
        fitted.fit(x, y)
    assert fitted.predict(x[y == 1]).mean() > 0.5


def test_too_few_rows_leave_the_reference_alone(tmp_path: Path) -> None:
    x, y = make_classification(200, random_state=0)
    with pytest.warns(
        UserWarning, match="200 rows are too few to certify a loss of at most 1.00%: at least 871 are needed."
    ):
        fitted = CascadeClassifier(ESTIMATORS, costs=COSTS).fit(x, y)
    assert fitted.certificate_ is None
    (name,) = fitted.cascade_.members
    alone = clone(dict(ESTIMATORS)[name]).fit(x, y)
    assert (fitted.predict(x) == alone.predict(x)).all()
    with pytest.raises(InvalidInput, match="fit it on more rows"):
        fitted.save(tmp_path)


def test_a_loss_that_is_too_large_leaves_the_reference_alone(digits: Any) -> None:
    pairs = [("bayes", GaussianNB()), ("neighbours", KNeighborsClassifier())]
    with pytest.warns(UserWarning, match="neighbours alone, at .* nothing cheaper could be certified"):
        fitted = CascadeClassifier(pairs, max_loss=0.009, costs=COSTS, random_state=1).fit(*digits)
    assert fitted.certificate_ is None
    assert fitted.cost_ == fitted.reference_cost_


@pytest.mark.slow
def test_unnamed_estimators_are_named_after_their_class(digits: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    fix_timings(monkeypatch, slow=KNeighborsClassifier)
    estimators = [
        RidgeClassifier(),
        make_pipeline(StandardScaler(), GaussianNB()),
        GaussianNB(),
        KNeighborsClassifier(),
    ]
    fitted = CascadeClassifier(estimators, max_loss=0.05, random_state=0).fit(*digits)
    assert list(fitted.named_estimators_) == ["ridgeclassifier", "gaussiannb-1", "gaussiannb-2", "kneighborsclassifier"]
    assert fitted.cost_ < fitted.reference_cost_


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"estimators": []}, "at least one classifier"),
        ({"estimators": [GaussianNB]}, "estimators must be classifiers"),
        ({"estimators": [("a", GaussianNB()), ("a", GaussianNB())]}, "two estimators are named 'a'"),
        ({"reference": "rigde"}, "'rigde' is not one of the estimators: bayes, ridge, neighbours"),
        ({"costs": {"bayes": 1.0}}, "costs has no entry for ridge, neighbours"),
        ({"max_loss": 1}, "max_loss must be between 0 and 1"),
    ],
)
def test_wrong_parameters_are_named(changes: dict[str, Any], message: str, digits: Any) -> None:
    with pytest.raises(ValueError, match=message):
        CascadeClassifier(ESTIMATORS).set_params(**changes).fit(*digits)


def test_the_saved_folder_is_a_project_with_the_same_models(
    model: CascadeClassifier, digits: Any, tmp_path: Path
) -> None:
    project = coe.open(model.save(tmp_path / "digits"))
    table = project.predictions()
    rows, held = model._held_back
    assert len(table) == len(held.rows)
    assert (np.array(table.classes)[table.labels] == digits[1][held.rows]).all()
    for column, name in enumerate(table.members):
        assert (np.array(table.classes)[table.answers[:, column]] == model.named_estimators_[name].predict(rows)).all()
    assert "of neighbours" in (tmp_path / "digits/coe.yaml").read_text()


@pytest.mark.slow
def test_save_records_the_spent_error_budget(model: CascadeClassifier, tmp_path: Path) -> None:
    certificate = coe.open(model.save(tmp_path)).cascades()[0].certificate
    assert certificate is not None
    assert model.certificate_ is not None
    assert certificate.looks.questions[:1] == model.certificate_.looks.questions


def test_saving_again_keeps_the_spent_error_budget(model: CascadeClassifier, tmp_path: Path) -> None:
    record = model.save(tmp_path) / ".coe/looks.yaml"
    (asked,) = files.read(record, Looks).questions
    files.write(record, Looks(questions=("before", asked)))
    model.save(tmp_path)
    assert files.read(record, Looks).questions == ("before", asked)


def test_save_rejects_a_project_with_other_data(model: CascadeClassifier, tmp_path: Path) -> None:
    path = model.save(tmp_path) / "coe.yaml"
    path.write_text(path.read_text().replace("held-back.npz", "everything.npz"))
    with pytest.raises(InvalidInput, match="may have been trained on.*everything.npz; write data: held-back.npz"):
        model.save(tmp_path)


def test_saving_again_keeps_the_existing_project_file(model: CascadeClassifier, tmp_path: Path) -> None:
    path = model.save(tmp_path) / "coe.yaml"
    path.write_text(path.read_text().replace("100/s", "7/s"))
    model.save(tmp_path)
    assert "7/s" in path.read_text()
    path.write_text(path.read_text().replace("bayes:", "other:"))
    with pytest.raises(InvalidInput, match="lists different models"):
        model.save(tmp_path)


def test_accepts_text_input(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    words = [[f"good{n}" for n in range(9)], [f"bad{n}" for n in range(9)]]
    y = rng.integers(0, 2, 1500)
    x = [" ".join(rng.choice(words[label], 3)) for label in y]  # three words of nine; 4 features mix some of them up
    short, long = HashingVectorizer(n_features=4), HashingVectorizer(n_features=256)
    pairs = [("short", make_pipeline(short, LogisticRegression())), ("long", make_pipeline(long, LogisticRegression()))]
    fitted = CascadeClassifier(pairs, max_loss=0.05, costs={"short": 1, "long": 9}, random_state=0).fit(x, y)
    assert (fitted.predict(x) == y).mean() > 0.9
    assert coe.open(fitted.save(tmp_path)).data.is_text


@pytest.mark.slow
def test_saved_project_matches_on_mixed_columns_with_missing_values(tmp_path: Path) -> None:
    pandas = pytest.importorskip("pandas")
    rng = np.random.default_rng(0)
    x = pandas.DataFrame({"age": rng.permutation(3000), "city": rng.choice(["Rome", "Oslo", "007"], 3000)})
    x["paid"], x["since"] = rng.random(3000) < 0.5, pandas.Timestamp("2024-01-01") + pandas.to_timedelta(x["age"], "D")
    x["income"] = np.where(rng.random(3000) < 0.2, np.nan, rng.normal(size=3000))
    y = np.where((x["age"] > 1500) ^ (x["city"] == "Oslo") ^ (x["income"] > 1), "stay", "leave")

    def steps(estimator: Any) -> Any:
        kinds = (OneHotEncoder(), ["city"]), (SimpleImputer(), ["income"]), ("passthrough", ["age", "paid"])
        return make_pipeline(make_column_transformer(*kinds), estimator)

    pairs = [
        ("short", steps(DecisionTreeClassifier(max_depth=2))),
        ("deep", steps(DecisionTreeClassifier(max_depth=12))),
    ]
    fitted = CascadeClassifier(pairs, max_loss=0.05, costs={"short": 1, "deep": 9}, random_state=0).fit(x, y)
    assert fitted.score(x, y) > 0.9
    rows, held = fitted._held_back
    table = coe.open(fitted.save(tmp_path)).predictions()
    assert len(table) == len(held.rows)
    for column, name in enumerate(table.members):
        expected = fitted.named_estimators_[name].predict_proba(rows)
        np.testing.assert_allclose(table.probs[:, column], expected, atol=1e-6)
    fitted.save(tmp_path)  # the folder knows its own rows
    found = coe.open(tmp_path).data.columns
    assert {column.name: column.type for column in found} == {
        "age": "int64", "city": "str", "paid": "bool", "since": "date", "income": "float64",
    }  # fmt: skip


def test_save_rejects_unsupported_cell_types(model: CascadeClassifier, tmp_path: Path) -> None:
    fitted = copy(model)
    fitted._held_back = np.array([["Rome", {}]] * len(model._held_back[1].labels), dtype=object), model._held_back[1]
    with pytest.raises(InvalidInput, match="column 'x1': must contain one value per cell"):
        fitted.save(tmp_path / "saved")
    assert not (tmp_path / "saved").exists()


@pytest.mark.slow
def test_missing_values_are_rejected_if_any_estimator_rejects_them(digits: Any) -> None:
    x, y = digits[0].copy(), digits[1]
    x[5, 5] = np.nan
    pairs = [("tree", DecisionTreeClassifier()), ("linear", RidgeClassifier())]
    with pytest.raises(ValueError, match="Input X contains NaN.*\\n?RidgeClassifier does not accept missing values"):
        CascadeClassifier(pairs, reference="tree").fit(x, y)
    pairs[1] = ("linear", make_pipeline(SimpleImputer(), RidgeClassifier()))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # whether a cascade is found is not the question
        assert CascadeClassifier(pairs, max_loss=0.3, random_state=0).fit(x, y).score(x, y) > 0.7


@pytest.mark.slow
def test_the_bench_has_rows_of_a_saved_folder_to_send(
    model: CascadeClassifier, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All that was held back served search and certificate, so the rows of the certificate are sent."""
    from coe.deploy.up import bench

    sent: list[DataSet] = []

    class Stop(Exception):
        pass

    def drive(_url: str, data: DataSet, **_: object) -> None:
        sent.append(data)
        raise Stop

    monkeypatch.setattr(bench, "drive", drive)
    with pytest.raises(Stop):
        bench.bench(coe.open(model.save(tmp_path)), url="http://127.0.0.1:1")
    assert set(sent[0].splits.tolist()) == {"certification"}


@pytest.mark.slow
def test_per_class_guarantee_is_certified_and_saved(tmp_path: Path) -> None:
    x, fraud = make_classification(12_000, n_informative=8, weights=[0.85], class_sep=1.5, flip_y=0.0, random_state=0)
    y = np.where(fraud, "no", "fine")
    options = {"max_loss": 0.05, "costs": COSTS, "random_state": 0}
    model = CascadeClassifier(ESTIMATORS, max_class_loss={"no": 0.05}, **options).fit(x, y)
    assert model.certificate_ is not None
    (own,) = model.certificate_.classes
    assert (own.name, own.epsilon) == ("no", 0.05)
    assert "recall of 'no' at most 5 points lower" in model.certificate_.explain()
    promise = coe.open(model.save(tmp_path)).file.promise
    assert promise is not None
    assert promise.each_class == {"no": 0.05}
    with pytest.raises(ValueError, match="max_class_loss names 'yes', which is not a label in y: fine, no"):
        CascadeClassifier(ESTIMATORS, max_class_loss={"yes": 0.05}, **options).fit(x, y)
    with pytest.raises(ValueError, match="max_class_loss must be between 0 and 1, got 5"):
        CascadeClassifier(ESTIMATORS, max_class_loss=5, **options).fit(x, y)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_the_same_fit_has_the_same_measured_costs(digits: tuple[np.ndarray, np.ndarray]) -> None:
    estimators = [DecisionTreeClassifier(), GaussianNB()]
    first, second = (CascadeClassifier(estimators, max_loss=0.1, random_state=0).fit(*digits) for _ in range(2))
    assert (first.cost_, first.reference_cost_) == (second.cost_, second.reference_cost_)
