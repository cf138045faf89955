"""Texts in groups of similar length. Each is padded to the longest of its group, so one long text would slow a whole batch."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from coe.types import IntArray


def groups(
    lengths: Sequence[int] | IntArray, call_tokens: float, most_tokens: int, *, may_pad: bool = True
) -> list[IntArray]:
    """The rows of each call, so that all together cost least.

    A call costs `call_tokens` and its tokens with their padding. These are at most `most_tokens`, or those of one text.
    """
    order = np.argsort(lengths, kind="stable")
    rising = np.asarray(lengths)[order]
    least = np.zeros(len(order) + 1)  # the cost of the shortest n texts
    start = np.zeros(len(order) + 1, dtype=np.int64)  # the first text of their last group
    for end, longest in enumerate(rising.tolist(), start=1):
        first = max(end - max(1, most_tokens // max(1, longest)), 0 if may_pad else int(rising.searchsorted(longest)))
        costs = least[first:end] + call_tokens + longest * np.arange(end - first, 0, -1)
        start[end], least[end] = first + costs.argmin(), costs.min()
    found, end = [], len(order)
    while end:
        found.append(order[start[end] : end])
        end = int(start[end])
    return found


def padded_passes(lengths: IntArray, batch_size: int, group: Callable[[IntArray], list[IntArray]]) -> tuple[float, ...]:
    """Return the size of each pass of a typical batch, with its padding, in items of the batch's mean length.

    Args:
        lengths: The tokens of each sequence of each item of a sample, of shape (items, sequences); 0 for none.
        batch_size: The number of items. They are taken at evenly spaced quantiles of the sample.
        group: Returns the positions of the sequences in each pass, for their lengths.
    """
    by_length = np.argsort(lengths.sum(axis=1), kind="stable")
    quantiles = (np.arange(batch_size) + 0.5) / batch_size
    batch = lengths[by_length[(quantiles * len(lengths)).astype(int)]].ravel()
    batch = batch[batch > 0]

    item_tokens = batch.sum() / batch_size
    return tuple(float(len(positions) * batch[positions].max() / item_tokens) for positions in group(batch))
