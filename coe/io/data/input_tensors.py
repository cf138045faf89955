"""Items that consist of several tensors, such as token IDs and a mask.

Such an item is stored, queued and sent as one flat array, in which the tensors follow each other. Only the request
parser, the runners and `Project.create` see its parts. They have names, or else they are positional arguments.

Queues, hashes and students thus need no special case. The price is fixed shapes, and float32 for integers that stand
beside floats.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.integers import as_integers
from coe.io.data.rounding import WHOLE_BELOW
from coe.types.pool import InputTensor

Tensors = dict[str, NDArray[Any]] | tuple[NDArray[Any], ...]
"""The tensors of a batch by name, or by position."""


def are_named(layout: Sequence[InputTensor]) -> bool:
    """Return whether the tensors have names."""
    return bool(layout[0].name)


def describe_tensors(layout: Sequence[InputTensor]) -> str:
    """List the tensors with the shapes that they have in one item."""
    return ", ".join(f"{tensor.name} {tensor.dtype}{list(tensor.shape)}".lstrip() for tensor in layout)


def flat_dtype(layout: Sequence[InputTensor]) -> str:
    """Return the type of the flat array."""
    return "float32" if any(tensor.dtype == "float32" for tensor in layout) else "int64"


def tensor_location(where: str, layout: Sequence[InputTensor], position: int) -> str:
    """Return the name of a tensor for a message."""
    return f"{where}.{layout[position].name}" if are_named(layout) else f"{where}[{position}]"


def join_tensors(where: str, arrays: Sequence[NDArray[Any]], layout: Sequence[InputTensor], dtype: str) -> NDArray[Any]:
    """Return a batch of flat items.

    Args:
        where: The name of the batch, for messages.
        arrays: The values of each tensor, with a batch axis.
        layout: The tensors.
        dtype: The type of the result.

    Raises:
        InvalidInput: A tensor has another shape than in the layout, or values that its type cannot hold.
    """
    parts = []
    for position, (array, tensor) in enumerate(zip(arrays, layout, strict=True)):
        if rule := _broken_rule(array, tensor, dtype):
            raise InvalidInput(Problem(tensor_location(where, layout, position), rule))
        parts.append(array.reshape(len(array), tensor.size))

    with np.errstate(over="ignore"):  # infinities are refused like those of any other array
        return np.concatenate(parts, axis=1, dtype=dtype, casting="unsafe")


def split_tensors(batch: NDArray[Any], layout: Sequence[InputTensor]) -> Tensors:
    """Return the tensors of a batch of flat items, as new arrays."""
    ends = np.cumsum([tensor.size for tensor in layout])
    arrays = tuple(
        part.reshape(len(batch), *tensor.shape).astype(tensor.dtype)
        for part, tensor in zip(np.split(batch, ends[:-1], axis=1), layout, strict=True)
    )
    return {tensor.name: array for tensor, array in zip(layout, arrays, strict=True)} if are_named(layout) else arrays


def split_into_items(batch: Any, layout: Sequence[InputTensor]) -> Any:
    """Return a list of items for a dict or tuple of batched tensors, as a `DataLoader` yields, and else the argument.

    Other keys of a dict, such as its labels, are ignored.

    Raises:
        InvalidInput: The tensors have different numbers of rows.
    """
    names = [tensor.name for tensor in layout]
    if isinstance(batch, Mapping) and are_named(layout) and "items" not in batch:
        if missing := [name for name in names if name not in batch]:
            raise InvalidInput(Problem("items", f"must have the keys {', '.join(missing)}", ", ".join(map(str, batch))))
        return [dict(zip(names, item, strict=True)) for item in _rows_of([batch[name] for name in names])]

    is_tuple = isinstance(batch, tuple | list) and len(batch) == len(layout) and not are_named(layout)
    if is_tuple and all(getattr(part, "ndim", 0) == len(t.shape) + 1 for part, t in zip(batch, layout, strict=True)):
        return list(map(list, _rows_of(batch)))
    return batch


def _rows_of(parts: Sequence[Any]) -> list[tuple[Any, ...]]:
    if not all(map(np.iterable, parts)) or len({len(part) for part in parts}) > 1:
        raise InvalidInput(Problem("items", "must have tensors with the same number of rows"))
    return list(zip(*(part.detach().cpu().numpy() if hasattr(part, "detach") else part for part in parts), strict=True))


def _broken_rule(array: NDArray[Any], tensor: InputTensor, dtype: str) -> str:
    if array.shape[1:] != tensor.shape:
        return f"must have shape {tensor.shape}, got {array.shape[1:]}"
    if tensor.dtype == "float32":
        return ""

    integers = as_integers(array.astype(np.int64) if array.dtype.kind == "b" else array)
    if integers is None:
        return "must contain only integers"

    low, high = (0, 1) if tensor.dtype == "bool" else (np.iinfo(tensor.dtype).min, np.iinfo(tensor.dtype).max)
    reason = ""
    if dtype == "float32" and high > WHOLE_BELOW:
        low, high = -WHOLE_BELOW, WHOLE_BELOW
        reason = ", because it is stored as float32 with the other tensors"

    is_in_range = low <= int(integers.min()) and int(integers.max()) <= high
    return "" if is_in_range else f"must contain only integers from {low:,} to {high:,}{reason}"
