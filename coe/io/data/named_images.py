"""Finds the image files that a table names, without loading the table or the images."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path

from coe.io.data.image_rows import file_in, start_of
from coe.io.data.images import ENDINGS
from coe.io.data.table_files import list_table
from coe.io.data.table_reader import OpenPart, TableReader

_INSPECTED_ROWS = 1000


def has_image_ending(name: str) -> bool:
    """Return whether a file name ends like that of an image."""
    return name.lower().endswith(ENDINGS)


def named_images(table: Path, project: Path, skipped_columns: Collection[str] = ()) -> set[Path]:
    """Return the resolved paths of the existing images that a table's columns name.

    Raises:
        InvalidInput: The path holds no readable table.
    """
    images = set()
    for part in TableReader(str(table), list_table(table), skip_malformed=True).parts:
        columns = [name for name in part.columns if name not in skipped_columns]

        start = table.parent
        for name in _image_names(part, columns):
            try:
                if not (start / name).is_file():
                    start = start_of(name, table, project)
                images.add((start / name).resolve(strict=True))
            except OSError, ValueError:  # a missing file, a URL, or a text that only ends like a path
                continue
    return images


def _image_names(part: OpenPart, columns: list[str]) -> Iterator[str]:
    """Yield the image names in those columns that have one among their first rows."""
    if not columns:
        return

    first_rows = next(part.blocks(columns, _INSPECTED_ROWS)).to_table()
    image_columns = [name for name in columns if any(map(_image_name, first_rows.columns[name]))]
    for block in part.blocks(image_columns) if image_columns else ():
        for cells in block.to_table().columns.values():
            yield from filter(None, map(_image_name, cells))


def _image_name(cell: object) -> str:
    name = file_in({"path": cell.get("path")} if isinstance(cell, dict) else cell)
    return name if isinstance(name, str) and has_image_ending(name) else ""
