"""Tables whose cells are texts: CSV files, and Excel workbooks, which are read like the CSV file that they would be saved as."""

from __future__ import annotations

import io
import re
import warnings
from collections.abc import Iterator
from datetime import datetime, time
from pathlib import Path
from typing import Any

from coe.data.cells import has_commas, numbers_of
from coe.data.csv_files import SEPARATORS, csv_text, header_and_rows, read_csv
from coe.data.table import Cells, Place, Table, cell_place
from coe.errors import InvalidInput, Problem, Unavailable

_THOUSANDS = re.compile(r"[-+]?\d{1,3}(,\d{3})+")


def csv_table(path: Path) -> Table:
    """The table in a CSV file."""
    return _table(path, *read_csv(path))


def csv_frame(path: Path, is_text: bool) -> Any:
    """The same as pandas reads it. is_text: words such as NA are no missing values."""
    import pandas

    text = csv_text(path)
    separator = max(SEPARATORS, key=lambda one: len(pandas.read_csv(io.StringIO(text), sep=one, nrows=0).columns))
    return pandas.read_csv(io.StringIO(text), sep=separator, low_memory=False, keep_default_na=not is_text)


def excel_table(path: Path) -> Table:
    """The table in a workbook with one sheet that is not empty. Formulas have the values that were saved with them."""
    try:
        import openpyxl
    except ImportError:
        raise Unavailable(f"{path}: reading Excel needs openpyxl: pip install openpyxl") from None
    try:
        with warnings.catch_warnings(action="ignore"):  # about styles
            book = openpyxl.load_workbook(io.BytesIO(path.read_bytes()), read_only=True, data_only=True)
            sheets = {sheet.title: rows for sheet in book.worksheets if (rows := list(_filled_rows(sheet)))}
    except Exception as error:  # zipfile, XML parsers and openpyxl raise many kinds
        raise InvalidInput(Problem(str(path), "cannot be read as an Excel workbook", str(error))) from None
    if len(sheets) > 1:
        remedy = "save the sheet with the labeled rows as a separate file"
        raise InvalidInput(Problem(str(path), "must have exactly one non-empty sheet", ", ".join(sheets), remedy))
    rows = next(iter(sheets.values()), [])
    width = max((len(cells) for _, cells in rows), default=0)
    records = [(line, cells + [""] * (width - len(cells))) for line, cells in rows]
    return _table(path, *header_and_rows(path, records))


def excel_frame(path: Path, is_text: bool) -> Any:
    """The same as pandas reads it."""
    import pandas

    sheets = pandas.read_excel(path, sheet_name=None, keep_default_na=not is_text).values()
    return max(sheets, key=len).dropna(how="all")


def _filled_rows(sheet: Any) -> Iterator[tuple[int, list[str]]]:
    sheet.reset_dimensions()  # some programs state a wrong size
    for line, values in enumerate(sheet.iter_rows(values_only=True), start=1):
        if any(map(str.strip, cells := list(map(_as_text, values)))):
            yield line, cells


def _as_text(value: object) -> str:
    if isinstance(value, datetime):
        return value.date().isoformat() if value.time() == time() else value.isoformat()
    return "" if value is None else str(value)


def _table(path: Path, header: list[str], rows: list[list[str]], lines: list[int]) -> Table:
    columns: dict[str, Cells] = dict(zip(header, zip(*rows, strict=True), strict=True))

    def place(row: int) -> str:
        return f"{path}:{lines[row]}"

    return Table(_with_decimal_points(columns, place), place, is_csv=True)


def _with_decimal_points(columns: dict[str, Cells], place: Place) -> dict[str, Cells]:
    """The same columns, with points in the numbers of a file with decimal commas, as spreadsheets of many countries save them.

    Where every comma may also be one between thousands, nothing is changed, and the numbers are refused later. Raises
    `InvalidInput` for other numbers with a point, which may stand between thousands.
    """
    with_commas = [name for name, cells in columns.items() if has_commas(cells)]
    if all(_THOUSANDS.fullmatch(cell) for name in with_commas for cell in columns[name] if "," in cell):
        return columns
    for name, cells in columns.items():
        row = next((row for row, cell in enumerate(cells) if "." in cell), None)
        if row is not None and numbers_of(cells) is not None:
            rule = f"numbers must not contain points, because {with_commas[0]} uses decimal commas"
            remedy = "save them without thousands separators"
            raise InvalidInput(Problem(cell_place(place, name, row), rule, f"'{cells[row]}'", remedy))
    return columns | {name: [cell.replace(",", ".") for cell in columns[name]] for name in with_commas}
