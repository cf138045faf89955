"""A multi-label project in production: audits, shadow mode, late labels, recertification and `coe score`."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from scipy.special import expit

import coe
from coe.ledger import LedgerReader
from coe.ledger.report.sums.audits import audited_by_hour
from coe.members.base import make_runner
from tests.journeys.commands import attempt, run
from tests.support.classifiers.virtual_service import VirtualService

pytestmark = pytest.mark.slow

# With twelve labels, sets of more than three have no class of their own.
LABELS = ("toxic", "threat", *(f"topic{number}" for number in range(10)))
MODELS = """\
from scipy.special import expit

def small(x):
    return expit(x[:, :12])

def large(x):
    return expit(x[:, 12:])
"""
SLOWER = """
import time

def large(x, predict=large):
    until = time.process_time() + 0.001 * len(x)
    while time.process_time() < until:
        pass
    return predict(x)
"""
DIFFERS = "differs: at most 5% from large, each_class: {toxic: within 10 points}"
AUDITS = "audits: {share: 1, usd_per_hour: 100}"


def logits(count, seed=0):
    """Return the logits of both models, side by side."""
    rng = np.random.default_rng([seed, count])
    large = rng.normal(-5, 5, size=(count, 12))
    return np.hstack([large + 0.3 * rng.normal(size=large.shape), large]).astype(np.float32)


def sets_of(values):
    return [[LABELS[column] for column in np.flatnonzero(row >= 0)] for row in values]


def write_rows(path, rows):
    indicators = {f"label_{label}": (rows[:, 12 + column] >= 0).astype(int) for column, label in enumerate(LABELS)}
    pd.DataFrame(rows).add_prefix("x").assign(**indicators).to_csv(path, index=False)


def write_project(folder, guarantee, settings=""):
    write_rows(folder / "rows.csv", logits(3000))
    (folder / "label_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(
        'models: {small: "label_models:small", large: "label_models:large"}\n'
        "data: rows.csv\n"
        "multi_label: true\n"
        "machines: [aws/c7i.large]\n"
        "timings: {small: {core: {1: 0.2 ms, 64: 0.5 ms}}, large: {core: {1: 100 ms, 8: 800 ms}}}\n"
        f"promise: {{{guarantee}, p99: 5 s, load: 100/s}}\n"
        "cascade: [{ask: [small], answer_if: confidence}, large]\n" + settings
    )
    return coe.open(folder)


def start(project):
    service = VirtualService(project, speedup=50)
    for member in project.pool.members:
        runner = make_runner(member, project.pool, project.folder)
        runner.load()
        service._models[member.name] = runner.predict
    return service


@pytest.mark.parametrize(("mode", "hidden"), [("", "toxic"), ("", "threat"), ("monitoring: shadow\n", "toxic")])
def test_audits_count_the_recall_of_each_label(tmp_path: Path, mode: str, hidden: str) -> None:
    project = write_project(tmp_path, DIFFERS, f"service: {{{AUDITS}}}\n{mode}")
    assert "Not monitored" not in project.check().monitoring

    # The small model no longer sees one label, so sets differ, but not always in the limited label.
    traffic = logits(1500, seed=1)
    traffic[:, LABELS.index(hidden)] = -9
    service = start(project)
    service.send(traffic)
    service.stop()

    (gate,) = [tier.threshold for tier in project.plan().cascade.tiers[:1]]
    small, large = traffic[:, :12], traffic[:, 12:]
    is_early = (expit(np.abs(small).min(axis=1)) >= gate) & ((small >= 0).sum(axis=1) <= 3)
    is_missed = is_early[:, None] & (large >= 0) & (small < 0)
    assert (is_missed.any(axis=1) & ((large >= 0).sum(axis=1) > 3)).any(), "some large sets are audited"

    report = coe.open(tmp_path).report()
    recall = {entry.name: (entry.queries, entry.queries - entry.found) for entry in report.classes}
    assert recall == {
        label: ((is_early & (large[:, column] >= 0)).sum(), is_missed[:, column].sum())
        for column, label in enumerate(LABELS)
    }

    from_sums = audited_by_hour(project.plan().cascade, LedgerReader(tmp_path / ".coe/ledger").sums().hours, 0.0)
    (toxic,) = from_sums.classes
    assert (toxic.name, toxic.observed, toxic.missed) == ("toxic", (large[:, 0] >= 0).sum(), is_missed[:, 0].sum())
    assert from_sums.observed == is_early.sum()
    assert (report.audits.classes[0].drift_since_s is not None) is (hidden == "toxic")


def test_late_labels_are_sets_and_recertify_keeps_the_order_of_the_outputs(tmp_path: Path) -> None:
    guarantee = "accuracy: within 5% of large, each_class: null"  # limits on recall would need more live queries
    project = write_project(tmp_path, guarantee, "service: {ledger: {input_rows: 2000}}\n")
    traffic = logits(1500, seed=1)
    truth = sets_of(traffic[:, 12:])
    service = start(project)
    served = service.send(traffic)
    service.stop()

    labels = pd.DataFrame(
        {"id": [f"q{row}" for row in range(len(truth))], "label": ["|".join(s) or "[]" for s in truth]}
    )
    labels.to_csv(tmp_path / "labels.csv", index=False)

    accuracy = run(tmp_path, "report", "--labels", "labels.csv", "--json").json()["live_accuracy"]
    names = {entry.answer.query_id: project.pool.classes[entry.answer.answer] for entry in served}
    assert accuracy["labeled"] == len(traffic)
    assert accuracy["correct"] == sum(names[f"q{row}"] == json.dumps(labels) for row, labels in enumerate(truth))

    assert "Certified" in run(tmp_path, "sample", "--recertify", "--labels", "labels.csv").text
    recertified = coe.open(tmp_path)
    assert recertified.pool.labels == LABELS
    assert (recertified.predictions().answers[:, 1] == recertified.predictions().labels).all()

    (tmp_path / "labels.csv").write_text("id,label\nq0,toxic|thread\n")
    assert "did you mean 'threat'" in attempt(tmp_path, "report", "--labels", "labels.csv").error


def test_a_scored_table_has_each_set_and_every_score(tmp_path: Path) -> None:
    write_project(tmp_path, "differs: at most 5% from large")
    (tmp_path / "label_models.py").write_text(MODELS + SLOWER)
    rows = logits(5000, seed=2)
    write_rows(tmp_path / "table.csv", rows)

    run(tmp_path, "score", "table.csv", "-o", "scored.csv", "--differs", "5%")
    scored = pd.read_csv(tmp_path / "scored.csv")

    # Each row has the scores of one of the models, and the set that they give.
    scores = scored[[f"score_{label}" for label in LABELS]].to_numpy()
    is_from_large = np.abs(scores - expit(rows[:, 12:])).max(axis=1) < 1e-5
    is_from_small = np.abs(scores - expit(rows[:, :12])).max(axis=1) < 1e-5
    assert (is_from_large | is_from_small).all()
    assert 0.3 < is_from_small.mean() < 1

    answers = [json.loads(answer) for answer in scored.answer]
    assert answers == sets_of(scores - 0.5)
    assert np.mean([one != other for one, other in zip(answers, sets_of(rows[:, 12:]), strict=True)]) < 0.05
