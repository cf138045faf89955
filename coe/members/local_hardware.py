"""The hardware of this machine: processor, memory and GPU."""

from __future__ import annotations

import os
import platform
import subprocess
from contextvars import ContextVar
from pathlib import Path

from coe.cost import accelerators
from coe.cost.machines import Hardware

GIB = 2**30

on_cpu: ContextVar[bool] = ContextVar("on_cpu", default=False)
"""True while members are created that must run on the CPU although there is a GPU."""


def hardware() -> Hardware:
    """vCPUs that this process may use, memory, and the GPUs that `nvidia-smi` lists, where they are of a known kind."""
    vcpus = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    gpus = [kind.name for name in _gpu_names() if (kind := accelerators.find(name)) is not None]
    return Hardware(vcpus, _memory_gib(), gpus[0] if gpus else "", sum(name == gpus[0] for name in gpus))


def cpu_name() -> str:
    """Model name of this machine's processor, if the system reports it."""
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        lines = []
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.processor() or platform.machine()


def _memory_gib() -> float:
    return float(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")) / GIB


def _gpu_names() -> list[str]:
    try:
        done = subprocess.run(
            ["nvidia-smi", "--query-gpu=name", "--format=csv,noheader"],
            capture_output=True,
            text=True,
            timeout=10,
            check=True,
        )
    except (OSError, subprocess.SubprocessError):
        return []
    return [line.strip() for line in done.stdout.splitlines() if line.strip()]
