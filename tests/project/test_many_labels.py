"""With 120 labels, every model answers with any set, and sets with equal checksums still count as different."""

from __future__ import annotations

import json
from itertools import combinations

import numpy as np
import pandas as pd
import pytest

import coe
from coe.cascade.evaluate import recall_by_class
from coe.ledger import LedgerReader
from coe.ledger.report.findings.by_class import classes_served
from coe.ledger.report.sums.queries import AnswerColumns, CompactQueries, rows_of
from coe.project.stages import multi_label
from coe.serving.http.protocol import class_index
from coe.types.label_sets import OTHER_SET, checksum_classes, label_sets
from coe.types.records import Answer, Audit
from tests.journeys.commands import run
from tests.project.test_multi_label_service import start

pytestmark = pytest.mark.slow

LABELS = tuple(f"t{number:03}" for number in range(120))
SETS = label_sets(checksum_classes(LABELS))
MODELS = """
import numpy as np

def scores(tags):
    return np.where((tags[:, :, None] == np.arange(120)).any(axis=1), 0.99, 0.01)

def small(x): return scores(x[:, 0:3])
def other(x): return scores(x[:, 3:6])
def large(x): return scores(x[:, 6:9])
"""
AGREE = "cascade: [{ask: [small, other], answer_if: all agree}, large]\n"


def indicators(tags):
    return (np.asarray(tags)[:, :, None] == np.arange(120)).any(axis=1)


def names(tags):
    return [json.dumps([LABELS[tag] for tag in sorted(set(row))]) for row in tags]


def tagged(count, seed=0):
    """Return three tags each for `small`, `other`, `large` and the truth. Every mistake has the right checksum."""
    rng = np.random.default_rng(seed)
    candidates = np.array([rng.choice(120, 3, replace=False) for _ in range(4000)])
    checksums = SETS.classes_of(indicators(candidates))
    twins = np.array([candidates[checksums == checksum][-1] for checksum in checksums[:count]])

    tags = np.tile(candidates[:count], 4)
    for first_row, copies in enumerate([[0], [0, 1], [3], [2]]):
        for copy in copies:
            tags[first_row::50, 3 * copy : 3 * copy + 3] = twins[first_row::50]
    return tags


def project(folder, guarantee, more="", count=1000):
    """Return a project without limits on recall, which the planted mistakes would break for labels of 20 rows."""
    tags = tagged(count)
    pd.DataFrame(tags[:, :9]).add_prefix("x").assign(labels=names(tags[:, 9:])).to_csv(folder / "rows.csv", index=False)
    (folder / "tag_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(
        'models: {small: "tag_models:small", other: "tag_models:other", large: "tag_models:large"}\n'
        "timings: {small: {core: {1: 1 ms}}, other: {core: {1: 1 ms}}, large: {core: {1: 100 ms}}}\n"
        f"data: {{file: rows.csv, sample: traffic, classes: {list(LABELS)}}}\n"
        "multi_label: true\nmachines: [aws/c7i.large]\n"
        f"promise: {{{guarantee}, each_class: null, p99: 5 s, load: 100/s}}\n{more}"
    )
    return coe.open(folder)


@pytest.fixture(params=["compact", "with-listed-sets"])
def class_layout(request, monkeypatch):
    """Cover both layouts that a plan may have: that of a kept release can also list the data's sets."""
    if request.param == "with-listed-sets":
        listed = checksum_classes(LABELS, names(tagged(1000)[:, 9:]))
        monkeypatch.setattr(multi_label, "checksum_classes", lambda _labels: listed)


def are_equal(tags, first, second):
    return (indicators(tags[:, 3 * first :][:, :3]) == indicators(tags[:, 3 * second :][:, :3])).all(axis=1)


def test_sets_that_differ_in_up_to_three_labels_have_different_checksums():
    base = indicators([[0, 1, 2, 3, 4]])
    for size in (1, 2, 3):
        changed = base ^ indicators(list(combinations(range(0, 120, size), size)))
        assert SETS.classes_of(base)[0] not in SETS.classes_of(changed)


@pytest.mark.parametrize(("guarantee", "truth"), [("accuracy: within 10% of large", 3), ("differs: 10% from large", 2)])
def test_large_sets_are_answered_early_and_compared_exactly(tmp_path, guarantee, truth):
    opened = project(tmp_path, guarantee)
    table = opened.predictions()
    tags = tagged(1000)

    assert table.probs.shape[2] < 4 * len(LABELS)
    assert opened.check().plan.stats.calls.get("large", 0) < 0.1
    for model in range(3):
        assert list(table.answers[:, model] == table.labels) == list(are_equal(tags, model, truth))

    found = (indicators(tags[:, :3]) & indicators(tags[:, 3 * truth :][:, :3])).sum(axis=0)
    recalls = recall_by_class(table.answers[:, 0], table, "large")
    assert {recall.name: recall.found for recall in recalls} == dict(zip(LABELS, found, strict=True))


@pytest.mark.parametrize("mode", ["audits", "shadow"])
def test_the_router_and_its_audits_tell_sets_with_one_checksum_apart(tmp_path, mode):
    keys = f"{AGREE}monitoring: {mode}\nservice: {{audits: {{share: 1, usd_per_hour: 100}}}}\n"
    service = start(project(tmp_path, "differs: 10% from large", keys))
    tags = tagged(300, seed=1)
    service.send(tags[:, :9])
    service.stop()

    agree = are_equal(tags, 0, 1)
    is_same = are_equal(tags, 0, 2)
    audits = [record for record in LedgerReader(tmp_path / ".coe/ledger") if isinstance(record, Audit)]
    outcomes = {
        (audit.outcome, is_same[int(audit.query_id[1:])]) for audit in audits if audit.outcome in ("same", "differs")
    }
    assert outcomes == {("same", True), ("differs", False)}
    if mode == "audits":
        escalated = {served.answer.query_id for served in service.served if served.answer.tier}
        assert escalated == {f"q{row}" for row in np.flatnonzero(~agree)}

    labels = pd.DataFrame({"id": [f"q{row}" for row in range(4, 50)], "labels": names(tags[4:50, 9:])})
    labels.to_csv(tmp_path / "late.csv", index=False)
    live = run(tmp_path, "report", "--labels", "late.csv", "--json").json()["live_accuracy"]
    assert live["correct"] == 46
    assert sum(label["found"] for label in live["classes"]) == 3 * 46


def test_a_scored_table_has_the_sets_of_the_answering_models(tmp_path):
    project(tmp_path, "accuracy: within 10% of large", AGREE)
    run(tmp_path, "score", "rows.csv", "-o", "scored.csv", "--yes")

    tags = tagged(1000)
    expected = np.where(are_equal(tags, 0, 1)[:, None], tags[:, :3], tags[:, 6:9])
    assert list(pd.read_csv(tmp_path / "scored.csv").answer) == names(expected)


@pytest.mark.usefixtures("class_layout")
def test_predict_names_the_sets_of_the_answering_models(tmp_path):
    opened = project(tmp_path, "accuracy: within 10% of large", AGREE)
    tags = tagged(300, seed=1)

    expected = np.where(are_equal(tags, 0, 1)[:, None], tags[:, :3], tags[:, 6:9])
    assert opened.predict(tags[:, :9]).tolist() == names(expected)


def test_stored_predictions_with_other_classes_are_replaced(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(multi_label, "needs_checksums", lambda _count: False)
        assert project(tmp_path, "differs: 10% from large").predictions().classes[-1] == OTHER_SET

    reopened = coe.open(tmp_path)
    assert reopened.predictions().classes == checksum_classes(LABELS)
    assert "large" not in reopened.plan().cascade.tiers[0].members


def test_clients_get_one_class_index_for_all_unlisted_sets():
    checksums = SETS.classes_of(indicators(tagged(50)[:, 9:]))

    assert len(set(checksums)) > 1
    assert {class_index(answer, checksum_classes(LABELS)) for answer in checksums} == {SETS.other}


def test_the_best_model_can_be_the_reference(tmp_path):
    assert project(tmp_path, "accuracy: within 10% of best").pool.classes == checksum_classes(LABELS)


@pytest.mark.usefixtures("class_layout")
def test_a_report_counts_the_recall_of_each_label_in_large_sets(tmp_path):
    opened = project(tmp_path, "accuracy: within 10% of large", AGREE)
    table = opened.predictions()
    ledger = AnswerColumns(tiers=2, rows=rows_of(table))
    for row in reversed(range(600)):
        ledger.add(Answer(table.items[row], 0.0, 0.1, tier=0, answer=table.answers[row, 0], score=1.0, degraded=False))

    served = classes_served(opened.plan(), CompactQueries.of_ledger(ledger, table), table, audits=None)

    small, _, large, truth = (indicators(tags) for tags in np.hsplit(tagged(1000)[:600], 4))
    expected = np.stack([truth, truth & small, truth & large], axis=2).sum(axis=0)
    counts = {entry.name: [entry.queries, entry.found, entry.by_reference] for entry in served}
    assert counts == dict(zip(LABELS, expected.tolist(), strict=True))
