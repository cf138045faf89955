"""A trial of a node's GPUs with the libraries that models would use there, for `coe doctor`."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

import numpy as np
from pydantic import Field

from coe.errors import Unavailable
from coe.members.devices.assignment import Device, driver_problem, placed_on
from coe.members.devices.local_hardware import listed_gpus
from coe.members.devices.occupancy import occupied_gpus
from coe.types import FrozenModel
from coe.utils.release import installed_version

TIMEOUT_S = 90.0
NEGATION = bytes.fromhex(
    "08073a320a0b0a017812017922034e65671201675a0f0a0178120a0a08080112"
    "040a020801620f0a0179120a0a08080112040a02080142040a00100d"
)
"""The ONNX graph of y = -x for one float; nodes may lack the package that builds graphs."""


class GpuReport(FrozenModel):
    """One GPU."""

    name: str = "GPU"
    facts: tuple[str, ...] = ()
    """Memory, driver, and the builds of the libraries that have computed on it."""
    problems: dict[str, str] = Field(default_factory=dict)
    """Library -> the reason why it cannot use the GPU."""
    occupancy: dict[str, str] = Field(default_factory=dict)
    """The reasons why the GPU is not free, each with its remedy."""

    @property
    def is_usable(self) -> bool:
        """True where some library has computed on it, or none is installed and the driver lists it."""
        return not self.problems or any(fact.startswith(("torch", "onnxruntime")) for fact in self.facts)

    def __str__(self) -> str:
        return ", ".join((self.name, *self.facts))


def tried_gpus(count: int) -> tuple[GpuReport, ...]:
    """The first so many GPUs of this machine, each tried in a process of its own, which leaves no memory taken."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")
    occupied = occupied_gpus()  # before the trials take memory themselves
    if all(visible):
        occupied = [gpu for gpu in occupied if any(map(gpu.is_named, visible))]

    reports = []
    for index in range(count):
        device_id = visible[index] if len(visible) >= count and all(visible) else str(index)
        occupancy = {gpu.text: gpu.remedy for gpu in occupied if gpu.is_named(device_id)}
        reports.append(_tried_apart(index, device_id).model_copy(update={"occupancy": occupancy}))
    return tuple(reports)


def _tried_apart(index: int, visible: str) -> GpuReport:
    command = [sys.executable, "-m", __name__, str(index)]
    environment = os.environ | {"CUDA_VISIBLE_DEVICES": visible}
    try:
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
    except subprocess.CalledProcessError as error:
        return GpuReport(
            problems={"Python": f"the GPU test exited with code {error.returncode}: {error.stderr.strip()[-200:]}"}
        )
    except subprocess.TimeoutExpired:
        return GpuReport(problems={"Python": f"the GPU test did not finish within {TIMEOUT_S:.0f} s"})
    return GpuReport.model_validate_json(done.stdout.splitlines()[-1])


def tried(index: int = 0) -> GpuReport:
    """The GPU that this process sees, after one operation in each installed library. index: its place in `nvidia-smi`."""
    listed = listed_gpus()[index : index + 1]
    facts = [f"{gpu.memory_mib} MiB, driver {gpu.driver}" for gpu in listed]
    problems = {}
    for library, trial in {"torch": _in_torch, "onnxruntime": _in_onnxruntime}.items():
        try:
            facts += [trial()] if find_spec(library) else []
        except Unavailable as error:
            problems[library] = error.reason
    if not facts and not problems:
        problems["CUDA"] = driver_problem() or f"nvidia-smi lists no GPU number {index}"
    return GpuReport(name=listed[0].name if listed else "GPU", facts=tuple(facts), problems=problems)


def _in_torch() -> str:
    from coe.members.devices.torch_device import build, gpu_problem

    if reason := gpu_problem():
        raise Unavailable(reason)
    return build()


def _in_onnxruntime() -> str:
    from coe.members.devices.onnx_session import session_of

    with tempfile.TemporaryDirectory() as folder, placed_on(Device("GPU")):
        (graph := Path(folder, "negation.onnx")).write_bytes(NEGATION)
        if session_of(graph).run(None, {"x": np.ones(1, np.float32)})[0] != -1:
            raise Unavailable("a test operation returned a wrong result")
    return f"onnxruntime {installed_version('onnxruntime')} with CUDA"


if __name__ == "__main__":
    print(tried(int(sys.argv[1])).model_dump_json())
