"""A CUDA stream for one model of a shared replica, so that its kernels may run beside those of the others."""

from __future__ import annotations

import torch


class OwnStream:
    """The stream of the thread that makes this object, with a stopwatch for the work in it.

    The graphs of different models may then run at once. They share no cuBLAS workspace, because each model was captured
    in its own thread, and so with its own handle.
    """

    def __init__(self) -> None:
        torch.cuda.synchronize()  # the new stream does not wait for the weights
        torch.cuda.empty_cache()  # it cannot reuse the memory of the warm-up either
        torch.cuda.set_stream(torch.cuda.Stream())

        self._start = torch.cuda.Event(enable_timing=True)
        self._end = torch.cuda.Event(enable_timing=True)

    def mark_start(self) -> None:
        """Start the stopwatch."""
        self._start.record()

    def mark_end(self) -> None:
        """Stop it when the work that has been launched so far ends."""
        self._end.record()

    def elapsed_s(self) -> float:
        """Wait for that work, and return its time."""
        self._end.synchronize()
        return float(self._start.elapsed_time(self._end)) / 1000
