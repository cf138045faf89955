"""The reference model's logged answers from `data.answers`, which replace running it on the rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from pathlib import Path

import numpy as np

from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.io.data.dataset import DataSet, content_hashes
from coe.io.data.labels import listed, spelled
from coe.io.storage.versioned import read_fields, write_fields
from coe.members.base import Batch, BatchReply, Checked, make_runner
from coe.members.checks.logged_answers import (
    BATCH_ROWS,
    WRONG_LOG_REMEDY,
    LogComparison,
    compare_with_log,
    compared_rows,
)
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.predict import answered
from coe.members.threshold import threshold_of
from coe.project.cache import Fingerprints, digest
from coe.project.folder import ProjectFolder, location
from coe.project.stages.inputs import data_settings
from coe.project.stages.log_cells import LogCells
from coe.project.stages.log_tokens import extrapolated_tokens
from coe.project.stages.prompted_models import check_replies
from coe.types import IntArray, Member, Pool, Probabilities, Tokens
from coe.types.notes import Note
from coe.types.tables import PredictionTable

COMPARISON_FILE = "log-comparison.json"


def stored_comparison(project: ProjectFolder) -> LogComparison:
    """Return the comparison of a project's last check or deployment, for commands that lack the log."""
    path = project.cache.path(COMPARISON_FILE)
    return _read_comparison(path) if path.exists() else LogComparison()


def store_comparison(project: ProjectFolder, fingerprints: Fingerprints, comparison: LogComparison) -> None:
    """Store a comparison that was made on a cluster. It holds until the model or the log changes."""
    project.cache.store(COMPARISON_FILE, fingerprints, lambda path: write_fields(path, asdict(comparison)))


def require_unrefuted(project: ProjectFolder, model: str, comparison: LogComparison) -> None:
    """Raise `InvalidInput` if a stored comparison refutes a model's log."""
    if comparison.is_refuted:
        again = f"If you have repaired its server instead, delete {project.cache.path(COMPARISON_FILE)}"
        raise _wrong_log(project, model, comparison, f"{WRONG_LOG_REMEDY}. {again}")


def _wrong_log(project: ProjectFolder, model: str, comparison: LogComparison, remedy: str) -> InvalidInput:
    rule = f"must be a log of {model}, which {comparison}"
    return InvalidInput(Problem(location(project, "data.answers"), rule, remedy=remedy))


def _read_comparison(path: Path) -> LogComparison:
    return LogComparison(**read_fields(path))


@dataclass
class LoggedReference:
    """A model with its log.

    Attributes:
        project: The project.
        pool: A pool that holds only the model.
        rows: The rows, with the cells of the log's columns.
        confirm_requests: Called with the pool and the number of rows before the model runs.
        needs_gpus: Whether the model is a server that is planned for GPUs, and is therefore not started here.
        can_call: Returns whether a model that is a Ray Serve deployment can be called from here.
    """

    project: ProjectFolder
    pool: Pool
    rows: DataSet
    confirm_requests: Callable[[Pool, int], None]
    needs_gpus: bool = False
    can_call: Callable[[Member], bool] | None = None

    def predictions(self) -> PredictionTable:
        """Return the log as the model's predictions, with placeholders as labels.

        Raises:
            InvalidInput: A cell is invalid, or the model answers differently.
        """
        tokens = self._tokens(self.comparison())

        member = self._member
        return PredictionTable(
            members=(member.name,),
            classes=self.pool.classes,
            items=self.rows.items,
            labels=np.zeros(len(self.rows), dtype=np.int64),
            splits=self.rows.splits,
            answers=self._answers[:, None],
            probs=self._probs[:, None] if member.logged == "scores" else None,
            tokens=None if tokens is None else tokens[:, None],
            sources={member.name: fingerprint(member, self.project.folder)},
            content=content_hashes(self.rows.x),
            sample=self.rows.sample,
            groups=self.rows.groups,
        )

    def comparison(self) -> LogComparison:
        """Return the stored comparison, or make it here. It has no rows if the model is too large for that.

        Raises:
            InvalidInput: The comparison refutes the log.
        """
        if self._member.traits.is_deployment and self.can_call is not None:
            is_stored = self.project.cache.is_fresh(COMPARISON_FILE, self.fingerprints, survives_upgrade=True)
            if not is_stored and not self.can_call(self._member):
                return LogComparison()  # not stored, so that a later check can compare

        comparison = self.project.cache.get(
            COMPARISON_FILE,
            self.fingerprints,
            compute=self._compare_here,
            read=_read_comparison,
            write=lambda path, comparison: write_fields(path, asdict(comparison)),
            survives_upgrade=True,
        )
        require_unrefuted(self.project, self._member.name, comparison)
        return comparison

    def compare_deployed(self, predict: Callable[[Batch], Probabilities]) -> None:
        """Compare the served model with the log, store the result, and raise `InvalidInput` if it differs."""
        comparison = self._compare(predict, batch_rows=1)  # a single row always fits in a replica's memory
        store_comparison(self.project, self.fingerprints, comparison)
        require_unrefuted(self.project, self._member.name, comparison)

    @cached_property
    def fingerprints(self) -> Fingerprints:
        """Those of the model, and of the rows on which it is compared with its log."""
        x, probs = self._sample
        return {
            "model": fingerprint(self._member, self.project.folder),
            "log": digest(*content_hashes(x), probs.tolist()),
        }

    def describe(self) -> str:
        """Return a sentence on how far the certificate rests on the log."""
        name = self._member.name
        comparison = self.comparison()
        if comparison.rows:
            matching = comparison.rows - comparison.differing
            return f"The answers of {name} come from the log, which it repeats on {matching} of {comparison.rows} rows."

        next_step = f"`{Command('up')}` compares them if the plan serves {name}."
        if reason := self.project.list_data().withheld_reason:
            next_step = f"`{Command('up')}` sends no rows to a cluster to compare them, because {reason}."
        why = "is started only on its GPUs" if self.needs_gpus else "is too large to run here"
        if self._member.traits.is_deployment:
            why = "was not called"
            next_step = f"To compare them, run `{Command('check', '--yes')}` on its cluster."
        return (
            f"The certificate rests on the log: {name} {why}, so nothing shows yet that it gives the logged answers. "
            f"{next_step}"
        )

    def notes(self) -> Iterator[Note]:
        """Yield the warnings about replies without a class, and about classes that the log never has."""
        name = self._member.name
        if self._member.logged == "answers" and (unread := self._cells.describe_unread(self._answers < 0)):
            yield Note(
                "unreadable_logged_replies",
                f"These logged replies of {name} state no class, or several, so they count as unanswered: {unread}. "
                f"If they state one, {self._cells.how_to_read}.",
            )

        counts = np.bincount(self._answers[self._answers >= 0], minlength=len(self.pool.classes))
        if absent := [self.pool.classes[index] for index in np.flatnonzero(counts == 0)]:
            yield Note(
                "classes_missing_from_log",
                f"The log of {name} never has these classes: {listed(absent)}. Students cannot learn them, and the "
                "certificate says nothing about them. Check their spelling, or add rows that have them.",
            )

    def replies(self) -> list[str]:
        """Return the text of each row's logged answer."""
        return self._cells.replies

    # --- Comparing ----------------------------------------------------------------------------------------------------

    @property
    def _member(self) -> Member:
        return self.pool.members[0]

    @cached_property
    def _sample(self) -> tuple[Batch, Probabilities]:
        return self.rows.x[self._sample_rows], self._probs[self._sample_rows]

    @cached_property
    def _sample_rows(self) -> IntArray:
        return compared_rows(answered(self._probs))

    def _compare(self, predict: Callable[[Batch], Probabilities], batch_rows: int) -> LogComparison:
        step = f"comparing {self._member.name} with its log"
        self.project.progress(step, 0, 1)
        comparison = compare_with_log(predict, *self._sample, batch_rows)
        self.project.progress(step, 1, 1)
        return comparison

    def _compare_here(self) -> LogComparison:
        with using_all_cores(), closing(make_runner(self._member, self.pool, self.project.folder)) as runner:
            if self.needs_gpus or runner.inner.is_too_large():
                return LogComparison()

            self.confirm_requests(self.pool, len(self._sample[0]))
            runner.load()
            comparison = self._compare_with_runner(runner)

        if comparison.is_refuted:
            check_replies(self.project, self.pool, self.rows)  # names the cause, if the model writes other words

            # This one is not stored, since the cause may be in no fingerprint.
            raise _wrong_log(self.project, self._member.name, comparison, WRONG_LOG_REMEDY)
        return comparison

    def _compare_with_runner(self, runner: Checked) -> LogComparison:
        """Compare a loaded model, and keep the token counts of a language model's requests."""
        from coe.members.runners.openai_runner import OpenAIRunner  # httpx is slow to import

        replies: list[BatchReply] = []

        def predict(batch: Batch) -> Probabilities:
            replies.append(runner.ask(batch))
            return replies[-1].probs

        comparison = self._compare(predict, BATCH_ROWS)
        if not isinstance(runner.inner, OpenAIRunner):
            return comparison

        failed = sum(int(np.isnan(reply.probs).any(axis=1).sum()) for reply in replies)
        if failed and comparison.is_refuted:
            raise Unavailable(
                f"{self._member.name} cannot be compared with its log, because {failed} of {comparison.rows} requests "
                "failed. Try again, or raise its `retries` and `timeout_s`"
            )

        tokens = [counts for reply in replies if reply.tokens is not None for counts in reply.tokens[:, :2].tolist()]
        return replace(comparison, tokens=tokens)

    # --- Reading ------------------------------------------------------------------------------------------------------

    @cached_property
    def _cells(self) -> LogCells:
        return LogCells(self.project, self.pool, self.rows)

    @cached_property
    def _probs(self) -> Probabilities:
        setting = data_settings(self.project).answers
        if isinstance(setting, Mapping):
            return self._cells.read_scores([spelled(name) for name in setting])
        return self._cells.read_answers()

    @cached_property
    def _answers(self) -> IntArray:
        threshold = threshold_of(self._member, self.pool)
        return answered(self._probs, None if threshold is None else threshold.answers(self._probs))

    def _tokens(self, comparison: LogComparison) -> Tokens | None:
        """Return each row's token counts, from those that the model reported for the compared rows."""
        if not comparison.tokens or self._member.traits.is_server:
            return None

        from coe.members.runners.openai_runner import OpenAIRunner  # httpx is slow to import

        runner = make_runner(self._member, self.pool, self.project.folder)
        assert isinstance(runner.inner, OpenAIRunner)
        if self._member.options.get("items_file"):
            with closing(runner):
                runner.load()  # reads the texts, and sends no request

        request_bytes = np.array(runner.inner.request_bytes(runner.inputs(self.rows.x)))
        counted = np.array(comparison.tokens)
        return extrapolated_tokens(counted, self._sample_rows[: len(counted)], request_bytes, self._answers)
