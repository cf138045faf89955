"""Data and models for which a certificate would be false are refused, and their ordinary relatives are not."""

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.cost.money import dollars, monthly
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import InvalidInput, Unavailable
from coe.io.storage import files
from coe.project.history import History, Release, write_history
from coe.project.stages.error_budget import recorded_attempts
from coe.types import BearerTokens

pytestmark = pytest.mark.slow

ROWS = 2000
MODELS = """
import numpy as np

def named(score):
    spam = 1 / (1 + np.exp(-np.clip(8 * np.asarray(score, dtype=float), -30, 30)))
    return [{"ham": 1 - p, "spam": p} for p in spam]

def column(x, name):
    return x[:, "ab".index(name)] if isinstance(x, np.ndarray) else np.array([row[name] for row in x])

def small(x):
    return named(column(x, "a"))

def large(x):
    return named(np.where(column(x, "b") > 5, -1, 1) * column(x, "a"))

def answers(x):
    return np.where(column(x, "a") > 0, "spam", "ham")

def centered_on_batch(x):
    return named(column(x, "a") - column(x, "a").mean())

def with_batch_noise(x):
    return named(column(x, "a") + 0.02 * (len(x) > 1))

def centered_in_place(x):
    x -= 1
    return named(x[:, 0] + 1)

def rounded(x):
    return np.array([[round(0.99 * p, 2) for p in row.values()] for row in small(x)])

def two_labels(x):
    return 1.0 * np.stack([column(x, "b") > 0, column(x, "a") > 0], axis=1)

def reversed_classes(x):
    return np.array([[row["spam"], row["ham"]] for row in large(x)])
"""


def table():
    draw = np.random.default_rng(0)
    a = draw.choice([-1, 1], ROWS) * draw.uniform(0.05, 2, ROWS)
    rows = pd.DataFrame({"a": a, "b": draw.normal(size=ROWS)}).round(5)
    return rows.assign(label=np.where(a > 0, "spam", "ham"))


@pytest.fixture
def project(tmp_path):
    def open_with(rows, small="small", large="large", data=None, **keys):
        functions = {"small": small, "large": large}
        settings = {
            "models": {name: {"function": f"safe:{f}", "columns": ["a", "b"]} for name, f in functions.items()},
            "data": {"file": "rows.csv", **(data or {})},
            "machines": ["aws/c7i.xlarge"],
            "timings": {"small": {"core": {1: "0.1 ms"}}, "large": {"core": {1: "50 ms"}}},
            "promise": {"accuracy": "within 2% of large", "p99": "5 s", "load": "200/s"},
        }
        rows.to_csv(tmp_path / "rows.csv", index=False)
        (tmp_path / "safe.py").write_text(MODELS)
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings | keys))
        return coe.open(tmp_path)

    return open_with


def refusal(opened):
    """Return the error of a certification, which must have spent nothing."""
    with pytest.raises(InvalidInput) as error:
        opened.cascades()

    assert not recorded_attempts(opened.cache).questions
    return str(error.value)


def proposed_data(message):
    return next(yaml.safe_load(part)["data"] for part in message.split("`") if part.startswith("data: {"))


def is_certified(opened):
    return "small" in opened.cascades()[0].members


def with_frequent_query():
    return pd.concat([table(), pd.DataFrame({"a": [1.5] * 400, "b": 9, "label": "ham"})])


def test_a_frequent_query_needs_sample_and_then_counts(project):
    rows = with_frequent_query()
    message = refusal(project(rows))

    opened = project(rows, data=proposed_data(message))

    assert "must say whether duplicate rows count" in message
    assert np.mean(np.array(opened.predict(rows[["a", "b"]], as_labels=True)) != rows.label) <= 0.02


def test_a_frequent_query_may_count_once_on_request(project):
    assert is_certified(project(with_frequent_query(), data={"sample": "distinct"}))


def test_duplicates_that_keep_the_limit_need_no_key(project):
    assert is_certified(project(pd.concat([table(), table().head(600)])))


@pytest.mark.parametrize(
    ("column", "key"),
    [
        ({"patient_id": np.arange(ROWS) // 4}, "group"),
        ({"day": pd.date_range("2026-01-01", periods=ROWS, freq="h").astype(str)}, "time"),
    ],
    ids=["group", "time"],
)
def test_related_rows_must_be_declared(project, column, key):
    rows = table().assign(**column)

    proposed = proposed_data(refusal(project(rows)))

    assert proposed == {"file": "rows.csv", key: next(iter(column))}
    assert project(rows, data=proposed).cascades()
    assert is_certified(project(rows, data={key: None}))


def test_a_repeated_category_needs_no_key(project):
    assert is_certified(project(table().assign(category_id=np.arange(ROWS) % 12)))


def test_a_function_that_depends_on_its_batch_is_refused(project):
    assert "must answer a row alike in every batch" in refusal(project(table(), small="centered_on_batch"))


@pytest.mark.parametrize("small", ["with_batch_noise", "rounded"])
def test_a_model_with_stable_answers_passes(project, small):
    assert is_certified(project(table(), small=small))


def test_a_model_cannot_change_the_rows_of_the_next(project):
    models = {"small": "safe:centered_in_place", "large": "safe:large"}

    predictions = project(table(), models=models).predictions()

    assert (predictions.answers == predictions.labels[:, None]).all()


def test_a_model_that_names_its_classes_shows_the_order_of_an_unlabeled_reference(project):
    promise = {"differs": "at most 3% from large", "p99": "5 s", "load": "200/s"}
    opened = project(table()[["a", "b"]], large="reversed_classes", data={"classes": ["ham", "spam"]}, promise=promise)

    assert "model 'large': identifies its classes by position" in refusal(opened)


def test_labels_show_the_order_of_multi_label_outputs(project):
    rows = table()
    rows["label"] = np.char.add(np.where(rows.a > 0, "first;", ""), np.where(rows.b > 0, "second", ""))
    models = {"small": "two_labels", "large": "two_labels", "multi_label": True}

    proposed = proposed_data(refusal(project(rows, **models)))

    assert proposed["classes"] == ["second", "first"]
    assert is_certified(project(rows, data=proposed, **models))


def test_a_pin_stops_every_use_of_the_undone_cascade(project, tmp_path):
    opened = project(table())
    opened.plan()
    release = Release(number=1, deployed_s=1.0, summary="large", content="", files={})
    write_history(opened.cache, History(is_local=True, releases=(release,), pinned_s=2.0, pinned_release_s=1.0))

    with pytest.raises(Unavailable, match="pinned to release 1"):
        opened.bind(local=True)
    with pytest.raises(Unavailable, match="pinned to release 1"):
        coe.score(tmp_path / "rows.csv", tmp_path / "scored.csv", project=tmp_path, certified=True)


def test_a_table_is_not_scored_by_a_reference_that_depends_on_its_batch(project, tmp_path):
    project(table(), large="centered_on_batch")

    with pytest.raises(InvalidInput, match="must answer a row alike"):
        coe.score(tmp_path / "rows.csv", tmp_path / "scored.csv", project=tmp_path, differs="2% from large")


def test_labels_that_differ_only_in_case_are_refused(project):
    rows = table()
    rows.loc[(rows.label == "spam") & (rows.b > 1), "label"] = "Spam"

    assert "differ only in case or spaces" in refusal(project(rows, small="answers", large="answers"))


def test_a_slower_http_path_that_raises_the_rent_is_named(project, monkeypatch):
    promise = {"accuracy": "within 2% of large", "p99": "5 s", "load": "20000/s"}
    usual = project(table(), promise=promise).check()
    monkeypatch.setattr("coe.serving.http.protocol_probe.passes_probe", lambda _: False)

    slower = project(table(), promise=promise).check()

    (warning,) = [note.text for note in slower.all_notes if note.code == "slower_http_path"]
    assert "uvicorn" in warning
    assert f"would cost {dollars(monthly(usual.plan).usd)} a month" in warning


def test_a_load_beyond_any_cluster_is_refused(project):
    promise = {"accuracy": "within 2% of large", "p99": "5 s", "load": "100000000/s"}

    with pytest.raises(coe.Infeasible, match="at most 2,000 nodes"):
        project(table(), promise=promise).plan()


def test_a_cluster_folder_gets_rows_only_on_request(project, tmp_path):
    def origins(**service):
        write_cluster_files(project(table(), service=service), tmp_path / "cluster")
        return {files.parsed(path)["origin"] for path in (tmp_path / "cluster").rglob("coe-self-check/*.json")}

    assert origins() == {"synthetic"}
    assert origins(self_check="rows") in ({"data"}, {"private data"})


def test_kubernetes_files_need_a_place_for_the_ledger(project, tmp_path):
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=()))
    manifest = tmp_path / "cluster/rayservice.yaml"

    def write(**service):
        opened = project(table(), service={"access": {"tokens": "tokens.yaml"}, **service})
        return " ".join(write_cluster_files(opened, manifest.parent))

    assert "skipped rayservice.yaml: service.ledger: needs a place" in write()
    assert not manifest.exists()

    write(kubernetes={"ledger_volume": {"storage_class": "efs-sc"}})
    assert "persistentVolumeClaim" in manifest.read_text()

    with pytest.raises(InvalidInput, match="needs a place"):
        write()
    assert "persistentVolumeClaim" in manifest.read_text(), "a deployed manifest must not disappear"

    write(kubernetes={"ledger_volume": None})
    assert "persistentVolumeClaim" not in manifest.read_text()
