"""The state of a job: its record, and the stored outputs of its models.

Outputs are kept by the content of the table and the fingerprint of the model. A record belongs to a table, all of its models and
a guarantee. So a changed table, model or prompt never meets the results of another.
"""

from __future__ import annotations

import fcntl
import shutil
import time
from contextlib import ExitStack, closing, suppress
from typing import Any

from coe.errors import Unavailable
from coe.ledger import Ledger
from coe.members.code import fingerprint
from coe.planner.candidates import HOSTED_RUNNER
from coe.project.cache import digest
from coe.project.classifiers.scoring import records
from coe.project.folder import ProjectFolder
from coe.scoring.items import Layout
from coe.scoring.output import Output
from coe.scoring.passes import Meter
from coe.scoring.source import Source
from coe.scoring.store import Store
from coe.storage.permissions import private_folder
from coe.types import Member, Pool
from coe.types.jobs import Job
from coe.types.pool import STUDENTS

OPERATIONAL = ("max_concurrency", "timeout_s", "retries", "api_key_env")
"""Options of a hosted model that do not affect its answers."""


class JobState:
    """The open files of a job. One process at a time holds those of a table."""

    job: Job

    def __init__(self, project: ProjectFolder, source: Source, layout: Layout, stack: ExitStack) -> None:
        """stack: closes the files."""
        self._project, self._source, self._stack, self._classes = project, source, stack, len(layout.pool.classes)
        form = layout.pool.model_dump_json(include={"classes", "input_shape", "input_dtype", "columns"})
        content = source.fingerprint(), layout.files_fingerprint(source)
        self._table_id = digest(*content, layout.features, form, layout.allows_nan)
        self._folder = private_folder(project.cache.path(f"{records.JOBS}/outputs/{self._table_id[:16]}"))
        self.stores: dict[str, Store] = {}
        try:
            fcntl.flock(stack.enter_context((self._folder / "lock").open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Unavailable(f"{source.name} is being scored by another process; wait for it, or stop it") from None

    def find(self, pool: Pool, reference: str, goal: str, output: Output, *, overwrite: bool) -> None:
        """Set `job` to the finished one whose output is in place, to the unfinished one, or to a new one."""
        key = digest(self._table_id, reference, goal, *map(self._key, pool.members))[:10]
        same = [job for job in records.jobs_of(self._project) if job.id.startswith(key)]
        done = [job for job in same if job.is_finished and job.output_stamp == output.stamp]
        if done and not overwrite:
            self.job = done[-1]
            return
        facts = {"table": self._source.name, "rows": self._source.rows, "reference": reference}
        new = Job(id=f"{key}-{len(same) + 1}", started_s=time.time(), **facts)
        self.job = next((job for job in same if not job.is_finished), new)
        output.check(self._source, overwrite=overwrite or self.job.output == output.name)

    def meter(self) -> Meter:
        """Begin a ledger for this run of the job."""
        self.update()
        spent_usd = records.bill_of(self._project, self.job).usd
        path = records.ledger_folder(self._project, self.job) / f"{time.time_ns()}.jsonl"
        return Meter(self._stack.enter_context(closing(Ledger(path, self.job.id, time.time()))), spent_usd)

    def open_store(self, member: Member) -> None:
        """Open a model's store. With an empty one, the cascade has to be chosen and certified again."""
        store = Store(self._folder / f"{self._key(member)[:16]}.sqlite", self._classes)
        self.stores[member.name] = self._stack.enter_context(closing(store))
        if not store.count():
            self.undecide()

    def undecide(self) -> None:
        """Forget the choice of the cascade, and its certificate."""
        self.update(first_tier=None, cascade=None, certificate=None)

    def update(self, **changes: Any) -> None:
        """Change the record, and write it."""
        self.job = self.job.model_copy(update=changes)
        records.save(self._project, self.job)

    @property
    def students(self) -> str:
        """The folder of the job's students in the project."""
        return f"{STUDENTS}/job-{self.job.id}"

    def clean_up(self, pool: Pool) -> None:
        """Delete what a finished job no longer needs. The answers of hosted models stay for other jobs on this table."""
        for member in pool.members:
            if member.runner == HOSTED_RUNNER:
                self.stores[member.name].forget_errors()
            self.stores[member.name].close(delete=member.runner != HOSTED_RUNNER)
        shutil.rmtree(self._project.folder / self.students, ignore_errors=True)
        with suppress(OSError):
            (self._project.folder / STUDENTS).rmdir()

    def _key(self, member: Member) -> str:
        """The fingerprint of all that affects a model's answers."""
        ignored = OPERATIONAL if member.runner == HOSTED_RUNNER else ()
        options = {name: value for name, value in member.options.items() if name not in ignored}
        return digest(member.name, fingerprint(member.model_copy(update={"options": options}), self._project.folder))
