"""The shapes of the passes that a GPU replays from CUDA graphs. Serving, warm-up and estimates all read them here."""

from __future__ import annotations

from bisect import bisect_left
from typing import Literal, NamedTuple

from pydantic import Field

from coe.types.base import FrozenModel

BUCKET_ROWS = (1, 2, 4, 8, 16, 32, 64, 128, 256)
BUCKET_TOKENS = (16, 32, 64, 128, 256, 512)
MAX_BUCKET_SIZE = 16_384


class Shape(NamedTuple):
    """The shape of a pass. A row of a fixed shape, such as an image, counts as one token."""

    rows: int
    tokens: int = 1

    @property
    def size(self) -> int:
        """The tokens of all rows."""
        return self.rows * self.tokens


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


class GraphUse(FrozenModel):
    """A model's CUDA graph buckets and passes, as determined on a machine without a GPU.

    Attributes:
        buckets: The shapes that it can capture. None if it runs eagerly.
        obstacle: The reason why it runs eagerly, as a clause.
        item_size: The size of a mean item, in the unit of `Shape.size`.
        passes: By batch size, the passes of a typical batch before they are padded to their buckets. A size without an
            entry takes one pass.
    """

    kind: Literal["graph_use"] = "graph_use"
    version: Literal[1] = 1
    buckets: Buckets | None = None
    obstacle: str = ""
    item_size: float = 1.0
    passes: dict[int, tuple[Shape, ...]] = Field(default_factory=dict)

    def passes_of(self, batch_size: int) -> tuple[Shape, ...]:
        """Return the passes of a typical batch."""
        return self.passes.get(batch_size, (Shape(batch_size, round(self.item_size)),))


def _capped(steps: tuple[int, ...], limit: int) -> tuple[int, ...]:
    return tuple(sorted({min(step, limit) for step in steps}))
