"""Times full batches after a replica's warm-up, because a quiet service's small ones do not show its throughput."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from statistics import median_low

import numpy as np

from coe.io.data.lengths import item_lengths
from coe.members.base import Batch, blank_batch
from coe.members.checks.self_check import data_rows
from coe.members.devices.assignment import Device
from coe.router.queries import MemberReply
from coe.serving.batch_executor import BatchExecutor
from coe.types import FloatArray, Placement, Pool
from coe.types.batch_times import TimedBatch

log = logging.getLogger("coe.member")

TIMED_BATCHES = 5
MAX_TIMING_S = 2.0
"""The time after which a starting replica begins no further one of them."""
MAX_WORK_ERROR = 0.1
"""The fraction by which a batch's work may differ from that of the planned one."""

Predict = Callable[[Batch], MemberReply | Future[MemberReply]]


def calibrate(executor: BatchExecutor, predict: Predict, pool: Pool, placement: Placement, folder: Path) -> None:
    """Measure the `launch_s` and the `full_batch` of a warm replica's executor, which runs the batches of `predict`."""
    device = executor.device
    if not all(pool.member(name).traits.needs_warm_up for name in placement.members):
        return

    # The time of an image includes its decoding, which depends on the file.
    shares_gpu = device.gpu and device.share < 1
    if shares_gpu and not pool.is_picture and (single := time_batch(predict, blank_batch(pool, 1))):
        executor.launch_s = single.busy_s

    if placement.batch_size > 1 and (batch := typical_batch(pool, placement, device, folder)) is not None:
        executor.full_batch = time_batch(predict, batch)


def typical_batch(pool: Pool, placement: Placement, device: Device, folder: Path) -> Batch | None:
    """Return a full batch that takes as long as one of the clients', or None if there is none.

    The time depends on the content, so the self-check's rows are repeated. The user's own code gets no such rows,
    because it may cache their results. Without rows, a GPU gets random arrays.
    """
    rows = data_rows(pool.member(placement.member), folder)
    if rows is None or any(pool.member(name).traits.is_user_code for name in placement.members):
        return _random_batch(pool, placement.batch_size) if device.gpu and pool.is_array else None

    curve = placement.work_by_length
    lengths = item_lengths(rows, pool)
    work = np.ones(len(rows)) if curve is None or lengths is None else curve.at_each(lengths)

    chosen = _rows_of_mean_work(work, placement.batch_size)
    return rows[chosen] if abs(work[chosen].mean() - 1) <= MAX_WORK_ERROR else None


def _random_batch(pool: Pool, size: int) -> Batch:
    """Return arrays that are not all zero. Zeros draw less power, so a GPU multiplies them faster than real data."""
    blank = blank_batch(pool, size)
    if pool.tensors:  # masks and lengths must stay valid
        return blank

    # A larger integer could be out of an embedding's range.
    values = np.random.default_rng(0).random(blank.shape, dtype=np.float32)
    return values.round().astype(blank.dtype) if pool.is_integer else values


def _rows_of_mean_work(work: FloatArray, count: int) -> list[int]:
    """Take the rows in turn, and replace as few as it takes to bring their mean work near 1."""
    chosen = [position % len(work) for position in range(count)]
    for position in range(count):
        excess = work[chosen].sum() - count
        if abs(excess) <= MAX_WORK_ERROR * count / 4:
            break
        chosen[position] = int(np.abs(excess - work[chosen[position]] + work).argmin())
    return chosen


def time_batch(predict: Predict, batch: Batch) -> TimedBatch | None:
    """Return the median busy time of a batch, or None if a model fails on it."""
    deadline_s = time.monotonic() + MAX_TIMING_S
    replies: list[MemberReply] = []
    try:
        # As under load, a pipeline preprocesses the next batch while it runs one.
        running = predict(batch.copy())
        while len(replies) < TIMED_BATCHES - 1 and time.monotonic() < deadline_s:
            following = predict(batch.copy())
            replies.append(_wait_for(running))
            running = following
        replies.append(_wait_for(running))
    except Exception as error:  # its message may quote a row
        log.warning("could not time a batch of %d: %s", len(batch), type(error).__name__)
        return None

    if any(np.isnan(reply.probs).any() for reply in replies):
        return None
    return TimedBatch(len(batch), median_low(reply.busy_s for reply in replies))


def _wait_for(reply: MemberReply | Future[MemberReply]) -> MemberReply:
    return reply.result() if isinstance(reply, Future) else reply
