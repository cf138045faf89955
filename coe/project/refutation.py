"""Compares a certificate with the audits in the project's ledger. It contacts no cluster."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from coe.errors import CannotCertify, CoeError, Command
from coe.io.storage import files
from coe.ledger import LedgerReader, plans_in
from coe.ledger.report.findings.monitoring import recovery_steps
from coe.ledger.report.sums.audits import Audited, audited_by_hour
from coe.ledger.report.sums.ledger_totals import gather
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.project.plan_files import find_plan_file
from coe.project.store_entries import LEDGER
from coe.types import Certificate, Plan
from coe.types.notes import Note


class LiveEvidence(NamedTuple):
    """The text that replaces a refuted certificate, and a warning about one that is in doubt, if any."""

    refutation: str = ""
    warning: Note | None = None


def live_evidence(project: ProjectFolder, plan: Plan) -> LiveEvidence:
    """Return what the audits of plans that were certified on the same rows say against this plan's certificate."""
    certificate = plan.cascade.certificate
    if certificate is None or plan.cascade.members == (certificate.reference,):
        return LiveEvidence()

    try:
        latest = _latest_verdict(project, certificate)
    except CoeError, OSError:
        text = f"The ledger cannot be read, so its audits were not considered: {Command('report')}"
        return LiveEvidence(warning=Note("ledger_unreadable", text))

    if latest is None:
        return LiveEvidence()

    served, audits = latest
    is_as_strict = certificate.epsilon <= served.epsilon
    if audits.verdict == "kept" or not (is_as_strict or audits.high > certificate.epsilon):
        return LiveEvidence()

    steps = recovery_steps(plan, samples_inputs=project.file.service.ledger.input_rows > 0)
    if audits.is_broken and is_as_strict and _claim_of(certificate) == _claim_of(served):
        return LiveEvidence(refutation=f"Live audits refute the certificate. {audits.says}. To recover: {steps}")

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


def refuse_refuted(project: ProjectFolder, plan: Plan) -> None:
    """Raise `CannotCertify` if audits refute the certificate that protects a plan's answers."""
    if is_unguarded(project.file, plan) and (refutation := live_evidence(project, plan).refutation):
        reference = plan.workload.reference
        raise CannotCertify(f"{refutation}. Until then, you can deploy `cascade: [{reference}]`")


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


def _latest_verdict(project: ProjectFolder, certificate: Certificate) -> tuple[Certificate, Audited] | None:
    """Return the last served certificate that shares rows with this one and has conclusive audits, and those audits."""
    folder = project.cache.path(LEDGER)
    ledgers = [LedgerReader(folder, fingerprint) for fingerprint in plans_in(folder)]

    for ledger in sorted(ledgers, key=lambda ledger: ledger.started_s, reverse=True):
        plan = files.read(find_plan_file(project, folder, ledger.plan_fingerprint), Plan)
        served = plan.cascade.certificate
        if served is None or set(served.looks.questions).isdisjoint(certificate.looks.questions):
            continue

        audits = _audits_of(plan, ledger) if ledger.has_records else None
        if audits is not None and (audits.verdict != "open" or audits.is_broken):
            return served, audits
    return None


def _audits_of(plan: Plan, ledger: LedgerReader) -> Audited | None:
    totals = gather(plan, ledger)
    return totals.audits.figures(0.0) if totals.hours is None else audited_by_hour(plan.cascade, totals.hours, 0.0)


def _claim_of(certificate: Certificate) -> tuple[object, ...]:
    """Return all that identifies a claim except its overall limit."""
    class_limits = [(limit.name, limit.epsilon) for limit in certificate.classes]
    return certificate.claim, certificate.cascade_fingerprint, certificate.data_fingerprint, class_limits
