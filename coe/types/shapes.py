"""The shapes of the passes that a GPU replays from CUDA graphs. Serving, warm-up and estimates all read them here."""

from __future__ import annotations

from bisect import bisect_left
from typing import ClassVar, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pydantic import Field

from coe.types.base import ExtendedModel, FrozenModel

BUCKET_ROWS = (1, 2, 4, 8, 16, 32, 64, 128, 256)
BUCKET_TOKENS = (16, 32, 64, 128, 256, 512)
MAX_BUCKET_SIZE = 16_384

PACKED_ROW_TOKENS = 8
"""Joined texts are divided into rows of this length. A pass has room for as many texts and tiles as it has rows."""
PACKED_BUCKET_ROWS = (*range(4, 64, 4), *(step * 2**power for power in range(3, 8) for step in range(8, 16)), 2048)
"""Steps of 32 tokens, and from 512 tokens eight steps to each doubling."""
TILE_TOKENS = 64
"""The queries that the attention over joined texts computes together."""


class Shape(NamedTuple):
    """The shape of a pass. A row of a fixed shape, such as an image, counts as one token."""

    rows: int
    tokens: int = 1

    @property
    def size(self) -> int:
        """The tokens of all rows."""
        return self.rows * self.tokens


def packed_shape(lengths: NDArray[np.int64]) -> Shape:
    """Return the smallest shape that holds joined texts of these lengths. Every shape with more rows does too.

    >>> packed_shape(np.array([100, 20, 5]))
    Shape(rows=16, tokens=8)
    """
    rows_for_tokens = -(-int(lengths.sum()) // PACKED_ROW_TOKENS)

    # The tiles of the padding take at most one entry in `rows_per_tile`, and another marks the end.
    rows_per_tile = TILE_TOKENS // PACKED_ROW_TOKENS
    n_entries = int((-(-lengths // TILE_TOKENS)).sum()) + 2
    rows_for_tiles = -(-n_entries * rows_per_tile // (rows_per_tile - 1))
    return Shape(max(rows_for_tokens, rows_for_tiles), PACKED_ROW_TOKENS)


class Buckets(FrozenModel):
    """The shapes that have a graph. A pass is padded to the smallest that holds it, and runs eagerly if none does.

    Attributes:
        rows: The numbers of rows, in rising order.
        tokens: The lengths of a row, in rising order.
        max_size: The size of the largest shape. A GPU lowers it to the passes that are limited by their launches.
    """

    rows: tuple[int, ...] = BUCKET_ROWS
    tokens: tuple[int, ...] = (1,)
    max_size: int = MAX_BUCKET_SIZE

    @classmethod
    def for_texts(cls, token_limit: int) -> Buckets:
        """Return the buckets of a model that reads at most so many tokens."""
        return cls(tokens=_capped(BUCKET_TOKENS, token_limit))

    @classmethod
    def for_packed_texts(cls) -> Buckets:
        """Return the buckets of a model that joins its texts. See `packed_shape`."""
        return cls(rows=PACKED_BUCKET_ROWS, tokens=(PACKED_ROW_TOKENS,))

    def up_to(self, *, rows: int | None = None, size: int | None = None) -> Buckets:
        """Return the buckets for passes with at most so many rows, or of at most that size."""
        max_rows = rows or self.rows[-1]
        max_size = self.max_size if size is None else min(size, self.max_size)
        return Buckets(rows=_capped(self.rows, max_rows), tokens=self.tokens, max_size=max_size)

    def shapes(self) -> list[Shape]:
        """Return all shapes, by rising size and then by rising rows."""
        shapes = (Shape(rows, tokens) for rows in self.rows for tokens in self.tokens)
        return sorted((shape for shape in shapes if shape.size <= self.max_size), key=lambda shape: (shape.size, shape))

    def shape_for(self, rows: int, tokens: int = 1) -> Shape | None:
        """Return the shape to which a pass is padded, or None if it runs eagerly.

        >>> Buckets.for_texts(100).shape_for(5, 70)
        Shape(rows=8, tokens=100)
        """
        if rows > self.rows[-1] or tokens > self.tokens[-1]:
            return None

        shape = Shape(self.rows[bisect_left(self.rows, rows)], self.tokens[bisect_left(self.tokens, tokens)])
        return shape if shape.size <= self.max_size else None


class PassCosts(NamedTuple):
    """The fixed costs of a pass on a GPU, in the tokens that it computes in that time.

    Attributes:
        replay: The time of the smallest CUDA graph, which every pass takes beside that of its tokens.
        launches: The time to launch an eager pass, during which the GPU computes.
    """

    replay: float
    launches: float


class GraphUse(ExtendedModel):
    """A model's CUDA graph buckets and passes, as determined on a machine without a GPU.

    Attributes:
        buckets: The shapes that it can capture. None if it runs eagerly.
        obstacle: The reason why it runs eagerly, as a clause.
        item_size: The size of a mean item, in the unit of `Shape.size`.
        passes: By batch size, the passes of a typical batch before they are padded to their buckets. A size without an
            entry takes one pass.
        packed_share: If it joins its texts, its operations as a share of those that the padded network needs for the
            same tokens.
    """

    kind: Literal["graph_use"] = "graph_use"
    version: Literal[1] = 1
    buckets: Buckets | None = None
    obstacle: str = ""
    item_size: float = 1.0
    passes: dict[int, tuple[Shape, ...]] = Field(default_factory=dict)
    packed_share: float | None = None

    added: ClassVar[tuple[str, ...]] = ("packed_share",)

    @property
    def is_packed(self) -> bool:
        """Whether it joins its texts, in replayed and in eager passes."""
        return self.packed_share is not None

    @property
    def passes_differ(self) -> bool:
        """Whether its passes are other than those of padded, eager torch."""
        return self.buckets is not None or self.is_packed

    def computed_items(self, shape: Shape) -> float:
        """Return the work of a pass, in items of the padded network."""
        return shape.size / self.item_size * (self.packed_share or 1.0)

    def captured_shapes(self, batch_size: int) -> list[Shape]:
        """Return the shapes that a replica captures for batches up to a size."""
        if self.buckets is None:
            return []
        if self.is_packed:  # the longest texts would fill them all
            return self.buckets.shapes()
        return self.buckets.up_to(rows=sum(shape.rows for shape in self.passes_of(batch_size))).shapes()

    def passes_of(self, batch_size: int) -> tuple[Shape, ...]:
        """Return the passes of a typical batch."""
        return self.passes.get(batch_size, (Shape(batch_size, round(self.item_size)),))


def _capped(steps: tuple[int, ...], limit: int) -> tuple[int, ...]:
    return tuple(sorted({min(step, limit) for step in steps}))
