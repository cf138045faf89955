"""A member that replays recorded predictions instead of running a model.

With it a whole service runs anywhere, and its answers can be compared with the table item by item. An item's input is its row
number in the table, so the pool's `input_shape` is ``[1]``.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem, model_location
from coe.io.data.labels import spelled
from coe.io.storage.files import read_predictions
from coe.members.base import Batch, BatchReply, Runner, row_numbers
from coe.members.remote import resolved
from coe.types import ABSTAINED, MISSING_VOTE, IntArray, Member, Pool, Probabilities
from coe.types.tables import PredictionTable

GIB = 2**30


class TableRunner(Runner):
    """Replays the column `options.member` (by default the member's own name) of the table `options.predictions`.

    Answers without probabilities are replayed as certainties, and abstentions as rows of zeros.
    """

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._where = model_location(member.name)
        unknown = sorted(set(member.options) - {"predictions", "member"})
        if unknown or "predictions" not in member.options:
            found = f"options {', '.join(sorted(member.options)) or 'none'}"
            rule = "runner 'table' takes the options predictions (an .npz file) and member (a column of it)"
            raise InvalidInput(Problem(self._where, rule, found))
        self._path = resolved(str(member.options["predictions"]), base_dir)
        self._column_name = str(member.options.get("member", member.name))
        self._classes = pool.classes
        self._answers: IntArray | None = None
        self._probs: Probabilities | None = None

    def load(self) -> None:
        """Read the table, and refuse one with other classes, without this member, or with a part of its probabilities."""
        table = read_predictions(self._path)
        if list(map(spelled, table.classes)) != list(map(spelled, self._classes)):
            rule = f"the classes of {self._path} must match the pool's classes"
            raise InvalidInput(Problem(self._where, rule, ", ".join(table.classes[:8])))
        if table.top is not None:
            rule = f"{self._path} must have a probability for every class, or only answers"
            remedy = "import the predictions without confidences; each answer is then replayed with probability 1"
            raise InvalidInput(
                Problem(self._where, rule, f"probabilities for {table.top_k} of {len(table.classes)} classes", remedy)
            )
        self._keep(table, table.columns([self._column_name])[0])

    def _keep(self, table: PredictionTable, column: int) -> None:
        self._answers = np.ascontiguousarray(table.answers[:, column])
        if table.probs is not None:
            self._probs = np.ascontiguousarray(table.probs[:, column])

    def predict(self, batch: Batch) -> Probabilities:
        """Probabilities (n, classes) recorded for a batch (n, 1) of row numbers.

        Raises `InvalidInput` for a row that the table does not have, or where this member has no answer.
        """
        assert self._answers is not None, "call load() first"
        rows = self._rows(batch)
        answers = self._answers[rows]
        if (answers == MISSING_VOTE).any():
            row = int(rows[(answers == MISSING_VOTE).argmax()])
            raise InvalidInput(Problem(self._where, f"has no recorded answer for row {row} of {self._path}"))
        if self._probs is not None:
            return np.where(answers[:, None] == ABSTAINED, np.float32(0), self._probs[rows])
        certain: Probabilities = (answers[:, None] == np.arange(len(self._classes))).astype(np.float32)
        return certain

    def classify(self, batch: Batch) -> BatchReply:
        """The recorded probabilities with the recorded answers."""
        assert self._answers is not None, "call load() first"
        return BatchReply(self.predict(batch), answers=np.maximum(self._answers[self._rows(batch)], 0))

    def _rows(self, batch: Batch) -> IntArray:
        assert self._answers is not None
        return row_numbers(batch, len(self._answers), self._where)

    def close(self) -> None:
        """Release the table."""
        self._answers = self._probs = None

    def memory_gib(self) -> float:
        """Size of the recorded column."""
        arrays = (self._answers, self._probs)
        return sum(a.nbytes for a in arrays if a is not None) / GIB
