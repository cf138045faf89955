"""Fixed values for the measurements that `timings` cannot state, so that no journey depends on this machine's speed.

The models still run wherever coe would measure them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from unittest import mock

from coe.members.profiling.estimate import core_times
from coe.members.profiling.hosted import profile_hosted
from coe.members.profiling.stopwatch import CallTime
from coe.project.stages import cpu_timer, timings
from coe.scoring.jobs import pilot
from coe.scoring.jobs.backends import Backends

HOSTED_LATENCY_S = 0.125
LARGE_ROW_S = 0.01
CHEAP_ROW_S = 0.0001
READ_S = 0.001


@contextmanager
def fixed_measurements() -> Iterator[None]:
    """Fix the models' startup times and memory, a hosted model's latency, and the times in a job's pilot sample."""
    hosted_clock = partial(next, count(step=HOSTED_LATENCY_S))
    with (
        mock.patch.object(cpu_timer, "core_times", _fixed_core_times),
        mock.patch.object(timings, "profile_hosted", partial(profile_hosted, clock=hosted_clock)),
        mock.patch.object(pilot, "time_call", _fixed_read_time),
        mock.patch.object(Backends, "_local_row_s", _fixed_row_s),
    ):
        yield


def _fixed_core_times(*arguments, **options):
    fixed = {"load_s": 1.0, "memory_gib": 0.01, "wait_s": None, "slowest": None}
    fixed_for_gpus = {"host_share": 0.0, "network_share": 1.0, "host_item_s": 0.0}
    return core_times(*arguments, **options).model_copy(update=fixed | fixed_for_gpus)


def _fixed_read_time(call):
    call()
    return CallTime(READ_S)


def _fixed_row_s(_backends, model):
    return LARGE_ROW_S if model == "large" else CHEAP_ROW_S
