"""A cell that a model cannot take, such as ``1,234`` or `` False`` among numbers: the file's mistake, not the model's."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.io.data.records import PLACEHOLDERS, TRUTHS, number
from coe.io.data.table import Cells, cell_place
from coe.io.data.table_files import read_table

_DECORATION = re.compile(r"[\s,'’_$€£¥%]")


@contextmanager
def blaming_cells(data: DataSet, member: str) -> Iterator[None]:
    """A context in which a model's refusal of texts in place of numbers becomes one that names line and column."""
    try:
        yield
    except InvalidInput as error:
        message, path = str(error), None if data.found is None else data.found.path
        texts = [column.name for column in data.columns if column.type == "str"]
        if path is None or not texts or not re.search("numbers|convert|numeric", message):
            raise
        table = read_table(path)
        for name in texts:
            if (row := _culprit(table.columns[name], name, message)) is not None:
                value = table.columns[name][row]
                plain = _DECORATION.sub("", value)
                remedy = "save numbers without thousands separators, units or spaces"
                remedy = f"write {plain}, without spaces" if plain in TRUTHS else remedy
                rule = f"must be a number or a boolean, as {member} expects"
                raise InvalidInput(
                    Problem(cell_place(table.place, name, row), rule, f"{value!r:.80}", remedy)
                ) from error
        raise


def _culprit(cells: Cells, name: str, message: str) -> int | None:
    """The first row with a text, in a column that is mostly meant as numbers and that the message is about."""
    different = {cell for cell in cells if isinstance(cell, str)} - PLACEHOLDERS
    odd = {cell for cell in different if number(cell) is None and cell not in TRUTHS}
    meant = {cell for cell in different if (plain := _DECORATION.sub("", cell)) in TRUTHS or number(plain) is not None}
    is_named = re.search(rf"(?<!\w){re.escape(name)}(?!\w)", message) or any(
        repr(cell) in message for cell in different
    )
    if not is_named or 2 * sum(cell in meant for cell in cells) <= len(cells):
        return None
    return next((row for row, cell in enumerate(cells) if cell in odd), None)
