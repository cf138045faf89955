"""The reader of what functions, deployments and endpoints return. It goes by class name wherever there are names."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from numbers import Number
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy, did_you_mean, model_location
from coe.io.data.labels import (
    Scores,
    both_classes,
    is_one_output,
    listed,
    named,
    pool_classes,
    spelled,
    spread,
    with_names,
)
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.label_scores import checked_scores
from coe.members.runners.named_outputs import NamedOutputs
from coe.members.scores import UnexpectedScore, score_cut
from coe.types import Member, Pool, Probabilities

_MIN_ORDER_ROWS = 16
"""In fewer rows, labels that are merely not the largest value could look like a permutation."""

_ONE_OUTPUT_REMEDY = Remedy(
    "if it is a logit, return scipy.special.expit(logits); if it is a score with a cut, add ",
    ModelKeys(threshold=0.5, score="raw"),
    " with that cut to its entry",
)


class OutputReader:
    """Converts a model's outputs to probabilities of the pool's classes.

    Args:
        member: The model's entry.
        pool: The pool with the classes.
        order: The classes in the model's order, if the user has stated it.
        accepts_logits: Whether rows of numbers may be logits.

    Attributes:
        in_order: See `Runner.in_order`.
        assumed_reading: See `Runner.assumed_reading`.
    """

    def __init__(
        self, member: Member, pool: Pool, order: Sequence[str] | None = None, *, accepts_logits: bool = False
    ) -> None:
        self._member = member
        self._pool = pool
        self._order = order
        self._where = model_location(member.name)
        self._cut = score_cut(member, pool)
        self._scores = Scores() if accepts_logits else None

        self.names = NamedOutputs(pool, self._where, order)
        self.in_order = pool.classes if self._cut is None and not pool.labels else ()
        self.assumed_reading = ""

    def read(self, result: Any, count: int) -> Probabilities:
        """Convert the outputs for `count` items. An array of no known form is returned for `Checked` to explain."""
        if self._pool.labels:
            scores = function_scores(result, self._member)
            if count and not _names_labels(result):
                self.assumed_reading = self.assumed_reading or _show(scores[0])
            return scores
        if self._cut is not None:
            return self._cut.probabilities(np.asarray(result))

        result = self._by_item(result)
        if isinstance(result, list | tuple) and result and self.names.accepts(result[0]):
            probs = self.names.read(result)
            return self._note_order(result[0], probs, is_by_name=self.names.names_a_class(result[0]))

        values = np.asarray(result)
        if values.dtype.kind == "f":
            probs = self._read_numbers(values)
            is_valid = count and probs.shape == (count, len(self._pool.classes))
            return self._note_order(values[0], probs, is_by_name=False) if is_valid else probs
        if values.shape != (count,) or values.dtype.kind not in "UOiu":
            return values

        probs = named(with_names(values, self._order, self._where), self._pool, self._where)
        if not self._member.traits.has_classes_option:  # its numbers are defined as the pool's
            self.in_order = ()
        if not count:
            return probs
        return self._note_order(values[0], probs, is_by_name=self.names.column_of(values[0]) is not None)

    def check_order(self, values: NDArray[Any], labels: NDArray[Any]) -> None:
        """Raise `InvalidInput` if a model's own labels show that its columns are not in the pool's order.

        A tuned threshold also makes labels differ from the largest value, but it never permutes the classes.
        """
        classes = self._pool.classes
        pairs = set(zip(values.argmax(axis=1).tolist(), map(self.names.column_of, labels.tolist()), strict=True))
        named_as = {column: classes[label] for column, label in pairs if label is not None}

        is_one_to_one = len(set(named_as.values())) == len(pairs)
        moved = [column for column, name in named_as.items() if name != classes[column]]
        if len(labels) < _MIN_ORDER_ROWS or not is_one_to_one or len(moved) < 2:
            return

        unseen = [name for name in classes if name not in named_as.values()]
        filler = unseen[0] if len(unseen) == 1 else "CLASS"
        order = [named_as.get(column, filler) for column in range(len(classes))]
        rule = f"calls its column {moved[0]} '{order[moved[0]]}', which would be read as '{classes[moved[0]]}'"
        remedy = Remedy("list all classes in the model's order: add ", ModelKeys(classes=order), " to its entry")
        raise InvalidInput(Problem(self._where, rule, remedy=remedy))

    def _by_item(self, result: Any) -> Any:
        """Split a DataFrame or a dict that has a column for each class. Turn such Series into dicts."""
        if isinstance(result, list | tuple):
            has_series = result and not isinstance(result[0], Mapping) and self._has_class_keys(result[0])
            return list(map(dict, result)) if has_series else result
        if not self._has_class_keys(result) or np.ndim(result) == 1:  # the keys of a Series of answers are rows
            return result

        columns = {key: np.ravel(values) for key, values in result.items() if self.names.column_of(key) is not None}
        return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]

    def _has_class_keys(self, values: Any) -> bool:
        keys = values.keys() if hasattr(values, "keys") else ()
        return self.names.covers_classes(key for key in keys if isinstance(key, str))  # pandas numbers unnamed ones

    def _read_numbers(self, values: NDArray[Any]) -> Probabilities:
        if is_one_output(values.shape, self._pool):
            try:
                return both_classes(values, self._where, _ONE_OUTPUT_REMEDY)
            except InvalidInput as error:
                raise UnexpectedScore(error.problems) from None

        probs = values if self._scores is None else self._scores.probabilities(values)
        if self._order is None:
            return probs

        classes = self._pool.classes
        columns = pool_classes(range(len(classes)), self._pool, self._where, self._order)
        self.in_order = tuple(classes[column] for column in columns)
        return spread(probs, columns, len(classes))

    def _note_order(self, output: Any, probs: Probabilities, *, is_by_name: bool) -> Probabilities:
        """Record whether the reading of a batch's first output rests on the order of the classes."""
        if self._order is not None:
            return probs

        if is_by_name:
            self.in_order = ()
        elif not self.assumed_reading and probs[0].any():
            self.assumed_reading = f"{_show(output)}, which is read as '{self._pool.classes[probs[0].argmax()]}'"
        return probs


def _show(output: Any) -> str:
    if not isinstance(output, np.ndarray | np.generic):
        return f"{output!r:.120}"
    return np.array2string(np.asarray(output), separator=", ", threshold=8, formatter={"float_kind": "{:.3g}".format})


def function_scores(result: Any, member: Member) -> Probabilities:
    """Return `checked_scores` for the result of a user's function.

    Args:
        result: An array, a column of scores for each label's name, or one entry per item. An entry has scores by name,
            the dictionaries of a Hugging Face pipeline, or the names of the labels that apply.
        member: The model.
    """
    assert member.label_outputs is not None
    names = member.label_outputs.names

    if _has_named_columns(result):
        return checked_scores(np.column_stack(_in_order(dict(result), member)), member)
    if isinstance(result, np.ndarray) or not isinstance(result, Sequence):
        return checked_scores(result, member)

    rows = []
    for entry in result:
        if isinstance(entry, Mapping):
            rows.append(_in_order(entry, member))
        elif _is_row_of_scores(entry):
            rows.append(entry)
        elif any(isinstance(value, Mapping) for value in entry):
            rows.append(_in_order({value.get("label"): value.get("score") for value in entry}, member))
        else:
            _check_known(entry, member)
            rows.append([name in entry for name in names])
    return checked_scores(rows, member)


def _names_labels(result: Any) -> bool:
    """Return whether `function_scores` reads a result by the names in it."""
    if _has_named_columns(result):
        return True
    return isinstance(result, Sequence) and not any(map(_is_row_of_scores, result))


def _has_named_columns(result: Any) -> bool:
    """Return whether a result is a dictionary or a data frame whose keys are names."""
    return hasattr(result, "keys") and all(isinstance(key, str) for key in result)


def _is_row_of_scores(entry: Any) -> bool:
    if isinstance(entry, list | tuple | set):
        return any(isinstance(value, Number | np.bool_) for value in entry)
    return not isinstance(entry, Mapping)


def _in_order(by_label: Mapping[Any, Any], member: Member) -> list[Any]:
    assert member.label_outputs is not None
    values = {spelled(label): value for label, value in by_label.items()}

    for label in member.label_outputs.names:
        if label not in values:
            remedy = did_you_mean(label, list(values)) or "return all scores, as a pipeline does with `top_k=None`"
            rule = f"must return a score for '{label}'"
            raise InvalidInput(Problem(model_location(member.name), rule, listed(list(values)), remedy))
    return [values[label] for label in member.label_outputs.names]


def _check_known(labels: Iterable[Any], member: Member) -> None:
    assert member.label_outputs is not None
    names = member.label_outputs.names

    for label in labels:
        if label not in names:
            remedy = did_you_mean(str(label), names) or "list all of its labels under `data.classes`"
            rule = f"must return labels among {listed(names)}"
            raise InvalidInput(Problem(model_location(member.name), rule, repr(label), remedy))
