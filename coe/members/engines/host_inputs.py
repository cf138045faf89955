"""A pass's inputs on the host, and the steps that make a module's arguments of them.

They reach the device in their own types, and are rounded only there. So the originals remain for a second computation,
and images take a quarter of the bytes.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.utils._pytree import tree_flatten, tree_unflatten

from coe.members.images.torch_images import Crops, Normalization

_BYTE_VALUES = 256


@dataclass(frozen=True)
class HostInputs:
    """The tensors of a pass.

    Attributes:
        tensors: One for each array in the caller's nested tuples, lists and dicts.
        normalizations: For each tensor, the normalization of its pixels, or None.
        nesting: The caller's arrangement of the tensors.
        rows: The number of items.
    """

    tensors: Sequence[Any]
    normalizations: tuple[Normalization | None, ...]
    nesting: Any
    rows: int

    @classmethod
    def of(cls, inputs: Any, rows: int | None = None, *, for_gpu: bool = False) -> HostInputs:
        """Wrap nested arrays, tensors and `Crops`. For a GPU they are pinned, so that no copy blocks the host."""
        leaves, nesting = tree_flatten(inputs)
        tensors = [_host_tensor(leaf, is_pinned=for_gpu) for leaf in leaves]
        normalizations = tuple(leaf.normalization if isinstance(leaf, Crops) else None for leaf in leaves)
        return cls(tensors, normalizations, nesting, len(tensors[0]) if rows is None else rows)

    @property
    def has_rows_first(self) -> bool:
        """Whether the first axis of every tensor has one entry for each item."""
        return all(tensor.shape[:1] == (self.rows,) for tensor in self.tensors)

    @property
    def row_format(self) -> Hashable:
        """The shapes and types of one row."""
        return self.normalizations, *((tensor.shape[1:], tensor.dtype) for tensor in self.tensors)

    def rows_beyond(self, dtype: Any) -> NDArray[np.bool_]:
        """Return which rows have a finite number that is too large for a type. A tensor without rows counts for all."""
        limit = torch.finfo(dtype).max
        is_beyond = np.zeros(self.rows, dtype=np.bool_)

        for tensor in self.tensors:
            if not tensor.is_floating_point() or not tensor.numel():
                continue

            lowest, highest = tensor.aminmax()
            if not -limit <= lowest.item() <= highest.item() <= limit:  # also true for NaN
                is_too_large = ((tensor.abs() > limit) & tensor.isfinite()).cpu().numpy()
                is_beyond |= is_too_large.reshape(self.rows if self.has_rows_first else 1, -1).any(axis=1)
        return is_beyond

    def take(self, rows: Sequence[int]) -> HostInputs:
        """Return the inputs of some rows."""
        return replace(self, tensors=[tensor[list(rows)] for tensor in self.tensors], rows=len(rows))

    def varied(self, seed: int) -> HostInputs:
        """Return inputs that differ from these placeholders, and from row to row, and that are as valid as they."""
        random = np.random.default_rng(seed)
        pairs = zip(self.tensors, self.normalizations, strict=True)
        return replace(self, tensors=[_varied(tensor, random, is_pixels=bool(pixels)) for tensor, pixels in pairs])

    def copied_to(self, device: str) -> list[Any]:
        """Return copies of the tensors, which a module may change in place."""
        return [tensor.to(device, non_blocking=device == "cuda", copy=True) for tensor in self.tensors]

    def arguments(self, tensors: Sequence[Any], dtype: Any) -> Any:
        """Return the module's input from these tensors on its device: normalized, rounded and nested."""
        pairs = zip(tensors, self.normalizations, strict=True)
        normalized = (tensor if pixels is None else pixels.of_tensor(tensor) for tensor, pixels in pairs)
        rounded = [tensor.to(dtype) if tensor.is_floating_point() else tensor for tensor in normalized]
        return tree_unflatten(rounded, self.nesting)


def _host_tensor(leaf: Any, *, is_pinned: bool) -> Any:
    if isinstance(leaf, Crops):
        return leaf.stacked(is_pinned=is_pinned)

    # torch cannot wrap an array that is read-only or reversed.
    if isinstance(leaf, np.ndarray):
        leaf = torch.from_numpy(np.require(leaf, requirements=["C", "W"]))
    return leaf.pin_memory() if is_pinned and leaf.device.type == "cpu" else leaf


def _varied(tensor: Any, random: np.random.Generator, *, is_pixels: bool) -> Any:
    shape = tuple(tensor.shape)
    if is_pixels:
        return torch.from_numpy(random.integers(_BYTE_VALUES, size=shape, dtype=np.uint8))
    if tensor.is_floating_point():
        return tensor + torch.from_numpy(random.random(shape, dtype=np.float32)).to(tensor.dtype)
    if tensor.ndim < 2:  # such as a length, which must not become 0
        return tensor

    # Zeros and ones are exchanged at the end of each row, which gives a mask some padding, and keeps indices in range.
    starts = random.integers(1, shape[-1] + 1, size=(*shape[:-1], 1))
    is_exchanged = torch.from_numpy(np.arange(shape[-1]) >= starts) & ((tensor == 0) | (tensor == 1))
    return torch.where(is_exchanged, (tensor == 0).to(tensor.dtype), tensor)
