"""The hardware of this machine: processor, memory and GPU."""

from __future__ import annotations

import os
import platform
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from coe.cost import accelerators
from coe.cost.machines import Hardware
from coe.cost.mig import mig_profile
from coe.cost.own_machines import GpuGroup
from coe.members.devices.container_limits import usable_cores, usable_memory_bytes

GIB = 2**30
MIG_USABLE_SHARE = 0.95
"""The GiB of a MIG instance per GB in its profile's name: a 1g.5gb instance has 4,864 MiB."""
_MIG_INSTANCE = re.compile(r"MIG +([\w.]+?\.(\d+)gb\S*) +Device +\d+: \(UUID: (MIG-[^)]+)\)")


@dataclass(frozen=True)
class ListedGpu:
    """A GPU as `nvidia-smi` lists it; what it does not tell is empty."""

    name: str
    driver: str = ""
    memory_mib: str = ""


@dataclass(frozen=True)
class LocalGpu:
    """A GPU or MIG instance of this machine.

    Attributes:
        device_id: Its entry in ``CUDA_VISIBLE_DEVICES``: the index in `nvidia-smi`, which CUDA follows with
            ``CUDA_DEVICE_ORDER=PCI_BUS_ID``, or the UUID of a MIG instance.
        accelerator: Its type, as in `Offer.accelerator`.
        memory_gib: Its memory; 0 if neither the driver nor a datasheet gives it.
        uuid: Its UUID; empty if the driver does not report it.
    """

    device_id: str
    accelerator: str
    memory_gib: float
    uuid: str = ""


def hardware() -> Hardware:
    """Return the vCPUs, memory and GPUs that this process may use."""
    vcpus = usable_cores()

    memories_gib: dict[str, list[float]] = {}
    for gpu in visible_gpus():
        memories_gib.setdefault(gpu.accelerator, []).append(gpu.memory_gib)
    groups = tuple(GpuGroup(name, len(sizes), min(sizes)) for name, sizes in memories_gib.items())

    if not groups:
        return Hardware(vcpus, _memory_gib())
    return Hardware(vcpus, _memory_gib(), groups[0].accelerator, groups[0].count, groups)


def visible_gpus() -> list[LocalGpu]:
    """Return the GPUs that ``CUDA_VISIBLE_DEVICES`` allows, or all if it is not set."""
    gpus = installed_gpus()
    if (allowed := os.environ.get("CUDA_VISIBLE_DEVICES")) is None:
        return gpus

    visible: list[LocalGpu] = []
    for entry in map(str.strip, allowed.split(",")):
        is_uuid = entry.startswith(("GPU-", "MIG-"))  # a unique prefix is enough
        matches = [gpu for gpu in gpus if gpu.device_id == entry or (is_uuid and gpu.uuid.startswith(entry))]
        if len(matches) != 1 or matches[0] in visible:
            break  # like CUDA, which ignores everything from the first invalid entry on
        visible.append(matches[0])
    return visible


def installed_gpus() -> list[LocalGpu]:
    """Return all GPUs of this machine. A GPU that is partitioned with MIG is replaced by its instances."""
    listed = listed_gpus()
    descriptions = re.split(r"^GPU \d+:", _nvidia_smi("-L"), flags=re.MULTILINE)[1:] if listed else []

    gpus = []
    for index, gpu in enumerate(listed):
        description = descriptions[index] if index < len(descriptions) else ""
        whole = _identify(gpu, index, description)
        instances = [
            LocalGpu(uuid, f"{whole.accelerator}-MIG-{mig_profile(profile)}", MIG_USABLE_SHARE * int(memory_gb), uuid)
            for profile, memory_gb, uuid in _MIG_INSTANCE.findall(description)
        ]
        gpus += instances or [whole]
    return gpus


def _identify(gpu: ListedGpu, index: int, description: str) -> LocalGpu:
    """Return a whole GPU from its row in the query and its lines in ``nvidia-smi -L``."""
    # Instead of a number, the driver may print [N/A] (unified memory) or [Insufficient Permissions] (MIG).
    memory_mib = re.match(r"\d+", gpu.memory_mib)
    reported_gib = int(memory_mib[0]) / 1024 if memory_mib else None

    name = accelerators.canonical_name(gpu.name, reported_gib)
    datasheet = accelerators.find(name)
    sizes_gib = [size for size in (reported_gib, datasheet.memory_gib if datasheet else None) if size]

    uuid = re.search(r"UUID: (GPU-[\w-]+)", description)
    return LocalGpu(str(index), name, min(sizes_gib, default=0.0), uuid[1] if uuid else "")


def cpu_name() -> str:
    """Model name of this machine's processor, if the system reports it."""
    lines = _cpu_info().splitlines()
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.processor() or platform.machine()


def has_fast_int8() -> bool:
    """Return whether this machine's CPU has int8 dot products: VNNI on x86, or their equivalent on ARM."""
    if (platform.system(), platform.machine()) == ("Darwin", "arm64"):
        return True
    return not {"avx512_vnni", "avx_vnni", "asimddp"}.isdisjoint(_cpu_info().split())


def _cpu_info() -> str:
    try:
        return Path("/proc/cpuinfo").read_text()
    except OSError:
        return ""


def _memory_gib() -> float:
    return usable_memory_bytes() / GIB


def listed_gpus() -> list[ListedGpu]:
    """The GPUs that NVIDIA's driver knows; none without a driver."""
    rows = _nvidia_smi("--query-gpu=name,driver_version,memory.total", "--format=csv,noheader,nounits").splitlines()
    return [ListedGpu(*map(str.strip, row.split(",")[:3])) for row in rows if "," in row]  # other lines are warnings


def query_rows(subject: str, *fields: str) -> list[list[str]]:
    """Return the rows of ``nvidia-smi --query-SUBJECT``, without its warnings; none if the query fails."""
    output = _nvidia_smi(f"--query-{subject}={','.join(fields)}", "--format=csv,noheader,nounits")
    rows = ([cell.strip() for cell in line.split(",")] for line in output.splitlines())
    return [row for row in rows if len(row) == len(fields)]


def _nvidia_smi(*arguments: str) -> str:
    """Return the output of `nvidia-smi`; empty if it is missing or fails."""
    try:
        return subprocess.run(["nvidia-smi", *arguments], capture_output=True, text=True, timeout=10, check=True).stdout
    except OSError, subprocess.SubprocessError:
        return ""
