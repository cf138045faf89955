"""Measures how much faster a network answers one query with several threads."""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Literal

from numpy.typing import NDArray

from coe.cost.capacity import MAX_MODEL_THREADS, WIDE_SHARES
from coe.cost.estimate import GIVEN_MACHINE, CoreTimes
from coe.members.base import as_inputs, make_runner
from coe.members.devices.assignment import Device, placed_on
from coe.members.devices.container_limits import usable_cores
from coe.members.profiling.measure import measure
from coe.members.profiling.timing_sample import representative
from coe.types import FrozenModel, Member, Pool
from coe.types.base import Positive, PositiveCount

MIN_QUERY_S = 0.02
"""A model that is faster than this is not worth loading again for each number of threads."""

_MAX_RUNS = 8
_BUDGET_S = 2.0
"""The time after which no further run starts with one number of threads."""


class ThreadSpeedups(FrozenModel):
    """A model's speedups over one thread on this machine, by number of threads."""

    kind: Literal["threads"] = "threads"
    version: Literal[1] = 1
    speedups: dict[PositiveCount, Positive]


def may_gain_from_threads(times: CoreTimes) -> bool:
    """Return whether a model is a slow network that was timed on this machine."""
    is_timed_network = times.uses_gpu and times.precision == "float32" and times.machine != GIVEN_MACHINE
    return is_timed_network and not times.is_counted_only and min(times.seconds.values()) >= MIN_QUERY_S


def thread_counts() -> list[int]:
    """Return the numbers of threads above one that this process has the CPUs to measure."""
    return [int(share) for share in WIDE_SHARES if share <= min(usable_cores(), MAX_MODEL_THREADS)]


def measure_thread_speedups(member: Member, pool: Pool, folder: Path, rows: NDArray[Any]) -> ThreadSpeedups:
    """Time a model on one typical row with each number of threads. Other work on the machine lowers the result."""
    # One thread comes last, because torch keeps the setting for the whole process.
    seconds = {threads: _query_s(member, pool, folder, rows, threads) for threads in (*thread_counts(), 1)}
    one_thread_s = seconds.pop(1)
    return ThreadSpeedups(speedups={threads: one_thread_s / run_s for threads, run_s in seconds.items()})


def _query_s(member: Member, pool: Pool, folder: Path, rows: NDArray[Any], threads: int) -> float:
    with placed_on(Device(share=threads)):
        runner = make_runner(member, pool, folder)
        runner.load()

    with closing(runner):
        (timing,) = measure(
            runner.predict,
            partial(representative, as_inputs(rows, pool)),
            [1],
            clock=time.perf_counter,
            max_runs=_MAX_RUNS,
            max_s=_BUDGET_S,
            warm_up_runs=1,
        )
    return timing.latency_p50_s
