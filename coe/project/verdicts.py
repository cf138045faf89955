"""The verdicts of labels on cascades in shadow mode, which outlast the ledger's lines and the file of labels.

Evidence belongs to a certified cascade, whatever its live share, its placement or its routers. A failure also shows
that the certification rows do not resemble the traffic, so it stops other cascades on those rows, until labels show
that they hold.
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from coe.cost import formatting
from coe.errors import Command, InvalidInput, NewerVersion, Problem
from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.ledger.report.findings.late_shadow import figures_text, is_within, limit_of
from coe.ledger.report.findings.monitoring import recovery_steps
from coe.ledger.report.types import ShadowAccuracy
from coe.project.cache import ProjectCache, digest
from coe.project.folder import ProjectFolder
from coe.project.project_data import ProjectData
from coe.project.stages.error_budget import recorded_samples, tested_sample
from coe.project.store_entries import VERDICTS
from coe.types import Certificate, Claim, FrozenModel, ItemHashes, Plan


class Verdict(FrozenModel):
    """The stored result of testing one cascade on live labels.

    Attributes:
        cascade: Its `cascade_id`.
        rows: Hashes that identify its certification rows.
        holds: Whether its limit was shown to hold, or else to fail.
        says: The figures in words.
        bounds: The bounds on each claim's risk.
        labeled_until_s: The time of the latest labeled query, or of the latest query if the verdict needed no labels.
    """

    kind: Literal["verdict"] = "verdict"
    version: Literal[1] = 1
    cascade: str
    rows: tuple[str, ...]
    holds: bool
    says: str
    bounds: dict[Claim, tuple[float, float]]
    labeled_until_s: float

    def holds_for(self, plan: Plan) -> bool | None:
        """Return whether the bounds are within a plan's limit, which may have changed, or None if they do not tell."""
        claim, limit = limit_of(plan)
        return None if limit is None else is_within(self.bounds[claim], limit)


def cascade_id(plan: Plan) -> str:
    """Return a name that the plans of one certified cascade share.

    Only a certificate identifies the models' outputs, so a plan without one shares its name with no other.
    """
    certificate = plan.cascade.certificate
    if certificate is None:
        return plan.fingerprint()

    # Shadow mode has no second threshold.
    decisions = plan.cascade.unmonitored.off_peak.tiers_fingerprint()
    return digest(decisions, certificate.data_fingerprint, plan.pool.classes)


def store_verdict(cache: ProjectCache, plan: Plan, shadow: ShadowAccuracy) -> None:
    """Store a verdict on a plan's cascade. A failure gives way only to one whose labels reach at least as far."""
    if shadow.holds is None or shadow.labeled_until_s is None:
        return

    name = cascade_id(plan)
    stored = _read_verdicts(cache).get(name)
    if stored is not None and not stored.holds and shadow.labeled_until_s < stored.labeled_until_s:
        return

    verdict = Verdict(
        cascade=name,
        rows=_row_hashes(cache, plan),
        holds=shadow.holds,
        says=figures_text(shadow, plan.workload.reference),
        bounds=shadow.bounds,
        labeled_until_s=shadow.labeled_until_s,
    )
    if verdict != stored:
        private_folder(cache.path(VERDICTS))
        files.write(cache.path(f"{VERDICTS}/{name}.json"), verdict)


def own_failure(cache: ProjectCache, plan: Plan) -> Verdict | None:
    """Return the stored verdict on a plan's cascade if it is beyond the plan's limit."""
    verdict = _read_verdicts(cache).get(cascade_id(plan))
    return verdict if verdict is not None and verdict.holds_for(plan) is False else None


def failed_verdict(project: ProjectFolder, plan: Plan) -> str:
    """Return why labels forbid giving a plan's answers to clients, with the remedy, or else an empty string.

    Raises:
        InvalidInput: A stored verdict cannot be read.
    """
    if plan.cascade.members == (plan.workload.reference,):
        return ""

    if failure := own_failure(project.cache.lasting, plan):
        subject = "this cascade"
    elif failure := _failure_on_same_rows(project, plan):
        subject = "another cascade that was certified on the same rows"
    else:
        return ""

    steps = recovery_steps(plan, samples_inputs=project.file.service.ledger.input_rows > 0)
    return (
        f"Labels of the queries until {formatting.moment(failure.labeled_until_s)} show that {subject} FAILS its "
        f"limit {failure.says}. Write `monitoring: shadow` until {Command('report', '--labels', 'labels.csv')} shows "
        f"that the limit holds, or {steps}"
    )


def samples_behind(project: ProjectFolder, certificate: Certificate) -> list[ItemHashes]:
    """Return a certificate's rows, and the other samples of any data that most of them come from.

    Another sample of live queries is new evidence, even if its inputs repeat earlier ones.
    """
    tested = tested_sample(project.cache, certificate.looks)
    if tested is None:
        return []

    is_live = ProjectData(project.folder, tuple(project.data_files)).is_live_sample
    return [
        sample.rows
        for sample in recorded_samples(project.cache)
        if tested.has_same_data(sample) or (not is_live and tested.is_mostly_from(sample))
    ]


def _failure_on_same_rows(project: ProjectFolder, plan: Plan) -> Verdict | None:
    """Return the latest failure of another cascade on a plan's rows, unless a later verdict is for the plan."""
    certificate = plan.cascade.certificate
    verdicts = _read_verdicts(project.cache.lasting)
    own = verdicts.pop(cascade_id(plan), None)
    failures = [verdict for verdict in verdicts.values() if not verdict.holds]
    if certificate is None or not failures:
        return None

    rows = {certificate.data_fingerprint, *map(digest, samples_behind(project, certificate))}
    failures = [failure for failure in failures if rows.intersection(failure.rows)]
    if own is not None and own.holds_for(plan):
        failures = [failure for failure in failures if failure.labeled_until_s > own.labeled_until_s]
    return max(failures, key=lambda failure: failure.labeled_until_s, default=None)


def _row_hashes(cache: ProjectCache, plan: Plan) -> tuple[str, ...]:
    """Return a hash of a certificate's rows with its models' outputs, and one of the rows alone if they are known."""
    certificate = plan.cascade.certificate
    if certificate is None:
        return ()

    sample = tested_sample(cache, certificate.looks)
    return (certificate.data_fingerprint,) if sample is None else (certificate.data_fingerprint, digest(sample.rows))


def _read_verdicts(cache: ProjectCache) -> dict[str, Verdict]:
    verdicts = map(_read_verdict, sorted(cache.path(VERDICTS).glob("[!.]*.json")))
    return {verdict.cascade: verdict for verdict in verdicts}


def _read_verdict(path: Path) -> Verdict:
    try:
        return files.read(path, Verdict)
    except NewerVersion:
        raise
    except InvalidInput as error:
        rule = f"cannot be read ({error.problems[0].rule}); it records whether a cascade has failed in shadow mode"
        remedy = f"remove it, and run: {Command('report', '--labels', 'labels.csv')}"
        raise InvalidInput(Problem(str(path), rule, remedy=remedy)) from None
