"""The limits of cgroups, in the files that Docker, Kubernetes and systemd write."""

import os

import pytest

from coe.members.devices import container_limits
from coe.members.devices.local_hardware import hardware

GIB = 2**30


@pytest.mark.parametrize(
    ("files", "cores", "memory_gib"),
    [
        ({"cpu.max": "max 100000", "memory.max": "max"}, 32, 64),
        ({"cpu.max": "400000 100000", "memory.max": 8 * GIB}, 4, 8),
        ({"cpu.max": "50000 100000", "memory.max": 99 * GIB}, 1, 64),
        ({"unit.slice/cpu.max": "250000 100000", "unit.slice/app/memory.max": 2 * GIB}, 2, 2),
        ({"cpu/cpu.cfs_quota_us": 300000, "cpu/cpu.cfs_period_us": 100000, "memory/memory.limit_in_bytes": GIB}, 3, 1),
        ({"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100000, "memory/memory.limit_in_bytes": 2**63}, 32, 64),
    ],
)
def test_the_smaller_of_the_host_and_the_cgroup_counts(files, cores, memory_gib, tmp_path, monkeypatch):
    for name, content in (files | {"own": "0::/unit.slice/app"}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    monkeypatch.setattr(container_limits, "CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(container_limits, "OWN_CGROUPS", tmp_path / "own")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(32), raising=False)
    monkeypatch.setattr(os, "sysconf", {"SC_PAGE_SIZE": GIB, "SC_PHYS_PAGES": 64}.get)

    found = hardware()

    assert (found.vcpus, found.memory_gib) == (cores, memory_gib)
