"""The jobs of a project in `.coe/jobs`: their records, and their bills from the ledger."""

from __future__ import annotations

from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.ledger import LedgerReader, plans_in
from coe.project.folder import ProjectFolder
from coe.project.kind import Output, json_text
from coe.report import formatting
from coe.report.jobs import JobBill, bill_lines, job_charges
from coe.storage import files
from coe.types.billing import Charge
from coe.types.jobs import Job
from coe.types.records import NodeSpan
from coe.types.sums import CallSums

JOBS = "jobs"
SHOWN = 5


def jobs_of(project: ProjectFolder) -> list[Job]:
    """All jobs, the oldest first."""
    found = (files.read(path, Job) for path in project.cache.path(JOBS).glob("*.json"))
    return sorted(found, key=lambda job: job.started_s)


def save(project: ProjectFolder, job: Job) -> None:
    """Write the record of a job."""
    files.write(project.cache.path(f"{JOBS}/{job.id}.json"), job)


def ledger_folder(project: ProjectFolder, job: Job) -> Path:
    """The folder with a ledger for each run of the job."""
    return project.cache.path(f"{JOBS}/ledger/{job.id}")


def bill_of(project: ProjectFolder, job: Job) -> JobBill:
    """The job's costs so far."""
    charges, notes = _ledger(project, job)
    unpriced = sum(each.unpriced for each in charges if isinstance(each, CallSums))
    return JobBill(job, bill_lines(charges), unpriced, notes)


def job_report(project: ProjectFolder, as_json: bool) -> Output:
    """The bills of the latest jobs and the total of all; as JSON, every bill."""
    bills = [bill_of(project, job) for job in jobs_of(project)]
    if not bills:
        raise InvalidInput(
            Problem(str(project.folder), "has scored no table yet", remedy="run: coe score TABLE -o OUT")
        )
    if as_json:
        return Output(verbatim=json_text([bill.as_dict() for bill in bills]))
    total = [f"All {len(bills)} jobs: {formatting.usd(sum(bill.usd for bill in bills))}"] if len(bills) > 1 else []
    return Output("\n".join([*map(str, bills[-SHOWN:]), *total]))


def charges_of_jobs(project: ProjectFolder) -> list[Charge]:
    """The costs of all jobs as lines of a statement."""
    return [charge for job in jobs_of(project) for charge in job_charges(job, _ledger(project, job)[0])]


def _ledger(project: ProjectFolder, job: Job) -> tuple[list[CallSums | NodeSpan], tuple[str, ...]]:
    folder = ledger_folder(project, job)
    if not folder.is_dir() or not plans_in(folder):
        return [], ()
    reader = LedgerReader(folder, job.id)
    charges = list(reader.charges())
    lost = f"The ledger lacks {reader.unaccounted:,} records, so the total may be too low."
    return charges, (lost,) if reader.unaccounted else ()
