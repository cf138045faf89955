"""The state of a job: its record, the stored outputs of its models, and its view of the project's answer cache.

Outputs are keyed by the content of the table and the fingerprint of the model. A record is keyed by the table, all of
its models and the guarantee. So a changed table is a new job, which finds paid answers in the cache by their items.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from filelock import BaseFileLock, FileLock, Timeout

from coe.errors import Unavailable
from coe.io.storage.atomic import write_atomically
from coe.io.storage.migrations.paid_answers import as_keyed_earlier
from coe.io.storage.permissions import private_folder
from coe.ledger import Ledger
from coe.members.code import fingerprint
from coe.project import job_records as records
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.scoring.answer_cache import SECONDS_PER_DAY, AnswerCache, ModelAnswers
from coe.scoring.budget import Budget
from coe.scoring.failures import FailureLimit
from coe.scoring.items import ItemSchema
from coe.scoring.passes import CostMeter
from coe.scoring.result_file import ResultFile
from coe.scoring.source import TableSource
from coe.scoring.store import OutputStore
from coe.types import IntArray, Member, Pool
from coe.types.jobs import Job
from coe.types.pool import STUDENTS

ANSWERS_FILE = "answers.sqlite"
TRANSPORT_OPTIONS = ("max_concurrency", "timeout_s", "retries", "api_key_env")
"""Options of a hosted model that do not affect its answers."""


class JobState:
    """The open files of a job, which `stack` closes. Call `open_job` before anything else.

    Raises:
        Unavailable: Another process is scoring the same table.
    """

    job: Job
    is_new = False
    """Whether this run has created the job."""

    def __init__(
        self, project: ProjectFolder, source: TableSource, schema: ItemSchema, max_failed: float, stack: ExitStack
    ) -> None:
        self.failure_limit = FailureLimit(source.name, source.rows, max_failed)
        self._project = project
        self._source = source
        self._stack = stack
        self._classes = schema.pool.classes
        self.stores: dict[str, OutputStore] = {}
        self._paid_under: dict[str, str] = {}
        """For each hosted model's fingerprint, the one under which its answers are stored."""

        item_format = schema.item_format
        self._table_id = digest(
            source.fingerprint(), schema.files_fingerprint(source), schema.features, item_format, schema.allows_nan
        )
        self._folder = private_folder(project.cache.path(f"{records.JOBS}/outputs/{self._table_id[:16]}"))

        try:
            stack.enter_context(_lock_of(self._folder))
        except Timeout:
            raise Unavailable(f"{source.name} is being scored by another process; wait for it, or stop it") from None

    def open_job(self, pool: Pool, reference: str, goal: str, output: ResultFile, *, overwrite: bool) -> None:
        """Set `job` to the finished job whose output is in place, or else to the unfinished job or a new one."""
        key = digest(self._table_id, reference, goal, *map(self._model_key, pool.members))[:10]
        jobs = records.jobs_of(self._project)
        matching = [job for job in jobs if job.id.startswith(key)]

        finished = [job for job in matching if job.is_finished and job.output_stamp == output.stamp]
        if finished and not overwrite and self.failure_limit.allows(finished[-1].errors):
            self.job = finished[-1]
            return

        new_job = Job(
            id=f"{key}-{len(matching) + 1}",
            started_s=time.time(),
            table=self._source.name,
            rows=self._source.rows,
            reference=reference,
            shares_answers=True,
            draw=len(jobs),
        )
        self.job = next((job for job in matching if not job.is_finished), new_job)
        self.is_new = self.job is new_job

        is_own_output = bool(finished) or self.job.output == output.name
        output.check_writable(overwrite=overwrite or is_own_output)

    def open_meter(self) -> CostMeter:
        """Save the job's record, and start a ledger for this run."""
        self.update()
        spent_usd = records.bill_of(self._project, self.job).usd

        path = records.ledger_folder(self._project, self.job) / f"{time.time_ns()}.jsonl"
        ledger = self._stack.enter_context(closing(Ledger(path, self.job.id, time.time())))

        budget = Budget(spent_usd + self.job.unpriced_usd, self.job.unpriced_usd)
        self._stack.callback(self._save_unpriced, budget)
        return CostMeter(ledger, spent_usd, budget)

    def answers_of(self, member: Member) -> ModelAnswers:
        """Return the cached answers of a hosted model. Its name in the project does not matter."""
        return self._answer_cache.of_model(digest(self._answers_fingerprint(member), self._classes))

    def open_store(self, member: Member) -> None:
        """Open a model's store. If it is empty, the cascade has to be chosen and certified again."""
        store = OutputStore(self._folder / _store_name(self._model_key(member)), len(self._classes))
        self.stores[member.name] = self._stack.enter_context(closing(store))
        if not store.count():
            self.reset_cascade()

    def stores_of_other_tables(self, member: Member) -> Iterator[OutputStore]:
        """Yield a model's stores for the tables of unfinished jobs that are not running, each under its lock."""
        for path in self._folder.parent.glob(f"*/{_store_name(self._model_key(member))}"):
            with ExitStack() as stack:
                try:
                    stack.enter_context(_lock_of(path.parent))
                except OSError:  # this job or another one holds it
                    continue
                yield stack.enter_context(closing(OutputStore(path, len(self._classes))))

    def delete_store(self, model: str) -> None:
        """Delete a model's outputs, if its store is open."""
        if model in self.stores:
            self.stores.pop(model).close(delete=True)

    def save_settled_rows(self, rows: IntArray) -> None:
        """Record the rows that the certificate leaves out, besides the pilot sample. They must not change later."""
        if len(rows):
            write_atomically(self._settled_path, lambda file: np.save(file, rows))
        self.update(settled_rows=len(rows))

    def read_settled_rows(self) -> IntArray | None:
        """Return the rows of `save_settled_rows`, or None if their file is gone."""
        if not self.job.settled_rows:
            return np.empty(0, dtype=np.int64)
        return np.load(self._settled_path) if self._settled_path.exists() else None

    def delete_failed_rows(self, pool: Pool) -> None:
        """Delete the rows that have failed, so that the next run retries them.

        The outputs of a certified first tier stay, because the certificate is about exactly those.
        """
        job = self.job
        for member in pool.members:
            if member.name in self.stores and (job.certificate is None or member.name == job.reference):
                self.stores[member.name].delete_failed_rows()
                if member.traits.is_api:
                    self.answers_of(member).delete_abstentions()

    def reset_cascade(self) -> None:
        """Discard the chosen cascade and its certificate."""
        self.update(first_tier=None, cascade=None, certificate=None, settled_rows=0, completed_passes=())

    def update(self, **changes: Any) -> None:
        """Change fields of the job's record, and save it."""
        self.job = self.job.model_copy(update=changes)
        records.save(self._project, self.job)

    @property
    def students_folder(self) -> str:
        """The folder of the job's students, relative to the project."""
        return f"{STUDENTS}/job-{self.job.id}"

    def tier_key(self, pool: Pool, reference: str, students: object) -> str:
        """Return the fingerprint of what a kept tier depends on: the models, the recipes and the format of items."""
        columns = [(column.name, column.type) for column in pool.columns]
        item_format = (pool.classes, pool.input_shape, pool.input_dtype, columns)
        return digest(reference, students, item_format, *map(self._model_key, pool.members))[:16]

    def clean_up(self) -> None:
        """Delete what a finished job no longer needs, and what other jobs have left for longer than the cache's age."""
        for model in list(self.stores):
            self.delete_store(model)
        self._settled_path.unlink(missing_ok=True)

        shutil.rmtree(self._project.folder / self.students_folder, ignore_errors=True)
        with suppress(OSError):  # it may hold other students
            (self._project.folder / STUDENTS).rmdir()

        oldest_s = time.time() - self._project.file.answer_cache.max_days * SECONDS_PER_DAY
        for folder in self._folder.parent.iterdir():
            _delete_if_abandoned(folder, oldest_s)

    @cached_property
    def _answer_cache(self) -> AnswerCache:
        path = self._project.cache.path(f"{records.JOBS}/{ANSWERS_FILE}")
        return self._stack.enter_context(closing(AnswerCache(path, self._project.file.answer_cache)))

    @property
    def _settled_path(self) -> Path:
        return self._folder / f"settled-{self.job.id}.npy"

    def _save_unpriced(self, budget: Budget) -> None:
        if budget.unpriced_usd != self.job.unpriced_usd:
            self.update(unpriced_usd=budget.unpriced_usd)

    def _model_key(self, member: Member) -> str:
        return digest(member.name, self._answers_fingerprint(member))

    def _answers_fingerprint(self, member: Member) -> str:
        """Return the fingerprint of everything that affects a model's answers."""
        if not member.traits.is_api:
            return fingerprint(member, self._project.folder)

        options = {name: value for name, value in member.options.items() if name not in TRANSPORT_OPTIONS}
        hosted = member.model_copy(update={"options": options})
        current, earlier = (fingerprint(form, self._project.folder) for form in (hosted, as_keyed_earlier(hosted)))

        if current not in self._paid_under:
            is_earlier = not self._has_answers(member.name, current) and self._has_answers(member.name, earlier)
            self._paid_under[current] = earlier if is_earlier else current
        return self._paid_under[current]

    def _has_answers(self, model: str, model_fingerprint: str) -> bool:
        """Return whether the cache or an unfinished job has answers under a hosted model's fingerprint."""
        cached = self._answer_cache.of_model(digest(model_fingerprint, self._classes))
        stores = self._folder.parent.glob(f"*/{_store_name(digest(model, model_fingerprint))}")
        return bool(cached.latest(1)) or any(stores)


def _lock_of(folder: Path) -> BaseFileLock:
    return FileLock(folder / "lock", blocking=False, thread_local=False)


def _store_name(model_key: str) -> str:
    return f"{model_key[:16]}.sqlite"


def _delete_if_abandoned(folder: Path, oldest_s: float) -> None:
    """Delete the outputs for a table if no job has used them since `oldest_s`."""
    with suppress(OSError):  # another job holds the lock, or has deleted the folder
        if max((path.stat().st_mtime for path in folder.iterdir()), default=oldest_s) < oldest_s:
            with _lock_of(folder):
                shutil.rmtree(folder)
