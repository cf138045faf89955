"""Compares a certificate with the audits in the project's ledger, and with verdicts. It contacts no cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from coe.errors import CoeError, Command
from coe.io.storage import files
from coe.ledger import LedgerReader, plans_in
from coe.ledger.report.findings.monitoring import recovery_steps
from coe.ledger.report.sums.audits import Audited, audited_by_hour
from coe.ledger.report.sums.ledger_totals import gather
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.project.plan_files import find_plan_file
from coe.project.stages.error_budget import tested_sample
from coe.project.store_entries import LEDGER
from coe.project.verdicts import failed_verdict, samples_behind
from coe.types import Certificate, Plan
from coe.types.notes import Note


class LiveEvidence(NamedTuple):
    """The text that replaces a refuted certificate, and a warning about one that is in doubt, if any."""

    refutation: str = ""
    warning: Note | None = None


def live_evidence(project: ProjectFolder, plan: Plan) -> LiveEvidence:
    """Return what labels and audits of live traffic say against a plan's certificate."""
    if failure := failed_verdict(project, plan):
        return LiveEvidence(refutation=failure)
    return _audit_evidence(project, plan)


def _audit_evidence(project: ProjectFolder, plan: Plan) -> LiveEvidence:
    """Return what the audits of plans that were certified on the same rows say against this plan's certificate.

    A refutation shows that those rows do not represent the traffic, so it holds for every cascade that rests on them.
    """
    certificate = plan.cascade.certificate
    if certificate is None or plan.cascade.members == (certificate.reference,):
        return LiveEvidence()

    try:
        conclusive = list(_conclusive_audits(project, certificate))
        refuting = [audits for served, audits in conclusive if _refutes(project, certificate, served, audits)]
    except CoeError, OSError:
        text = f"The ledger cannot be read, so its audits were not considered: {Command('report')}"
        return LiveEvidence(warning=Note("ledger_unreadable", text))

    steps = recovery_steps(plan, samples_inputs=project.file.service.ledger.input_rows > 0)
    if refuting:
        return LiveEvidence(
            refutation=(
                f"Live audits refute the certificate, and every other one on the same rows. {refuting[0].says}. "
                f"To recover: {steps}"
            )
        )

    if not conclusive:
        return LiveEvidence()

    served, audits = conclusive[0]
    is_as_strict = certificate.epsilon <= served.epsilon
    if audits.verdict == "kept" or not (is_as_strict or audits.high > certificate.epsilon):
        return LiveEvidence()

    text = (
        f"The certificate rests on rows from before the service's drift alert, and may not hold for current "
        f"traffic. {audits.says}. To recover: {steps}"
    )
    return LiveEvidence(warning=Note("certificate_predates_drift", text))


def is_unguarded(file: ProjectFile, plan: Plan) -> bool:
    """Return whether only the certificate protects a plan's answers. Shadow mode and `tighten` need none."""
    if plan.cascade.shadow_of is not None:
        return plan.cascade.serves_clients

    audits = file.service.audits
    return not (audits is not None and audits.tighten)


def serves_cascade_without_alert(project: ProjectFolder) -> bool:
    """Return whether the latest plan in the ledger has more than the reference model, and no audits against it.

    Without a readable ledger, that is assumed.
    """
    folder = project.cache.path(LEDGER)
    with suppress(CoeError, OSError):
        ledgers = [LedgerReader(folder, fingerprint) for fingerprint in plans_in(folder)]
        for ledger in sorted(ledgers, key=lambda ledger: ledger.started_s)[-1:]:
            plan = files.read(find_plan_file(project, folder, ledger.plan_fingerprint), Plan)
            audits = _audits_of(plan, ledger) if ledger.has_records else None
            has_alert = audits is not None and (audits.verdict == "drift" or audits.is_broken)
            return not has_alert and plan.cascade.members != (plan.workload.reference,)
    return True


def _conclusive_audits(project: ProjectFolder, certificate: Certificate) -> Iterator[tuple[Certificate, Audited]]:
    """Yield the served certificates that share rows with this one and have conclusive audits, the latest first.

    They end with the audits that confirm this very cascade, since those supersede earlier ones.
    """
    folder = project.cache.path(LEDGER)
    ledgers = [LedgerReader(folder, fingerprint) for fingerprint in plans_in(folder)]

    for ledger in sorted(ledgers, key=lambda ledger: ledger.started_s, reverse=True):
        plan = files.read(find_plan_file(project, folder, ledger.plan_fingerprint), Plan)
        served = plan.cascade.certificate
        if served is None or not _shares_rows(project, certificate, served):
            continue

        audits = _audits_of(plan, ledger) if ledger.has_records else None
        if audits is None or (audits.verdict == "open" and not audits.is_broken):
            continue

        yield served, audits
        is_confirmed = audits.verdict == "kept" and not audits.strictness and audits.high <= certificate.epsilon
        if is_confirmed and _is_same_cascade(certificate, served):
            return


def _refutes(project: ProjectFolder, certificate: Certificate, served: Certificate, audits: Audited) -> bool:
    """Return whether the audits of a served certificate refute this one."""
    if not audits.is_broken or not _has_same_rows(project, certificate, served):
        return False
    if not _is_same_cascade(certificate, served):
        return True

    # These audits have measured this very cascade, so a looser limit may hold.
    limits = {limit.name: limit.epsilon for limit in certificate.classes}
    return audits.low > certificate.epsilon or any(entry.low > limits.get(entry.name, 1.0) for entry in audits.classes)


def _shares_rows(project: ProjectFolder, certificate: Certificate, other: Certificate) -> bool:
    shares_budget = not set(other.looks.questions).isdisjoint(certificate.looks.questions)
    return shares_budget or _has_same_rows(project, certificate, other)


def _has_same_rows(project: ProjectFolder, certificate: Certificate, other: Certificate) -> bool:
    """Return whether a certificate rests mostly on the data of another, even if their models or splits differ."""
    if certificate.data_fingerprint == other.data_fingerprint:
        return True

    sample = tested_sample(project.cache, other.looks)
    return sample is not None and sample.rows in samples_behind(project, certificate)


def _is_same_cascade(certificate: Certificate, other: Certificate) -> bool:
    """Return whether two certificates differ only in their limits."""
    fields = {"claim", "cascade_fingerprint", "data_fingerprint"}
    return certificate.model_dump(include=fields) == other.model_dump(include=fields)


def _audits_of(plan: Plan, ledger: LedgerReader) -> Audited | None:
    totals = gather(plan, ledger)
    return totals.audits.figures(0.0) if totals.hours is None else audited_by_hour(plan.cascade, totals.hours, 0.0)
