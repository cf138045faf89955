"""CPU time measurement and progress messages for the demos."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from contextlib import suppress

import psutil

SERVING_PROCESSES = ("ray::ServeReplica", "ray::ProxyActor")
"""The titles of the processes that work on queries: models, router and proxy."""

_logged_steps: set[str] = set()


class CpuMeter:
    """Measures the CPU time of some processes from the moment of its creation."""

    def __init__(self, processes: Sequence[psutil.Process]) -> None:
        self._started_s = time.monotonic()
        self._processes = processes
        self._initial_s = self._cpu_seconds()

    def elapsed_s(self) -> float:
        """Return the wall time so far."""
        return time.monotonic() - self._started_s

    def cores(self) -> float:
        """Return the mean number of cores that the processes have kept busy."""
        used_s = sum(cpu_s - self._initial_s[pid] for pid, cpu_s in self._cpu_seconds().items())
        return used_s / self.elapsed_s()

    def _cpu_seconds(self) -> dict[int, float]:
        seconds = {}
        for process in self._processes:
            with suppress(psutil.NoSuchProcess):  # Ray stops idle workers
                seconds[process.pid] = process.cpu_times().user + process.cpu_times().system
        return seconds


def title(process: psutil.Process) -> str:
    """Return a process's command line, or an empty string if it cannot be read."""
    try:
        return " ".join(process.cmdline())
    except psutil.Error:
        return ""


def serving_processes(processes: Sequence[psutil.Process]) -> list[psutil.Process]:
    """Return the processes that work on queries, with their children, such as HAProxy."""
    serving = [process for process in processes if title(process).startswith(SERVING_PROCESSES)]
    return serving + [child for process in serving for child in process.children(recursive=True)]


def log_step(step: str, _done: int, _total: int) -> None:
    """Report each step of `coe check` as it starts."""
    if step not in _logged_steps:
        _logged_steps.add(step)
        log(f"  {step}")


def log(text: str) -> None:
    """Print progress to stderr."""
    print(text, file=sys.stderr, flush=True)
