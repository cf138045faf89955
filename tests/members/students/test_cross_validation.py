"""A project searches on its students' out-of-fold outputs, and certifies the outputs that it serves."""

import json

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.deploy.up import check_samples
from coe.members.students.ngrams import Ngrams, fit_ngrams
from coe.members.students.recipe import Targets
from coe.project.stages import cpu_timer, row_outputs
from coe.project.stages.error_budget import recorded_attempts

pytestmark = pytest.mark.slow

TEACHER = """
import zlib

def large(x):
    texts = [str(row[0]) for row in x]
    return ["yes" if "good" in text or ("odd" in text and zlib.crc32(text.encode()) % 2) else "no" for text in texts]
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A third of the answers are arbitrary, but each text has a word of its own, by which a student can memorize it."""
    monkeypatch.setattr(cpu_timer, "TIMING_S", 0.05)
    rng = np.random.default_rng(0)
    own_words = ["".join(letters) for letters in rng.choice(list("bcfhjklmnpqrstvwxz"), (600, 12))]
    texts = [f"{kind} {word}" for kind, word in zip(rng.choice(["good", "dull", "odd"], 600), own_words, strict=True)]
    (tmp_path / "teacher.py").write_text(TEACHER)

    def open_with(copies=1, data=None, **keys):
        rows = pd.DataFrame({"text": texts * copies})
        (rows.assign(day=pd.date_range("2026-01-01", periods=len(rows))) if data == {"time": "day"} else rows).to_csv(
            tmp_path / "rows.csv", index=False
        )
        settings = {
            "models": {"large": "teacher:large"},
            "data": {"file": "rows.csv", "text": "text", "classes": ["no", "yes"], **(data or {})},
            "machines": ["aws/c7i.xlarge"],
            "promise": {"differs": "at most 10%", "p99": "2 s", "load": "1000/s"},
            "timings": {"large": {"core": {1: "30 ms"}}, "student-ngrams": {"core": {1: "1 ms"}}},
            "students": ["ngrams"],
        }
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings | keys))
        return coe.open(tmp_path)

    return open_with


def served_probs(project, split):
    return coe.predict(project.pool, project.folder, project.data.split(split)).probs[:, 0]


def test_the_search_reads_the_outputs_of_students_that_lack_the_fold(project):
    opened = project()
    rows = opened.stages.students.training_rows
    searched = opened.predictions().split("calibration")

    expected = {}
    for fold in range(5):
        others = rows.folds != fold
        model = fit_ngrams(rows.x[others, 0].tolist(), Targets(rows.answers[others], None), np.array(["no", "yes"]))
        expected |= zip(rows.content[~others], model.predict_proba(rows.x[~others, 0].tolist())[:, 1], strict=True)

    assert searched.probs[:, 0, 1] == pytest.approx([expected[content] for content in searched.content], abs=1e-3)
    assert opened.data.found.splits == {"training students": len(searched), "certification": 600 - len(searched)}

    # The served student knows these rows, so its own outputs would mislead the search.
    assert np.mean(served_probs(opened, "calibration").argmax(axis=1) == searched.labels) > 0.95
    assert np.mean(searched.answers[:, 0] == searched.labels) < 0.88


def test_a_duplicate_of_a_training_row_certifies_with_the_served_outputs(project, monkeypatch):
    monkeypatch.setattr(row_outputs, "SLOW_RUN_S", 0.0)
    first = project(copies=2, data={"sample": "traffic"}).predictions()

    # The outputs that were stored by content now supply the certification rows.
    opened = project(copies=2, data={"sample": "traffic"})
    (opened.folder / ".coe/predictions.npz").unlink()
    table = opened.predictions()

    assert set(table.split("certification").content) & set(table.split("calibration").content)
    assert table.split("certification").probs[:, 0] == pytest.approx(served_probs(opened, "certification"))
    assert table.probs == pytest.approx(first.probs)


def test_checks_of_the_served_student_use_only_held_out_rows(project):
    opened = project()
    student = opened.pool.member("student-ngrams")
    sample = check_samples._certified_sample(opened, student)

    assert set(sample.rows[:, 0]) <= set(opened.data.split("certification").x[:, 0])
    assert opened.stages.predictions._recheck(student, opened.predictions()) == "same"


def test_cross_validation_shares_the_error_budget_of_a_stored_calibration_split(project, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("coe.project.stages.distillation.Distillation._can_cross_validate", False)
        before = project().cascades()[0].certificate

    opened = project()
    after = opened.cascades()[0].certificate

    assert after.items > before.items
    assert after.looks.questions[0] == before.looks.questions[0]
    assert len(after.looks.questions) == len(recorded_attempts(opened.cache).questions) == 2


def test_rows_in_time_order_keep_their_calibration_split(project):
    opened = project(data={"time": "day"})

    assert "calibration" in opened.data.found.splits
    assert opened.predictions().split("calibration").probs[:, 0] == pytest.approx(served_probs(opened, "calibration"))


def test_a_fold_without_a_student_is_escalated_and_the_others_are_searched(project, monkeypatch, caplog):
    def fail_once(*_):
        monkeypatch.undo()
        raise ValueError("needs two classes")

    opened = project()
    rows = json.loads((opened.folder / opened.pool.members[0].weights).with_name("student.json").read_text())["rows"]
    monkeypatch.setattr(Ngrams, "retrain", fail_once)
    searched = opened.predictions().split("calibration")

    assert (searched.answers[:, 0] < 0).sum() == pytest.approx(rows / 5, rel=0.3)
    assert "student-ngrams cannot be trained without one of its folds (ValueError: needs two classes)" in caplog.text
    assert len(opened.cascades()) > 1
