"""Joined texts on a GPU: their comparison with the padded pass, their CUDA graphs, and their passes in a plan."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from coe.members.devices import torch_work
from coe.members.engines.base import Inputs, are_equal, tolerance
from coe.members.engines.cuda_graphs import FLOAT32_TOLERANCE
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.packed import PackedEngine
from coe.members.hub.lengths import packed_groups, typical_lengths
from coe.members.hub.source import in_a_line
from coe.types import IntArray
from coe.types.shapes import BUCKET_TOKENS, MAX_BUCKET_SIZE, Buckets, GraphUse, Shape, packed_shape

COUNTED_TEXTS = 4

RandomTexts = Callable[[IntArray, int], Inputs]
"""Returns a padded pass of random words, for the texts' lengths and a seed."""


class CannotPack(Exception):
    """A model must keep its padded pass. The message is the reason, as a clause."""


def verified_engine(build: Callable[[], PackedEngine], inputs: Inputs) -> PackedEngine:
    """Return a new engine whose outputs for these inputs are those of the padded pass, or raise `CannotPack`."""
    try:
        engine = build()
        found = engine.launch(inputs).result()
        expected = engine.padded.launch(inputs).result()
    except Exception as error:  # another version of transformers may arrange its layers differently
        raise CannotPack(f"its texts cannot be packed ({in_a_line(error)})") from error

    # The padded pass replaces outputs that are not finite, which must not hide a wrong kernel.
    is_repaired = not set(found.overflowed) <= set(expected.overflowed)
    if is_repaired or not are_equal(found.values, expected.values, max(FLOAT32_TOLERANCE, tolerance(engine.dtype))):
        raise CannotPack("packing its texts changes its outputs")
    return engine


def capture_graphs(engine: PackedEngine, largest: Shape, random_texts: RandomTexts) -> str:
    """Capture the graphs for passes that would be padded to at most a shape. See `TorchEngine.optimize`."""
    lengths = np.full(largest.rows, min(largest.tokens, MAX_BUCKET_SIZE))
    buckets = Buckets.for_packed_texts().up_to(rows=packed_shape(lengths).rows)
    longest = min(largest.tokens, BUCKET_TOKENS[-1])

    def example(shape: Shape, seed: int) -> HostInputs:
        """Return texts of random lengths in the bucket of a shape. For an odd seed, half of it is padding."""
        bucket = buckets.shape_for(*shape)
        assert bucket is not None

        ends = np.random.default_rng(seed).integers(1, longest + 1, bucket.rows // 4).cumsum()
        ends = np.unique(ends.clip(max=bucket.size // (1 + seed % 2)))
        inputs = random_texts(np.diff(ends, prepend=0), seed)
        return HostInputs.of(engine.joined(inputs, Buckets(rows=(bucket.rows,), tokens=buckets.tokens)))

    return engine.optimize(buckets, example)


def describe_passes(
    engine: PackedEngine, sample: IntArray, batch_sizes: Sequence[int], max_tokens: int, random_texts: RandomTexts
) -> GraphUse:
    """Return the passes of typical batches, each of at most `max_tokens`. See `typical_lengths` for the sample."""

    def shapes(batch_size: int) -> tuple[Shape, ...]:
        lengths = typical_lengths(sample, batch_size)
        return tuple(packed_shape(lengths[rows]) for rows in packed_groups(lengths, max_tokens))

    # These texts need no padding, so the counts differ only by the last layer and by the blocks of local attention.
    inputs = random_texts(np.full(COUNTED_TEXTS, round(sample[sample > 0].mean())), 0)
    packed, padded = (
        torch_work.counted(each.module, partial(each.run, inputs), COUNTED_TEXTS) for each in (engine, engine.padded)
    )

    return GraphUse(
        buckets=Buckets.for_packed_texts(),
        item_size=float(sample.sum() / len(sample)),
        passes={size: shapes(size) for size in batch_sizes},
        packed_share=packed.flops / padded.flops,
    )
