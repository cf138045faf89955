"""The sizes of items, and how a model's work depends on them. `coe.cost.item_work` prices them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, Literal, Self

import numpy as np
from pydantic import Field, model_validator

from coe.types.base import BoolArray, FloatArray, FrozenModel, IntArray, NotNegative, Positive


@dataclass(frozen=True)
class ItemSizes:
    """The size of each item of a table.

    Attributes:
        lengths: The characters of a text, the bytes of a record, or the pixels of an image file. Shape (items,).
        tokens: For each model whose tokenizer is known, the tokens that it reads after truncation. Shape (items,).
    """

    lengths: IntArray
    tokens: Mapping[str, IntArray] = field(default_factory=dict)

    def rows(self, mask: BoolArray | IntArray) -> ItemSizes:
        """Return the sizes of some items, given as a mask or as positions."""
        return ItemSizes(self.lengths[mask], {member: counts[mask] for member, counts in self.tokens.items()})


class SizeCurve(FrozenModel):
    """An item's work as a piecewise linear function of its size. Only the ratios between its values matter.

    The curve is flat below its first size, and keeps its last slope beyond the last one.

    Attributes:
        unit: Whether sizes are `ItemSizes.lengths` or `ItemSizes.tokens`.
        sizes: Increasing sizes.
        work: The work at each size.
    """

    unit: Literal["length", "tokens"] = "length"
    sizes: Annotated[tuple[NotNegative, ...], Field(min_length=2)]
    work: tuple[Positive, ...]

    @model_validator(mode="after")
    def _check_points(self) -> Self:
        if list(self.sizes) != sorted(set(self.sizes)):
            raise ValueError(f"sizes must increase, got {list(self.sizes)}")
        if len(self.work) != len(self.sizes) or list(self.work) != sorted(self.work):
            raise ValueError(f"work must have one value for each size and never decrease, got {list(self.work)}")
        return self

    def at(self, size: float) -> float:
        """Return the work at one size. Routers call this for every query, and NumPy would take ten times as long."""
        sizes = self.sizes
        work = self.work
        if size <= sizes[0]:
            return work[0]

        high = min(bisect_left(sizes, size), len(sizes) - 1)
        slope = (work[high] - work[high - 1]) / (sizes[high] - sizes[high - 1])
        return work[high - 1] + slope * (size - sizes[high - 1])

    def at_each(self, sizes: IntArray) -> FloatArray:
        """Return the work at each of several sizes."""
        end = max(float(sizes.max()), self.sizes[-1]) + 1
        work: FloatArray = np.interp(sizes, (*self.sizes, end), (*self.work, self.at(end)))
        return work


class WorkBySize(FrozenModel):
    """The two parts of a model's time as functions of an item's size. A part without a curve is constant.

    Attributes:
        network: The time of the model itself.
        host: The time of its preprocessing, such as decoding and tokenizing, which stays on a CPU.
    """

    network: SizeCurve | None = None
    host: SizeCurve | None = None


class RelativeWork(FrozenModel):
    """A model's work on the items that a cascade sends to it, as multiples of its work on the mean of all items.

    Attributes:
        network: The mean, in the model itself.
        host: The mean, in its preprocessing.
        network_p99: The 99th percentile of single items, in the model itself.
        host_p99: The same in its preprocessing.
    """

    network: Positive = 1.0
    host: Positive = 1.0
    network_p99: Positive = 1.0
    host_p99: Positive = 1.0
