"""torch on the device that a model is placed on: the choice and its limits."""

from __future__ import annotations

import os
import warnings

import torch

from coe.cost.gpu_time import LEAST_CAPABILITY
from coe.members.devices.assignment import GIB, SIMULATE, driver_problem, placed, unusable
from coe.types.variants import Precision


def capability() -> float:
    """Return the compute capability of torch's GPU."""
    return float("{}.{}".format(*torch.cuda.get_device_capability()))


def gpu_problem(precision: Precision = "float32") -> str:
    """The reason why torch cannot compute on its GPU in that precision; empty where one operation there was right."""
    with warnings.catch_warnings(record=True) as warned:  # torch only warns of a driver that is too old
        warnings.simplefilter("always")
        is_there = torch.cuda.is_available()
    if not is_there:
        if torch.version.cuda is None:
            return f"torch {torch.__version__} was built without CUDA; install a CUDA build, or, {SIMULATE}"
        said = "; ".join(str(each.message) for each in warned) or "check CUDA_VISIBLE_DEVICES"
        return driver_problem(torch.version.cuda) or f"torch {torch.__version__} finds no GPU: {said}"
    if capability() < (least := LEAST_CAPABILITY[precision]):
        return f"{precision} needs compute capability {least}, but this GPU has {capability()}"
    try:
        ones = torch.ones(2, 2, device="cuda", dtype=getattr(torch, precision))
        total = float((ones @ ones).sum().cpu())
    except RuntimeError as error:
        built = f"torch {torch.__version__} has kernels for {', '.join(torch.cuda.get_arch_list())}"
        return f"{str(error).splitlines()[0]} ({built}; this GPU has compute capability {capability()})"
    return "" if total == 8 else f"a test matrix product returned {total} instead of 8"


def build() -> str:
    """The versions of torch and of its CUDA."""
    return f"torch {torch.__version__} with CUDA {torch.version.cuda}"


def chosen_device(member: str, precision: Precision) -> str:
    """``cuda`` or ``cpu``, as placed. Raises `Unavailable` with the reason where the GPU of a placement cannot be used."""
    device = placed()
    if device is not None and not device.gpu:
        return "cpu"
    if device is not None:
        # NVIDIA's libraries read this when they start. It holds even if a module turns TF32 on in the middle of a pass.
        os.environ["NVIDIA_TF32_OVERRIDE"] = "0"
    if device is None and (not torch.cuda.is_available() or gpu_problem(precision)):
        return "cpu"
    if device is not None and (reason := gpu_problem(precision)):
        raise unusable(member, device, reason)
    use_exact_float32()
    torch.backends.cuda.enable_cudnn_sdp(False)  # cuDNN's attention compiles for every new batch size and length
    if device is not None and device.limit_bytes is not None:
        total = torch.cuda.get_device_properties(0).total_memory
        torch.cuda.set_per_process_memory_fraction(min(1.0, device.limit_bytes / total))
    torch.cuda.reset_peak_memory_stats()
    return "cuda"


def peak_gib() -> float:
    """The most GPU memory that torch has reserved since the last model was made."""
    return float(torch.cuda.max_memory_reserved()) / GIB


def stop_compiling() -> None:
    """From now on, run eagerly any input that no compiled code covers, so that no query waits for a compiler."""
    torch.compiler.set_stance("eager_on_recompile")


def use_exact_float32() -> None:
    """Turn off TF32, which rounds float32 operands to 10 bits. No certificate has seen that."""
    torch.set_float32_matmul_precision("highest")
    torch.backends.cudnn.allow_tf32 = False

    # Since torch 2.9, the line above lets these operations follow `torch.backends.fp32_precision`.
    if hasattr(torch.backends.cudnn, "conv"):
        torch.backends.cudnn.conv.fp32_precision = "ieee"
        torch.backends.cudnn.rnn.fp32_precision = "ieee"
