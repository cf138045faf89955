"""The reference model's logged answers from `data.answers`, which replace running it on the rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any

import numpy as np

from coe.data.dataset import DataSet, content_hashes
from coe.data.labels import certain, folded, listed, spelled
from coe.data.records import is_gap, number
from coe.errors import Command, InvalidInput, Problem
from coe.members.base import Batch, make_runner
from coe.members.checks.logged_answers import BATCH_ROWS, LogComparison, compare_with_log, compared_rows
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.hub.classes import class_words
from coe.members.predict import answered
from coe.members.threshold import threshold_of
from coe.project.cache import Fingerprints, digest
from coe.project.classifiers.stages.inputs import data_settings
from coe.project.folder import ProjectFolder, location
from coe.storage.versioned import read_fields, write_fields
from coe.types import Member, Pool, Probabilities
from coe.types.tables import PredictionTable

COMPARISON_FILE = "log-comparison.json"
SUM_TOLERANCE = 0.02
"""Logged scores are often rounded."""


@dataclass
class LoggedReference:
    """A model with its log.

    Attributes:
        project: The project.
        pool: A pool that holds only the model.
        rows: The rows, with the cells of the log's columns.
        confirm_requests: Called with the pool and the number of rows before the model runs.
    """

    project: ProjectFolder
    pool: Pool
    rows: DataSet
    confirm_requests: Callable[[Pool, int], None]

    def predictions(self) -> PredictionTable:
        """Return the log as the model's predictions, with placeholders as labels.

        Raises:
            InvalidInput: A cell is invalid, or the model answers differently.
        """
        self.comparison()

        member = self._member
        threshold = threshold_of(member, self.pool)
        answers = answered(self._probs, None if threshold is None else threshold.answers(self._probs))
        return PredictionTable(
            members=(member.name,),
            classes=self.pool.classes,
            items=self.rows.items,
            labels=np.zeros(len(self.rows), dtype=np.int64),
            splits=self.rows.splits,
            answers=answers[:, None],
            probs=self._probs[:, None] if member.logged == "scores" else None,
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
        comparison = self.project.cache.get(
            COMPARISON_FILE,
            self._cache_inputs,
            compute=self._compare_here,
            read=lambda path: LogComparison(**read_fields(path)),
            write=lambda path, comparison: write_fields(path, asdict(comparison)),
            survives_upgrade=True,
        )
        self._require_match(comparison)
        return comparison

    def compare_deployed(self, predict: Callable[[Batch], Probabilities]) -> None:
        """Compare the served model with the log, store the result, and raise `InvalidInput` if it differs."""
        comparison = self._compare(predict, batch_rows=1)  # a single row always fits in a replica's memory
        self.project.cache.store(
            COMPARISON_FILE, self._cache_inputs, lambda path: write_fields(path, asdict(comparison))
        )
        self._require_match(comparison)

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
        return (
            f"The certificate rests on the log: {name} is too large to run here, so nothing shows yet that it gives "
            f"the logged answers. {next_step}"
        )

    # --- Comparing ----------------------------------------------------------------------------------------------------

    @property
    def _member(self) -> Member:
        return self.pool.members[0]

    @cached_property
    def _sample(self) -> tuple[Batch, Probabilities]:
        rows = compared_rows(self._probs.argmax(axis=1))
        return self.rows.x[rows], self._probs[rows]

    @cached_property
    def _cache_inputs(self) -> Fingerprints:
        x, probs = self._sample
        return {
            "model": fingerprint(self._member, self.project.folder),
            "log": digest(*content_hashes(x), probs.tolist()),
        }

    def _compare(self, predict: Callable[[Batch], Probabilities], batch_rows: int) -> LogComparison:
        step = f"comparing {self._member.name} with its log"
        self.project.progress(step, 0, 1)
        comparison = compare_with_log(predict, *self._sample, batch_rows)
        self.project.progress(step, 1, 1)
        return comparison

    def _compare_here(self) -> LogComparison:
        with using_all_cores(), closing(make_runner(self._member, self.pool, self.project.folder)) as runner:
            if runner.inner.is_too_large():
                return LogComparison()

            self.confirm_requests(self.pool, len(self._sample[0]))
            runner.load()
            comparison = self._compare(runner.predict, BATCH_ROWS)

        self._require_match(comparison)  # before it is stored, since the cause may be in no fingerprint
        return comparison

    def _require_match(self, comparison: LogComparison) -> None:
        if comparison.is_refuted:
            remedy = "check its revision, prompt and classes, or remove `answers` to run it on all rows"
            raise self._invalid(f"must be a log of {self._member.name}, which {comparison}", remedy=remedy)

    # --- Reading ------------------------------------------------------------------------------------------------------

    @cached_property
    def _probs(self) -> Probabilities:
        assert self.rows.logged is not None
        setting = data_settings(self.project).answers
        if isinstance(setting, Mapping):
            return self._read_scores(self.rows.logged, [spelled(name) for name in setting])
        return self._read_answers(self.rows.logged[:, 0])

    def _read_answers(self, cells: Any) -> Probabilities:
        """Match the first line of each cell with a class, or with a language model's word for it."""
        classes = self.pool.classes
        words = class_words(self._member.options.get("classes"), classes) if self._member.is_prompted else None
        by_name = {name: index for index, name in enumerate(classes)}
        by_loose_name = {_loosely(name): index for names in (words or (), classes) for index, name in enumerate(names)}

        answers = [by_name.get(spelled(cell), by_loose_name.get(_loosely(cell))) for cell in cells]
        if unknown := [row for row, answer in enumerate(answers) if answer is None or is_gap(cells[row])]:
            found = f"{cells[unknown[0]]!r:.60} in row {self.rows.items[unknown[0]]} ({len(unknown):,} such rows)"
            remedy = "correct or remove them; for a column of scores, write `answers: {CLASS: COLUMN}`"
            raise self._invalid(f"must contain one of the classes in every row: {listed(classes)}", found, remedy)
        return certain(np.array(answers), len(classes))

    def _read_scores(self, cells: Any, names: list[str]) -> Probabilities:
        """Read a column of probabilities for every class, or for all but one."""
        classes = self.pool.classes
        missing = [index for index, name in enumerate(classes) if name not in names]
        if len(missing) > 1 or not set(names) <= set(classes):
            raise self._invalid(f"must name a column for all classes, or all but one: {listed(classes)}", listed(names))

        probs = np.zeros((len(cells), len(classes)))
        probs[:, list(map(classes.index, names))] = np.array(
            [list(map(number, row)) for row in cells], dtype=np.float64
        )
        probs[:, missing] = np.maximum(0, 1 - probs.sum(axis=1, keepdims=True))

        is_valid = (probs >= 0).all(axis=1) & (np.abs(probs.sum(axis=1) - 1) <= SUM_TOLERANCE)
        if not is_valid.all():
            row = int(is_valid.argmin())
            found = f"{cells[row].tolist()} in row {self.rows.items[row]}"
            raise self._invalid("must contain probabilities that sum to 1", found, "convert logits with softmax")
        return np.asarray(probs / probs.sum(axis=1, keepdims=True), dtype=np.float32)

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(location(self.project, "data.answers"), rule, found, remedy))


def _loosely(answer: Any) -> str:
    return folded(spelled(answer).partition("\n")[0]).rstrip(".")
