"""Computes items again in float32 if their inputs or outputs are not finite in 16 bits.

The operands are widened one operation at a time, so the device needs no second copy of the weights.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_map

from coe.members.devices.assignment import is_out_of_memory
from coe.members.engines.base import Outputs

log = logging.getLogger("coe.member")

HALF_TYPES = (torch.float16, torch.bfloat16)

InFloat32 = Callable[[Sequence[int]], NDArray[np.float32]]
"""Returns the outputs of some rows of a pass in float32."""


class OverflowRepair:
    """Replaces the outputs that have overflowed.

    Args:
        allows_minus_infinity: Whether that value is a result in every column. Otherwise it is one in the columns that
            have had it in float32 too, as a masked class does.
    """

    def __init__(self, *, allows_minus_infinity: bool = False) -> None:
        self._masked_columns: NDArray[np.bool_] | bool = allows_minus_infinity

    def repaired(self, values: NDArray[np.float32], is_beyond: NDArray[np.bool_], in_float32: InFloat32) -> Outputs:
        """Return a pass's outputs without overflows. An item that cannot be computed again gets NaN.

        Args:
            values: The outputs in 16 bits.
            is_beyond: The rows whose inputs became infinite. Their outputs may be finite, and still wrong.
            in_float32: Computes rows again.
        """
        if np.isfinite(values).all() and not is_beyond.any():
            return Outputs(values)

        by_row = values.reshape(len(values), -1)
        is_result = np.isfinite(by_row) | (np.isneginf(by_row) & self._masked_columns)
        suspects = np.flatnonzero(is_beyond | ~is_result.all(axis=1))
        if not len(suspects):
            return Outputs(values)

        narrow = by_row[suspects]
        wide = self._recomputed(suspects.tolist(), in_float32).reshape(len(suspects), -1)
        if wide.shape[1] > 1:
            self._masked_columns = self._masked_columns | np.isneginf(wide).all(axis=0)

        # Outputs that are the same in float32, as those for an input of NaN are, owe nothing to the precision.
        is_same = np.isclose(narrow, wide, equal_nan=True) | (np.isfinite(narrow) & np.isfinite(wide))
        is_overflow = is_beyond[suspects] | ~is_same.all(axis=1)

        repaired = by_row.copy()
        repaired[suspects[is_overflow]] = wide[is_overflow]
        return Outputs(repaired.reshape(values.shape), suspects[is_overflow].tolist())

    def _recomputed(self, rows: Sequence[int], in_float32: InFloat32) -> NDArray[np.float32]:
        try:
            return in_float32(rows)
        except Exception as error:  # the user's code may raise anything
            if is_out_of_memory(error):  # the caller then divides the batch
                raise
            log.warning("could not compute %d items again in float32: %s", len(rows), type(error).__name__)
            return np.full(len(rows), np.nan, dtype=np.float32)


@contextmanager
def widened(module: Any) -> Iterator[None]:
    """Return a context in which a module with weights of 16 bits computes in float32."""
    # These layers compare the types of their inputs and weights in Python, before any operation.
    recurrent = [part for part in module.modules() if isinstance(part, torch.nn.RNNBase)]
    for layer in recurrent:
        vars(layer)["check_input"] = lambda *_: None

    try:
        with torch.jit.optimized_execution(False), _Widening():
            yield
    finally:
        for layer in recurrent:
            del vars(layer)["check_input"]


class _Widening(TorchDispatchMode):  # type: ignore[misc]
    """Replaces the tensors and types of 16 bits in every operation."""

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func.overloadpacket is torch.ops.aten.embedding:  # its table is large, and few rows are needed
            return _wide(func(*args, **kwargs))

        # An operation must neither write into a copy, nor return a view of one.
        n_kept = 1 if func._schema.is_mutable or func.is_view else 0
        return func(*args[:n_kept], *tree_map(_wide, args[n_kept:]), **tree_map(_wide, kwargs))


def _wide(value: Any) -> Any:
    if isinstance(value, torch.Tensor) and value.dtype in HALF_TYPES:
        return value.float()
    return torch.float32 if isinstance(value, torch.dtype) and value in HALF_TYPES else value
