"""The engine that joins the texts of a pass into one sequence, so that it computes no padding.

It takes the padded inputs of every other engine, and keeps the padded network for the items that overflow.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.engines.base import Inputs, Outputs
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.in_torch import TorchEngine
from coe.members.engines.rehearsal import Examples
from coe.types import IntArray
from coe.types.shapes import TILE_TOKENS, Buckets, Shape, packed_shape

PACKED = "packed"


class PackedEngine(TorchEngine):
    """Runs a `PackedEncoder`.

    Args:
        network: The packed network.
        padded: The engine of the network whose weights it shares.
    """

    def __init__(self, network: Any, padded: TorchEngine) -> None:
        super().__init__(network, padded.device, padded.dtype)
        self.name = PACKED
        self.padded = padded

    def joined(self, inputs: Inputs, buckets: Buckets | None = None) -> Inputs:
        """Return the network's inputs. If a bucket holds them, they fill it."""
        is_token = inputs["attention_mask"].astype(np.bool_)
        is_token[:, 0] = True  # an empty text must not get the outputs of the next

        lengths = is_token.sum(axis=1)
        tokens = np.stack([column[is_token] for column in self.module.columns(inputs)], axis=1)
        bucket = None if buckets is None else buckets.shape_for(*packed_shape(lengths))
        if bucket is None:
            return {"tokens": tokens, "starts": _starts(lengths), "tiles": _tiles(lengths)}
        return _filling(bucket, tokens, lengths)

    def _launch(self, inputs: Inputs, rows: int | None) -> Callable[[], Outputs]:
        joined = self.joined(inputs, None if self.graphs is None else self.graphs.buckets)
        collect = self._start(HostInputs.of(joined, for_gpu=self.device == "cuda"))

        padded = HostInputs.of(inputs, rows)
        return partial(self.padded.without_overflows, padded, lambda: collect()[: padded.rows])

    def _capture_obstacle(self, buckets: Buckets, examples: Examples) -> str:
        """The rehearsal needs independent rows, so a plan runs it on the padded network."""
        del buckets, examples
        return ""


def _starts(lengths: IntArray) -> IntArray:
    return np.asarray(lengths.cumsum() - lengths)


def _tiles(lengths: IntArray, n_entries: int | None = None) -> NDArray[np.int32]:
    """Return the `tiles` of a `Layout`."""
    n_tiles = -(-lengths // TILE_TOKENS)
    texts = np.arange(len(lengths)).repeat(n_tiles)
    text_starts = _starts(lengths)[texts]
    offsets = TILE_TOKENS * (np.arange(len(texts)) - _starts(n_tiles)[texts])

    tiles = np.zeros((n_entries or len(texts) + 1, 3), dtype=np.int32)
    tiles[len(texts) :, 0] = lengths.sum()
    tiles[: len(texts)].T[:] = text_starts + offsets, text_starts, lengths[texts]
    return tiles


def _filling(bucket: Shape, tokens: IntArray, lengths: IntArray) -> Inputs:
    """Return inputs with one entry for each row of a bucket. Texts of one tile fill its remaining tokens."""
    filled = np.zeros((bucket.size, tokens.shape[1]), dtype=tokens.dtype)
    filled[: len(tokens)] = tokens

    starts = np.full(bucket.rows, len(tokens))
    starts[: len(lengths)] = _starts(lengths)

    fillers = np.arange(bucket.size - len(tokens), 0, -TILE_TOKENS).clip(max=TILE_TOKENS)
    tiles = _tiles(np.concatenate([lengths, fillers]), bucket.rows)
    return {"tokens": filled.reshape(*bucket, -1), "starts": starts, "tiles": tiles}
