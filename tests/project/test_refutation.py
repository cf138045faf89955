"""Audits in the ledger refute every certificate on the served rows, except a limit that they do not contradict."""

import numpy as np
import pytest

from coe.cascade.leakage import hash_texts
from coe.errors import CannotCertify
from coe.io.storage import files
from coe.project.approval import ProjectPlan, approve
from coe.project.folder import ProjectFolder
from coe.project.refutation import live_evidence
from coe.project.stages.error_budget import SAMPLES_FILE
from coe.project.store_entries import LEDGER
from coe.types import ItemHashes, Looks
from coe.types.records import Answer, Audit, Auditing
from coe.types.seen import UsedSample, UsedSamples
from tests.support.ledger_case import PLAN, START_S, write


def plan_with(epsilon, **changes):
    claim = {"claim": "disagreement", "epsilon": epsilon, "upper_bound": 0.03, "looks": Looks(questions=("first",))}
    certificate = PLAN.cascade.certificate.model_copy(update=claim | changes)
    cascade = PLAN.cascade.model_copy(update={"certificate": certificate})
    return PLAN.model_copy(update={"cascade": cascade})


def write_audits(project, plan, *, differs=True, start_s=START_S):
    """Write the ledger of a plan that answers everything early. With `differs`, every second answer does."""
    records = [Auditing(start_s, 1.0, 1.0, 0.05, 0.05)]
    for number in range(400):
        at_s = start_s + number
        answer = number % 2 if differs else 0
        records.append(Answer(f"q{number}", at_s, at_s + 0.1, 0, 0, 2.0, False))
        records.append(Audit(f"q{number}", 0, 0, answer, at_s + 0.1, at_s + 0.2, ("same", "differs")[answer]))

    ledgers = project.cache.path(LEDGER)
    ledgers.mkdir(parents=True, exist_ok=True)
    write(ledgers, records, name=f"run-{start_s:.0f}", cluster="cluster", plan=plan)


@pytest.fixture
def project(tmp_path):
    """A project that has served a limit of 5%, while every second early answer differed."""
    (tmp_path / "coe.yaml").write_text("models: {large: 'models:large'}\n")
    project = ProjectFolder(tmp_path)
    write_audits(project, plan_with(0.05))
    return project


@pytest.mark.parametrize("epsilon", [0.04, 0.05, 0.1])
def test_a_limit_below_the_audited_rate_is_refuted(project, epsilon):
    with pytest.raises(CannotCertify, match="Live audits refute the certificate"):
        approve(ProjectPlan(project, plan_with(epsilon)))


def test_a_limit_that_may_hold_gets_a_warning(project):
    evidence = live_evidence(project, plan_with(0.49))

    assert not evidence.refutation
    assert evidence.warning.code == "certificate_predates_drift"


def test_another_cascade_on_the_same_rows_is_refuted_whatever_its_limit(project):
    assert live_evidence(project, plan_with(0.49, cascade_fingerprint="other", looks=Looks())).refutation


def test_later_audits_clear_only_the_cascade_that_they_confirm(project):
    confirmed = plan_with(0.1)
    write_audits(project, confirmed, differs=False, start_s=START_S + 1000)

    assert not live_evidence(project, confirmed).refutation
    assert live_evidence(project, plan_with(0.1, cascade_fingerprint="other")).refutation


@pytest.mark.parametrize(
    ("rows", "data", "is_refuted"),
    [
        (range(10, 1100), "rows.csv", True),
        (range(400, 1400), "rows.csv", True),
        (range(600, 1600), "rows.csv", False),
        ([*range(100)] * 10, "rows.csv", False),
        (range(10, 1020), ".coe/recent/sample.csv", False),
    ],
    ids=["edited", "mostly old", "mostly new", "frequent inputs", "live queries"],
)
def test_a_refutation_holds_until_most_rows_are_new(project, rows, data, is_refuted):
    def sample(numbers, attempt):
        hashes = ItemHashes.of(hash_texts(np.array(list(map(str, numbers)))), "content")
        return UsedSample(rows=hashes, input_format="", attempts=(attempt,))

    samples = UsedSamples(samples=(sample(range(1000), "first"), sample(rows, "second")))
    files.write(project.cache.path(SAMPLES_FILE), samples)
    (project.folder / "coe.yaml").write_text(f"models: {{large: 'models:large'}}\ndata: {data}\n")
    plan = plan_with(0.05, data_fingerprint="other", looks=Looks(questions=("first", "second")))

    assert bool(live_evidence(ProjectFolder(project.folder), plan).refutation) == is_refuted
