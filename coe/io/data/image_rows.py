"""Images as labelled rows: a folder for each class, or a table's column of paths or of embedded files."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.audio import is_audio, no_audio
from coe.io.data.class_label import UNLABELLED
from coe.io.data.image_folders import format_warnings, left_out_warnings
from coe.io.data.images import Embedded, files_by_class, image_files, read_files, read_pixels
from coe.io.data.labels import one_each
from coe.io.data.rows import Rows
from coe.io.data.table import Table, cell_place


def folder_rows(folder: Path, as_files: bool, needs_labels: bool) -> Rows:
    """Images in a folder for each class: their pixels where all have one size, unless `as_files`; else their files."""
    loose = [] if needs_labels else image_files(folder)
    try:
        files = {"": loose} if loose else files_by_class(folder)
    except InvalidInput:
        if any(is_audio(path.name) for path in folder.rglob("*")):
            raise no_audio(str(folder)) from None
        raise
    paths = [path for group in files.values() for path in group]
    y, classes = one_each(np.repeat(np.arange(len(files)), [len(group) for group in files.values()]), list(files))
    if loose:
        y, classes = np.full(len(y), UNLABELLED), ()
    items = np.array([str(path.relative_to(folder)) for path in paths], dtype=np.str_)
    notes = (*left_out_warnings(folder, paths), *format_warnings(items.tolist()))
    return Rows(_images(folder, paths, as_files), y, classes, items, has_images=True, notes=notes)


def column_images(path: Path, table: Table, name: str, project: Path | None, *, as_files: bool) -> NDArray[Any]:
    """The images of a column, as in `folder_rows`. Paths start at the table's folder, at the project's, or in one subfolder."""
    cells = [file_in(cell) for cell in table.columns[name]]
    start = _start_of_column(cells, path, project)
    sources: list[Path | Embedded] = []
    for row, cell in enumerate(cells):
        place = cell_place(table.place, name, row)
        if isinstance(cell, bytes):
            sources.append(Embedded(cell, place))
        elif cell is not None and (start / cell).is_file():
            sources.append(start / cell)
        else:
            remedy = f"paths are relative to {start.resolve()}; correct the path, or remove the row"
            raise InvalidInput(Problem(place, "must be an existing image file", f"{cell!r:.80}", remedy))
    return _images(path, sources, as_files)


def column_paths(path: Path, table: Table, name: str, project: Path | None) -> tuple[Path, ...]:
    """Return the image files that a column names."""
    cells = [file_in(cell) for cell in table.columns[name]]
    start = _start_of_column(cells, path, project)
    return tuple(start / cell for cell in cells if isinstance(cell, str))


def _start_of_column(cells: Sequence[bytes | str | None], path: Path, project: Path | None) -> Path:
    first = next((cell for cell in cells if isinstance(cell, str)), None)
    return path.parent if first is None else start_of(first, path, project)


def file_in(cell: Any) -> bytes | str | None:
    """The content or the path of the file in a cell; `datasets` saves one as ``{"bytes": ..., "path": ...}``."""
    if isinstance(cell, dict):
        cell = cell.get("bytes") or cell.get("path")
    return cell.strip().replace("\\", "/") if isinstance(cell, str) else cell if isinstance(cell, bytes) else None


def start_of(file: str, table: Path, project: Path | None) -> Path:
    """The folder at which the relative path of an image starts."""
    for folder in (table.parent, project or table.parent):
        if (folder / file).is_file():
            return folder
    below = [folder for folder in table.parent.iterdir() if folder.is_dir() and (folder / file).is_file()]
    return below[0] if len(below) == 1 else table.parent


def _images(source: Path, files: Sequence[Path | Embedded], as_files: bool) -> NDArray[Any]:
    pixels = None if as_files else read_pixels(files)
    return read_files(source, files) if pixels is None else pixels
