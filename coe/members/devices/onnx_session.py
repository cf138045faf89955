"""Sessions of ONNX Runtime on the device that a model is placed on."""

from __future__ import annotations

import importlib
from contextlib import suppress
from pathlib import Path
from typing import Any

from coe.errors import Unavailable
from coe.members.devices.assignment import SIMULATE, Device, compute_threads, driver_problem, placed, unusable
from coe.members.devices.host_memory import loading_weights
from coe.members.devices.tensorrt_cache import CachedSession, EngineCache

try:
    import onnxruntime as ort  # type: ignore[import-untyped,import-not-found,unused-ignore]
except ImportError as error:
    raise Unavailable(f"runner 'onnx' needs onnxruntime ({error}): pip install onnxruntime") from error

CPU, CUDA, TENSORRT = "CPUExecutionProvider", "CUDAExecutionProvider", "TensorrtExecutionProvider"


def session_of(graph: Path, member: str = "", *, tensorrt: bool = False, threads: int = 1) -> Any:
    """A session on the GPU of the placement, or on its vCPUs and at least `threads` threads.

    Raises `Unavailable` where that GPU cannot be used. By itself ONNX Runtime would fall back to the CPU, also in a later run.
    """
    device, wanted = placed(), [TENSORRT, CUDA] if tensorrt else [CUDA]
    is_required, there = device is not None and bool(device.gpu), ort.get_available_providers()
    if device is not None and is_required and wanted[0] not in there:
        remedy = f"pip uninstall onnxruntime, and install only onnxruntime-gpu[cuda,cudnn]; or, {SIMULATE}"
        raise unusable(member, device, f"onnxruntime {ort.__version__} has no {wanted[0]}; {remedy}")
    if not is_required and (device is not None or CUDA not in there):
        with loading_weights(graph.stat().st_size):
            return ort.InferenceSession(str(graph), session_options(threads), providers=[CPU])
    if hasattr(ort, "preload_dlls"):  # finds CUDA and cuDNN among Python's packages, from release 1.21 on
        ort.preload_dlls()
    cache = _engine_cache(graph, device, _preload_tensorrt()) if tensorrt else None

    options = {CUDA: _cuda_options(device), TENSORRT: _tensorrt_options(device, cache)}
    providers = [(name, options[name]) for name in wanted if name in there]
    try:
        session = ort.InferenceSession(
            str(graph), session_options(), [*providers, CPU], enable_fallback=int(not is_required)
        )
    except Exception as error:  # ONNX Runtime's exceptions have no other common base class
        if cache is not None:
            cache.clear_if_damaged(error)
        if device is None or "cuda" not in str(error).lower():
            raise
        raise unusable(member, device, driver_problem() or " ".join(str(error).split())[:300]) from error
    if device is not None and wanted[0] not in session.get_providers():
        libraries = "tensorrt" if tensorrt else "onnxruntime-gpu[cuda,cudnn]"
        raise unusable(
            member, device, driver_problem() or f"{wanted[0]} did not load its libraries; install {libraries}"
        )
    return session if cache is None else CachedSession(session, cache)


def session_options(min_threads: int = 1) -> Any:
    """Return the options of every session: its threads, and the same int8 results on every CPU."""
    options = ort.SessionOptions()
    options.intra_op_num_threads = max(min_threads, compute_threads())
    options.inter_op_num_threads = 1
    options.log_severity_level = 3  # errors, which become exceptions; warnings are about graph optimisation

    # Without VNNI, the default int8 kernels of x86 CPUs saturate on weights that use all 8 bits.
    options.add_session_config_entry("session.x64quantprecision", "1")
    return options


def _cuda_options(device: Device | None) -> dict[str, str]:
    """No search for convolution algorithms at each new shape, no TF32, and no more memory than the replica's share."""
    options = {"cudnn_conv_algo_search": "HEURISTIC", "use_tf32": "0"}
    if device is None or device.limit_bytes is None:
        return options
    return options | {"gpu_mem_limit": str(device.limit_bytes), "arena_extend_strategy": "kSameAsRequested"}


def _tensorrt_options(device: Device | None, cache: EngineCache | None) -> dict[str, str]:
    options = {} if cache is None else cache.provider_options
    if device is None or device.limit_bytes is None:
        return options
    return options | {"trt_max_workspace_size": str(device.limit_bytes)}


def _preload_tensorrt() -> str:
    """Load the libraries of TensorRT's pip package, which are outside the dynamic loader's path.

    Returns:
        The package's version, or an empty string if it is unknown.
    """
    with suppress(ImportError):  # a system-wide installation needs no package
        return str(getattr(importlib.import_module("tensorrt"), "__version__", ""))
    return ""


def _engine_cache(graph: Path, device: Device | None, tensorrt_version: str) -> EngineCache | None:
    """Reserve a cache, unless the GPU or TensorRT's version is unknown. An engine is valid only for one of each."""
    if device is None or not tensorrt_version:
        return None
    try:
        return EngineCache(graph, (ort.__version__, tensorrt_version, device.gpu, device.limit_bytes))
    except OSError:  # the home folder may be read-only
        return None


def profiling_session(graph: Path, folder: Path) -> Any:
    """Return a session on the CPU that writes the shapes and the time of each node to a file in a folder."""
    options = session_options()
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_ENABLE_BASIC  # others are for this CPU
    options.add_session_config_entry("session.disable_prepacking", "1")  # packed weights have no shape there
    options.enable_profiling = True
    options.profile_file_prefix = str(folder / "profile")
    return ort.InferenceSession(str(graph), options, providers=[CPU])
