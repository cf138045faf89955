"""Items of several tensors in a request: an object by name, a list by position, or their flat array."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from coe.io.data.input_tensors import are_named, describe_tensors, join_tensors, tensor_location
from coe.serving.http.protocol import JsonSchema, check_finite, numbers_schema, refused
from coe.types.pool import InputTensor


def tensors_item(where: str, value: Any, layout: Sequence[InputTensor], dtype: str) -> np.ndarray:
    """Return an item's flat array, or raise `InvalidInput` for the first tensor that is missing or invalid."""
    values = _values_in_order(where, value, layout)
    arrays = [_as_array(tensor_location(where, layout, position), part) for position, part in enumerate(values)]

    item: np.ndarray = join_tensors(where, [array[np.newaxis] for array in arrays], layout, dtype)[0]
    check_finite(where, item)
    return item


def tensors_schema(layout: Sequence[InputTensor]) -> JsonSchema:
    """Return the JSON schema of an item's tensors."""
    parts = [_tensor_schema(tensor.shape, tensor.dtype) for tensor in layout]
    if not are_named(layout):
        return {"type": "array", "prefixItems": parts, "minItems": len(parts), "maxItems": len(parts)}

    properties = {tensor.name: part for tensor, part in zip(layout, parts, strict=True)}
    return {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}


def _tensor_schema(shape: Sequence[int], dtype: str) -> JsonSchema:
    if dtype != "bool":
        return numbers_schema(shape, dtype)
    if not shape:
        return {"enum": [False, True, 0, 1]}
    return {"type": "array", "items": _tensor_schema(shape[1:], dtype), "minItems": shape[0], "maxItems": shape[0]}


def _values_in_order(where: str, value: Any, layout: Sequence[InputTensor]) -> Sequence[Any]:
    names = [tensor.name for tensor in layout]
    if isinstance(value, dict) and are_named(layout) and value.keys() == set(names):
        return [value[name] for name in names]

    is_list = isinstance(value, list) or (isinstance(value, np.ndarray) and value.ndim > 0)
    if is_list and len(value) == len(layout) and not are_named(layout):
        return list(value)

    # Load tests and sampled queries have the flat form.
    sizes = [tensor.size for tensor in layout]
    if is_list and len(value) == sum(sizes) and (flat := _as_array(where, value)).ndim == 1:
        parts = np.split(flat, np.cumsum(sizes)[:-1])
        return [part.reshape(tensor.shape) for part, tensor in zip(parts, layout, strict=True)]

    form = "an object with" if are_named(layout) else "a list of"
    found = f"the keys {', '.join(value)[:80]}" if isinstance(value, dict) else ""
    raise refused(where, f"must be {form} the tensors {describe_tensors(layout)}", found)


def _as_array(where: str, value: Any) -> np.ndarray:
    rule = "must be nested lists of numbers with equal lengths"
    try:
        array = np.asarray(value)
    except ValueError, TypeError, OverflowError, RuntimeError:
        raise refused(where, rule) from None

    if array.dtype.kind not in "iufb":
        raise refused(where, rule)
    return array
