"""Tables on this machine: files of every known format, and folders of parts."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.io.data import images
from coe.io.data.data_file import DataFile
from coe.io.data.table import Table
from coe.io.data.table_folders import Listing, PartFile, check_one_split, files_below, list_folder, may_be_part
from coe.io.data.table_formats import FORMATS, UnsupportedFormat, detect_format, ending_of
from coe.io.data.table_reader import TableReader


def is_table(path: Path) -> bool:
    """Return whether a path is a file with named columns, or a folder with such files and no images."""
    if not path.is_dir():
        return _is_table_file(path)

    files = []
    for file in files_below(path):
        if file.name.lower().endswith(images.ENDINGS):
            return False
        files.append(file)
    return any(ending_of(file) in FORMATS for file in files) or any(map(_is_table_file, filter(may_be_part, files)))


def list_table(path: Path) -> Listing:
    """Return the parts of the table in a file or folder."""
    return list_folder(path) if path.is_dir() else list_file(DataFile.local(path))


def list_file(file: DataFile) -> Listing:
    """Return the only part of the table in a file, or raise `InvalidInput` if it is no table."""
    file_format = detect_format(file)
    if file_format is None:
        remedy = f"use one of {', '.join(f'.{ending}' for ending in FORMATS)}"
        raise InvalidInput(Problem(file.path, "has an unknown format", f"'.{ending_of(file.path)}'", remedy))
    return Listing((PartFile(file, file_format, {}, {}),))


def parts_by_content(path: Path) -> list[str]:
    """Return the relative paths of a folder's parts whose endings do not mark them as parts."""
    if not path.is_dir() or not is_table(path):
        return []

    parts = [Path(part.file.path).relative_to(path) for part in list_folder(path).parts]
    has_other_endings = any(ending_of(part) != "json" for part in parts)
    unmarked = [
        part for part in parts if ending_of(part) not in FORMATS or (has_other_endings and ending_of(part) == "json")
    ]
    return list(map(str, unmarked))


def read_table(path: Path) -> Table:
    """Load the table in a file or folder, whose parts must belong to one split.

    Raises:
        InvalidInput: The table is invalid. The message gives the place of the mistake.
    """
    listing = list_table(path)
    if path.is_dir():
        check_one_split(path, listing)
    return TableReader(str(path), listing).load()


def read_frame(path: Path, is_text: bool) -> Any:
    """Return the same table as pandas reads it. With `is_text`, words such as NA are not missing values."""
    import pandas

    frames = []
    for part in list_table(path).parts:
        assert part.format.read_frame is not None
        if Path(part.file.path).stat().st_size:
            frames.append(part.format.read_frame(part.file, is_text).assign(**part.partition))

    if not path.is_dir():
        return frames[0]
    return pandas.concat([frame for frame in frames if len(frame)], ignore_index=True)


def _is_table_file(path: Path) -> bool:
    if ending_of(path) in FORMATS:
        return True
    if ending_of(path) == "npz" or not path.is_file():
        return False

    try:
        return detect_format(DataFile.local(path)) is not None
    except UnsupportedFormat:
        return True  # reading it names the format
    except InvalidInput:
        return False
