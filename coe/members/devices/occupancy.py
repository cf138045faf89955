"""Finds the GPUs of this machine that are not free: other jobs hold their memory, or their mode forbids sharing.

Ray does not look at either, so it would start replicas there. Plans do not depend on it, because it may change at any
moment. It is reported instead.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

import psutil

from coe.members.devices.local_hardware import query_rows, visible_gpus

MAX_FOREIGN_SHARE = 0.1
"""The share of a GPU's memory that a desktop or the driver may use without a warning."""

_RESTRICTED_MODES = {"Exclusive_Process": "admits only one process", "Prohibited": "admits no process"}


class Occupancy(NamedTuple):
    """A warning that replicas may fail to start on a GPU, because another job uses it or its mode restricts it.

    Attributes:
        device_id: The GPU's index in `nvidia-smi`.
        uuid: The GPU's UUID.
        text: A description of the problem.
        remedy: How to resolve it.
    """

    device_id: str
    uuid: str
    text: str
    remedy: str

    def is_named(self, entry: str) -> bool:
        """Return whether an entry of ``CUDA_VISIBLE_DEVICES`` means this GPU."""
        return entry == self.device_id or (entry.startswith("GPU-") and self.uuid.startswith(entry))


def occupied_gpus() -> list[Occupancy]:
    """Return the findings for all installed GPUs. This user's Ray Serve replicas do not count as other jobs."""
    rows = query_rows("gpu", "index", "uuid", "name", "memory.used", "memory.total", "compute_mode")
    own_mib = _own_memory_mib() if rows else Counter[str]()

    filled = []
    restricted = []
    for index, uuid, name, used_mib, total_mib, mode in rows:
        gpu = f"GPU {index} ({name})"
        if mode in _RESTRICTED_MODES:
            text = f"{gpu} {_RESTRICTED_MODES[mode]}, because its compute mode is {mode}"
            restricted.append(Occupancy(index, uuid, text, f"run `sudo nvidia-smi -i {index} -c DEFAULT`"))

        # With MIG or unified memory, the driver prints no numbers.
        if used_mib.isdecimal() and total_mib.isdecimal():
            foreign_gib, total_gib = (int(used_mib) - own_mib[uuid]) / 1024, int(total_mib) / 1024
            if foreign_gib > MAX_FOREIGN_SHARE * total_gib:
                text = f"{gpu} is in use: other processes hold {foreign_gib:.3g} of its {total_gib:.3g} GiB"
                filled.append((index, uuid, text))

    remedy = _remedy_without({index for index, _, _ in filled}) if filled else ""
    return [*(Occupancy(*entry, remedy) for entry in filled), *restricted]


def _remedy_without(filled_ids: set[str]) -> str:
    free_ids = ",".join(gpu.device_id for gpu in visible_gpus() if gpu.device_id not in filled_ids)
    if not free_ids:
        return "free it first; `nvidia-smi` lists the processes"
    return f"free it, or run `export CUDA_DEVICE_ORDER=PCI_BUS_ID CUDA_VISIBLE_DEVICES={free_ids}` before coe and Ray"


def _own_memory_mib() -> Counter[str]:
    """Return the memory of this user's replicas, by the GPU's UUID."""
    memory_mib: Counter[str] = Counter()
    for uuid, pid, used_mib in query_rows("compute-apps", "gpu_uuid", "pid", "used_memory"):
        if pid.isdecimal() and used_mib.isdecimal() and _is_own_replica(int(pid)):
            memory_mib[uuid] += int(used_mib)
    return memory_mib


def _is_own_replica(pid: int) -> bool:
    """Return whether a process is a Ray Serve replica of this user, or an LLM server that one has started."""
    try:
        process = psutil.Process(pid)
        if process.uids().real != psutil.Process().uids().real:
            return False
        return any(" ".join(p.cmdline()).startswith("ray::ServeReplica") for p in (process, *process.parents()))
    except psutil.Error:
        return False
