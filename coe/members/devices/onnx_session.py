"""Sessions of ONNX Runtime on the device that a model is placed on, and the operations of their graphs."""

from __future__ import annotations

import importlib
import json
import math
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from coe.cost.gpu_time import Work
from coe.errors import Unavailable
from coe.members.devices.assignment import SIMULATE, Device, compute_threads, driver_problem, placed, unusable
from coe.members.devices.host_memory import loading_weights
from coe.members.devices.tensorrt_cache import CachedSession, EngineCache

try:
    import onnxruntime as ort  # type: ignore[import-untyped,import-not-found,unused-ignore]
except ImportError as error:
    raise Unavailable(f"runner 'onnx' needs onnxruntime ({error}): pip install onnxruntime") from error

CPU, CUDA, TENSORRT = "CPUExecutionProvider", "CUDAExecutionProvider", "TensorrtExecutionProvider"
_WITHOUT_KERNEL = ("Reshape", "Flatten", "Squeeze", "Unsqueeze", "Shape", "Identity")
LIVE_OPERATIONS = 1.5
"""Live activations as a multiple of those of the largest operation: residual connections keep some more."""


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


def counted(graph: Path, run: Callable[[Any], object], items: int) -> Work:
    """The work of a graph, from the shapes in ONNX Runtime's own profile. run: passes so many items through a session."""
    with tempfile.TemporaryDirectory() as folder:
        options = session_options()
        options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_ENABLE_BASIC  # others are for this CPU
        options.add_session_config_entry("session.disable_prepacking", "1")  # packed weights have no shape there
        options.enable_profiling, options.profile_file_prefix = True, f"{folder}/profile"
        session = ort.InferenceSession(str(graph), options, providers=[CPU])
        run(session)
        events = json.loads(Path(session.end_profiling()).read_bytes())
    passes = max(1, sum(event["name"] == "model_run" for event in events))
    nodes = [e["args"] for e in events if e["name"].endswith("_kernel_time") and e["args"].get("output_type_shape")]
    sums = dict.fromkeys(("calls", "weights", "flops", "depthwise_flops", "activations"), 0.0)
    largest: dict[str, float] = {}
    for node in (node for node in nodes if node["op_name"] not in _WITHOUT_KERNEL):
        read, written = (
            [next(iter(each.values())) for each in node[key]] for key in ("input_type_shape", "output_type_shape")
        )
        size = math.prod(written[0])
        stored = int(node["parameter_size"]) / max(1, int(node["parameter_size"]) + int(node["activation_size"]))
        read_size, stored = (size, 0.0) if node["op_name"] == "Gather" else (sum(map(math.prod, read)), stored)
        moved = (1 - stored) * read_size + size
        is_depthwise = node["op_name"] == "Conv" and read[1][1] == 1 < read[0][1]
        sums["calls"] += 1 / passes
        sums["weights"] += stored * read_size / passes
        sums["activations"] += moved / items
        sums["depthwise_flops" if is_depthwise else "flops"] += _flops(node["op_name"], read, written[0]) / items
        largest[node["node_index"]] = largest.get(node["node_index"], 0.0) + moved / items
    return Work(**sums, peak_activations=LIVE_OPERATIONS * max(largest.values(), default=0.0))


def _flops(operation: str, read: list[list[int]], written: list[int]) -> float:
    if operation in ("Conv", "ConvInteger", "ConvTranspose"):
        return 2 * math.prod(read[0] if operation == "ConvTranspose" else written) * math.prod(read[1][1:])
    if operation == "Gemm":
        return 2 * written[0] * math.prod(read[1])
    if "MatMul" in operation:
        return 2 * math.prod(written) * read[0][-1]
    if operation in ("LSTM", "GRU", "RNN"):
        return 2 * math.prod(read[0][:2]) * (math.prod(read[1]) + math.prod(read[2]))
    return 0.0
