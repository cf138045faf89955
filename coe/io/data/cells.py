"""From the cells of a table's columns to class indices, numbers, texts and records."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.class_label import UNLABELLED
from coe.io.data.integers import as_integers
from coe.io.data.label_column import few
from coe.io.data.labels import spelled
from coe.io.data.numbers import readings
from coe.io.data.records import PLACEHOLDERS, NoCell, column_of, records
from coe.io.data.rounding import joined, refuse_joined
from coe.io.data.table import Cells, Place, cell_place
from coe.types import IntArray
from coe.types.pool import Column

LONGEST_TEXT = 1_000_000
"""Models get texts in batches, in which each takes as much memory as the longest."""
FEW = 0.02
"""Share of a column's cells below which those that are no numbers are taken for mistakes."""
FEWEST_CODES = 5
"""Cells such as V27 from which a column of nearly all numbers holds codes, and no mistakes."""
_CODE = re.compile(r"[A-Z]+-?\d[\w.]*|\d+[A-Z]+")
WHOLE = re.compile(r"-?(0|[1-9]\d*)(\.0*)?")
"""A whole number as text, 3 or 3.0."""
_WITH_EXPONENT = re.compile(r"-?\d\.\d+e[-+]\d\d")
"""A number as `numpy.savetxt` writes it."""
DECIMAL_COMMA = re.compile(r"[-+]?\d+(,\d+)?([eE][-+]?\d+)?")

SEVERAL_LABELS = "remove the row; or, for multi-label models, add `multi_label: true` to coe.yaml"


def classes_of(cells: Cells, cell: Place) -> tuple[IntArray, tuple[str, ...]]:
    """Class indices and names: whole numbers in numerical order, other names in alphabetical order, like scikit-learn."""
    values = cells.tolist() if isinstance(cells, np.ndarray) else cells
    for row, value in enumerate(values):
        if isinstance(value, list) and len(value) != 1:
            raise InvalidInput(
                Problem(cell(row), "every row needs exactly one label", f"{len(value)} labels", SEVERAL_LABELS)
            )
    values = [value[0] if isinstance(value, list) else value for value in values]  # as tools for labelling save them
    if nested := [row for row, value in enumerate(values) if isinstance(value, list | dict)]:
        rule = "labels must be names or integers"
        raise InvalidInput(Problem(cell(nested[0]), rule, f"{values[nested[0]]!r:.80}"))
    texts = ["" if value is None else spelled(value) for value in values]
    if any("e+" in text for text in set(texts)) and all(map(_WITH_EXPONENT.fullmatch, set(texts) - {"", "nan"})):
        texts = [text and spelled(float(text)) for text in texts]
    names = set(texts)
    if "" in names or "nan" in names:
        row = next(row for row, text in enumerate(texts) if text in ("", "nan"))
        raise InvalidInput(
            Problem(cell(row), "every row needs a label", "an empty cell", "fill it in, or remove the row")
        )
    if all(WHOLE.fullmatch(name) for name in names):
        texts = [text.partition(".")[0] for text in texts]
        classes = sorted(set(texts), key=int)
    elif all(_number(name) is not None for name in names) and any("." in name for name in names):
        row = next(row for row, text in enumerate(texts) if "." in text)
        remedy = "is this the label column?"
        raise InvalidInput(Problem(cell(row), "labels must be names or integers", f"'{texts[row]}'", remedy))
    else:
        classes = sorted(names)
    index = {name: number for number, name in enumerate(classes)}
    return np.array([index[text] for text in texts], dtype=np.int64), tuple(classes)


def some_classes_of(cells: Cells, cell: Place) -> tuple[IntArray, tuple[str, ...]]:
    """As `classes_of`, with `UNLABELLED` for empty cells."""
    rows = [row for row, value in enumerate(cells) if value is not None and spelled(value) not in ("", "nan")]
    y = np.full(len(cells), UNLABELLED, dtype=np.int64)
    y[rows], classes = classes_of([cells[row] for row in rows], lambda row: cell(rows[row]))
    return y, classes


def features_of(
    path: Path, columns: Mapping[str, Cells], place: Place, *, is_csv: bool, is_plain: bool
) -> tuple[NDArray[Any], tuple[Column, ...]]:
    """(n, features) float32 where that holds every cell, (n, 1) texts, what one column of lists holds, or records.

    is_plain: all models read these columns in this order, so that numbers need no names.
    """
    arrays = {name: numbers_of(cells) for name, cells in columns.items()}
    if len(arrays) > 1:  # a column alone holds texts
        arrays |= {name: _truths(columns[name]) for name, array in arrays.items() if array is None}
    for name in [name for name, array in arrays.items() if array is None]:
        _refuse_misspelt(columns[name], partial(cell_place, place, name))
        _refuse_nested(columns[name], partial(cell_place, place, name))
    ((name, cells), *others) = columns.items()
    if not others and arrays[name] is None and not _is_mostly_numbers(cells):
        return checked_texts(cells, partial(cell_place, place, name)), ()
    numbers = {name: array for name, array in arrays.items() if array is not None}
    if any(array.ndim > 1 for array in numbers.values()):
        if len(columns) > 1:
            raise InvalidInput(Problem(str(path), "a column of lists must be the only feature", few(columns)))
        refuse_joined(str(path), numbers)
        ((name, lists),) = numbers.items()
        x = stacked([lists])
        if not x.size:
            raise InvalidInput(Problem(f"{path}: {name}", "must contain numbers", "only empty lists"))
        if not np.isfinite(x).all():
            row = int(np.argwhere(~np.isfinite(x))[0][0])
            rule = "must contain finite numbers within the range of float32"
            raise InvalidInput(Problem(cell_place(place, name, row), rule, remedy="fill them in, or remove the row"))
        return x, ()
    has_times = any(array.dtype.kind == "M" for array in numbers.values())
    if len(numbers) == len(columns) and is_plain and not has_times:
        x = stacked(list(numbers.values()))
        if np.isfinite(x).all() and not any(joined(array[:, None]) for array in numbers.values()):
            return x, ()
    typed = []
    for name, cells in columns.items():
        try:
            typed.append(column_of(name, cells, is_csv=is_csv))
        except NoCell as error:
            raise InvalidInput(Problem(f"{path}: {name}", str(error), remedy="or remove the column")) from None
    return records(typed, columns, lambda name, row: cell_place(place, name, row)), tuple(typed)


def stacked(columns: Sequence[NDArray[Any]]) -> NDArray[Any]:
    """(n, columns) float32; of one column of lists (n, *shape)."""
    x = columns[0] if columns[0].ndim > 1 else np.stack(columns, axis=1)
    with np.errstate(over="ignore"):
        return x.astype(np.float32)


def stacked_integers(columns: Iterable[Cells]) -> NDArray[Any] | None:
    """Stack columns like `stacked`, but exactly and as int64. Return None unless every value is an integer."""
    arrays = []
    for cells in columns:
        numbers = numbers_of(cells)
        if numbers is not None and isinstance(cells[0], str):
            with suppress(ValueError, OverflowError, TypeError):  # through float64, the longest IDs would lose digits
                numbers = np.array([int(str(cell)) for cell in cells], dtype=np.int64)

        integers = None if numbers is None else as_integers(numbers)
        if integers is None:
            return None
        arrays.append(integers)

    if any(array.ndim > 1 for array in arrays):
        return arrays[0] if len(arrays) == 1 else None
    return np.stack(arrays, axis=1)


def _refuse_misspelt(cells: Cells, cell: Place) -> None:
    """Raise `InvalidInput` for a text that is alone among numbers, and for numbers in a local format."""
    texts = [str(found) for found in cells]
    strange = {text for text in set(texts) if _number(text) is None and text not in PLACEHOLDERS}
    odd = [row for row, text in enumerate(texts) if text in strange]
    are_codes = len(odd) >= FEWEST_CODES and all(map(_CODE.fullmatch, strange))
    if 0 < len(odd) < FEW * len(cells) and not are_codes:
        rule, remedy = "must be a number, like almost all values in this column", "correct it, or remove the row"
        raise InvalidInput(Problem(cell(odd[0]), rule, f"'{str(cells[odd[0]])[:80]}'", remedy))
    if odd and all(map(readings, strange)):
        rule = "numbers must use a decimal point, and no thousands separators"
        remedy = "save the column as plain numbers, such as 1234.5"
        raise InvalidInput(Problem(cell(odd[0]), rule, f"'{cells[odd[0]]}'", remedy))


def _refuse_nested(cells: Cells, cell: Place) -> None:
    """Raise `InvalidInput` for a column of lists that make no array, of objects, or of bytes."""
    row = next((row for row, value in enumerate(cells) if value is not None), 0)
    if isinstance(cells[row], list) and len(lengths := {len(one) for one in cells if isinstance(one, list)}) > 1:
        rule = "must contain one value per cell, or numeric lists of equal length"
        remedy = "pad or truncate sequences to the length that the model takes; join lists of words into a string"
        raise InvalidInput(Problem(cell(row), rule, f"lengths from {min(lengths)} to {max(lengths)}", remedy))
    if isinstance(cells[row], list | dict | bytes):
        remedy = "give each value its own column, as pandas.json_normalize does; or remove the column"
        raise InvalidInput(Problem(cell(row), "must contain one value per cell", f"{cells[row]!r:.60}", remedy))


def checked_texts(cells: Cells, cell: Place) -> NDArray[Any]:
    """(n, 1) array of Python strings: NumPy's str would give every text the space of the longest."""
    for row, text in enumerate(cells):
        if text is None or (isinstance(text, str) and not text):
            raise InvalidInput(Problem(cell(row), "must have a text", "an empty cell", "fill it in, or remove the row"))
        if not isinstance(text, str) or "\0" in text or _is_broken(text):
            rule = "must be text without NUL characters, as the service requires"
            raise InvalidInput(Problem(cell(row), rule, f"{text!r:.80}", "remove the row"))
        if len(text) > LONGEST_TEXT:
            rule = f"must be text of at most {LONGEST_TEXT:,} characters"
            raise InvalidInput(Problem(cell(row), rule, f"{len(text):,}", "shorten it, or remove the row"))
    x = np.empty((len(cells), 1), dtype=object)
    x[:, 0] = cells
    return x


def _is_broken(text: str) -> bool:
    """True for a text with half a surrogate pair, which UTF-8 cannot encode."""
    return not text.isprintable() and any("\ud800" <= c <= "\udfff" for c in text)


def numbers_of(cells: Cells) -> NDArray[Any] | None:
    """A column as numbers, or rows of numbers; None where a cell is something else."""
    if isinstance(cells, np.ndarray):
        return cells
    try:
        if isinstance(cells[0], str):
            joined = "".join(cells)
            return None if "_" in joined else np.array(list(map(float, cells)))
        array = np.array(cells)
        if array.dtype.kind in "fiub":
            return array
    except ValueError, TypeError, OverflowError:
        pass
    numbers = list(takewhile(lambda number: number is not None, map(_number, cells)))  # decimals, or some as texts
    return np.array(numbers, dtype=np.float64) if len(numbers) == len(cells) else None


def with_gaps(cells: Cells) -> NDArray[Any]:
    """The numbers of a column, and NaN for everything else."""
    return np.array([np.nan if (found := _number(cell)) is None else found for cell in cells])


def _truths(cells: Cells) -> NDArray[Any] | None:
    """1 and 0 for a column of the texts True and False, as pandas writes indicators into a CSV file; None for another."""
    if isinstance(cells, np.ndarray) or not all(cell in ("True", "False") for cell in cells):
        return None
    return np.array([cell == "True" for cell in cells], dtype=np.float64)


def _number(cell: object) -> float | None:
    """The number in one cell."""
    try:
        return None if "_" in str(cell) else float(str(cell))
    except ValueError:
        return None


def _is_mostly_numbers(cells: Cells) -> bool:
    return 2 * sum(_number(cell) is not None for cell in cells) > len(cells)


def holds_texts(cells: Cells) -> bool:
    """True for a column that is none of numbers, even where some are missing or are in a local format."""
    return (
        numbers_of(cells) is None and not _is_mostly_numbers(cells) and not all(readings(str(cell)) for cell in cells)
    )
