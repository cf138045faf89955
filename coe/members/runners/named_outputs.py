"""Reads the outputs that name their classes, whatever the order of those.

An item's output has one of these forms:

    {"negative": 0.1, "positive": 0.9}          a probability for each class; other keys are ignored
    {"positive": 0.9}                           that of one of two classes
    [{"label": "positive", "score": 0.9}, ...]  a Hugging Face pipeline's; a single entry needs no list
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from numbers import Real
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import listed, pool_classes, spelled
from coe.types import Pool, Probabilities


def _is_number(value: object) -> bool:
    """Return whether a value is a number or a truth value."""
    return isinstance(value, Real | np.bool_)


class NamedOutputs:
    """Converts outputs with class names to probabilities.

    Args:
        pool: The pool, whose classes are the columns.
        where: The model, for errors.
        order: The classes that a pipeline's ``LABEL_0``, ``LABEL_1`` and so on stand for, if not the pool's.
    """

    def __init__(self, pool: Pool, where: str, order: Sequence[str] | None = None) -> None:
        self._aliases = {f"LABEL_{number}": name for number, name in enumerate(order or ())}
        self._pool = pool
        self._where = where

        exact = {spelled(name): column for column, name in enumerate(pool.classes)}
        self._columns = {name.casefold(): column for name, column in exact.items()} | exact

    def column_of(self, key: object) -> int | None:
        """Return the column of the class that a key names, if any."""
        name = spelled(key)
        return self._columns.get(name, self._columns.get(name.casefold()))

    def covers_classes(self, keys: Iterable[object]) -> bool:
        """Return whether the keys name all classes, or one of two."""
        columns = set(map(self.column_of, keys)) - {None}
        return len(columns) == len(self._pool.classes) or (bool(columns) and len(self._pool.classes) == 2)

    def accepts(self, output: Any) -> bool:
        """Return whether one item's output has one of the forms."""
        return bool(self._by_column(output) or _pipeline_scores(output))

    def names_a_class(self, output: Any) -> bool:
        """Return whether an accepted output has a class's own name. ``LABEL_0`` depends on the order of the classes."""
        return any(self.column_of(key) is not None for key in _pipeline_scores(output) or output)

    def read(self, outputs: Sequence[Any]) -> Probabilities:
        """Return probabilities of shape (items, classes), or raise `InvalidInput` if an output lacks a class."""
        probs = np.zeros((len(outputs), len(self._pool.classes)), dtype=np.float32)
        for row, output in zip(probs, outputs, strict=True):
            by_column = self._read_one(output)
            row[list(by_column)] = list(by_column.values())
        return probs

    def _read_one(self, output: Any) -> dict[int, float]:
        classes = self._pool.classes

        if scores := _pipeline_scores(output):
            names = [self._aliases.get(label, label) for label in scores]
            columns = pool_classes(names, self._pool, self._where, can_rename=False).tolist()
            by_column = dict(zip(columns, scores.values(), strict=True))
            is_complete = len(by_column) == len(classes)
            return by_column if is_complete else {max(by_column, key=by_column.__getitem__): 1.0}

        by_column = self._by_column(output)
        if len(classes) == 2 and len(by_column) == 1:
            [(column, probability)] = by_column.items()
            by_column[1 - column] = 1 - probability

        if missing := [name for column, name in enumerate(classes) if column not in by_column]:
            rule = f"must return a probability for {listed(missing)}"
            remedy = "return one for every class, or only the name of the answer"
            raise InvalidInput(Problem(self._where, rule, repr(output)[:80], remedy))
        return by_column

    def _by_column(self, output: Any) -> dict[int, float]:
        if not isinstance(output, Mapping):
            return {}

        numbers = ((self.column_of(key), value) for key, value in output.items() if _is_number(value))
        return {column: float(value) for column, value in numbers if column is not None}


def _pipeline_scores(output: Any) -> dict[Any, float]:
    """Return the score of each label, or nothing if the output is not a pipeline's."""
    entries = output if isinstance(output, list | tuple) else [output]
    if not all(isinstance(entry, Mapping) and "label" in entry and _is_number(entry.get("score")) for entry in entries):
        return {}
    return {entry["label"]: float(entry["score"]) for entry in entries}
