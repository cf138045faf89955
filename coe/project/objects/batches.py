"""Finds the inputs and the labels among the fields of a batch. The parameters of the torch modules decide.

| Batch | Inputs |
|---|---|
| ``(x, y)``, ``(x, y, index)`` | `x` |
| ``((a, b), y)``, or ``(a, b, y)`` if `forward` takes two tensors | `a` and `b`, by position |
| ``({"a": a, "b": b}, y)``, ``{"a": a, "b": b, "label": y, "idx": index}`` | `a` and `b`, by name |
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence, Sized
from dataclasses import dataclass
from inspect import Parameter, Signature
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem

FORMS = "pass (inputs, labels), or a DataLoader or Dataset of such pairs; read a file with pandas first"
LABEL_KEYS = ("label", "labels", "target", "targets", "y")
BOOKKEEPING_KEYS = ("id", "idx", "index", "indices", "path", "filename", "meta", "metadata", "sample_weight")
"""Keys of a batch that are no inputs, unless a module has such a parameter."""

_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


@dataclass(frozen=True)
class Several:
    """Several inputs of a batch.

    Attributes:
        names: The name of each, or empty texts if they are positional.
        values: Each one's values for the rows of the batch.
    """

    names: tuple[str, ...]
    values: tuple[Any, ...]


class BatchReader:
    """Splits the batches of one loader.

    Args:
        signatures: Those of the `forward` methods that receive the inputs as they are.

    Attributes:
        label_position: Where the labels were found in a tuple with further fields after them; otherwise None.
        unread_keys: The keys of arrays that were left out, because no module has such a parameter.
    """

    def __init__(self, signatures: Iterable[Signature] = ()) -> None:
        self._parameters = [
            [parameter for parameter in signature.parameters.values() if parameter.kind not in _VARIADIC]
            for signature in signatures
        ]
        self._required = [[p.name for p in parameters if p.default is p.empty] for parameters in self._parameters]
        self._min_inputs = max([1, *map(len, self._required)])
        self._max_inputs = max([1, *map(len, self._parameters)])
        self._is_nested: bool | None = None

        self.label_position: int | None = None
        self.unread_keys: set[str] = set()

    def split(self, batch: Any) -> tuple[Any, Any]:
        """Return a batch's input or its `Several` inputs, and its labels or None."""
        if isinstance(batch, Mapping):
            required = {name for names in self._required for name in names}
            label_key = next((key for key in LABEL_KEYS if key in batch and key not in required), None)
            others = {key: value for key, value in batch.items() if key not in LABEL_KEYS or key in required}
            return self._named_inputs(others), None if label_key is None else batch[label_key]

        fields = _fields(batch)
        if not fields or not np.iterable(fields[0]):
            raise invalid_data("must consist of inputs and labels", f"{len(fields)} values", FORMS)
        if self._is_nested is None:  # the last batch may have as many rows as there are inputs
            self._is_nested = self._holds_several(*fields[:2])

        count = 1 if self._is_nested else self._count_inputs(fields)
        if len(fields) > count + 1:
            self.label_position = count
        labels = fields[count] if len(fields) > count else None

        if isinstance(fields[0], Mapping):
            return self._named_inputs(fields[0]), labels
        values = tuple(fields[0] if self._is_nested else fields[:count])
        return (Several(("",) * len(values), values) if len(values) > 1 else values[0]), labels

    def as_batch(self, row: Any) -> Any:
        """Return a row of a data set as a batch of one."""
        if isinstance(row, Mapping):
            return {key: [value] for key, value in row.items()}
        return tuple(map(self._field_as_batch, _fields(row)))

    def _field_as_batch(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            return self.as_batch(value)

        # Arrays of one shape may also be the frames of one input.
        is_several = isinstance(value, tuple | list) and len(value) > 1 and any(map(_is_array, value))
        if is_several and (self._min_inputs > 1 or len({tuple(np.shape(part)) for part in value}) > 1):
            return tuple(as_array(part)[np.newaxis] for part in value)
        return [value]

    def _holds_several(self, inputs: Any, labels: Any = None) -> bool:
        """Return whether the first field has several inputs, and is no list of rows."""
        if isinstance(inputs, Mapping):
            return True
        if not isinstance(inputs, tuple | list) or len(inputs) < 2 or not all(map(_is_array, inputs)):
            return False
        if len({len(part) for part in inputs}) > 1:
            return False

        if self._min_inputs > 1 or len({tuple(part.shape) for part in inputs}) > 1:
            return True
        return (
            isinstance(labels, Sized)
            and getattr(labels, "ndim", 1) > 0
            and len(inputs[0]) == len(labels) != len(inputs)
        )

    def _count_inputs(self, fields: Sequence[Any]) -> int:
        """Count the leading fields that are inputs. An optional parameter takes a field that cannot be the labels."""
        count = min(self._min_inputs, len(fields))
        while count < min(self._max_inputs, len(fields) - 1) and _has_several_values_per_row(fields[count]):
            count += 1
        return count

    def _named_inputs(self, fields: Mapping[Any, Any]) -> Any:
        parameters = {parameter.name for parameters in self._parameters for parameter in parameters}
        names = [key for key in fields if key in parameters]
        if names:
            self.unread_keys |= {str(k) for k in fields if k not in names and _has_several_values_per_row(fields[k])}
        else:
            names = [key for key in fields if key not in BOOKKEEPING_KEYS] or list(fields)

        if not names:
            raise invalid_data("must have an input beside the labels", remedy=FORMS)
        if len(names) == 1 and not any(p.name == names[0] for others in self._parameters for p in others[1:]):
            return fields[names[0]]
        return Several(tuple(map(str, names)), tuple(fields[name] for name in names))


def as_array(values: Any) -> NDArray[Any]:
    """Return a tensor or a list as a new array, or raise `InvalidInput`."""
    try:
        return np.array(values.detach().cpu().numpy() if hasattr(values, "detach") else values)
    except (TypeError, ValueError) as error:
        raise invalid_data("must be convertible to an array", str(error)) from None


def invalid_data(rule: str, found: str = "", remedy: str = "") -> InvalidInput:
    """Return an error about the argument `data`."""
    return InvalidInput(Problem("data", rule, found, remedy))


def _fields(batch: Any) -> Sequence[Any]:
    is_texts = isinstance(batch, list) and all(isinstance(value, str) for value in batch)
    return batch if isinstance(batch, tuple | list) and not is_texts else [batch]


def _is_array(value: Any) -> bool:
    return getattr(value, "ndim", 0) > 0


def _has_several_values_per_row(field: Any) -> bool:
    if isinstance(field, list) and field:  # a data set's row
        return math.prod(getattr(field[0], "shape", ())) > 1
    return math.prod(getattr(field, "shape", ())[1:]) > 1
