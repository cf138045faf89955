"""Readers and writers for the file formats that several data sets use."""

from __future__ import annotations

import csv
import gzip
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

Row = Mapping[str, object]


def read_csv(path: Path) -> list[dict[str, str]]:
    """Return the rows of a CSV file with a header."""
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def read_json(path: Path) -> Any:
    return json.loads(path.read_bytes())


def write_csv(path: Path, rows: Sequence[Row]) -> None:
    """Write rows that have the same keys, compressed if the name ends in `.gz`. `None` becomes an empty cell."""
    open_file = gzip.open if path.suffix == ".gz" else open
    with open_file(path, "wt", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, fieldnames=list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)


def write_columns(path: Path, columns: Mapping[str, Sequence[object]]) -> None:
    """Write columns of equal length as a CSV file."""
    write_csv(path, [dict(zip(columns, cells, strict=True)) for cells in zip(*columns.values(), strict=True)])
