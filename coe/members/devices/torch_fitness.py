"""The GPU fitness test of torch modules. It covers operators, saved devices, and inputs that must stay on the CPU.

A module in Python runs on real values, while a mode tracks which tensors would be on the GPU. TorchScript is invisible
to that mode, so it runs on the `meta` device, which has no values.
"""

from __future__ import annotations

import re
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode

from coe.members.devices.fitness import RUNS, USE_FLOATS, GpuFitness
from coe.members.devices.torch_repairs import AlignDevices, is_device_error, name_of, tensors_in

_CPU_OPERATOR = re.compile(
    r"(quantized|onednn|prepacked|mkldnn\w*)\..*(linear|conv)|aten\.(quantized_(lstm|gru)|to_mkldnn)"
)
_KNOWN_LIBRARIES = ("aten", "prim", "prims", "profiler", "torchvision")
_GPU = torch.device("cpu", 1)
"""Stands for the GPU. torch accepts it as a device, and ignores its index."""
_SAVE_THE_MODULE = "give the module itself instead of its TorchScript"


def operator_fitness(run: Callable[[], object]) -> GpuFitness:
    """Judge the operators that a function calls."""
    with torch.jit.optimized_execution(False), _Operators() as operators:
        run()

    names = sorted(operators.names)
    if name := next(filter(_CPU_OPERATOR.match, names), None):
        remedy = USE_FLOATS if "quantized" in name else "give the model as it was before its optimization for CPUs"
        return GpuFitness(verdict="fails", reason=f"its operator {name} exists only for CPUs", remedy=remedy)
    if others := [name for name in names if name.partition(".")[0] not in _KNOWN_LIBRARIES]:
        return GpuFitness(verdict="not checked", reason=f"its operator {others[0]} may exist only for CPUs")
    return RUNS


def module_fitness(module: Any, inputs: Any, run: Callable[[], object]) -> GpuFitness:
    """Judge the devices of a module's tensors. `run` calls it with these inputs on the CPU."""
    if any(isinstance(part, torch.jit.ScriptModule) for part in module.modules()):
        return GpuFitness(verdict="not checked", reason="it mixes TorchScript and Python")

    with DeviceTracker([*module.parameters(), *module.buffers(), *tensors_in(inputs)]) as tracker:
        run()
    if tracker.first_copy is None:
        return RUNS

    tensor, to_gpu = tracker.first_copy
    if not to_gpu:
        reason = f"{_describe(tensor, module)} is needed on the CPU"
        return GpuFitness(verdict="runs", reason=reason, remedy="call .cpu() on it")

    remedy = "use register_buffer, or the input's device instead of a fixed one"
    return GpuFitness(verdict="runs", reason=f"{_describe(tensor, module)} stays on the CPU", remedy=remedy)


def script_fitness(run: Callable[[], object]) -> GpuFitness:
    """Judge the devices of a TorchScript module's tensors. `run` calls it on the `meta` device."""
    mode = _MetaAsGpu()
    try:
        with torch.jit.optimized_execution(False), mode:
            run()
    except Exception as error:  # TorchScript replaces the type of an error
        if mode.mistake or is_device_error(error):  # recurrent layers check devices before the mode sees them
            reason = mode.mistake or "its TorchScript has a tensor on the wrong device"
            return GpuFitness(verdict="fails", reason=reason, remedy=_SAVE_THE_MODULE)
        return GpuFitness(verdict="not checked", reason="its TorchScript cannot run without values")
    return RUNS


def _describe(tensor: Any, module: Any) -> str:
    for path, part in module.named_modules():
        for name, value in vars(part).items():
            if any(memory_of(other) is memory_of(tensor) for other in tensors_in(value)):
                return f"the tensor {'.'.join(filter(None, (path, name)))}"
    return f"a tensor of shape {list(tensor.shape)} in forward"


def memory_of(tensor: Any) -> Any:
    """Return the object that a tensor shares with its views."""
    return tensor.untyped_storage() if tensor.layout == torch.strided else tensor


class _Operators(TorchDispatchMode):  # type: ignore[misc]
    """Collects the names of the operators that run."""

    def __init__(self) -> None:
        super().__init__()
        self.names: set[str] = set()

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        self.names.add(str(func.overloadpacket))
        return func(*args, **(kwargs or {}))


class DeviceTracker(AlignDevices):
    """Tracks which tensors would be on the GPU, and keeps the first that `AlignDevices` would copy."""

    def __init__(self, on_gpu: list[Any]) -> None:
        super().__init__()
        self.first_copy: tuple[Any, bool] | None = None
        self._gpu_memory: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._mark(on_gpu)

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = name_of(func)
        if name == "__get__" and name_of(func.__self__) == "device" and self._is_on_gpu(args[0]):
            return _GPU

        args, kwargs = self._align(name, args, kwargs or {})
        result = func(*args, **kwargs)
        to_gpu = self._has_result_on_gpu(name, args, kwargs)

        # A change of the device makes a copy.
        if args and result is args[0] and isinstance(result, torch.Tensor) and self._is_on_gpu(result) != to_gpu:
            result = result.clone()
        if to_gpu:
            self._mark(result[0] if name in ("_pack_padded_sequence", "_pad_packed_sequence") else result)
        return result

    def _has_result_on_gpu(self, name: str, args: Any, kwargs: Any) -> bool:
        if name == "cpu":
            return False

        targets = [kwargs.get("device"), *(args[1:] if name in ("to", "type_as") else ())]
        for target in targets:
            if isinstance(target, torch.Tensor):
                return self._is_on_gpu(target)
            if isinstance(target, str | torch.device):
                return bool(torch.device(target) == _GPU)

        operands = args[:1] if name == "copy_" or name.endswith("_as") else (args, kwargs)
        return any(map(self._is_on_gpu, tensors_in(operands)))

    def _mark(self, values: Any) -> None:
        for memory in map(memory_of, tensors_in(values)):
            self._gpu_memory[id(memory)] = memory

    def _is_on_gpu(self, tensor: Any) -> bool:
        return id(memory_of(tensor)) in self._gpu_memory

    def _copy(self, tensor: Any, *, to_gpu: bool) -> Any:
        self.first_copy = self.first_copy or (tensor, to_gpu)
        copy = tensor.clone()
        if to_gpu:
            self._mark(copy)
        return copy


class _MetaAsGpu(TorchDispatchMode):  # type: ignore[misc]
    """Stops at the first operation whose devices CUDA would reject."""

    mistake = ""

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = name_of(func)
        kwargs = kwargs or {}
        if name == "_to_copy" and args[0].is_meta and kwargs.get("device") == torch.device("cpu"):
            return torch.ones(args[0].shape, dtype=kwargs.get("dtype") or args[0].dtype)

        devices = {tensor.device.type for tensor in tensors_in((args, kwargs)) if tensor.dim()}
        if name == "_pack_padded_sequence":
            self.mistake = "its TorchScript packs sequences with lengths on the GPU" if args[1].is_meta else ""
        elif len(devices) > 1 and name not in ("copy_", "index", "index_put", "index_put_"):
            self.mistake = f"its TorchScript passes a tensor on the CPU to {name}"

        if self.mistake:
            raise RuntimeError(self.mistake)
        return func(*args, **kwargs)
