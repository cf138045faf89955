"""Finds categories that a CSV file's reader takes for missing values, such as NA for Namibia, or misspells.

`coe.members.runners.categories` handles models that list their categories. Others, such as CatBoost, are probed: a
model knows a category if it treats it differently from a text that it cannot have seen.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from pathlib import Path

import numpy as np
import orjson

from coe.errors import InvalidInput, Problem
from coe.io.data.records import as_dicts
from coe.members.base import Batch, Checked, make_runner
from coe.members.checks.class_order import line_with
from coe.members.inferred_options import InferredOptions
from coe.types import Member, Pool, Probabilities
from coe.types.pool import Column

PROBED_ROWS = 256
PROBED_CATEGORIES = 10
UNSEEN = "qzxjvk"
"""A word that no model was trained on."""
RUNNERS_WITH_PLACEHOLDER = ("catboost", "onnx")
"""Runners whose option `gaps` names the category that missing values become."""
USE_PARQUET = "save the table as Parquet, exactly as the model receives it: to_parquet(...)"


def ambiguous_columns(member: Member, pool: Pool) -> list[Column]:
    """Return the text columns in which a model may know a missing-value marker as a category."""
    columns = [column for column in pool.columns if column.type == "str" and column.gaps]
    if member.runner == "sklearn":
        return [column for column in columns if column.gaps != ("",)]
    if member.runner not in RUNNERS_WITH_PLACEHOLDER:
        return []

    configured = member.options.get("gaps")
    return [column for column in columns if not isinstance(configured, Mapping) or column.name not in configured]


def infer_placeholders(member: Member, pool: Pool, folder: Path, rows: Batch) -> InferredOptions:
    """Set the option `gaps` for each of the `ambiguous_columns` whose only marker is one of the model's categories.

    Raises:
        InvalidInput: Such a category is one of several markers in its column, which the rows no longer distinguish.
            Or the model has no option by which it could receive the category.
    """
    hidden = _find_hidden_categories(member, pool, folder, rows)
    if not hidden:
        return InferredOptions()

    listed = ", ".join(f"{category!r} in '{column.name}'" for column, category in hidden.items())
    if member.runner not in RUNNERS_WITH_PLACEHOLDER:
        rule = f"was trained with the category {listed}, but the data file's format makes that a missing value"
        remedy = f"read the file with pandas.read_csv(..., keep_default_na=False), and {USE_PARQUET}"
        raise InvalidInput(Problem(f"model '{member.name}'", rule, remedy=remedy))

    for column, category in hidden.items():
        if len(column.gaps) > 1:
            raise InvalidInput(_indistinguishable(member, column, category))

    placeholders = _placeholders(member, pool) | {column.name: category for column, category in hidden.items()}
    note = (
        f"{member.name} was trained with the category {listed}, so it receives that category instead of a missing "
        f"value, also for null in a request: `{line_with(member, 'gaps', json.dumps(placeholders))}`."
    )
    return InferredOptions({"gaps": placeholders}, note)


def refuse_unknown_spacing(member: Member, pool: Pool, folder: Path, rows: Batch) -> None:
    """Raise `InvalidInput` if a model knows a category only without the space that follows the file's separators."""
    spaced = [
        column
        for column in pool.columns
        if isinstance(column.example, str) and column.example.startswith(" ") and column.example.strip()
    ]
    if not spaced or member.runner not in (*RUNNERS_WITH_PLACEHOLDER, "sklearn", "callable"):
        return

    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        for column in spaced:
            if cell := _known_only_stripped(runner, rows, column):
                rule = f"knows the category '{cell.strip()}' of '{column.name}', but not with a space before it"
                remedy = "remove the spaces after the separators in the data file"
                raise InvalidInput(Problem(f"model '{member.name}'", rule, f"'{cell}'", remedy))


def _known_only_stripped(runner: Checked, rows: Batch, column: Column) -> str | None:
    """Return a cell that a model knows only without its spaces. It may treat the most frequent ones as unknown."""
    counts = Counter(cell for row in as_dicts(rows) if (cell := row[column.name]))
    as_unseen = _predict_with(runner, rows, column, UNSEEN)

    for cell, _ in counts.most_common(PROBED_CATEGORIES):
        if not _are_equal(_predict_with(runner, rows, column, cell), as_unseen):
            return None
        if not _are_equal(_predict_with(runner, rows, column, cell.strip()), as_unseen):
            return str(cell)
    return None


def _placeholders(member: Member, pool: Pool) -> dict[str, object]:
    """Return the option `gaps` by column."""
    configured = member.options.get("gaps")
    if configured is None or isinstance(configured, Mapping):
        return dict(configured or {})
    return {column.name: configured for column in pool.columns if column.has_gaps}


def _find_hidden_categories(member: Member, pool: Pool, folder: Path, rows: Batch) -> dict[Column, str]:
    """Return, by column, a marker that the model knows as a category but does not receive for a missing value."""
    probed = member
    if member.runner in RUNNERS_WITH_PLACEHOLDER:
        placeholders = {column.name: UNSEEN for column in pool.columns} | _placeholders(member, pool)
        probed = member.model_copy(update={"options": {**member.options, "gaps": placeholders}, "sha256": None})

    hidden = {}
    with closing(make_runner(probed, pool, folder)) as runner:
        try:
            runner.load()
        except InvalidInput:  # reported with more context when the model runs on all rows
            return {}

        for column in ambiguous_columns(member, pool):
            markers = [marker for marker in column.gaps if _is_hidden(runner, rows, column, marker)]
            if markers:
                hidden[column] = markers[-1]
    return hidden


def _predict_with(runner: Checked, rows: Batch, column: Column, cell: str | None) -> Probabilities | None:
    """Return the predictions for the rows with one value in a column, or None if the model rejects it."""
    changed = np.array([[orjson.dumps(row | {column.name: cell})] for row in as_dicts(rows)], dtype=object)
    try:
        return runner.predict(changed)
    except Exception:  # an encoder may reject unknown categories with any error
        return None


def _is_hidden(runner: Checked, rows: Batch, column: Column, marker: str) -> bool:
    predict = partial(_predict_with, runner, rows, column)
    as_marker = predict(marker)
    as_missing = predict(None)
    if as_marker is None or _are_equal(as_marker, as_missing):
        return False

    # The unseen texts contain the marker, so that a model that splits texts into words treats them like the marker.
    # If they differ from each other, the model hashes or measures texts, and has no categories.
    as_unseen = predict(f"{marker} {UNSEEN}")
    if _are_equal(as_marker, as_unseen) or not _are_equal(as_unseen, predict(f"{marker} {UNSEEN} {UNSEEN}s")):
        return False

    # CSV writers leave missing values empty. If that is the only marker, a known placeholder takes precedence.
    return column.gaps != ("",) or _are_equal(as_missing, as_unseen)


def _are_equal(first: Probabilities | None, second: Probabilities | None) -> bool:
    if first is None or second is None:
        return first is second
    return bool(np.allclose(first, second, rtol=1e-5, atol=1e-7))


def _indistinguishable(member: Member, column: Column, category: str) -> Problem:
    rule = (
        f"treats '{category}' as a category of '{column.name}', but in the data file it is one of several "
        "missing-value markers"
    )
    return Problem(f"model '{member.name}'", rule, ", ".join(map(repr, column.gaps)), USE_PARQUET)
