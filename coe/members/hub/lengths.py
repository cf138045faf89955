"""Texts in groups of similar length. Each is padded to the longest of its group, so one long text would slow a whole batch."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from coe.types import IntArray
from coe.types.shapes import Buckets, PassCosts

_CUT_TOKENS = np.array([8, *(length * 2**power for power in range(12) for length in (12, 16))])
"""The lengths after which `bucket_groups` may end a group. Those of the buckets are among them."""
MAX_PADDED_TOKENS = 2**18
"""The size of a pass's arrays on the host before they are joined."""


def groups(
    lengths: Sequence[int] | IntArray, call_tokens: float, most_tokens: int, *, may_pad: bool = True
) -> list[IntArray]:
    """The rows of each call, so that all together cost least.

    A call costs `call_tokens` and its tokens with their padding. These are at most `most_tokens`, or those of one text.
    """
    order = np.argsort(lengths, kind="stable")
    rising = np.asarray(lengths)[order]
    least = np.full(len(order) + 1, np.inf)  # the cost of the shortest n texts
    least[0] = 0
    start = np.zeros(len(order) + 1, dtype=np.int64)  # the first text of their last group

    # Only the limit can be a reason to separate texts of one length.
    ends = np.arange(1, len(order) + 1)
    if len(order) * rising.max(initial=1) <= most_tokens:
        ends = ends[np.diff(rising, append=-1) != 0]

    for end, longest in zip(ends.tolist(), rising[ends - 1].tolist(), strict=True):
        first = max(end - max(1, most_tokens // max(1, longest)), 0 if may_pad else int(rising.searchsorted(longest)))
        costs = least[first:end] + call_tokens + longest * np.arange(end - first, 0, -1)
        cheapest = costs.argmin()
        start[end] = first + cheapest
        least[end] = costs[cheapest]

    found, end = [], len(order)
    while end:
        found.append(order[start[end] : end])
        end = int(start[end])
    return found


def bucket_groups(lengths: IntArray, buckets: Buckets, costs: PassCosts, most_tokens: int) -> list[IntArray]:
    """Return the rows of each pass on a GPU with CUDA graphs, so that all together cost least.

    A pass has at most `most_tokens` with its padding, or one text.
    """
    order = np.argsort(lengths, kind="stable")
    rising = lengths[order]
    ends = sorted({0, len(order), *rising.searchsorted(_CUT_TOKENS, side="right").tolist()})

    def max_rows(end: int) -> int:
        return max(1, most_tokens // max(1, int(rising[end - 1])))

    def pass_cost(rows: int, longest: int) -> float:
        shape = buckets.shape_for(rows, longest)
        return max(costs.launches, costs.replay + rows * longest) if shape is None else costs.replay + shape.size

    def group_cost(start: int, end: int) -> float:
        n_passes = -(-(end - start) // max_rows(end))
        return n_passes * pass_cost(-(-(end - start) // n_passes), int(rising[end - 1]))

    # For the shortest n texts: their least cost, and the first text of their last group.
    best = {0: (0.0, 0)}
    for end in ends[1:]:
        best[end] = min((cost + group_cost(start, end), start) for start, (cost, _) in best.items())

    passes: list[IntArray] = []
    end = len(order)
    while end:
        start = best[end][1]
        passes += np.array_split(order[start:end], -(-(end - start) // max_rows(end)))
        end = start
    return passes


def packed_groups(lengths: IntArray, most_tokens: int) -> list[IntArray]:
    """Return the rows of each pass of joined texts. A pass has at most `most_tokens`, or one text."""
    if lengths.sum() <= most_tokens and len(lengths) * lengths.max() <= MAX_PADDED_TOKENS:
        return [np.arange(len(lengths))]

    passes = []
    rest = np.argsort(-lengths, kind="stable")
    while len(rest):
        n_fitting = int(lengths[rest].cumsum().searchsorted(most_tokens, side="right"))
        n_rows = max(1, min(n_fitting, MAX_PADDED_TOKENS // max(1, int(lengths[rest[0]]))))
        passes.append(rest[:n_rows])
        rest = rest[n_rows:]
    return passes


def typical_lengths(lengths: IntArray, batch_size: int) -> IntArray:
    """Return the tokens of each sequence of a batch whose items are at evenly spaced quantiles of a sample.

    Args:
        lengths: The tokens of each sequence of each item of the sample, of shape (items, sequences); 0 for none.
        batch_size: The number of items.
    """
    by_length = np.argsort(lengths.sum(axis=1), kind="stable")
    quantiles = (np.arange(batch_size) + 0.5) / batch_size
    batch = lengths[by_length[(quantiles * len(lengths)).astype(int)]].ravel()
    return np.asarray(batch[batch > 0])


def padded_passes(lengths: IntArray, batch_size: int, group: Callable[[IntArray], list[IntArray]]) -> tuple[float, ...]:
    """Return the size of each pass of a typical batch, with its padding, in items of the batch's mean length.

    Args:
        lengths: See `typical_lengths`.
        batch_size: The number of items.
        group: Returns the positions of the sequences in each pass, for their lengths.
    """
    batch = typical_lengths(lengths, batch_size)
    item_tokens = batch.sum() / batch_size
    return tuple(float(len(positions) * batch[positions].max() / item_tokens) for positions in group(batch))
