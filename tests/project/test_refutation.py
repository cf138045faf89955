"""Audits in the ledger refute the served certificate and stricter ones, but not looser ones."""

import pytest

from coe.errors import CannotCertify
from coe.project.folder import ProjectFolder
from coe.project.refutation import live_evidence, refuse_refuted
from coe.project.store_entries import LEDGER
from coe.types import Looks
from coe.types.records import Answer, Audit, Auditing
from tests.support.ledger_case import PLAN, START_S, write


def plan_with(epsilon):
    claim = {"claim": "disagreement", "epsilon": epsilon, "upper_bound": 0.03, "looks": Looks(questions=("first",))}
    certificate = PLAN.cascade.certificate.model_copy(update=claim)
    cascade = PLAN.cascade.model_copy(update={"certificate": certificate})
    return PLAN.model_copy(update={"cascade": cascade})


@pytest.fixture
def project(tmp_path):
    """A project that has served a limit of 5%, while every second early answer differed."""
    (tmp_path / "coe.yaml").write_text("models: {large: 'models:large'}\n")
    project = ProjectFolder(tmp_path)

    records = [Auditing(START_S, 1.0, 1.0, 0.05, 0.05)]
    for number in range(200):
        at_s = START_S + number
        records.append(Answer(f"q{number}", at_s, at_s + 0.1, 0, 0, 2.0, False))
        records.append(Audit(f"q{number}", 0, 0, number % 2, at_s + 0.1, at_s + 0.2, ("same", "differs")[number % 2]))

    ledgers = project.cache.path(LEDGER)
    ledgers.mkdir(parents=True)
    write(ledgers, records, cluster="cluster", plan=plan_with(0.05))
    return project


@pytest.mark.parametrize("epsilon", [0.04, 0.05])
def test_a_limit_that_is_at_least_as_strict_is_refuted(project, epsilon):
    with pytest.raises(CannotCertify, match="Live audits refute the certificate"):
        refuse_refuted(project, plan_with(epsilon))


def test_a_looser_limit_gets_a_warning(project):
    evidence = live_evidence(project, plan_with(0.1))

    assert not evidence.refutation
    assert evidence.warning.code == "certificate_predates_drift"
