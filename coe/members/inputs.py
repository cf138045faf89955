"""The inputs that each model receives: their type, and their columns."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.data.images import made_up
from coe.io.data.records import are_records, as_numbers, blank_record, columns_called
from coe.io.data.rounding import WHOLE_BELOW
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.interface import Batch
from coe.types import IntArray, Member, Pool
from coe.types.pool import Column


def blank_batch(pool: Pool, size: int) -> Batch:
    """Return a batch of equal placeholders: zeros, a word, an image, or a record of typical values."""
    shape = (size, *pool.input_shape)
    if pool.is_picture:
        return np.full(shape, made_up(0))
    if pool.is_record:
        return np.full(shape, blank_record(pool.columns))
    if pool.tensors:  # a mask or a length of zero would leave the model nothing to read
        return np.ones(shape, dtype=pool.input_dtype)
    return np.full(shape, "word") if pool.is_text else np.zeros(shape, dtype=pool.input_dtype)


def as_inputs(items: NDArray[Any], pool: Pool) -> Batch:
    """Convert items to the type that models get: the pool's for numbers, str for texts, or bytes for records.

    Records become numbers or texts for a model that reads no records; see `seen_by`. `Checked` calls this for every
    batch, so a model gets the same type in service as for its certificate.
    """
    if pool.is_picture:
        return items
    if are_records(items):
        items = items.astype(np.bytes_, copy=False)
        return items if pool.is_record else np.char.decode(items, "utf-8") if pool.is_text else as_numbers(items)
    if pool.is_text:
        return items.astype(np.str_) if items.dtype.kind == "O" else items
    return items.astype(pool.input_dtype if pool.is_array else np.float32, copy=False)


def row_numbers(batch: Batch, rows: int, where: str) -> IntArray:
    """Return a batch of shape (n, 1) as n row numbers below `rows`, or raise `InvalidInput`.

    In float32, the last valid number is 16,777,215. A larger one may have been rounded to that of another row.
    """
    rows = min(rows, WHOLE_BELOW) if np.asarray(batch).dtype == np.float32 else rows
    numbers = np.asarray(batch, dtype=np.float64).reshape(len(batch), -1)
    if numbers.shape[1] != 1:
        rule = "takes one row number per item, so the pool's input_shape must be [1]"
        raise InvalidInput(Problem(where, rule, f"a batch of shape {np.shape(batch)}"))
    column = numbers[:, 0]
    bad = ~(np.isfinite(column) & (column >= 0) & (column < rows) & (column == np.floor(column)))
    if bad.any():
        raise InvalidInput(Problem(where, f"row numbers must be integers in 0..{rows - 1}", str(column[bad.argmax()])))
    return column.astype(np.int64)


def own_columns(member: Member, pool: Pool) -> tuple[str, ...]:
    """Return the columns that a model's key `columns` names, in its order, or none if it gets whole items.

    Raises:
        InvalidInput: The pool lacks one of the columns.
    """
    where = model_location(member.name)
    if pool.is_record:
        return tuple(column.name for column in columns_called(member.columns, pool.columns, where))
    if len(member.columns) > 1 and (len(member.columns),) != pool.input_shape:
        rule = f"reads the columns {', '.join(member.columns[:8])}, but some of them are missing from the data"
        raise InvalidInput(Problem(where, rule, remedy="correct `columns`, or add them to the data"))
    return ()


def text_column_key(columns: Sequence[Column]) -> ModelKeys:
    """Return the key `columns` for a remedy, with the only text column or with a placeholder."""
    texts = [column.name for column in columns if column.type == "str"]
    return ModelKeys(columns=texts if len(texts) == 1 else ["NAME"])


def seen_by(member: Member, pool: Pool) -> Pool:
    """Return the pool as a model sees it. If its runner reads no records, they become numbers, or texts for an LLM.

    Raises:
        InvalidInput: The items cannot be converted for the runner.
    """
    if pool.is_picture and not member.traits.reads_image_files:
        rule = f"runner '{member.runner}' needs images of one size, but the images vary in size or have too many pixels"
        remedy = (
            "call the model from a function, which receives a list of Pillow images to resize and crop as in training"
        )
        raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))
    if own := own_columns(member, pool):
        by_name = {column.name: column for column in pool.columns}
        pool = pool.model_copy(update={"columns": tuple(by_name[name] for name in own)})
        if member.runner == "transformers" and len(own) <= 2 and all(c.type == "str" for c in pool.columns):
            return pool if len(own) == 2 else pool.model_copy(update={"input_dtype": "text", "columns": ()})
    if pool.is_integer and not member.traits.reads_integers:
        return pool.model_copy(update={"input_dtype": "float32"})
    if not pool.is_record or member.traits.reads_records or member.preprocess:
        return pool
    if member.traits.is_chat:
        return pool.model_copy(update={"input_dtype": "text", "columns": ()})
    if others := [column.name for column in pool.columns if column.type not in ("int64", "float64", "bool")]:
        rule = f"runner '{member.runner}' needs numeric columns, but these are not numeric: {', '.join(others[:8])}"
        remedy = "save the model with its preprocessing as a scikit-learn pipeline, or call it from a function"
        if member.runner == "transformers":
            rule = f"reads one text, but the data has the columns {', '.join(c.name for c in pool.columns[:8])}"
            remedy = Remedy(
                "add the text column to the model's entry, or two for a text pair: ", text_column_key(pool.columns)
            )
        raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))
    return pool.model_copy(update={"input_dtype": "float32", "input_shape": (len(pool.columns),), "columns": ()})
