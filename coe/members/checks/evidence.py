"""The rows and outputs on which models are checked."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

import numpy as np

from coe.io.data.dataset import DataSet, positions_of
from coe.members.base import Batch, make_runner
from coe.members.checks.records import Records
from coe.members.reading import Reading
from coe.types import MISSING_VOTE, IntArray, Member, Pool
from coe.types.tables import PredictionTable

MIN_LABELS = 32
"""The labeled rows that confirm an order of classes which they do not contradict."""
_PROBE_ROWS = 2


@dataclass(frozen=True)
class OrderKey:
    """The key or option with which the user states the order of the models' outputs."""

    where: str
    propose: Callable[[Sequence[str]], str]
    """Returns the remedy that states an order."""
    is_settled: bool
    """Whether the user has stated it, or other rows have confirmed it."""


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """Models with their outputs for some rows.

    Attributes:
        pool: The models to check.
        folder: The folder with their files.
        table: Their outputs. It may have further models, such as students.
        rows: The rows of `table`, and possibly more. Their labels are true ones in the pool's classes, or -1.
        file: The file that the rows were read from, if it is small enough to be read again.
        reference: The model whose answers stand in for missing labels.
        order_key: None if the pool's order of classes is the caller's own.
        records: The results of earlier tests.
        is_compared_on_load: Whether each process that loads a model from the Hub compares it with its pipeline.
    """

    pool: Pool
    folder: Path
    table: PredictionTable
    rows: DataSet
    file: Path | None = None
    reference: str | None = None
    order_key: OrderKey | None = None
    records: Records = field(default_factory=Records)
    is_compared_on_load: bool = False

    @cached_property
    def positions(self) -> IntArray:
        """The position in `rows` of each row of `table`."""
        return positions_of(self.table.items, self.rows)

    @cached_property
    def labels(self) -> IntArray:
        """The true label of each row of `table`, or -1."""
        return self.rows.y[self.positions]

    def answers(self, model: str) -> IntArray:
        """Return a model's answer for each row of `table`."""
        return self.table.answers[:, self.table.members.index(model)]

    def answered_positions(self, member: Member) -> IntArray:
        """Return the positions in `rows` on which a model has not failed."""
        positions: IntArray = self.positions[self.answers(member.name) != MISSING_VOTE]
        return positions

    def answered_rows(self, member: Member, count: int) -> Batch:
        """Return the first inputs on which a model has not failed."""
        x: Batch = self.rows.x[self.answered_positions(member)[:count]]
        return x

    def reading(self, member: Member) -> Reading:
        """Return how a model's outputs are read. Without a record, the model is run, unless that may cost money."""
        if member.logged or member.traits.is_chat:
            return Reading()
        if (recorded := self.records.reading(member)) is not None:
            return recorded

        x = self.answered_rows(member, _PROBE_ROWS)
        if member.traits.needs_approval or not len(x):
            return Reading()

        with closing(make_runner(member, self.pool, self.folder)) as runner:
            runner.load()
            runner.ask(x)
            reading = Reading.of(runner.inner)

        self.records.save_reading(member, reading)
        return reading


def with_labels_in(rows: DataSet, classes: tuple[str, ...]) -> DataSet:
    """Return `rows.in_classes(classes)` for rows of which some may be unlabeled."""
    is_labeled = rows.y >= 0
    labels = np.full(len(rows), -1)
    if is_labeled.any():
        labels[is_labeled] = rows.rows(is_labeled).in_classes(classes).y
    return replace(rows, y=labels, classes=classes)
