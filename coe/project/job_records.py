"""The jobs of a project in `.coe/jobs`: their records, and their bills from the ledger."""

from __future__ import annotations

from pathlib import Path

from coe.cost import formatting
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.ledger import LedgerReader, plans_in
from coe.ledger.report.jobs import JobBill, bill_lines, job_charges
from coe.project.folder import ProjectFolder
from coe.project.kind import Output, json_text
from coe.types.billing import Charge
from coe.types.jobs import Job
from coe.types.records import NodeSpan
from coe.types.sums import CallSums

JOBS = "jobs"
MAX_REPORTED_JOBS = 5


def jobs_of(project: ProjectFolder) -> list[Job]:
    """Return all jobs, oldest first."""
    jobs = [files.read(path, Job) for path in project.cache.path(JOBS).glob("*.json")]
    return sorted(jobs, key=lambda job: job.started_s)


def save(project: ProjectFolder, job: Job) -> None:
    """Write the record of a job."""
    files.write(project.cache.path(f"{JOBS}/{job.id}.json"), job)


def ledger_folder(project: ProjectFolder, job: Job) -> Path:
    """Return the folder that has a ledger for each run of the job."""
    return project.cache.path(f"{JOBS}/ledger/{job.id}")


def bill_of(project: ProjectFolder, job: Job) -> JobBill:
    """Return the job's costs so far."""
    charges, notes = _read_ledger(project, job)
    unpriced = sum(charge.unpriced for charge in charges if isinstance(charge, CallSums))
    return JobBill(job, bill_lines(charges), unpriced, notes)


def job_report(project: ProjectFolder, as_json: bool) -> Output:
    """Return the bills of the latest jobs and the total of all; or, as JSON, every bill."""
    bills = [bill_of(project, job) for job in jobs_of(project)]
    if not bills:
        remedy = f"run: {Command('score', 'TABLE', '-o', 'OUT')}"
        raise InvalidInput(Problem(str(project.folder), "has scored no table yet", remedy=remedy))
    if as_json:
        return Output(verbatim=json_text([bill.as_dict() for bill in bills]))

    sections = [str(bill) for bill in bills[-MAX_REPORTED_JOBS:]]
    if len(bills) > 1:
        total_usd = sum(bill.usd for bill in bills)
        sections.append(f"All {len(bills)} jobs: {formatting.usd(total_usd)}")
    return Output("\n".join(sections))


def charges_of_jobs(project: ProjectFolder) -> list[Charge]:
    """Return the costs of all jobs as lines of a statement."""
    lines: list[Charge] = []
    for job in jobs_of(project):
        charges, _ = _read_ledger(project, job)
        lines += job_charges(job, charges)
    return lines


def _read_ledger(project: ProjectFolder, job: Job) -> tuple[list[CallSums | NodeSpan], tuple[str, ...]]:
    """Return the job's charges, and a note if records are missing."""
    folder = ledger_folder(project, job)
    if not folder.is_dir() or not plans_in(folder):
        return [], ()

    reader = LedgerReader(folder, job.id)
    charges = list(reader.charges())
    if reader.unaccounted:
        return charges, (f"The ledger lacks {reader.unaccounted:,} records, so the total may be too low.",)
    return charges, ()
