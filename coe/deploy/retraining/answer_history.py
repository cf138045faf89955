"""The project's history of answered queries, in `.coe/recent/history`, and the routers' samples as its rows."""

from __future__ import annotations

import math
import uuid
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows, History
from coe.deploy.retraining.incumbent import Incumbent
from coe.deploy.retraining.sample_table import private_rows
from coe.deploy.services.project import ClassifierProject
from coe.io.storage.permissions import private_folder
from coe.ledger.input_sample import InputFormat, Reservoir, SampledInput, StoredAnswer, as_array, content_of
from coe.members.code import fingerprint
from coe.project.answered_rows import as_cells, read_answered_rows, write_answered_rows
from coe.project.cache import digest
from coe.project.exports import Export, query_times_s
from coe.project.retention import announce_deletion
from coe.project.rounds import Rounds, merge_rounds, read_rounds
from coe.project.stages.round_files import row_keys, source_of
from coe.project.store_entries import EXPORTS, HISTORY_FILE
from coe.types import MISSING_VOTE, Pool


@dataclass
class AnswerHistory:
    """Reads and writes a project's history. It starts with the rows of `data`, and takes new data in their place.

    Attributes:
        incumbent: The project with its current data.
        now_s: The time from which the age of a query is measured.
        history: The current state.
    """

    incumbent: Incumbent
    now_s: float
    history: History = field(init=False)

    def __post_init__(self) -> None:
        self._deletion_rule = "they exceed `history_rows` or `history_days`"
        stored, self._own_data = self._read()
        self.history = History(self.rows_of([], {}, 1.0, "") if stored is None else stored)
        self._spend(Rounds())
        if not self.incumbent.has_rows:
            return

        students = self.project.stages.students
        if students.round is not None:
            until_s = float(students.round.held_out.at_s.max())
            self._spend(Rounds(tested_until_s=until_s, released_until_s=until_s))
            if stored is None:
                self.add(students.round.training, students.round.held_out)
        elif self._own_data != students.data_fingerprint:
            self._own_data = students.data_fingerprint
            self._import_data()

    @property
    def project(self) -> ClassifierProject:
        """The project."""
        return self.incumbent.project

    @cached_property
    def source(self) -> str:
        """The current reference model, as in `AnsweredRows.sources`."""
        return source_of(fingerprint(self._pool.member(self.project.file.reference), self.project.folder))

    @property
    def input_format(self) -> InputFormat:
        """The format of the project's inputs."""
        return InputFormat(self._pool.input_dtype, self._pool.input_shape, self._pool.is_pixels)

    def add(self, *parts: AnsweredRows) -> None:
        """Add rows, and drop expired ones. The size is limited later, so that a sample displaces no training row."""
        new = self.history.rows.rows(slice(0)).followed_by(*parts)
        self.history = self.history.add(new, self.now_s, len(self.history.rows) + len(new), self._max_age_s)

    def latest(self, rows: AnsweredRows) -> AnsweredRows:
        """Return as many of the last rows as the history may have."""
        return rows.rows(slice(-self.project.file.service.ledger.history_rows, None))

    def add_samples(self, reservoirs: Sequence[Reservoir]) -> None:
        """Add every answered query of the routers' samples, and save the history."""
        parts = []
        for reservoir in reservoirs:
            if (answers := reservoir.answers) is not None and self._fits(reservoir):
                rows = [row for row in reservoir.rows if row.content in answers.by_input]
                parts.append(self.rows_of(rows, answers.by_input, reservoir.threshold, source_of(answers.reference)))

        self.add(*parts)
        self.save()

    def known_answers(self, reservoirs: Sequence[Reservoir]) -> dict[bytes, StoredAnswer]:
        """Return the answers that the current reference model has given, by input."""
        rows = self.history.rows.rows(self.history.rows.sources == self.source)
        known = {
            content_of(item): StoredAnswer(answer, probs.tobytes())
            for item, answer, probs in zip(rows.x, rows.answers.tolist(), rows.probs, strict=True)
        }

        for reservoir in filter(self.is_from_reference, reservoirs):
            assert reservoir.answers is not None
            for content, stored in reservoir.answers.by_input.items():
                if stored.answer >= 0 or content not in known:
                    known[content] = stored
        return known

    def is_from_reference(self, reservoir: Reservoir) -> bool:
        """Return whether a reservoir's answers are those of the current reference model."""
        answers = reservoir.answers
        return answers is not None and self._fits(reservoir) and source_of(answers.reference) == self.source

    def rows_of(
        self, rows: Sequence[SampledInput], answers: Mapping[bytes, StoredAnswer], chance: float, source: str
    ) -> AnsweredRows:
        """Return sampled queries with their answers. A query that `answers` lacks is unanswered."""
        classes = len(self._pool.classes)
        unanswered = StoredAnswer(MISSING_VOTE, np.zeros(classes, dtype=np.float32).tobytes())
        stored = [answers.get(row.content, unanswered) for row in rows]

        x = self.inputs_of(rows)
        return AnsweredRows(
            x=x,
            keys=row_keys([row.query_id for row in rows], x),
            answers=np.array([entry.answer for entry in stored], dtype=np.int64),
            probs=np.frombuffer(b"".join(entry.probs for entry in stored), np.float32).reshape(len(rows), classes),
            at_s=np.array([row.at_s for row in rows], dtype=np.float64),
            chances=np.full(len(rows), chance),
            sources=np.full(len(rows), source),
        )

    def inputs_of(self, rows: Sequence[SampledInput]) -> NDArray[Any]:
        """Return the inputs of sampled queries, as in `DataSet.x`."""
        dtype, shape, is_pixels = self.input_format
        if self.input_format.is_numeric or is_pixels:
            return as_array(rows, shape, dtype)
        return as_cells((row.content for row in rows), is_text=dtype == "text")

    def save(self) -> None:
        """Replace the history's file in one step."""
        self.project.cache.make_folder()
        private_folder(self._path.parent)

        rows = self.latest(self.history.rows)
        dropped = Counter(query_times_s(self._path).tolist()) - Counter(rows.at_s.tolist())
        write_answered_rows(self._path, rows, form=self._form, own_data=self._own_data)
        announce_deletion(self._path, dropped.total(), self._deletion_rule)

    def record_round(self, sample: Reservoir) -> None:
        """Record that a round spends a sample's queries, and its share of the error budget."""
        name = f"round {uuid.uuid4().hex}"
        rounds = read_rounds(self.project.cache)
        self._spend(rounds.with_tests([name], sample.rows[0].at_s, sample.rows[-1].at_s, is_round=True))

    def _spend(self, spent: Rounds) -> None:
        rounds = merge_rounds(self.project.cache, spent)
        self.history = History(self.history.rows, rounds.tested_until_s, rounds.released_until_s, rounds.failed_rounds)

    @cached_property
    def _max_age_s(self) -> float:
        return private_rows(self.project).history_max_age_s()

    @property
    def _path(self) -> Path:
        return self.project.cache.path(HISTORY_FILE)

    @property
    def _pool(self) -> Pool:
        return self.incumbent.pool

    @property
    def _form(self) -> str:
        columns = [column.name for column in self._pool.columns]
        return digest(self._pool.classes, self.input_format, columns)

    def _fits(self, reservoir: Reservoir) -> bool:
        has_classes = reservoir.answers is not None and reservoir.answers.classes == self._pool.classes
        return has_classes and reservoir.input_format == self.input_format

    def _read(self) -> tuple[AnsweredRows | None, str]:
        """Return the stored rows, and the fingerprint of the data that they include."""
        if not self._path.exists():
            return None, ""

        rows, state = read_answered_rows(self._path)
        if str(state["form"]) == self._form:
            return rows, str(state["own_data"])

        self._deletion_rule = "the classes or the inputs have changed"
        return self.rows_of([], {}, 1.0, ""), ""

    def _import_data(self) -> None:
        """Replace the project's own rows. An earlier export counts as live queries with the time of its oldest."""
        data = self.project.stages.inputs.rows
        table = self.project.stages.students.teacher_predictions

        path = self.project.data_files[0].resolve()
        at_s = OWN_ROWS_S
        if path.is_relative_to(self.project.cache.path(EXPORTS).resolve()):
            at_s = Export(path.parent).age.oldest_s
            self._spend(Rounds(tested_until_s=path.stat().st_mtime))

        answers = table.answers[:, 0]
        one_hot = answers[:, None] == np.arange(len(table.classes))
        own = AnsweredRows(
            x=data.x.astype(object) if data.is_text else data.x,
            keys=row_keys(data.items.tolist(), data.x),
            answers=answers,
            probs=(one_hot if table.probs is None else table.probs[:, 0]).astype(np.float32),
            at_s=np.full(len(data), at_s),
            chances=np.full(len(data), math.nan),
            sources=np.full(len(data), self.source),
        )

        live = self.history.rows.rows(self.history.rows.at_s != OWN_ROWS_S)
        self.history = replace(self.history, rows=live)
        self.add(own)
