"""The stored outputs of models for the rows of one table, from which a job resumes.

Each model has one SQLite file, named after its fingerprint. A task's outputs are one transaction, so a killed process or a full
disk loses only the tasks in flight.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from coe.errors import Unavailable, check_version
from coe.types import MISSING_VOTE, BoolArray, IntArray, Probabilities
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
    """A model's outputs for some rows."""

    rows: IntArray
    answers: IntArray
    """Class indices; `MISSING_VOTE` for a row in `errors`."""
    probs: Probabilities | None = None
    """(rows, classes); None for a model that gives only answers."""
    errors: Mapping[int, str] = field(default_factory=dict)
    """Position in the table -> the reason why the row has no answer."""
    busy_s: float = 0.0
    tokens: tuple[int, int] = (0, 0)
    """The sums of prompt and completion tokens."""
    fee_usd: float = 0.0
    unpriced: int = 0
    """Requests that may have been billed, and are not in `fee_usd`."""
    outage: str = ""
    """The reason why the model stopped answering. The rows that it left are not among `rows`."""

    @classmethod
    def failed(cls, errors: Mapping[int, str]) -> Scores:
        """The outputs for rows that never reached the model."""
        return cls(np.array(list(errors), dtype=np.int64), np.full(len(errors), MISSING_VOTE), errors=errors)


@dataclass(frozen=True)
class Stored:
    """The stored outputs of one model for the rows that were looked up."""

    answers: IntArray
    probs: Probabilities | None
    errors: dict[int, str]
    is_known: BoolArray
    """True for a row that has an output or an error, or is in a batch at the provider."""


class Store:
    """The outputs of one model. One thread uses it."""

    def __init__(self, path: Path, classes: int) -> None:
        self.path, self.classes = path, classes
        self._db = sqlite3.connect(path)
        with self._transaction():
            check_version(str(path), self._db.execute("PRAGMA user_version").fetchone()[0], VERSION)
            self._db.executescript(_SCHEMA)

    def add(self, scores: Scores, batch: str = "") -> None:
        """Store outputs. batch: the input file of the provider's batch that they end."""
        rows = scores.rows.astype("<i8")
        probs = None if scores.probs is None else scores.probs.astype("<f4", copy=False).tobytes()
        with self._transaction():
            self._db.execute("DELETE FROM batches WHERE file_id = ?", (batch,))
            if len(rows):
                facts = int(rows.min()), int(rows.max()), len(rows) if scores.busy_s else 0, scores.busy_s
                arrays = rows.tobytes(), scores.answers.astype("<i4").tobytes(), probs
                values = *facts, *scores.tokens, json.dumps(scores.errors), *arrays
                self._db.execute("INSERT INTO outputs VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", values)

    def read(self, rows: IntArray) -> Stored:
        """The outputs for the rows at these ascending positions."""
        answers, is_known = np.full(len(rows), MISSING_VOTE, dtype=np.int64), np.zeros(len(rows), dtype=np.bool_)
        probs, errors, span = None, dict[int, str](), (int(rows[0]), int(rows[-1]))
        with self._transaction():
            query = "SELECT rows, answers, probs, errors FROM outputs WHERE high >= ? AND low <= ?"
            for own_rows, own_answers, own_probs, own_errors in self._db.execute(query, span):
                here, there = _matching(rows, own_rows)
                answers[here], is_known[here] = np.frombuffer(own_answers, "<i4")[there], True
                if own_probs is not None:
                    probs = np.zeros((len(rows), self.classes), dtype=np.float32) if probs is None else probs
                    probs[here] = np.frombuffer(own_probs, "<f4").reshape(-1, self.classes)[there]
                errors |= {int(row): error for row, error in json.loads(own_errors).items()}
            for (own_rows,) in self._db.execute("SELECT rows FROM batches WHERE high >= ? AND low <= ?", span):
                is_known[_matching(rows, own_rows)[0]] = True
        return Stored(answers, probs, errors, is_known)

    def count(self) -> int:
        """The number of rows with an output or an error."""
        with self._transaction():
            return int(self._db.execute("SELECT total(length(rows)) / 8 FROM outputs").fetchone()[0])

    def per_row(self) -> tuple[float, float, float]:
        """The mean busy seconds, prompt tokens and completion tokens of the timed rows."""
        query = "SELECT total(called), total(busy_s), total(prompt_tokens), total(completion_tokens) FROM outputs WHERE called"
        with self._transaction():
            rows, busy_s, prompt, completion = self._db.execute(query).fetchone()
        return busy_s / max(1, rows), prompt / max(1, rows), completion / max(1, rows)

    def begin_batch(self, file_id: str, rows: IntArray) -> None:
        """Record that the rows of this uploaded file are about to become a batch at the provider."""
        values = file_id, int(rows.min()), int(rows.max()), rows.astype("<i8").tobytes()
        with self._transaction():
            self._db.execute("INSERT INTO batches VALUES (?, ?, ?, ?)", values)

    def batches(self) -> list[str]:
        """The input files of the batches that have not been collected."""
        with self._transaction():
            return [file_id for (file_id,) in self._db.execute("SELECT file_id FROM batches")]

    def forget_errors(self) -> None:
        """Forget the rows that failed, so that a later job tries them again. For a model without probabilities."""
        with self._transaction():
            query = "SELECT rowid, rows, answers FROM outputs WHERE errors != '{}'"
            for key, own_rows, own_answers in self._db.execute(query).fetchall():
                rows, answers = np.frombuffer(own_rows, "<i8"), np.frombuffer(own_answers, "<i4")
                kept = (each[answers != MISSING_VOTE].tobytes() for each in (rows, answers))
                self._db.execute(
                    "UPDATE outputs SET rows = ?, answers = ?, errors = '{}' WHERE rowid = ?", (*kept, key)
                )

    def clear(self) -> None:
        """Forget all outputs."""
        with self._transaction():
            self._db.execute("DELETE FROM outputs")

    def close(self, *, delete: bool = False) -> None:
        """Close the file, and delete it if that is asked for."""
        self._db.close()
        for path in (self.path, self.path.with_name(f"{self.path.name}-journal")) if delete else ():
            path.unlink(missing_ok=True)

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        try:
            with self._db:
                yield
        except sqlite3.OperationalError as error:
            raise Unavailable(
                f"{self.path}: {error}; free some disk space, then run the same command to resume"
            ) from None
        except sqlite3.DatabaseError as error:
            raise Unavailable(f"{self.path}: {error}; delete this file to run its model again") from None


class Known:
    """The stored outputs of all models for some rows, as `route` reads them. A row without an output is a missing vote."""

    def __init__(self, stores: Mapping[str, Store], rows: IntArray, classes: tuple[str, ...]) -> None:
        self.rows, self._stores, self._classes = rows, stores, classes
        self._read: dict[str, Stored] = {}

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, model: str) -> Stored:
        if model not in self._read:
            self._read[model] = self._stores[model].read(self.rows)
        return self._read[model]

    def outputs(self, members: Sequence[str]) -> Outputs:
        """The outputs of these models. One that gives only answers is certain of them, as in service."""
        own = [self[name] for name in members]
        probs = np.stack([self._certain(each.answers) if each.probs is None else each.probs for each in own], axis=1)
        return Outputs(np.stack([each.answers for each in own], axis=1), probs, None, probs.shape[2], self._classes)

    def _certain(self, answers: IntArray) -> Probabilities:
        probs, rows = np.zeros((len(answers), len(self._classes)), dtype=np.float32), np.flatnonzero(answers >= 0)
        probs[rows, answers[rows]] = 1.0
        return probs


def _matching(rows: IntArray, stored: bytes) -> tuple[IntArray | slice, BoolArray | slice]:
    """The places in `rows` of the stored positions that it has, and their places among the stored ones."""
    positions = np.frombuffer(stored, "<i8")
    is_run = rows[-1] - rows[0] == len(rows) - 1
    places = np.clip(positions - rows[0] if is_run else np.searchsorted(rows, positions), 0, len(rows) - 1)
    there = rows[places] == positions
    return places[there], there
