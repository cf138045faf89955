"""The CPUs and memory that this process may use: the host's, or less under the limits of a container or a unit."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

CGROUP_ROOT = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")


def usable_cores() -> int:
    """Return the number of CPUs that this process can keep busy. A quota is rounded down, as by Ray."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1

    quotas = [_numbers(folder / "cpu.max") for folder in _own_groups()]
    quotas.append(_numbers(CGROUP_ROOT / "cpu/cpu.cfs_quota_us") + _numbers(CGROUP_ROOT / "cpu/cpu.cfs_period_us"))
    limits = [quota[0] / quota[1] for quota in quotas if len(quota) == 2]
    return max(1, math.floor(min([cores, *limits])))


def usable_memory_bytes() -> int:
    """Return the memory that this process can get."""
    paths = [*(folder / "memory.max" for folder in _own_groups()), CGROUP_ROOT / "memory/memory.limit_in_bytes"]
    limits = [limit for path in paths for limit in _numbers(path)]
    return min([os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), *limits])


def _own_groups() -> Iterator[Path]:
    """Yield the folders of this process's cgroup (version 2) and of those above it. The limits of all apply."""
    yield CGROUP_ROOT

    with suppress(OSError):
        for line in OWN_CGROUPS.read_text().splitlines():
            if line.startswith("0::/"):
                group = PurePosixPath(line.removeprefix("0::/"))
                yield from (CGROUP_ROOT / path for path in (group, *group.parents))


def _numbers(path: Path) -> list[int]:
    """Return the numbers in a cgroup's file, without `max` and -1, which mean no limit."""
    try:
        return [int(word) for word in path.read_text().split() if word.isdecimal()]
    except OSError:
        return []
