"""The stored outputs of models for the rows of one table, from which a job resumes.

Each model has one SQLite file, named after its fingerprint. A task's outputs are one transaction, so a killed process
or a full disk loses only the tasks in flight. Rows are identified by their position in the table.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from coe.errors import CoeError, Unavailable, check_version
from coe.types import MISSING_VOTE, BoolArray, IntArray, Probabilities
from coe.types.label_sets import label_sets
from coe.types.tables import Outputs

VERSION = 1
_SCHEMA = f"""
    PRAGMA journal_mode = TRUNCATE;
    CREATE TABLE IF NOT EXISTS outputs (
        low INT, high INT, called INT, busy_s REAL, prompt_tokens INT, completion_tokens INT, errors TEXT,
        rows BLOB, answers BLOB, probs BLOB);
    CREATE INDEX IF NOT EXISTS by_rows ON outputs (high, low);
    CREATE TABLE IF NOT EXISTS batches (file_id TEXT PRIMARY KEY, low INT, high INT, rows BLOB);
    PRAGMA user_version = {VERSION};
"""


@dataclass(frozen=True)
class Scores:
    """A model's outputs for some rows, and what they cost."""

    rows: IntArray
    answers: IntArray
    """Class indices; negative for a row without an answer."""
    probs: Probabilities | None = None
    """Shape (rows, classes); None for a model that gives only answers."""
    errors: Mapping[int, str] = field(default_factory=dict)
    """The reason why a row has no answer, by its position in the table."""
    busy_s: float = 0.0
    tokens: tuple[int, int] = (0, 0)
    """The total prompt tokens and completion tokens."""
    fee_usd: float = 0.0
    unpriced: int = 0
    """The number of requests that may have been billed, but are not in `fee_usd`."""
    interruption: CoeError | None = None
    """The error that ends the job once these outputs are stored. The rows left unanswered are not in `rows`."""

    @classmethod
    def from_errors(cls, errors: Mapping[int, str]) -> Scores:
        """Return the outputs for rows that never reached the model."""
        rows = np.array(list(errors), dtype=np.int64)
        return cls(rows, np.full(len(errors), MISSING_VOTE), errors=errors)


@dataclass(frozen=True)
class StoredOutputs:
    """The stored outputs of one model for the rows that were looked up."""

    answers: IntArray
    probs: Probabilities | None
    errors: dict[int, str]
    is_stored: BoolArray
    """Whether each row has an output or an error, or is in a batch at the provider."""
    is_batched: BoolArray


class OutputStore:
    """The SQLite file with the outputs of one model. Only one thread may use it.

    Attributes:
        n_failed: The number of stored rows without an answer.
    """

    def __init__(self, path: Path, n_classes: int) -> None:
        self.path = path
        self._n_classes = n_classes
        self._db = sqlite3.connect(path)

        with self._transaction():
            (version,) = self._db.execute("PRAGMA user_version").fetchone()
            check_version(str(path), version, VERSION)
            self._db.executescript(_SCHEMA)

            blobs = self._db.execute("SELECT answers FROM outputs")
            self.n_failed = sum(int((np.frombuffer(blob, "<i4") < 0).sum()) for (blob,) in blobs)

    def add(self, scores: Scores, batch_file_id: str = "") -> None:
        """Store outputs, and in the same transaction remove the pending batch that they came from, if any."""
        rows = scores.rows.astype("<i8")
        probs = None if scores.probs is None else scores.probs.astype("<f4", copy=False).tobytes()

        with self._transaction():
            self._db.execute("DELETE FROM batches WHERE file_id = ?", (batch_file_id,))
            if not len(rows):
                return

            timed_rows = len(rows) if scores.busy_s else 0
            values = (
                int(rows.min()),
                int(rows.max()),
                timed_rows,
                scores.busy_s,
                *scores.tokens,
                json.dumps(scores.errors),
                rows.tobytes(),
                scores.answers.astype("<i4").tobytes(),
                probs,
            )
            self._db.execute("INSERT INTO outputs VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values)
        self.n_failed += int((scores.answers < 0).sum())

    def read(self, rows: IntArray) -> StoredOutputs:
        """Return the outputs for the rows at these ascending positions."""
        answers = np.full(len(rows), MISSING_VOTE, dtype=np.int64)
        is_stored = np.zeros(len(rows), dtype=np.bool_)
        is_batched = np.zeros(len(rows), dtype=np.bool_)
        probs = None
        errors: dict[int, str] = {}
        span = (int(rows[0]), int(rows[-1]))

        with self._transaction():
            query = "SELECT rows, answers, probs, errors FROM outputs WHERE high >= ? AND low <= ?"
            for rows_blob, answers_blob, probs_blob, errors_json in self._db.execute(query, span):
                targets, is_requested = _match_rows(rows, rows_blob)
                answers[targets] = np.frombuffer(answers_blob, "<i4")[is_requested]
                is_stored[targets] = True
                if probs_blob is not None:
                    if probs is None:
                        probs = np.zeros((len(rows), self._n_classes), dtype=np.float32)
                    probs[targets] = np.frombuffer(probs_blob, "<f4").reshape(-1, self._n_classes)[is_requested]
                errors |= {int(row): error for row, error in json.loads(errors_json).items()}

            for (rows_blob,) in self._db.execute("SELECT rows FROM batches WHERE high >= ? AND low <= ?", span):
                targets, _ = _match_rows(rows, rows_blob)
                is_batched[targets] = True

        return StoredOutputs(answers, probs, errors, is_stored | is_batched, is_batched)

    def count(self) -> int:
        """Return the number of rows with an output or an error."""
        with self._transaction():
            return int(self._db.execute("SELECT total(length(rows)) / 8 FROM outputs").fetchone()[0])

    def mean_row_s(self) -> float:
        """Return the mean busy time of the timed rows."""
        return self._mean_per_timed_row("busy_s")

    def mean_tokens(self) -> tuple[float, float]:
        """Return the mean prompt tokens and completion tokens of the timed rows."""
        return self._mean_per_timed_row("prompt_tokens"), self._mean_per_timed_row("completion_tokens")

    def begin_batch(self, file_id: str, rows: IntArray) -> None:
        """Record that the rows of this uploaded file are about to become a batch at the provider."""
        values = (file_id, int(rows.min()), int(rows.max()), rows.astype("<i8").tobytes())
        with self._transaction():
            self._db.execute("INSERT INTO batches VALUES (?, ?, ?, ?)", values)

    def pending_batches(self) -> dict[str, IntArray]:
        """Return the rows of the batches that have not been collected, by the id of their input file."""
        with self._transaction():
            batches = self._db.execute("SELECT file_id, rows FROM batches")
            return {file_id: np.frombuffer(rows_blob, "<i8") for file_id, rows_blob in batches}

    def example_error(self) -> str:
        """Return the error of one of the last rows that failed, or an empty string."""
        query = "SELECT errors FROM outputs WHERE errors != '{}' ORDER BY rowid DESC LIMIT 1"
        with self._transaction():
            row = self._db.execute(query).fetchone()
        return "" if row is None else str(next(iter(json.loads(row[0]).values())))

    def delete_failed_rows(self) -> None:
        """Delete the rows without an answer, so that the next run retries them."""
        select = "SELECT rows, answers, probs FROM outputs WHERE rowid = ?"
        update = "UPDATE outputs SET rows = ?, answers = ?, probs = ?, errors = '{}' WHERE rowid = ?"

        with self._transaction():
            for (rowid,) in self._db.execute("SELECT rowid FROM outputs").fetchall():
                rows_blob, answers_blob, probs_blob = self._db.execute(select, (rowid,)).fetchone()
                answers = np.frombuffer(answers_blob, "<i4")
                keep = answers >= 0
                if keep.all():
                    continue

                rows = np.frombuffer(rows_blob, "<i8")[keep]
                probs = probs_blob and np.frombuffer(probs_blob, "<f4").reshape(len(keep), -1)[keep].tobytes()
                self._db.execute(update, (rows.tobytes(), answers[keep].tobytes(), probs, rowid))
        self.n_failed = 0

    def clear(self) -> None:
        """Delete all outputs."""
        with self._transaction():
            self._db.execute("DELETE FROM outputs")
        self.n_failed = 0

    def close(self, *, delete: bool = False) -> None:
        """Close the file, and optionally delete it."""
        self._db.close()
        if delete:
            self.path.unlink(missing_ok=True)
            self.path.with_name(f"{self.path.name}-journal").unlink(missing_ok=True)

    def _mean_per_timed_row(self, column: str) -> float:
        query = f"SELECT total(called), total({column}) FROM outputs WHERE called"
        with self._transaction():
            n_rows, total = self._db.execute(query).fetchone()
        return float(total / max(1, n_rows))

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        try:
            with self._db:
                yield
        except sqlite3.OperationalError as error:
            remedy = "free some disk space, then run the same command to resume"
            raise Unavailable(f"{self.path}: {error}; {remedy}") from None
        except sqlite3.DatabaseError as error:
            raise Unavailable(f"{self.path}: {error}; delete this file to run its model again") from None


class OutputView:
    """The stored outputs of all models for some rows, in the form that `route` reads.

    A model's store is read on first use. A row without an output is a missing vote.
    """

    def __init__(self, stores: Mapping[str, OutputStore], rows: IntArray, classes: tuple[str, ...]) -> None:
        self.rows = rows
        self._stores = stores
        self._classes = classes
        self._cache: dict[str, StoredOutputs] = {}

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, model: str) -> StoredOutputs:
        if model not in self._cache:
            self._cache[model] = self._stores[model].read(self.rows)
        return self._cache[model]

    def outputs(self, members: Sequence[str]) -> Outputs:
        """Return the outputs of these models."""
        stored = [self[name] for name in members]
        answers = np.stack([outputs.answers for outputs in stored], axis=1)
        probs = np.stack([self._probabilities(outputs) for outputs in stored], axis=1)
        if (sets := label_sets(self._classes)) is not None:
            sets.separate(answers, probs)
        return Outputs(answers, probs, None, probs.shape[2], self._classes)

    def _probabilities(self, outputs: StoredOutputs) -> Probabilities:
        """Return a model's probabilities. They are one-hot if it gives only answers, as they are in serving."""
        if outputs.probs is not None:
            return outputs.probs

        probs = np.zeros((len(outputs.answers), len(self._classes)), dtype=np.float32)
        answered = np.flatnonzero(outputs.answers >= 0)
        probs[answered, outputs.answers[answered]] = 1.0
        return probs


def _match_rows(rows: IntArray, rows_blob: bytes) -> tuple[IntArray, BoolArray]:
    """Return the indices in `rows` of the stored rows that it contains, and a mask of those among the stored rows."""
    stored_rows = np.frombuffer(rows_blob, "<i8")
    is_consecutive = rows[-1] - rows[0] == len(rows) - 1
    indices = stored_rows - rows[0] if is_consecutive else np.searchsorted(rows, stored_rows)
    indices = np.clip(indices, 0, len(rows) - 1)

    is_requested = rows[indices] == stored_rows
    return indices[is_requested], is_requested
