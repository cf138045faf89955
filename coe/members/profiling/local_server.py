"""The times of a language-model server on this machine's CPUs."""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from statistics import fmean

import numpy as np

from coe.cost.estimate import CoreTimes
from coe.errors import Unavailable
from coe.members.base import Batch, make_runner
from coe.members.code import fingerprint
from coe.members.devices.assignment import CPU, placed_on
from coe.members.devices.local_hardware import cpu_name
from coe.types import Member, Pool
from coe.utils.timing import time_in_turns

BATCH_SIZES = (1, 2, 4, 8, 16, 32)
RUNS = 3
LONGEST_S = 4.0
"""No larger batch is tried after one that takes this long."""


def time_server(member: Member, pool: Pool, folder: Path, rows: Batch) -> CoreTimes:
    """Start a model's server with its `cpus`, and return the wall time of its batches.

    Each batch has new rows while there are any, because the server would find a repeated prompt in its cache.

    Raises:
        Unavailable: The server does not start, or a request fails.
    """
    unused_rows = cycle(np.random.default_rng(0).permutation(len(rows)).tolist())
    runs_s: dict[int, list[float]] = {}

    with placed_on(CPU), closing(make_runner(member, pool, folder)) as runner:
        start_s = time.perf_counter()
        runner.load()
        load_s = time.perf_counter() - start_s

        def ask(size: int) -> None:
            failed = np.isnan(runner.predict(rows[list(islice(unused_rows, size))])).any(axis=1)
            if failed.any():
                raise Unavailable(f"model '{member.name}': {failed.sum()} of {size} requests failed during profiling")

        ask(1)  # fills the prefix cache
        for size in BATCH_SIZES:
            runs_s[size] = time_in_turns([partial(ask, size)], RUNS, time.perf_counter).ravel().tolist()
            if fmean(runs_s[size]) > LONGEST_S:
                break
        memory_gib = runner.memory_gib()

    return CoreTimes(
        member=member.name,
        seconds={size: fmean(each) for size, each in runs_s.items()},
        slowest={size: max(each) / fmean(each) for size, each in runs_s.items()},
        memory_gib=memory_gib,
        load_s=load_s,
        uses_gpu=False,
        machine=cpu_name(),
        code=fingerprint(member, folder),
    )
