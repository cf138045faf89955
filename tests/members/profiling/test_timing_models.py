"""Timing a model on one core: which rows, which batch sizes, and what counts as waiting."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

from coe.cost.estimate import CoreTimes
from coe.cost.machines import Hardware, offers
from coe.members.base import RUNNERS
from coe.members.profiling import estimate, stopwatch
from coe.members.profiling.estimate import core_times, profiles_on
from coe.members.profiling.stopwatch import CallTime, time_call
from coe.members.profiling.timing_sample import lengths, representative, sample_fingerprint, timing_sample
from coe.types import Member, Pool
from tests.support.skips import needs_linux

RNG = np.random.default_rng(0)
TEXTS = np.array([[f"{n} " + "x" * int(length)] for n, length in enumerate(np.sort(RNG.lognormal(4, 1, 2000)))])
LABELS = np.repeat([0, 1], 1000)
NUMBERS = np.column_stack([LABELS, RNG.random(2000)]).astype(np.float32)
Cost = Callable[[NDArray[Any]], CallTime]


# --- Rows -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "rows", [TEXTS, TEXTS.astype(bytes), TEXTS.astype(object), NUMBERS], ids=lambda x: x.dtype.kind
)
def test_the_sample_does_not_depend_on_the_order_of_rows(rows: NDArray[Any]) -> None:
    order = np.random.default_rng(1).permutation(len(rows))
    sample = timing_sample(rows, LABELS)
    assert sample.tolist() == timing_sample(rows[order], LABELS[order]).tolist()
    assert sample_fingerprint(sample) != sample_fingerprint(timing_sample(rows[:1000], LABELS[:1000]))
    assert lengths(sample).mean() == pytest.approx(lengths(rows).mean(), rel=0.03)


def test_the_sample_has_the_classes_as_often_as_the_queries_do() -> None:
    assert timing_sample(NUMBERS, LABELS)[:, 0].mean() == 0.5
    assert timing_sample(NUMBERS, LABELS, {1: 0.125})[:, 0].mean() == 0.125


@pytest.mark.parametrize("count", [1, 3, 16, 100, 700])
def test_any_number_of_rows_has_the_mean_length_of_the_sample(count: int) -> None:
    sample = timing_sample(TEXTS, LABELS)
    chosen = representative(sample, count)
    assert len(chosen) == count
    assert lengths(chosen).mean() == pytest.approx(lengths(sample).mean(), rel=0.05)


# --- Batch sizes, on a clock that the model sets ----------------------------------------------------------------------


@pytest.fixture
def timed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[..., CoreTimes]:
    """A function from the cost of a batch to the times of a model with that cost."""

    def times_of(cost: Cost, rows: NDArray[Any] = NUMBERS) -> CoreTimes:
        spent: list[CallTime] = []

        class Model:
            load = close = staticmethod(lambda: None)
            memory_gib = staticmethod(lambda: 0.0)

            def predict(self, batch: NDArray[Any]) -> NDArray[Any]:
                spent.append(cost(batch))
                return np.full((len(batch), 2), 0.5)

        monkeypatch.setitem(RUNNERS, "costed", lambda *_: Model())
        monkeypatch.setattr(estimate, "time_call", lambda call: (call(), spent[-1])[1])
        member = Member(name="m", runner="costed")
        dtype: Any = "text" if rows is TEXTS else "float32"
        pool = Pool(classes=("a", "b"), input_shape=rows.shape[1:], input_dtype=dtype, members=(member,))
        return core_times(member, pool, tmp_path, timing_sample(rows, LABELS), 8.0)

    return times_of


@pytest.mark.parametrize("call_s", [0.001, 0.25, 20.0])
def test_a_fixed_cost_per_call_is_measured_at_every_size(timed: Callable[..., CoreTimes], call_s: float) -> None:
    assert timed(lambda _: CallTime(call_s)).seconds == pytest.approx(dict.fromkeys((1, 4, 16, 64), call_s))


def test_batches_too_slow_to_time_are_left_out_and_not_extrapolated(timed: Callable[..., CoreTimes]) -> None:
    assert timed(lambda batch: CallTime(0.4 * len(batch))).seconds == pytest.approx({1: 0.4, 4: 1.6, 16: 6.4})


def test_rows_of_mixed_cost_count_by_their_mean_and_set_the_p99(timed: Callable[..., CoreTimes]) -> None:
    times = timed(lambda batch: CallTime(1e-5 * lengths(batch).sum()), TEXTS)
    for size, seconds in times.seconds.items():
        assert seconds / size == pytest.approx(1e-5 * lengths(TEXTS).mean(), rel=0.05)
    (profile,) = profiles_on([times], offers(["here"], here=lambda: Hardware(2, 4.0))).profiles
    assert profile.origin_at(1) == "measured"
    assert profile.timings[0].latency_p50_s == times.seconds[1], "this machine needs no estimate"
    assert profile.timings[0].latency_p99_s >= 1e-5 * np.quantile(lengths(TEXTS), 0.98)


def test_a_class_that_costs_more_counts_by_its_share(timed: Callable[..., CoreTimes]) -> None:
    times = timed(lambda batch: CallTime(1e-4 * len(batch) + 1e-3 * float(batch[:, 0].sum())))
    assert times.seconds == pytest.approx({size: 6e-4 * size for size in (1, 4, 16, 64)}, rel=0.05)


def test_a_pause_that_does_not_repeat_is_not_counted(timed: Callable[..., CoreTimes]) -> None:
    costs = iter([CallTime(0.001)] * 10 + [CallTime(0.5, 0.2)])
    times = timed(lambda _: next(costs, CallTime(0.001)))
    assert (times.seconds[1], times.wait_s, times.slowest) == (pytest.approx(0.001), None, None)


def test_waiting_takes_as_long_on_every_machine(timed: Callable[..., CoreTimes]) -> None:
    times = timed(lambda _: CallTime(0.002, 0.3))
    (profile,) = profiles_on([times], offers(["aws/c7i.large"])).profiles[:1]
    assert [t.latency_p50_s for t in profile.timings] == pytest.approx([0.003 + 0.3] * 4)


# --- The real clocks --------------------------------------------------------------------------------------------------


def compute() -> None:
    due_s = time.thread_time() + 0.03
    while time.thread_time() < due_s:
        pass


def compute_in_a_thread() -> None:
    thread = threading.Thread(target=compute)
    thread.start()
    thread.join()


@pytest.fixture
def busy_core() -> Iterator[None]:
    """This thread shares its core with a process that never waits."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})
    with subprocess.Popen(
        [sys.executable, "-c", "print(flush=True)\nwhile True: pass"], stdout=subprocess.PIPE
    ) as rival:
        try:
            assert rival.stdout is not None
            rival.stdout.readline()
            yield
        finally:
            rival.kill()
            os.sched_setaffinity(0, cores)


@needs_linux("pinning processes to a core")
@pytest.mark.usefixtures("busy_core")
@pytest.mark.parametrize("has_schedstat", [True, False])
def test_a_busy_machine_is_not_taken_for_waiting(has_schedstat: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not has_schedstat:
        monkeypatch.setattr(stopwatch, "SCHEDSTAT", Path("/no/such/file"))
    for call in (compute, compute_in_a_thread):
        assert min(time_call(call).wait_s for _ in range(2)) == 0
    assert time_call(lambda: time.sleep(0.05)).wait_s >= 0.04
