"""The hardware of this machine: processor, memory and GPU."""

from __future__ import annotations

import os
import platform
import subprocess
from dataclasses import dataclass
from pathlib import Path

from coe.cost import accelerators
from coe.cost.machines import Hardware

GIB = 2**30


@dataclass(frozen=True)
class ListedGpu:
    """A GPU as `nvidia-smi` lists it; what it does not tell is empty."""

    name: str
    driver: str = ""
    memory_mib: str = ""


def hardware() -> Hardware:
    """vCPUs that this process may use, memory, and the GPUs that `nvidia-smi` lists, where they are of a known kind."""
    vcpus = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    gpus = [kind.name for gpu in listed_gpus() if (kind := accelerators.find(gpu.name)) is not None]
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


def listed_gpus() -> list[ListedGpu]:
    """The GPUs that NVIDIA's driver knows; none without a driver."""
    try:
        done = subprocess.run(
            ["nvidia-smi", "--query-gpu=name,driver_version,memory.total", "--format=csv,noheader,nounits"],
            capture_output=True,
            text=True,
            timeout=10,
            check=True,
        )
    except (OSError, subprocess.SubprocessError):
        return []
    return [ListedGpu(*map(str.strip, line.split(",")[:3])) for line in done.stdout.splitlines() if line.strip()]
