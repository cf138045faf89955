"""Times one replica of a Ray Serve deployment from outside, through its handle."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from statistics import fmean, median
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.base import make_runner
from coe.members.runners.deployment_runner import DeploymentRunner, Overloaded
from coe.types import Member, Pool

BATCH_SIZES = (1, 2, 4, 8, 16, 32, 64)
RUNS = 3
MIN_GAIN = 1.1
"""Timing stops at the first batch size that does not raise the throughput by this factor."""
MAX_ITEMS_PER_REPLICA = 1 + RUNS * sum(BATCH_SIZES)


def time_deployment(member: Member, pool: Pool, folder: Path, rows: NDArray[Any]) -> dict[int, float]:
    """Return one replica's seconds by batch size.

    A handle cannot address a replica, so all replicas get a batch at once. The times include Serve's overhead, and
    the wait for the application's other clients.
    """
    rng = np.random.default_rng(0)
    with closing(make_runner(member, pool, folder)) as checked:
        checked.load()
        runner = checked.inner
        assert isinstance(runner, DeploymentRunner)

        def time_once(size: int) -> float:
            replicas = max(1, runner.count_replicas())
            batches = [checked.inputs(rows[rng.integers(len(rows), size=size)]) for _ in range(replicas)]
            try:
                return batch_seconds(runner.call_paced(batches)[1])
            except Overloaded:
                if size > 1 and not runner.options.batch:
                    raise
                return batch_seconds(runner.call_paced(batches[:1])[1])  # one call takes one replica

        time_once(1)  # connects, and starts a deployment that has scaled to zero

        seconds: dict[int, float] = {}
        for size in BATCH_SIZES:
            try:
                seconds[size] = float(f"{median(time_once(size) for _ in range(RUNS)):.3g}")
            except Overloaded:  # the service could not send such batches either
                break
            if size > 1 and 2 * seconds[size // 2] < MIN_GAIN * seconds[size]:
                break
    return seconds


def batch_seconds(latencies_s: Sequence[float]) -> float:
    """Return the time in which a replica finishes its share of simultaneous calls.

    Serve divides calls unevenly, so the slowest call overstates that time. If a replica works through its calls in
    equal steps, the mean latency lies halfway between the first and the last, which a few stragglers hardly change.
    """
    return min(max(latencies_s), 2 * fmean(latencies_s) - min(latencies_s))
