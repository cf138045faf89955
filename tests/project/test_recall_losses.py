"""A lost rare class is reported for every objective and interface, and the proposed keys limit the loss."""

from __future__ import annotations

import re

import numpy as np
import pandas as pd
import pytest
from scipy.special import expit

import coe
from coe.cascade.certificates import verify_certificate
from coe.errors import CannotCertify, Infeasible
from tests.journeys.commands import run
from tests.journeys.measurements import fixed_measurements

pytestmark = pytest.mark.slow

MODELS = """
import time

import numpy as np
from scipy.special import expit

def says(logit): return expit(np.stack([logit, -logit], axis=1))
def small(x): return says(x[:, 0])
def large(x): return says(x[:, 1])

def slow(x):
    until = time.process_time() + 0.0003 * len(x)
    while time.process_time() < until:
        pass
    return large(x)
"""
LIMIT = "each_class: {fraud: within 5 points}"


def payments(count=8000, share=0.06, seed=0, shift=0.0):
    """Return both models' logits and the labels. `small` misses a third of the fraud; `shift` makes `large` eager."""
    rng = np.random.default_rng(seed)
    is_fraud = rng.random(count) < share
    signal = np.where(is_fraud, 2, -2) + rng.normal(size=count)
    small = signal - 1.5 + 0.5 * rng.normal(size=count)
    return pd.DataFrame({"small": small, "large": signal - 0.6 + shift, "label": np.where(is_fraud, "fraud", "none")})


def project(folder, promise, more="", rows=None):
    (payments() if rows is None else rows).to_csv(folder / "rows.csv", index=False)
    (folder / "fraud_models.py").write_text(MODELS)
    classes = ", classes: [fraud, none]" if "differs" in promise else ""
    (folder / "coe.yaml").write_text(
        'models: {small: "fraud_models:small", large: "fraud_models:large"}\n'
        "timings: {small: {core: {1: 1 ms}}, large: {core: {1: 100 ms}}}\n"
        f"data: {{file: rows.csv{classes}}}\nmachines: [aws/c7i.large]\n"
        f"promise: {{{promise}, p99: 5 s, load: 200/s}}\n{more}"
    )
    return coe.open(folder)


def table_of(rows, labels=None):
    outputs = {name: expit(np.stack([rows[name], -rows[name]], axis=1)) for name in ("small", "large")}
    return coe.predictions(outputs, rows.label if labels is None else labels, np.arange(len(rows)))


def fresh_recall_loss(cascade, shift=0.0):
    table = table_of(payments(40_000, seed=1, shift=shift))
    is_fraud = table.labels == 0
    return (table.answers[is_fraud, 1] == 0).mean() - (coe.route(cascade, table).answer[is_fraud] == 0).mean()


@pytest.mark.parametrize("promise", ["accuracy: within 3% of large", "differs: at most 5% from large"])
def test_the_loss_follows_the_saving_and_its_remedy_limits_it(tmp_path, promise):
    opened = project(tmp_path, f"{promise}, each_class: null")
    check = opened.check()
    sample = opened.predictions().split("certification")
    is_missed = coe.route(check.plan.cascade, sample).answer[sample.labels == 0] != 0

    warning = str(check).splitlines()[1]
    assert f"misses {is_missed.sum()} of {len(is_missed)} rows of 'fraud'" in warning
    assert warning in check.as_dict()["warnings"]

    limited = project(tmp_path, f"{promise}, {re.search('`(each_class: .*?)`', warning)[1]}").check()
    assert not limited.recall_losses
    assert "small" in limited.plan.cascade.members
    assert fresh_recall_loss(limited.plan.cascade) < 0.05 < fresh_recall_loss(check.plan.cascade)


@pytest.mark.parametrize("promise", [f"accuracy: within 1% of best, {LIMIT}", "budget: 1200 USD/month"])
def test_recall_is_compared_with_the_expensive_model_if_a_weak_one_is_the_most_accurate(tmp_path, promise):
    rows = payments(shift=1.5)
    check = project(tmp_path, promise, rows=rows).check()
    assert check.plan.workload.reference == "small"

    lines = re.findall(r"`(\w+: .*?)`", check.warnings[0])
    corrected = project(tmp_path, ", ".join([promise.split(", ")[-1], *lines]), rows=rows).plan()
    assert corrected.workload.reference == "large"
    assert fresh_recall_loss(corrected.cascade, shift=1.5) < 0.05


def test_balanced_classes_get_no_warning_and_no_limit(tmp_path):
    check = project(tmp_path, "accuracy: within 20% of large", rows=payments(share=0.5)).check()

    assert fresh_recall_loss(check.plan.cascade) > 0.1
    assert not check.recall_losses
    assert not check.is_rebalanced
    assert check.plan.workload.max_class_loss is None


@pytest.mark.parametrize(("count", "limits"), [(8000, {"fraud": 0.05}), (3000, {"fraud": 0.1}), (400, None)])
def test_automatic_limits_follow_the_rows(tmp_path, count, limits):
    plan = project(tmp_path, "differs: at most 8% from large", rows=payments(count)).plan()

    assert plan.workload.max_class_loss == limits
    assert "small" in plan.cascade.members


def test_search_and_certify_state_the_loss_and_accept_numeric_classes():
    rows = payments(shift=1.5)
    table = table_of(rows, (rows.label == "none").astype(int))
    costs = {"small": 1e-6, "large": 1e-4}

    front = coe.search(table, costs, max_class_loss={0: 0.05})
    for result in (front, coe.certify(front, table)):
        assert re.search(r"misses \d+ of \d+ rows of '0' .* pass reference='large'\.", str(result))

    cascade = coe.certify(coe.search(table, costs, "large", max_class_loss={np.float32(0): 0.05}), table)
    assert [loss.name for loss in cascade.certificate.classes] == ["0"]
    assert not cascade.recall_warning


@pytest.mark.parametrize("options", [(), ("--certified",)])
def test_a_scored_table_gets_the_warning(tmp_path, options):
    rows = payments(share=0.15)
    rows.loc[::3, "small"] = -9  # confidently blind to a third of the fraud
    project(tmp_path, "differs: at most 8% from large, each_class: null", rows=rows)
    settings = tmp_path / "coe.yaml"
    settings.write_text(settings.read_text().replace(":large", ":slow"))

    with fixed_measurements():
        result = run(tmp_path, "score", "rows.csv", "-o", "scored.csv", "--yes", *options)
    assert re.search(r"misses \d+ of \d+ rows of 'fraud'", result.text)


@pytest.mark.parametrize(
    ("limits", "claim"),
    [
        (f"accuracy: {{of: large}}, {LIMIT}", "error"),
        (f"accuracy: within 1% of large, {LIMIT}", "excess"),
        ("differs: at most 0.5% from large", "disagreement"),
    ],
)
def test_a_budget_keeps_the_other_limits(tmp_path, limits, claim):
    with pytest.raises(Infeasible, match="the guarantee, the load") as error:
        project(tmp_path, f"budget: 50 USD/month, {limits}").plan()

    usd = int(re.search(r"`budget: (\d+) USD", str(error.value))[1])
    opened = project(tmp_path, f"budget: {usd} USD/month, {limits}")
    plan = opened.plan()
    assert verify_certificate(plan.cascade, opened.predictions()).claim == claim
    assert coe.monthly(plan).usd <= usd < coe.monthly(plan).single_usd / 2
    assert fresh_recall_loss(plan.cascade) < 0.05
    assert f"the best within {usd} USD/month" in str(opened.check())

    richer = project(tmp_path, f"budget: 9000 USD/month, {limits}").plan()
    assert richer.stats.accuracy >= plan.stats.accuracy
    assert len(richer.cascade.certificate.looks.questions) == 1


def test_a_budget_does_not_excuse_a_written_cascade_from_its_recall(tmp_path):
    opened = project(tmp_path, f"budget: 9000 USD/month, accuracy: {{of: large}}, {LIMIT}", "cascade: [small]")
    with pytest.raises(CannotCertify, match="recall of class 'fraud'"):
        opened.plan()


def test_a_budget_names_the_rows_that_a_limit_lacks(tmp_path):
    opened = project(tmp_path, f"budget: 500 USD/month, accuracy: {{of: large}}, {LIMIT}", rows=payments(600))
    with pytest.raises(Infeasible, match="too few to certify its recall"):
        opened.plan()


@pytest.mark.parametrize("more", ["", "escalate_on: learned"])
def test_prevalence_weights_the_disagreement(tmp_path, more):
    traffic = payments(60_000, seed=2)
    is_flagged = traffic.large > 0
    rows = pd.concat([traffic[is_flagged][:2000], traffic[~is_flagged][:2000]]).drop(columns="label")

    keys = f"prevalence: {{fraud: {is_flagged.mean():.4f}}}\n{more}"
    opened = project(tmp_path, "differs: at most 3% from large", keys, rows)
    check = opened.check()

    sample = opened.predictions().split("certification")
    differs = coe.route(check.plan.cascade, sample).answer != sample.labels
    expected = np.dot(
        [differs[sample.labels == label].mean() for label in (0, 1)], [is_flagged.mean(), 1 - is_flagged.mean()]
    )
    assert 0 < check.as_dict()["differs"] == pytest.approx(expected, rel=0.01)
    assert expected < 0.03


def test_a_gain_that_misses_the_rare_class_is_not_advertised(tmp_path):
    opened = project(tmp_path, f"accuracy: within 1% of large, {LIMIT}", rows=payments(shift=1.5))
    front = opened.front()

    assert front.singles[0].stats.accuracy > front.alone.stats.accuracy + 0.05
    assert "more accurate than large" not in opened.check().details()
