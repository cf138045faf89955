"""The device that a model is placed on, and the reasons why it cannot have it.

Runners ask `placed()` when they are made. Where nothing is placed, as when rows are predicted, they take a GPU that can run them.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from coe.cost import accelerators
from coe.cost.capacity import CONTEXT_GIB, MAX_MODEL_THREADS
from coe.errors import Unavailable
from coe.members.devices.container_limits import usable_cores
from coe.members.devices.local_hardware import listed_gpus

GIB = 2**30
LEAST_DRIVER = {11: 450, 12: 525, 13: 580}
"""Major version of CUDA -> the oldest NVIDIA driver that runs it."""
SIMULATE = "to simulate a GPU, start its node with COE_CPU_SHARE=1"
_OUT_OF_MEMORY = ("out of memory", "failed to allocate memory", "available memory of", "alloc_failed")
"""Words in the errors of torch, ONNX Runtime's arena and cuBLAS."""


@dataclass(frozen=True)
class Device:
    """A share of a GPU, or a number of vCPUs."""

    gpu: str = ""
    """The GPU's type; empty for a CPU."""
    share: float = 1.0
    memory_gib: float = 0.0
    """Of the whole GPU."""
    threads: int = 1
    """For decoding images."""
    memory_share: float | None = None
    """The share of the GPU's memory, if it is not `share`."""
    compiles: bool = False
    """Whether a network whose entry names no engine is compiled for this GPU."""

    @property
    def limit_bytes(self) -> int | None:
        """The most memory that the model may take, so that it fails and not a neighbour; None with a GPU to itself."""
        if self.share == 1 or not self.memory_gib:
            return None
        return max(1, int(((self.memory_share or self.share) * self.memory_gib - CONTEXT_GIB) * GIB))


CPU = Device()
_placed: ContextVar[Device | None] = ContextVar("placed", default=None)
_spare_threads: ContextVar[int] = ContextVar("spare_threads", default=1)


def placed() -> Device | None:
    """The device of the models that are made and loaded now; None where they may choose."""
    return _placed.get()


def compute_threads() -> int:
    """Return the threads of a network that is loaded now, which are those of its vCPUs."""
    return max(1, min(int((placed() or CPU).share), MAX_MODEL_THREADS))


def spare_threads() -> int:
    """Return the threads among which a model that is loaded now may divide a batch; see `using_all_cores`."""
    return _spare_threads.get() if placed() is None else 1


@contextmanager
def using_all_cores() -> Iterator[None]:
    """Return a context in which networks may use every core, because they are neither served nor timed."""
    token = _spare_threads.set(usable_cores())
    try:
        yield
    finally:
        _spare_threads.reset(token)


@contextmanager
def restoring_threads() -> Iterator[None]:
    """Restore the thread limits that loading a model lowers, so that the user's own training keeps its speed."""
    with ExitStack() as stack:
        if (torch := sys.modules.get("torch")) is not None:
            stack.callback(torch.set_num_threads, torch.get_num_threads())
        if (threadpoolctl := sys.modules.get("threadpoolctl")) is not None:
            stack.enter_context(threadpoolctl.threadpool_limits())
        yield


@contextmanager
def placed_on(device: Device | None) -> Iterator[None]:
    """A block in which models are made and loaded for this device."""
    token = _placed.set(device)
    try:
        yield
    finally:
        _placed.reset(token)


def unusable(member: str, device: Device, reason: str) -> Unavailable:
    """The error of a model that cannot use the GPU that it is planned for."""
    return Unavailable(f"{member} is planned for a GPU ({device.gpu}) and cannot use it: {reason}", reason=reason)


def driver_problem(cuda: str | None = None) -> str:
    """The reason why this machine's NVIDIA driver cannot run a build for that version of CUDA; empty where it can."""
    gpus = listed_gpus()
    if not gpus:
        return f"nvidia-smi lists no GPU; install NVIDIA's driver and give the container the GPU, or, {SIMULATE}"
    least = LEAST_DRIVER.get(int(cuda.partition(".")[0]), 0) if cuda else 0
    major = gpus[0].driver.partition(".")[0]
    if major.isdigit() and int(major) < least:
        remedy = "set a newer image in service.machine_image"
        return f"the driver is {gpus[0].driver}, and CUDA {cuda} needs {least} or newer; {remedy}"
    return ""


def own_code_problem(device: Device) -> str:
    """The reason why a loaded function or runner of the user's cannot be using its GPU; empty where it may be."""
    torch, kind = sys.modules.get("torch"), accelerators.find(device.gpu)
    if torch is not None and torch.cuda.is_available():
        return ""
    if kind is not None and kind.capability is None:  # another maker's, which nvidia-smi does not list
        return ""
    return driver_problem(None if torch is None else torch.version.cuda)


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether a smaller batch might avoid this error. Its causes count too, because runners shorten messages."""
    if isinstance(error, MemoryError) or any(words in str(error).lower() for words in _OUT_OF_MEMORY):
        return True
    return error.__cause__ is not None and is_out_of_memory(error.__cause__)
