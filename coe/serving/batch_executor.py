"""Runs batches on a replica's device: it retries those that fail, detects a lost device, and measures the busy time."""

from __future__ import annotations

import logging
import os
import re
import sys
import time
from collections.abc import Callable
from functools import partial

import numpy as np

from coe.members.base import Batch, BatchReply, Checked
from coe.members.checked import join_replies
from coe.members.devices.assignment import CPU, Device, is_out_of_memory
from coe.members.interface import ServerLost
from coe.router.queries import DeviceLost, MemberReply
from coe.serving.gpu_turns import GpuTurns
from coe.serving.watchdog import Watchdog
from coe.types.batch_times import TimedBatch

log = logging.getLogger("coe.member")

MAX_FAILURES = 3
"""The number of items at the start of a batch that must fail alone before the model counts as broken."""

MAX_ERROR_CHARS = 300

_GPU_ERROR = re.compile(r"cuda|cudnn|cublas|same device|hip error", re.IGNORECASE)

Attempt = Callable[[Batch], BatchReply]
"""One call to a model, without retries."""


class BatchExecutor:
    """Runs one batch at a time. A plain replica calls `run`; a `Pipeline` calls `predict` per model within `timed`.

    Args:
        node: The ID of the replica's node.
        device: Its device.
        probe: A batch that shows after a failure whether a GPU is still usable.
        simulated_s: On a simulated accelerator, returns the least time that a batch of a given size takes.
        watchdog: Detects a batch that never ends.

    Attributes:
        full_batch: The time of a full batch, which every reply carries.
        launch_s: The busy time of one item without neighbors. On a GPU, that is mostly the host's time to launch the
            kernels, for which replicas take no turns. Busy neighbors therefore never reduce a batch's time below it.
    """

    def __init__(
        self,
        node: str,
        device: Device = CPU,
        probe: Batch | None = None,
        simulated_s: Callable[[int], float] | None = None,
        watchdog: Watchdog | None = None,
    ) -> None:
        self.watchdog = watchdog or Watchdog()
        self.device = device
        self._node = node
        self._probe = probe
        self._simulated_s = simulated_s
        self.full_batch: TimedBatch | None = None
        self.launch_s = 0.0

        shares_gpu = device.gpu and device.share < 1
        self._turns = GpuTurns(os.environ.get("CUDA_VISIBLE_DEVICES", "")) if shares_gpu else None

    def run(self, runner: Checked, batch: Batch) -> MemberReply:
        """Return a model's reply to a batch, with the busy time."""
        work = partial(self._untimed_reply, runner, batch)
        return self.watchdog.run(partial(self.timed, work, len(batch)), batch)

    def predict(self, runner: Checked, batch: Batch, *, is_preprocessed: bool = False) -> BatchReply:
        """Return a model's outputs for a batch, with NaN for each item that fails even alone.

        Raises:
            DeviceLost: The GPU or the model's server is unusable, so other replicas must take the batches.
            Exception: The model's own error, if it fails on the first items alone too.
        """
        return _with_retries(partial(self._attempt, runner, is_preprocessed=is_preprocessed), batch)

    def timed(self, work: Callable[[], MemberReply], items: int) -> MemberReply:
        """Do the work on a batch, and add the node and the busy time to its reply.

        On a shared GPU, that is the time of the replica's share. Beside idle neighbors it gets more, and pays for it.
        """
        start_s = time.perf_counter()
        if self._turns is not None:
            self._turns.begin()

        try:
            reply = work()
            if self._simulated_s is not None:
                time.sleep(max(0.0, start_s + self._simulated_s(items) - time.perf_counter()))
        finally:
            shares = 1.0 if self._turns is None else self._turns.end() / self.device.share

        elapsed_s = time.perf_counter() - start_s
        busy_s = max(shares * elapsed_s, min(self.launch_s, elapsed_s / self.device.share))
        is_simulated = self._simulated_s is not None
        return reply._replace(busy_s=busy_s, node=self._node, is_simulated=is_simulated, full_batch=self.full_batch)

    def _untimed_reply(self, runner: Checked, batch: Batch) -> MemberReply:
        outputs = self.predict(runner, batch)
        overflowed = {runner.name: len(outputs.overflowed)} if outputs.overflowed else None
        return MemberReply(
            outputs.probs, busy_s=0.0, answers=outputs.answers, truncated=outputs.truncated, overflowed=overflowed
        )

    def _attempt(self, runner: Checked, batch: Batch, *, is_preprocessed: bool) -> BatchReply:
        try:
            return runner.ask_preprocessed(list(batch)) if is_preprocessed else runner.ask(batch)
        except ServerLost as error:
            raise DeviceLost(str(error)) from error
        except Exception as error:
            if not is_out_of_memory(error) and self._is_gpu_lost(runner):
                raise DeviceLost(error_line(error)) from error
            raise

    def _is_gpu_lost(self, runner: Checked) -> bool:
        """Return whether the GPU fails on the probe too, as it does after a device-side assert."""
        if not self.device.gpu or self._probe is None:
            return False

        try:
            if (torch := sys.modules.get("torch")) is not None and torch.cuda.is_available():
                torch.cuda.synchronize()
            runner.ask(self._probe)
        except Exception as error:  # any other error shows only that the probe is synthetic
            return is_gpu_error(error) and not is_out_of_memory(error)
        return False


def is_gpu_error(error: Exception) -> bool:
    """Return whether an error's message points to a GPU or its libraries."""
    return _GPU_ERROR.search(str(error)) is not None


def error_line(error: Exception) -> str:
    """Return the start of an error's message on one line."""
    return " ".join(str(error).split())[:MAX_ERROR_CHARS]


def _with_retries(attempt: Attempt, batch: Batch) -> BatchReply:
    """Run a batch: in halves if memory runs out, and item by item after another error."""
    try:
        return attempt(batch)
    except Exception as error:
        if len(batch) == 1 or isinstance(error, DeviceLost):
            raise
        if not is_out_of_memory(error):
            log.warning("a batch failed; retrying its items one by one", exc_info=error)
            return _one_by_one(attempt, batch)

    # Only here is the error gone, and with it the tensors of the failed call.
    log.warning("a batch of %d ran out of memory; retrying in halves", len(batch))
    if len(batch) == 2:
        return _one_by_one(attempt, batch)
    return join_replies([_with_retries(attempt, half) for half in np.array_split(batch, 2)])


def _one_by_one(attempt: Attempt, batch: Batch) -> BatchReply:
    """Run each item alone, so that one which the model cannot read takes no vote from the others."""
    replies: list[BatchReply | None] = []
    for row in range(len(batch)):
        try:
            replies.append(attempt(batch[row : row + 1]))
        except DeviceLost:
            raise
        except Exception:
            replies.append(None)
            if len(replies) == min(MAX_FAILURES, len(batch)) and not any(replies):
                raise

    answered = next(filter(None, replies))
    missing_vote = BatchReply(np.full_like(answered.probs, np.nan))
    return join_replies([reply or missing_vote for reply in replies])
