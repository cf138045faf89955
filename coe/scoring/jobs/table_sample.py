"""A sample of the table to score, from which its id columns, its features and their types are inferred."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as arrow

from coe.errors import InvalidInput, Problem
from coe.io.data.arrow_columns import is_arrow_column
from coe.io.data.dataset import DataSet, DataSummary
from coe.io.data.empty_columns import EmptyCells
from coe.io.data.formats import ITEM_IDS, rows_from_columns
from coe.io.data.groups import names_id
from coe.io.data.item_column import ModelInputs
from coe.io.data.label_column import CERTAIN, few
from coe.io.data.labels import spelled
from coe.io.data.parts import RawBlock
from coe.io.data.records import GAPS, PLACEHOLDERS, column_name, is_gap
from coe.io.data.rows import Rows
from coe.io.data.table import Table
from coe.project.folder import ProjectFolder, location
from coe.project.stages.inputs import data_settings, models_read_image_files
from coe.project.stages.model_inputs import ColumnNames, columns_of_models, model_inputs
from coe.scoring.id_columns import FILE_COLUMN, IdColumn
from coe.scoring.jobs.column_order import saved_orders, sort_like
from coe.scoring.passes import check_failure_rate
from coe.scoring.source import IMAGE_COLUMN, Block, TableSource, rows_of
from coe.types import IntArray
from coe.types.pool import Column

MAX_SAMPLE_ROWS = 1000
"""The columns' types are inferred from at most this many rows."""
_COLUMN_HINT = "If no model reads that column, name those that they do read with --column"

_FRACTION = re.compile(r"^ *[-+]?\d*[.,]\d*[1-9]\d*([eE][-+]?\d+)? *$", re.MULTILINE)


class TableSample:
    """Random rows of a table, and what they and one pass over all rows show about its columns.

    Args:
        project: The project whose models will read the table.
        source: The whole table.
        ids: The columns of `--id`.
        columns: The columns of `--column`.

    Attributes:
        copied: The columns that are copied to the output. Their types are known after `read`.
        is_reordered: Whether the models get the columns in another order than the table has, without `--column`.
    """

    _table: Table

    def __init__(
        self,
        project: ProjectFolder,
        source: TableSource,
        *,
        ids: Sequence[str],
        columns: Sequence[str],
        string_ids: bool = False,
    ) -> None:
        self._project = project
        self._source = source
        self._names = source.reader.columns
        self._requested_ids = ids
        self._requested_columns = columns
        self._summaries: dict[str, ColumnSummary] = {}
        self.copied = [IdColumn(source, name, as_string=string_ids) for name in self.id_columns]
        self.is_reordered = False

    @cached_property
    def id_columns(self) -> tuple[str, ...]:
        """The columns of `--id`, or else those that are named like ids."""
        if self._requested_ids:
            return self._require_columns(self._requested_ids, "--id", also=(FILE_COLUMN,))

        if self._names == (IMAGE_COLUMN,):
            return (IMAGE_COLUMN,)
        return tuple(filter(_is_named_like_id, self._names))

    def possible_features(self) -> tuple[str, ...]:
        """Return the columns from which `infer_rows` chooses. No other column has to be read."""
        names = self._feature_columns()
        trained = [name for name in names if column_name(name) in self._trained_on]
        return tuple(trained if trained and not self._requested_columns else names)

    def read(self, rows: IntArray, columns: Sequence[str]) -> Table:
        """Return these columns of the rows at these positions, and inspect them and the ids in all other rows."""
        self._summaries = {name: ColumnSummary(name) for name in columns}

        def inspect(block: Block) -> None:
            for summary in self._summaries.values():
                summary.add(block.raw)
            for column in self.copied:
                column.add(block)

        sample = self._source.sample(rows, columns, other_columns=self.id_columns, on_block=inspect)
        self._table = rows_of(sample, np.arange(min(MAX_SAMPLE_ROWS, len(sample))))
        return sample

    def warnings(self, features: Sequence[str]) -> list[str]:
        """Return the warnings about features that are suddenly empty, and about ids that a part lacks."""
        warnings = [self._summaries[name].empty_cells.warning() for name in features]
        for name in self.id_columns:
            lacking = [opened.part.path for opened in self._source.reader.parts if name not in opened.columns]
            if lacking and name in self._names:
                warnings.append(f"The ID column '{name}' is missing from {few(lacking)}, so its rows have no ID.")
        return [warning for warning in warnings if warning]

    def allow_fractions(self, columns: Sequence[Column]) -> tuple[Column, ...]:
        """Return the columns of `infer_rows`, as floats if they have fractions anywhere in the table."""
        return tuple(self._summaries[column.name].allow_fractions(column) for column in columns)

    def path_for(self, columns: list[str]) -> Path:
        """Return the path of a table with these columns. The paths of images are relative to its parent."""
        path = self._source.path
        return path / IMAGE_COLUMN if self._is_image_folder(columns) else path

    def match_features(self, features: tuple[str, ...]) -> tuple[str, ...]:
        """Return the table's columns for the features of the project's data.

        If those data have no named features, or the table holds only one array or image per row, all columns that may
        be features are returned.

        Raises:
            InvalidInput: The table lacks a feature.
        """
        names = dict.fromkeys(self._names)
        candidates = tuple(filter(self._may_be_feature, names))
        if not features or candidates in (("x",), (IMAGE_COLUMN,)):
            return tuple(self._sort_columns(candidates, saved_orders(self._project)))

        by_normalized_name = {column_name(name): name for name in names}
        matches = [name if name in names else by_normalized_name.get(column_name(name), name) for name in features]
        return self._require_columns(matches, location(self._project, "data"))

    def infer_rows(self) -> DataSet:
        """Return the sample as unlabeled rows, whose columns allow the missing values of the whole table."""
        rows = self._parse_in_order()
        summary = DataSummary(self._source.name, len(self._table), "", 0, "", {}, has_images=rows.has_images)
        columns = tuple(self._summaries[column.name].allow_missing_values(column) for column in rows.columns)
        blanks = np.full(len(rows.x), "")  # the rows need neither ids nor splits
        return DataSet(rows.x, rows.y, blanks, blanks, found=summary, features=rows.features, columns=columns)

    def _parse_in_order(self) -> Rows:
        """Parse the feature columns, in the project's order if some model does not read them by name."""
        project = self._project
        names = self._feature_columns()
        read_by, _ = self._model_inputs
        if read_by or self._requested_columns:
            return self._parse_features(names)

        names = self._sort_columns(names, saved_orders(project))
        rows = self._parse_features(names)
        if rows.columns:
            return rows

        # An array has no names, so a model that knows its columns needs them in its order.
        trained_order = self._sort_columns(names, columns_of_models(project.file, project.folder, project.cache))
        return rows if trained_order == names else self._parse_features(trained_order)

    def _parse_features(self, names: list[str]) -> Rows:
        """Parse these columns as the models' inputs."""
        project = self._project
        read_by, inputs = self._model_inputs

        # Columns that no model reads count only by their names, which decide whether a row can be a plain array.
        unread = np.zeros(len(self._table))
        table = replace(self._table, columns={name: self._table.columns.get(name, unread) for name in names})
        if self._is_image_folder(names):
            inputs = replace(inputs, image=IMAGE_COLUMN)
        if self._requested_columns:
            read_by = (*read_by, tuple(names))

        path = self.path_for(names)
        as_files = models_read_image_files(project)

        def parse(table: Table) -> Rows:
            return rows_from_columns(path, table, None, read_by, None, inputs, as_files=as_files, needs_labels=False)

        # A table of numbers stays an array even if some rows are incomplete. Otherwise a function would get records.
        complete = _complete_rows(table)
        if len(table) / 2 <= len(complete) < len(table):
            rows = self._parse_valid_rows(complete, parse)
            if not rows.columns:
                return rows
        return self._parse_valid_rows(table, parse)

    @cached_property
    def _model_inputs(self) -> tuple[tuple[ColumnNames, ...], ModelInputs]:
        project = self._project
        return model_inputs(project.file, data_settings(project), project.folder, project.cache)

    @cached_property
    def _trained_on(self) -> set[str]:
        """The columns of all models in the spelling of `column_name`, or none if those of some model are unknown."""
        read_by, _ = self._model_inputs
        return {column_name(name) for names in read_by for name in names}

    def _sort_columns(self, names: Sequence[str], orders: Sequence[Sequence[str]]) -> list[str]:
        ordered = sort_like(names, orders)
        self.is_reordered = ordered != list(filter(set(ordered).__contains__, self._names))
        return ordered

    def _feature_columns(self) -> list[str]:
        """Return the columns of `--column`, or else those that a model was trained on or that may be features."""
        if self._requested_columns:
            return list(self._require_columns(self._requested_columns, "--column"))

        columns = self._names
        names = [name for name in columns if column_name(name) in self._trained_on or self._may_be_feature(name)]
        if not names:
            remedy = "name the columns that the models read with --column"
            raise InvalidInput(Problem(self._source.name, "has only id and label columns", few(columns), remedy))
        return names

    def _parse_valid_rows(self, table: Table, parse: Callable[[Table], Rows]) -> Rows:
        """Parse a table, dropping the rows that the parser rejects one at a time, unless they are too many."""
        total = len(table)
        while True:
            try:
                return parse(table)
            except InvalidInput as error:
                others = [row for row in range(len(table)) if not error.problems[0].is_at(table.place(row))]
                if len(others) == len(table):
                    raise  # the error is not about a row
                check_failure_rate(self._source, total - len(others), total, f"{error}. {_COLUMN_HINT}")
                table = rows_of(table, np.array(others))

    def _is_image_folder(self, columns: list[str]) -> bool:
        return columns == [IMAGE_COLUMN] and self._source.path.is_dir()

    def _may_be_feature(self, name: str) -> bool:
        """Return whether a column is neither an id, a label nor a split."""
        label = data_settings(self._project).label or "label"
        if name.strip().lower() in (*ITEM_IDS, *CERTAIN, "split", label.lower()):
            return False

        # `--id _file` does not say which of the table's own columns identify its rows.
        if self.id_columns == (FILE_COLUMN,) and _is_named_like_id(name):
            return False
        return name not in self.id_columns or name == IMAGE_COLUMN

    def _require_columns(self, names: Iterable[str], where: str, also: Sequence[str] = ()) -> tuple[str, ...]:
        """Return the names in normalized spelling, or raise `InvalidInput` if the table lacks any of them."""
        normalized = tuple(map(spelled, names))
        present = {*self._names, *also}
        absent = [name for name in normalized if name not in present]
        if absent:
            rule = f"names columns that {self._source.name} lacks"
            raise InvalidInput(Problem(where, rule, few(absent), f"it has {few(self._names)}"))
        return normalized


def _is_named_like_id(name: str) -> bool:
    return bool(name) and (name.strip().lower() in ITEM_IDS or names_id(name))


def _complete_rows(table: Table) -> Table:
    """Return the rows that have no missing value."""
    is_complete = np.ones(len(table), dtype=np.bool_)
    for cells in table.columns.values():
        if isinstance(cells, np.ndarray):
            is_not_nan = cells == cells
            is_complete &= is_not_nan.reshape(len(cells), -1).all(axis=1)
        elif table.is_csv:
            is_complete &= [cell not in PLACEHOLDERS for cell in cells]
        else:
            is_complete &= [not is_gap(cell) for cell in cells]
    return rows_of(table, np.flatnonzero(is_complete))


class ColumnSummary:
    """The missing values and fractions in a column of the whole table, which is added block by block."""

    def __init__(self, name: str) -> None:
        self.empty_cells = EmptyCells(name)
        self._name = name
        self._placeholders: set[str] = set()
        self._has_nulls = False
        self._has_fractions = False

    def add(self, block: RawBlock) -> None:
        """Take the next rows into account."""
        placeholders = block.placeholders(self._name)
        self._placeholders |= placeholders

        is_complete = block.is_csv and not placeholders
        is_empty = np.zeros(block.n_rows, dtype=np.bool_) if is_complete else block.is_empty(self._name)
        self.empty_cells.add(is_empty, block.place)

        self._has_nulls = self._has_nulls or (bool(is_empty.any()) and block.has_nulls(self._name))
        self._has_fractions = self._has_fractions or _has_fractions(block, self._name)

    def allow_missing_values(self, column: Column) -> Column:
        """Return a column that was inferred from a sample, with the missing values of the whole table."""
        placeholders = self._placeholders
        if not placeholders and not self._has_nulls:
            return column

        if placeholders and column.type not in ("int64", "float64"):
            placeholders = placeholders & GAPS  # outside of numbers, the other placeholders may be real values
            if not placeholders:
                return column
        return column.model_copy(update={"has_gaps": True, "gaps": tuple(sorted({*column.gaps, *placeholders}))})

    def allow_fractions(self, column: Column) -> Column:
        """Return a column that was inferred from a sample, as floats if its integers turn into fractions elsewhere."""
        if column.type == "int64" and self._has_fractions:
            return column.model_copy(update={"type": "float64", "digits": 0})
        return column


def _has_fractions(block: RawBlock, name: str) -> bool:
    values: Any = block.columns[name]
    if is_arrow_column(values):
        return bool(arrow.types.is_floating(values.type) or (arrow.types.is_decimal(values.type) and values.type.scale))
    if isinstance(values, np.ndarray):
        return bool(values.dtype.kind == "f")

    if block.is_csv:
        text = "\n".join(values)
        separator = "," if name in block.decimal_commas else "."
        return separator in text and _FRACTION.search(text) is not None
    return float in set(map(type, values)) and any(type(value) is float and value % 1 > 0 for value in values)
