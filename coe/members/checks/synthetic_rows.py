"""Synthetic inputs in a pool's format, for a self-check that may not use the data."""

from __future__ import annotations

from typing import Any

import numpy as np
import orjson

from coe.io.data.images import made_up
from coe.members.base import Batch
from coe.types import Pool
from coe.types.pool import Column, InputTensor

IMAGES = 8
VOCABULARY = (
    "the a it this is was not very never no good bad great poor new late please help thanks order account price "
    "money time people work day problem service and but with for my your"
)


def synthetic_rows(pool: Pool, count: int) -> Batch:
    """Return up to `count` different inputs. They depend only on the pool, which is deployed anyway."""
    rng = np.random.default_rng(0)
    shape = (count, *pool.input_shape)

    if pool.is_picture:
        return np.array([[made_up(number)] for number in range(min(count, IMAGES))], dtype=object)
    if pool.is_record:
        records = [{column.name: _cell(column, rng) for column in pool.columns} for _ in range(count)]
        return np.array([[orjson.dumps(record)] for record in records])
    if pool.is_text:
        return np.array([[_sentence(rng)] for _ in range(count)])

    if pool.tensors:
        parts = [_tensor_values(tensor, count, rng) for tensor in pool.tensors]
        return np.concatenate(parts, axis=1).astype(pool.input_dtype)
    if pool.is_integer:  # other types may hold IDs, of which only the lowest are sure to exist
        return rng.integers(256 if len(shape) > 2 and pool.input_dtype == "uint8" else 2, size=shape).astype(
            pool.input_dtype
        )

    numbers = rng.random(shape) if pool.is_pixels else rng.normal(size=shape)
    return numbers.astype(np.float32)


def _tensor_values(tensor: InputTensor, count: int, rng: np.random.Generator) -> Batch:
    if tensor.dtype == "float32":
        return rng.normal(size=(count, tensor.size))

    values = rng.integers(2, size=(count, tensor.size))
    values[:, 0] = 1  # a mask or a length of zero would leave the model nothing to read
    return values


def _sentence(rng: np.random.Generator) -> str:
    return " ".join(rng.choice(VOCABULARY.split(), size=rng.integers(3, 20)))


def _cell(column: Column, rng: np.random.Generator) -> Any:
    """Return a value near the column's example. Texts and integers may be categories, which a model must know."""
    if column.type == "bool":
        return bool(rng.integers(2))
    if column.type == "float64":
        center = float(column.example or 0)
        return round(float(rng.normal(center, abs(center) / 2 or 1)), 4)
    if column.type == "str" and column.example == "word":  # no value of the column repeats, so it is free text
        return _sentence(rng)
    return column.example
