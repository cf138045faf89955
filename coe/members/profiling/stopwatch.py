"""The time of a call, split into CPU time and waiting (sleep, network), without the time lost to other processes.

    waiting = elapsed time - CPU time - time in the operating system's run queue

Linux reports the run queue's time for the calling thread. For other threads, and on other systems, it is estimated from a busy
loop. A call that never gave up the CPU voluntarily has not waited, whatever the clocks say.
"""

from __future__ import annotations

import resource
import time
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

SCHEDSTAT = Path("/proc/thread-self/schedstat")
MIN_WAIT_S = 0.001
"""Less is taken for the noise of locks and page faults."""
PROBE_S = 0.03
"""CPU seconds of the busy loop: several time slices of the scheduler."""
REFERENCE_S = 0.0100
"""CPU seconds of the work in `core_speed` on a core of an AMD EPYC in a cloud."""


@dataclass(frozen=True)
class CallTime:
    """The seconds of one call."""

    cpu_s: float
    """Of all threads, and of child processes that ended during the call."""
    wait_s: float = 0.0

    @property
    def total_s(self) -> float:
        """The call's duration on an idle core."""
        return self.cpu_s + self.wait_s


def time_call(call: Callable[[], object]) -> CallTime:
    """Make the call and time it."""
    yields, children_s = _voluntary_switches(), _children_s()
    started_s = time.perf_counter()
    queued_s = _queued_s()
    thread_s, cpu_s = time.thread_time(), time.process_time()
    call()
    cpu_s, thread_s = time.process_time() - cpu_s, time.thread_time() - thread_s
    elapsed_s = time.perf_counter() - started_s
    queued_after_s = _queued_s()
    cpu_s += _children_s() - children_s
    if _voluntary_switches() == yields:
        return CallTime(cpu_s)
    if queued_s is None or queued_after_s is None:
        return CallTime(cpu_s, _waiting_s(elapsed_s - cpu_s, cpu_s))
    return CallTime(cpu_s, _waiting_s(elapsed_s - cpu_s - (queued_after_s - queued_s), max(0.0, cpu_s - thread_s)))


def core_speed() -> float:
    """The speed of this core as a multiple of a rented one's, in fixed work like that before a network: decoding, and Python."""
    packed = zlib.compress(bytes(number * number % 251 ^ number % 241 for number in range(2**16)), 1)

    def work() -> None:
        for _ in range(16):
            sum(zlib.decompress(packed))

    return REFERENCE_S / max(1e-6, min(time_call(work).cpu_s for _ in range(5)))


def _waiting_s(unexplained_s: float, unobserved_cpu_s: float) -> float:
    """The part of `unexplained_s` that is waiting. unobserved_cpu_s: of threads whose time in the run queue is unknown."""
    if unexplained_s < MIN_WAIT_S:
        return 0.0
    if unobserved_cpu_s < unexplained_s / 100:
        return unexplained_s
    queued_s = unobserved_cpu_s * (_slowdown() - 1)
    margin_s = queued_s + unobserved_cpu_s  # the estimate is rough, so waiting has to stand out from it
    return unexplained_s - queued_s if unexplained_s - queued_s >= max(MIN_WAIT_S, margin_s) else 0.0


def _slowdown() -> float:
    """Elapsed seconds per CPU second of a busy loop now; 1 on an idle machine."""
    started_s, due_s = time.perf_counter(), time.thread_time() + PROBE_S
    while time.thread_time() < due_s:
        pass
    return max(1.0, (time.perf_counter() - started_s) / PROBE_S)


def _queued_s() -> float | None:
    """Seconds for which this thread has been ready to run without a CPU; None where the system does not say."""
    try:
        _, queued_ns, time_slices = map(int, SCHEDSTAT.read_bytes().split())
    except OSError, ValueError:
        return None
    return queued_ns / 1e9 if time_slices else None


def _voluntary_switches() -> int | object:
    """The number of times this thread has blocked; where the system does not count that, a value that equals no other."""
    return resource.getrusage(getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)).ru_nvcsw or object()


def _children_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
