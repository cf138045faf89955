"""A sample of the data file, read both by `coe` and by pandas, for `coe.members.checks.library_answers`.

The second reading reveals a value that reaches a model in another form than in the user's own code.
"""

from __future__ import annotations

import warnings
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.io.data.dataset import DataSet
from coe.io.data.formats import read_rows
from coe.io.data.labels import spelled
from coe.io.data.records import as_frame
from coe.io.data.rows import Rows
from coe.io.data.table_files import is_table, read_frame
from coe.types import IntArray

SAMPLE_ROWS = 1000

_NOT_IN_DATA = np.iinfo(np.int64).min


@dataclass(frozen=True)
class FileSample:
    """Rows of a data file, read in two ways.

    Attributes:
        x: The rows as models get them.
        y: Their labels, negative for a row without one.
        positions: Their positions in the file.
        frame: The rows as pandas reads them, or None if it cannot.
        file: The file's name.
    """

    x: NDArray[Any]
    y: IntArray
    positions: IntArray
    frame: Any
    file: str


def file_sample(path: Path | None, data: DataSet) -> FileSample:
    """Return a random sample of the rows that `data` has from a file. Without a file, pandas gets the parsed values."""
    if path is None:
        positions = _draw(np.arange(len(data)))
        x = data.x[positions]
        return FileSample(x, data.y[positions], positions, _parsed_frame(data, x), "the sample")

    file_x = data.x
    if is_table(path):
        file_x = read_rows(path, like=Rows(data.x, data.y, None, features=data.features, columns=data.columns)).x

    label_by_row = dict(zip(_row_keys(data.x), data.y.tolist(), strict=True))
    file_y = np.array([label_by_row.get(key, _NOT_IN_DATA) for key in _row_keys(file_x)])
    positions = _draw(np.flatnonzero(file_y != _NOT_IN_DATA))

    frame = None
    with suppress(ImportError, ValueError, TypeError, KeyError, OSError), warnings.catch_warnings(action="ignore"):
        file_frame = _read_with_pandas(path, data, file_x)
        if len(file_frame) == len(file_x):
            frame = file_frame.iloc[positions].reset_index(drop=True)

    return FileSample(file_x[positions], file_y[positions], positions, frame, path.name)


def _draw(positions: IntArray) -> IntArray:
    return np.sort(np.random.default_rng(0).permutation(positions)[:SAMPLE_ROWS])


def _row_keys(x: NDArray[Any]) -> list[object]:
    return list(x[:, 0].tolist()) if x.dtype.kind in "OU" else [hash(row.tobytes()) for row in x]


def _parsed_frame(data: DataSet, x: NDArray[Any]) -> Any:
    """Return rows as a DataFrame, or None if pandas is not installed."""
    try:
        import pandas
    except ImportError:
        return None

    if data.columns:
        return as_frame(x, data.columns)
    return pandas.DataFrame(x, columns=list(data.features) if len(data.features) == x.shape[1] else None)


def _read_with_pandas(path: Path, data: DataSet, file_x: NDArray[Any]) -> Any:
    """Return the columns that models read. Arrays, as in NPZ or a column of lists, are taken from `file_x`."""
    import pandas

    if not data.columns and (len(data.features),) != file_x.shape[1:]:
        return pandas.DataFrame(file_x.reshape(len(file_x), -1))

    frame = read_frame(path, data.is_text).rename(columns=spelled)[list(data.features)]

    missing_markers = {column.name: column.gaps for column in data.columns if column.type in ("int64", "float64")}
    numeric_columns = list(missing_markers) if data.columns or data.is_text else data.features
    for name in numeric_columns:
        if frame[name].dtype.kind not in "iufb":
            frame[name] = pandas.to_numeric(_plain_numbers(frame[name], missing_markers.get(name, ())))
    return frame


def _plain_numbers(column: Any, missing_markers: Collection[object]) -> Any:
    """Return a column of numbers without its markers of missing values, such as ``?``, and its decimal commas."""
    cells = column.astype(object)
    cells = cells.mask(cells.isin(missing_markers))
    return cells.map(lambda cell: cell.replace(",", ".") if isinstance(cell, str) else cell)
