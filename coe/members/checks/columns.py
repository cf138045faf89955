"""Refuses rows whose columns would not reach a model as they did in training."""

from __future__ import annotations

import numpy as np

from coe.errors import InvalidInput, Problem, model_location
from coe.io.data.dataset import DataSet
from coe.io.data.records import as_frame, column_name
from coe.io.data.rounding import refuse_joined
from coe.members.base import Checked
from coe.members.checks.unusable_values import blaming_cells


def load_for_rows(runner: Checked, data: DataSet) -> None:
    """Load a model, and compare its columns with those of the rows.

    Raises:
        InvalidInput: A cell is unusable, float32 would join different values, or the columns have another order.
    """
    with blaming_cells(data, runner.name):
        runner.load()

    if len(data) and runner.takes_numbers:
        _refuse_joined_values(runner, data)
    if not data.columns:  # the cells of records are found by name
        _refuse_other_columns(runner, data.features)


def _refuse_joined_values(runner: Checked, data: DataSet) -> None:
    where = model_location(runner.name)
    if data.columns:
        cells = as_frame(data.x, [column for column in data.columns if column.name in runner.columns] or data.columns)
        refuse_joined(where, {name: cells[name].to_numpy(np.float64) for name in cells})
    elif data.x.dtype.kind in "iu":
        refuse_joined(where, {"x": data.x})


def _refuse_other_columns(runner: Checked, features: tuple[str, ...]) -> None:
    trained = runner.inner.features
    if len(trained) != len(features):
        return

    other = [ours for ours, theirs in zip(features, trained, strict=True) if column_name(ours) != column_name(theirs)]
    if other:
        rule = "was trained on different columns, or on a different column order"
        remedy = f"use these names in this order: {', '.join(trained)}"
        raise InvalidInput(Problem(model_location(runner.name), rule, ", ".join(other[:8]), remedy))
