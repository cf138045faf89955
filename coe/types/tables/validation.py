"""The checks that a prediction table must pass on construction."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Protocol, get_args

import numpy as np
from numpy.typing import NDArray

from coe.errors import Problem
from coe.types.base import ABSTAINED, BoolArray, Classes, FloatArray, IntArray, Probabilities, Tokens
from coe.types.sizes import ItemSizes
from coe.types.strata import share_problems
from coe.types.tables.duplicates import Sample, duplicate_keys
from coe.types.tables.splits import SPLITS, describe_divided_group

_LOCATION = "predictions"
_BLOCK_ROWS = 4096
"""Probabilities are checked in blocks of this many items, to limit memory use."""
_TOLERANCE = 1e-3
_HALF_PRECISION_TOLERANCE = 5e-3
"""The sum of five half-precision probabilities may exceed 1 by this much."""


@dataclass(frozen=True, match_args=False)
class TableFields(Protocol):
    """The fields of a `PredictionTable` that are validated. The decorator marks them as read-only for type checkers."""

    members: tuple[str, ...]
    classes: tuple[str, ...]
    items: NDArray[np.str_]
    labels: IntArray
    splits: NDArray[np.str_]
    answers: IntArray
    probs: Probabilities | None
    top: Classes | None
    tokens: Tokens | None
    content: NDArray[np.str_] | None
    sample: Sample
    prevalence: Mapping[str, float]
    groups: NDArray[np.str_] | None
    sizes: ItemSizes | None


def table_problems(table: TableFields) -> list[Problem]:
    """Return everything that makes a table unusable, with the first item and model that each problem affects."""
    # The other checks assume consistent shapes.
    if shape_problem := _shape_problem(table):
        return [shape_problem]

    problems = [*_item_problems(table), *_range_problems(table), *share_problems(table.classes, table.prevalence)]
    if probability_problem := _probability_problem(table):
        problems.append(probability_problem)
    return problems


def _shape_problem(table: TableFields) -> Problem | None:
    num_items = len(table.items)
    num_members = len(table.members)
    num_classes = len(table.classes)

    num_listed = num_classes
    if table.top is not None:
        if table.top.ndim != 3 or not 1 <= table.top.shape[2] <= num_classes or table.probs is None:
            rule = f"top requires probs and must have shape ({num_items}, {num_members}, k) with k in 1..{num_classes}"
            return Problem(_LOCATION, rule, str(table.top.shape))
        num_listed = table.top.shape[2]

    expected_shapes = (
        ("labels", table.labels, (num_items,)),
        ("splits", table.splits, (num_items,)),
        ("answers", table.answers, (num_items, num_members)),
        ("probs", table.probs, (num_items, num_members, num_listed)),
        ("top", table.top, (num_items, num_members, num_listed)),
        ("tokens", table.tokens, (num_items, num_members, 2)),
        ("content", table.content, (num_items,)),
        ("groups", table.groups, (num_items,)),
        ("sizes", None if table.sizes is None else table.sizes.lengths, (num_items,)),
    )
    for name, array, shape in expected_shapes:
        if array is not None and array.shape != shape:
            remedy = "all models need the same items"
            return Problem(_LOCATION, f"{name} must have shape {shape}", str(array.shape), remedy)

    if num_items == 0 or num_members == 0:
        rule = "a table needs at least one item and one model"
        return Problem(_LOCATION, rule, f"{num_items} items, {num_members} models")
    return None


def _item_problems(table: TableFields) -> Iterator[Problem]:
    """Yield problems with the items' ids, duplicates, groups and splits."""
    ids, id_counts = np.unique(table.items, return_counts=True)
    repeated_ids = ids[id_counts > 1]
    if len(repeated_ids):
        yield Problem(f"{_LOCATION}: items", "every item id must be unique", f"'{repeated_ids[0]}' more than once")

    if table.sample not in get_args(Sample):
        yield Problem(f"{_LOCATION}: sample", f"must be {' or '.join(get_args(Sample))}", str(table.sample))

    if table.sample == "distinct" and table.content is not None:
        yield from _duplicate_problems(table.items, duplicate_keys(table.content, table.groups))

    if table.groups is not None and (divided_group := describe_divided_group(table.groups, table.splits)):
        yield Problem(f"{_LOCATION}: groups", "each group must be in one split", divided_group)

    unknown_splits = sorted(set(table.splits.tolist()) - set(SPLITS))
    if unknown_splits:
        yield Problem(f"{_LOCATION}: splits", f"must be among {', '.join(SPLITS)}", ", ".join(unknown_splits))


def _duplicate_problems(items: NDArray[np.str_], keys: NDArray[np.str_]) -> Iterator[Problem]:
    """Yield a problem for the first item that has the same key as an earlier one, if there is any."""
    _, first_rows, key_index = np.unique(keys, return_index=True, return_inverse=True)
    original_rows = first_rows[key_index]
    duplicate_rows = np.flatnonzero(original_rows != np.arange(len(keys)))
    if not len(duplicate_rows):
        return

    row = duplicate_rows[0]
    value = f"'{items[row]}' duplicates '{items[original_rows[row]]}', with {len(duplicate_rows) - 1} more duplicates"
    remedy = "regenerate the predictions; if the rows are a sample of real traffic, set sample to traffic"
    yield Problem(f"{_LOCATION}: content", "must not contain duplicates", value, remedy)


def _range_problems(table: TableFields) -> Iterator[Problem]:
    """Yield the first label, answer and token count that is out of range."""
    max_class = len(table.classes) - 1

    is_bad_label = (table.labels < 0) | (table.labels > max_class)
    if is_bad_label.any():
        row = np.flatnonzero(is_bad_label)[0]
        location = f"{_LOCATION}: item '{table.items[row]}'"
        yield Problem(location, f"the label must be in 0..{max_class}", str(table.labels[row]))

    is_bad_answer = (table.answers < ABSTAINED) | (table.answers > max_class)
    if is_bad_answer.any():
        row, column = np.argwhere(is_bad_answer)[0]
        location = _output_location(table, row, column)
        yield Problem(location, f"the answer must be in 0..{max_class}", str(table.answers[row, column]))

    if table.tokens is not None and (table.tokens < 0).any():
        row, column = np.argwhere((table.tokens < 0).any(axis=2))[0]
        location = _output_location(table, row, column)
        yield Problem(location, "token counts must not be negative", str(table.tokens[row, column].tolist()))


def _probability_problem(table: TableFields) -> Problem | None:
    """Return a problem for the first output with invalid probabilities. Outputs without a vote are ignored."""
    if table.probs is None:
        return None

    for start in range(0, len(table.items), _BLOCK_ROWS):
        block = slice(start, start + _BLOCK_ROWS)
        probs = table.probs[block]
        answers = table.answers[block]
        top = None if table.top is None else table.top[block]
        with np.errstate(invalid="ignore"):
            totals = probs.sum(axis=2, dtype=np.float64)

        for rule, is_violated in _probability_rules(probs, totals, top, answers, len(table.classes)):
            is_invalid = is_violated & (answers >= 0)
            if not is_invalid.any():
                continue

            row, column = np.argwhere(is_invalid)[0]
            classes = "" if top is None else f" of classes {top[row, column].tolist()[:5]}"
            value = f"{probs[row, column].tolist()[:4]}…{classes} with sum {totals[row, column]:.4g}"
            remedy = "apply softmax, or import the outputs as answers only"
            return Problem(_output_location(table, start + row, column), rule, value, remedy)

    return None


def _probability_rules(
    probs: Probabilities, totals: FloatArray, top: Classes | None, answers: IntArray, num_classes: int
) -> Iterator[tuple[str, BoolArray | np.bool_]]:
    """Yield each rule for probabilities, with a mask of the outputs that violate it, shape (items, models)."""
    yield "probabilities must not be NaN or infinite", ~np.isfinite(probs).all(axis=2)
    yield "probabilities must not be negative", (probs < 0).any(axis=2)

    if top is None:
        yield "probabilities must sum to 1 (within 0.001)", ~(np.abs(totals - 1) <= _TOLERANCE)
        return

    is_ascending = np.diff(probs, axis=2) > _TOLERANCE
    is_repeated = np.diff(np.sort(top, axis=2), axis=2) == 0
    yield "the top classes must be in descending order of probability", is_ascending.any(axis=2)
    yield "probabilities must sum to at most 1 (within 0.005)", ~(totals <= 1 + _HALF_PRECISION_TOLERANCE)
    yield "classes must be in 0..classes-1", ((top < 0) | (top >= num_classes)).any(axis=2)
    yield "a class must be listed once", is_repeated.any(axis=2)
    yield "the answer must be the most probable class", top[:, :, 0] != answers


def _output_location(table: TableFields, row: int, column: int) -> str:
    return f"{_LOCATION}: item '{table.items[row]}', model '{table.members[column]}'"
