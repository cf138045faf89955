"""A log of the reference model's outputs replaces running it, and a log of another model is caught."""

import subprocess
import sys
import tempfile

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.members.checks.logged_answers import MAX_ROWS
from coe.serving.cluster.local_cluster import free_port
from coe.types.base import ABSTAINED
from tests.support.stock_cluster import BUSY_MACHINE

MODELS = """
from pathlib import Path
import numpy as np

def scores(margins):
    spam = 1 / (1 + np.exp(-3 * margins))
    return np.column_stack([1 - spam, spam])

def small(x):
    return scores(x[:, 0] + 0.1 * x[:, 1])

def large(x):
    assert x.shape[1] == 2, "the log is no feature"
    with Path(__file__).with_name("seen.txt").open("a") as file:
        np.savetxt(file, x)
    return scores(x[:, 0])
"""
DEPLOY_UNSEEN_MODEL = """
import coe, pathlib, pytest
from coe.members.interface import Runner

Runner.is_too_large = lambda self: True
project = coe.open(".")
assert "rests on the log" in " ".join(str(project.check()).split())
try:
    with pytest.raises(coe.Unavailable, match="does not start: .* remove `answers`") as refusal:
        project.up(local=True)
    assert "self_check" not in str(refusal.value)

    with pytest.raises(coe.InvalidInput, match="must be a log of large.*delete .*log-comparison.json"):
        coe.open(".").check()
    pathlib.Path(".coe/log-comparison.json").unlink()

    # Without a self-check the replica starts, and the command compares it.
    path = pathlib.Path("coe.yaml")
    path.write_text(path.read_text().replace("service:", "service:\\n  self_check: false"))
    with pytest.raises(coe.Unavailable, match="must be a log of large"):
        coe.open(".").up(local=True)
finally:
    project.down()
"""
X = np.random.default_rng(0).normal(size=(3000, 2)).round(4)
ANSWERS = np.where(X[:, 0] > 0, "spam", "ham")
SCORES = 1 / (1 + np.exp(-3 * X[:, 0]))


def logged_project(folder, log, answers="logged", has_labels=False):
    table = pd.DataFrame({"a": X[:, 0], "b": X[:, 1], "logged": log} | ({"label": ANSWERS} if has_labels else {}))
    table.to_csv(folder / "rows.csv", index=False)
    (folder / "logged_models.py").write_text(MODELS)

    guarantee = {"accuracy": "within 2% of large"} if has_labels else {"differs": "at most 2% from large"}
    keys = {
        "models": {name: f"logged_models:{name}" for name in ("small", "large")},
        "data": {"file": "rows.csv", "answers": answers, "classes": ["ham", "spam"]},
        "students": False,
        "service": {"port": free_port()},
        "machines": ["aws/c7i.large"],
        "timings": {"small": {"core": {1: "0.1 ms"}}, "large": {"core": {1: "50 ms"}}},
        "promise": {**guarantee, "p99": "5 s", "load": "100/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(keys))
    return coe.open(folder)


@pytest.mark.slow
@pytest.mark.parametrize("has_labels", [False, True])
@pytest.mark.parametrize(("log", "answers"), [(np.char.upper(ANSWERS), "logged"), (SCORES, {"spam": "logged"})])
def test_the_model_runs_on_few_rows_and_is_still_planned(tmp_path, log, answers, has_labels):
    project = logged_project(tmp_path, log, answers, has_labels)

    report = " ".join(str(project.check()).split())

    assert f"repeats on {MAX_ROWS} of {MAX_ROWS} rows" in report
    assert set(project.plan().cascade.members) == {"small", "large"}
    assert (project.predictions().outputs(["large"]).answers[:, 0] == (ANSWERS == "spam")).all()
    assert len(np.unique(np.loadtxt(tmp_path / "seen.txt"), axis=0)) < 3 * MAX_ROWS


@pytest.mark.slow
def test_an_upgrade_does_not_run_a_logged_model(tmp_path, monkeypatch):
    before = logged_project(tmp_path, ANSWERS).predictions()
    (tmp_path / "seen.txt").unlink()
    for module in ("coe.project.cache", "coe.project.stages.predictions"):
        monkeypatch.setattr(f"{module}.release_id", lambda: "the next release")

    assert coe.open(tmp_path).predictions().fingerprint(before.members) == before.fingerprint(before.members)
    assert not (tmp_path / "seen.txt").exists()


@pytest.mark.parametrize(
    ("log", "answers", "message"),
    [
        (np.where(X[:, 0] > 0.3, "spam", "ham"), "logged", "must be a log of large"),
        (SCORES**2, {"spam": "logged"}, "must be a log of large"),
        (np.where(X[:, 1] < 1, "maybe", ANSWERS), "logged", "in most rows.*maybe"),
        (SCORES, "logged", "for a column of scores"),
        (["Verdict: spam\nLabel: ham"] * len(X), "logged", "one of the classes in most rows.*Verdict"),
        (["high", *SCORES[1:]], {"spam": "logged"}, "leave the cell empty"),
        (X[:, 0], {"spam": "logged"}, "convert logits"),
        (ANSWERS, "loged", "logged"),
    ],
)
def test_a_wrong_log_is_rejected(tmp_path, log, answers, message):
    with pytest.raises(coe.InvalidInput, match=message):
        logged_project(tmp_path, log, answers).check()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("log", "answers", "gap"),
    [
        (ANSWERS, "logged", "I cannot say."),
        (ANSWERS, "logged", '{"a": "spam", "b": "ham"}'),
        (ANSWERS, "logged", ""),
        (SCORES, {"spam": "logged"}, ""),
    ],
)
def test_a_row_without_a_class_is_unanswered_and_does_not_refute_the_log(tmp_path, log, answers, gap):
    is_silent = np.arange(len(X)) % 10 == 0
    project = logged_project(tmp_path, np.where(is_silent, gap, log.astype(str)), answers)

    logged = project.stages.students.log.predictions().answers[:, 0]
    notes = " ".join(project.stages.students.notes())

    assert (logged == np.where(is_silent, ABSTAINED, ANSWERS == "spam")).all()
    assert "returned no answer for 300 rows" in notes
    assert (f"'{gap}' (300)" in notes) == bool(gap)


def logged_answers(folder, replies, classes, words=None):
    """Return the classes and the notes of a language model's log, without comparing it with the model."""
    pd.DataFrame({"text": [f"text {row}" for row in range(len(replies))], "reply": replies}).to_csv(
        folder / "rows.csv", index=False
    )
    keys = {
        "models": {"large": {"openai": "guard", "at": "http://127.0.0.1:1/v1", "usd_per_call": 0, "classes": words}},
        "data": {"file": "rows.csv", "text": "text", "answers": "reply", "classes": classes},
        "machines": ["aws/c7i.large"],
        "promise": {"differs": "at most 2%", "p99": "5 s", "load": "100/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(keys))

    log = coe.open(folder).stages.students.log
    notes = " ".join(log.notes())
    return [classes[row.argmax()] if row.any() else None for row in log._probs], notes


@pytest.mark.parametrize(
    ("replies", "classes", "words", "expected"),
    [
        (["1", "2"], ["0", "1"], {"0": "1", "1": "2"}, ["0", "1"]),
        (["0", "1"], ["0", "1"], {"0": "1", "1": "2"}, ["0", "1"]),
        (["None", "spam"], ["none", "spam"], None, ["none", "spam"]),
        (["N/A", "spam"], ["N/A", "spam"], None, ["N/A", "spam"]),
        (["true", "false"], ["bad", "fine"], {"bad": "True", "fine": "False"}, ["bad", "fine"]),
        (["US", "us"], ["US", "us"], None, ["US", "us"]),
    ],
)
def test_a_log_has_either_words_or_names(tmp_path, replies, classes, words, expected):
    assert logged_answers(tmp_path, replies * 50, classes, words) == (expected * 50, "")


def test_words_that_are_each_others_names_are_refused(tmp_path):
    with pytest.raises(coe.InvalidInput, match="may hold the names of classes, or the words"):
        logged_answers(tmp_path, ["a", "b"] * 50, ["a", "b"], {"a": "b", "b": "a"})


def test_a_class_that_the_log_never_has_is_named(tmp_path):
    _, notes = logged_answers(tmp_path, (["safe"] * 9 + ["harmful"]) * 10, ["safe", "unsafe"])

    assert "never has these classes: unsafe" in notes
    assert "'harmful' (10)" in notes


@pytest.mark.serving
@pytest.mark.long
def test_a_wrong_log_of_a_model_that_is_too_large_is_caught_at_deployment_and_stays_refuted(tmp_path, monkeypatch):
    logged_project(tmp_path, ANSWERS)
    (tmp_path / "logged_models.py").write_text(MODELS.replace("scores(x[:, 0])", "scores(x[:, 0] - 0.5)"))

    with tempfile.TemporaryDirectory() as home:
        for name, value in {**BUSY_MACHINE, "RAY_TMPDIR": home, "RAY_ADDRESS": "", "HOME": home}.items():
            monkeypatch.setenv(name, value)
        subprocess.run([sys.executable, "-c", DEPLOY_UNSEEN_MODEL], cwd=tmp_path, check=True, timeout=600)

    with pytest.raises(coe.InvalidInput, match="must be a log of large"):
        coe.open(tmp_path).check()
