"""Finds how a model's time depends on the size of an item, from rows of a few sizes between the smallest and largest.

The operations of a network with a known tokenizer are counted if GPU estimates need them. Anything else is timed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Literal

import numpy as np

from coe.cost.gpu_time import Work
from coe.cost.item_work import MIN_SPREAD
from coe.io.data.images import BadPicture
from coe.io.data.lengths import item_lengths
from coe.members.base import Batch, Checked
from coe.members.preprocessing import Step, apply_steps
from coe.members.profiling.stopwatch import time_call
from coe.members.profiling.timing_sample import representative
from coe.types import FloatArray, IntArray, Pool
from coe.types.sizes import SizeCurve, WorkBySize

COUNTED_ROWS = 8
"""The rows whose operations are counted if all rows have about the same."""
MAX_POINTS = 5
"""The most sizes that are run."""
POINT_ROWS = 4
"""The rows that stand for one size. If there are fewer, they are repeated."""
SIMILAR_SIZE = 1.2
"""Such rows are within this factor of that size."""
REPEATS = 4
"""A fast model also runs so many copies of these rows, and the difference is free of its fixed time per call."""
SLOW_S = 0.1
"""The fixed time of a call that takes this long is negligible."""
MIN_TIMED_RATIO = 1.5
"""A smaller ratio between the slowest and the fastest size may be noise."""

_MIN_WORK = 1e-3
"""The least work of an item, relative to the largest."""


def has_mixed_sizes(sizes: IntArray | None) -> bool:
    """Return whether some items are large enough beside the mean to change a price."""
    return sizes is not None and bool(sizes.max() > MIN_SPREAD * sizes.mean())


def profile_sizes(
    runner: Checked, sample: Batch, pool: Pool, *, is_counted: bool, is_timed: bool
) -> tuple[Work | None, WorkBySize | None]:
    """Run a loaded model on rows of a few sizes.

    Args:
        runner: The model.
        sample: The rows.
        pool: The pool that describes them.
        is_counted: Whether to count the network's operations.
        is_timed: Whether to time what is not counted.

    Returns:
        The mean operations over the whole sample, or None if they were not counted; and how the model's time depends on
        an item's size, or None if all rows have about the same.
    """
    lengths = item_lengths(sample, pool)
    is_mixed = has_mixed_sizes(lengths)
    tokens = runner.inner.token_counts(runner.inputs(sample)) if is_mixed else None

    work = network = None
    if is_counted:
        with suppress(Exception):  # the time on a core is then the basis, and profiles say so
            work, network = _count_operations(runner, sample, tokens)
    if lengths is None or not is_mixed:
        return work, None

    steps = runner.preprocessing()
    if is_timed and network is None and tokens is not None:
        network = _timed_curve(runner.predict, sample, "tokens", tokens)
    elif is_timed and tokens is None and not steps:  # steps give all images the same shape
        network = _timed_curve(runner.predict, sample, "length", lengths)

    host = None
    if tokens is not None:
        host = _tokenizing_curve(lengths)
    elif is_timed and steps:
        host = _timed_curve(partial(_preprocess, steps), sample, "length", lengths)
    return work, WorkBySize(network=network, host=host)


def _count_operations(runner: Checked, sample: Batch, tokens: IntArray | None) -> tuple[Work | None, SizeCurve | None]:
    """Return a network's mean operations over all rows of a sample, and their curve if they depend on its tokens."""
    if tokens is None or not has_mixed_sizes(tokens):
        return runner.inner.work(runner.inputs(representative(sample, COUNTED_ROWS))), None

    rows = [int(point[0]) for point in _points(tokens)]
    counted = [work for row in rows if (work := runner.inner.work(runner.inputs(sample[[row]]))) is not None]
    if len(counted) < len(rows):
        return None, None

    def mean(field: str) -> float:
        return float(np.interp(tokens, tokens[rows], [getattr(work, field) for work in counted]).mean())

    means = {field: mean(field) for field in Work.model_fields if field != "unknown_operators"}
    unknown = sorted({operator for work in counted for operator in work.unknown_operators})
    curve = _curve("tokens", tokens[rows].tolist(), [work.flops + work.unknown_flops for work in counted])
    return Work(**means, unknown_operators=tuple(unknown)), curve


def _tokenizing_curve(lengths: IntArray) -> SizeCurve:
    """Return the time of a tokenizer, which reads every character, even of a text that it then truncates."""
    sizes = [float(lengths.min()), float(lengths.max())]
    return _curve("length", sizes, sizes)


def _preprocess(steps: Sequence[Step], batch: Batch) -> None:
    for row in batch:
        try:
            apply_steps(steps, row)
        except BadPicture:
            continue  # the model abstains


def _timed_curve(
    run: Callable[[Batch], object], sample: Batch, unit: Literal["length", "tokens"], sizes: IntArray
) -> SizeCurve | None:
    """Return the time that one more item adds to a batch, or None if that does not depend on its size."""
    if not has_mixed_sizes(sizes):
        return None

    points = _points(sizes)
    timings = np.array([_time_item_s(run, sample[np.resize(rows, POINT_ROWS)]) for rows in points])
    item_s, with_call_s = timings.T

    # A difference between two timings is noisy, so the timings themselves must show the growth.
    if with_call_s[-1] < MIN_TIMED_RATIO * with_call_s[0]:
        return None
    return _curve(unit, [float(sizes[rows].mean()) for rows in points], item_s.tolist())


def _time_item_s(run: Callable[[Batch], object], rows: Batch) -> tuple[float, float]:
    """Return the seconds per item of some rows, without and with their part of the fixed time of a call."""
    few_s = _fastest_s(run, rows)
    if few_s >= SLOW_S:
        return few_s / len(rows), few_s / len(rows)

    many = np.concatenate([rows] * REPEATS)
    many_s = _fastest_s(run, many)
    return (many_s - few_s) / (len(many) - len(rows)), many_s / len(many)


def _fastest_s(run: Callable[[Batch], object], batch: Batch) -> float:
    """Return the fastest of three runs, or of fewer if they are slow."""
    runs_s = [time_call(partial(run, batch)).total_s]
    while len(runs_s) < 3 and sum(runs_s) < 3 * SLOW_S:
        runs_s.append(time_call(partial(run, batch)).total_s)
    return min(runs_s)


def _points(sizes: IntArray) -> list[IntArray]:
    """Return groups of rows with about equal sizes, which grow geometrically. Each begins with its most typical row."""
    log_sizes: FloatArray = np.log(np.maximum(sizes, 1))
    targets = np.linspace(log_sizes.min(), log_sizes.max(), MAX_POINTS)
    distances = np.abs(log_sizes[:, np.newaxis] - targets)
    nearest_target = distances.argmin(axis=1)

    points = []
    for target in np.unique(nearest_target):
        rows = np.flatnonzero(nearest_target == target)
        rows = rows[np.argsort(distances[rows, target], kind="stable")][:POINT_ROWS]
        points.append(rows[np.abs(log_sizes[rows] - log_sizes[rows[0]]) <= np.log(SIMILAR_SIZE)])
    return points


def _curve(unit: Literal["length", "tokens"], sizes: Sequence[float], values: Sequence[float]) -> SizeCurve:
    """Return a curve that ends at 1. A larger item never counts as less work."""
    rising = np.maximum.accumulate(np.asarray(values, dtype=np.float64))
    work = np.maximum(_MIN_WORK, rising / rising[-1]) if rising[-1] > 0 else np.ones(len(rising))
    return SizeCurve(unit=unit, sizes=tuple(sizes), work=tuple(float(f"{value:.4g}") for value in work))
