"""Tables in files of every known format, and in folders of parts as Spark, pandas and Hugging Face's `datasets` write them."""

from __future__ import annotations

import bisect
import itertools
import os
import zipfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path, PurePath
from typing import Any, NamedTuple
from urllib.parse import unquote

import numpy as np

from coe.data import images
from coe.data.arrow_tables import arrow_frame, arrow_table
from coe.data.csv_tables import csv_frame, csv_table, excel_frame, excel_table
from coe.data.json_tables import json_frame, json_table
from coe.data.label_column import few, words
from coe.data.labels import listed
from coe.data.records import as_list
from coe.data.table import Cells, EmptyTable, Table, plainly_named
from coe.errors import InvalidInput, Problem
from coe.storage import compression, files


class Format(NamedTuple):
    """The two readers of a format: ours, and pandas', with which `coe.members.library_answers` checks it."""

    table: Callable[[Path], Table]
    frame: Callable[[Path, bool], Any]


CSV, ARROW, JSON = Format(csv_table, csv_frame), Format(arrow_table, arrow_frame), Format(json_table, json_frame)
FORMATS = {
    "csv": CSV,
    "tsv": CSV,
    "parquet": ARROW,
    "jsonl": JSON,
    "ndjson": JSON,
    "json": JSON,
    "xlsx": Format(excel_table, excel_frame),
    "arrow": ARROW,
    "feather": ARROW,
}
SPLIT_WORDS = {"train", "training", "test", "validation", "valid", "val", "dev"}
TRANSACTION_LOGS = {"_delta_log": "Delta Lake", ".hoodie": "Hudi", "metadata/version-hint.text": "Iceberg"}
NO_VALUE = "__HIVE_DEFAULT_PARTITION__"


def ending_of(path: Path) -> str:
    """A file's ending without that of its compression; of a ZIP archive, that of the file inside."""
    name = path.name.lower()
    if name.endswith(".zip"):
        with suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(path) as archive:
            name = compression.only_file(archive).lower()
    return (name.rpartition(".")[0] if name.endswith(compression.ENDINGS) and name.count(".") > 1 else name).rpartition(
        "."
    )[2]


def is_table(path: Path) -> bool:
    """True for a file with named columns, by its ending; and for a folder with such files and no images."""
    if not path.is_dir():
        return ending_of(path) in FORMATS
    has_parts = False
    for file in files_below(path):
        if file.name.lower().endswith(images.ENDINGS):
            return False
        has_parts = has_parts or ending_of(file) in FORMATS
    return has_parts


def read_table(path: Path) -> Table:
    """The table in a file or folder for which `is_table` holds. Raises `InvalidInput` with the place of a mistake."""
    if not path.exists():
        files.read_text(path)  # raises the error for a missing file
    table = _joined(path) if path.is_dir() else FORMATS[ending_of(path)].table(path)
    return replace(table, columns=plainly_named(table.columns))


def read_frame(path: Path, is_text: bool) -> Any:
    """The same table as pandas reads it. is_text: words such as NA are no missing values."""
    import pandas

    if not path.is_dir():
        return FORMATS[ending_of(path)].frame(path, is_text)
    parts = {part: keys for part, keys in parts_of(path).items() if part.stat().st_size}
    frames = [read_frame(part, is_text).assign(**keys) for part, keys in parts.items()]
    return pandas.concat([frame for frame in frames if len(frame)], ignore_index=True)


def files_below(folder: Path) -> Iterator[Path]:
    """The files of a folder in a fixed order, without markers and checksums such as ``_SUCCESS`` and ``.part-0.crc``."""
    for place, folders, names in os.walk(folder):
        folders[:] = sorted(name for name in folders if "=" in name or not name.startswith(("_", ".")))
        yield from (Path(place, name) for name in sorted(names) if not name.startswith(("_", ".")))


def parts_of(folder: Path) -> dict[Path, dict[str, Any]]:
    """Each part of a table -> the values of its partition, from folders such as ``day=2025-01-01``."""
    refuse_transaction_log(str(folder), lambda marker: (folder / marker).exists())
    if (folder / "state.json").is_file() and (named := files.parsed(folder / "state.json").get("_data_files")):
        return {folder / entry["filename"]: {} for entry in named}
    parts = [file for file in files_below(folder) if ending_of(file) in FORMATS]
    parts = [part for part in parts if ending_of(part) != "json"] or parts  # beside others they are metadata
    splits = {frozenset(words(str(part.relative_to(folder))) & SPLIT_WORDS): part for part in parts}
    if len(splits) > 1 or len({FORMATS[ending_of(part)] for part in parts}) > 1:
        found = listed([str(part.relative_to(folder)) for part in (splits.values() if len(splits) > 1 else parts)])
        remedy = "give the file or folder with the held-out rows"
        raise InvalidInput(Problem(str(folder), "must contain the parts of one table, from one split", found, remedy))
    return dict(zip(parts, partitions([part.relative_to(folder) for part in parts]), strict=True))


def partitions(parts: Sequence[PurePath]) -> list[dict[str, Any]]:
    """The values of each part's partition, from its path within the table."""
    pairs = [[name.partition("=") for name in part.parts[:-1] if "=" in name] for part in parts]
    keys = [{unquote(key): None if value == NO_VALUE else unquote(value) for key, _, value in own} for own in pairs]
    texts = {key for own in keys for key, value in own.items() if value and not value.removeprefix("-").isdecimal()}
    return [{key: int(value) if value and key not in texts else value for key, value in own.items()} for own in keys]


def refuse_transaction_log(where: str, has: Callable[[str], bool]) -> None:
    """Raise `InvalidInput` for a table with a transaction log. has: tells whether the table has this file or folder."""
    for marker, kind in TRANSACTION_LOGS.items():
        if has(marker):
            rule = f"is a {kind} table, whose files also contain deleted and outdated rows"
            raise InvalidInput(Problem(where, rule, remedy="export it: df.write.parquet(FOLDER)"))


def _joined(folder: Path) -> Table:
    """The rows of all parts. Spark also writes parts without rows."""
    tables: list[Table] = []
    for part, keys in parts_of(folder).items():
        with suppress(EmptyTable):
            table = with_partition(read_table(part), keys)
            if tables and table.columns.keys() != tables[0].columns.keys() and FORMATS[ending_of(part)] is not JSON:
                rule = f"must have the same columns as the other parts: {few(tables[0].columns)}"
                remedy = 'Spark writes the header with .option("header", True)' if table.is_csv else ""
                raise InvalidInput(Problem(str(part), rule, few(table.columns), remedy))
            tables.append(table)
    if not tables:
        raise InvalidInput(Problem(str(folder), "has no rows"))
    starts = [0, *itertools.accumulate(map(len, tables))]

    def place(row: int) -> str:
        number = bisect.bisect_right(starts, row) - 1
        return tables[number].place(row - starts[number])

    names = dict.fromkeys(name for table in tables for name in table.columns)
    columns = {
        name: concatenated([t.columns[name] if name in t.columns else [None] * len(t) for t in tables])
        for name in names
    }
    return replace(tables[0], columns=columns, place=place)


def with_partition(table: Table, keys: Mapping[str, Any]) -> Table:
    """The table with a column for each key of its partition."""
    values = {key: ("" if value is None else str(value)) if table.is_csv else value for key, value in keys.items()}
    added: dict[str, Cells] = {key: [value] * len(table) for key, value in values.items() if key not in table.columns}
    return replace(table, columns=table.columns | added)


def concatenated(parts: Sequence[Cells]) -> Cells:
    """The cells of one column in all parts."""
    if all(isinstance(cells, np.ndarray) for cells in parts) and len({np.shape(cells)[1:] for cells in parts}) == 1:
        return np.concatenate(parts)
    return [cell for cells in parts for cell in as_list(cells)]
