"""A stand-in for a T4 under a CPU build of torch.

Every operation runs on the CPU. Storages remember their device, so tensors of two devices cannot be mixed, memory is counted and
runs out, and an index outside an embedding makes every later call fail. It knows nothing of speed, kernels or rounding.
A CUDA graph repeats the recorded operations on the same memory, so it freezes what Python decided, as a real one does.
"""

from __future__ import annotations

import weakref
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

TOTAL_BYTES = 15 * 2**30
CUDA = torch.device("cuda", 0)
_WAITING = ("item", "tolist", "__bool__", "__int__", "__float__", "nonzero")


class _Event:
    """An event that has always happened. Everything takes the same time."""

    def __init__(self, enable_timing: bool = False) -> None:
        pass

    def record(self) -> None:
        pass

    def synchronize(self) -> None:
        pass

    def elapsed_time(self, _end: _Event) -> float:
        return 1.0


class _Graph(TorchDispatchMode):
    def __init__(self, device: StandIn) -> None:
        super().__init__()
        self._device = device
        self._operations: list[tuple[Any, Any, Any, Any]] = []

    def capture_begin(self, **_: object) -> None:
        self._device.is_capturing = True
        self.__enter__()

    def capture_end(self) -> None:
        self.__exit__(None, None, None)
        self._device.is_capturing = False

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        self._operations.append((func, args, kwargs or {}, result))
        return result

    def replay(self) -> None:
        self._device._check()
        with torch._C.DisableTorchFunction():
            for func, args, kwargs, result in self._operations:
                try:
                    new = func(*args, **kwargs)
                except IndexError:
                    self._device.has_asserted = True
                    self._device._check()

                for old, value in zip(tree_leaves(result), tree_leaves(new), strict=True):
                    if isinstance(old, torch.Tensor) and old.data_ptr() != value.data_ptr():
                        old.copy_(value)


class StandIn(TorchFunctionMode):
    """The device, for the threads that have entered it."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        super().__init__()
        self.sizes: dict[int, int] = {}
        self.peak, self.fraction, self.has_asserted = 0, 1.0, False
        self.is_capturing = False
        for name, function in {
            "Event": _Event,
            "Stream": object,
            "stream": nullcontext,
            "set_stream": lambda _: None,
            "CUDAGraph": partial(_Graph, self),
            "graph_pool_handle": object,
            "get_sync_debug_mode": lambda: 0,
            "set_sync_debug_mode": lambda _: None,
            "is_available": lambda: True,
            "get_device_capability": lambda *_: (7, 5),
            "get_device_properties": lambda *_: SimpleNamespace(total_memory=TOTAL_BYTES),
            "get_device_name": lambda *_: "Tesla T4",
            "get_arch_list": lambda: ["sm_75"],
            "is_current_stream_capturing": lambda: self.is_capturing,
            "empty_cache": lambda: None,
            "synchronize": self._check,
            "current_device": lambda: 0,
            "mem_get_info": lambda *_: (TOTAL_BYTES - sum(self.sizes.values()), TOTAL_BYTES),
            "memory_reserved": lambda *_: sum(self.sizes.values()),
            "memory_allocated": lambda *_: sum(self.sizes.values()),
            "max_memory_reserved": lambda: self.peak,
            "reset_peak_memory_stats": lambda: setattr(self, "peak", sum(self.sizes.values())),
            "set_per_process_memory_fraction": lambda fraction: setattr(self, "fraction", fraction),
        }.items():
            patch.setattr(torch.cuda, name, function)
        patch.setenv("HF_DEACTIVATE_ASYNC_LOAD", "1")  # the threads in which transformers loads have not entered it

    def _check(self) -> None:
        if self.has_asserted:
            raise RuntimeError("CUDA error: device-side assert triggered")

    def _holds(self, tensor: torch.Tensor) -> bool:
        return id(tensor.untyped_storage()) in self.sizes

    def _allocate(self, result: Any) -> Any:
        for tensor in tree_leaves(result):
            if isinstance(tensor, torch.Tensor) and not self._holds(tensor):
                storage = tensor.untyped_storage()
                if (used := sum(self.sizes.values()) + storage.nbytes()) > self.fraction * TOTAL_BYTES:
                    raise torch.OutOfMemoryError("CUDA out of memory.")
                self.sizes[id(storage)], self.peak = storage.nbytes(), max(self.peak, used)
                weakref.finalize(storage, self.sizes.pop, id(storage))
        return result

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs, name = dict(kwargs or {}), func.__name__
        tensors = [leaf for leaf in tree_leaves((args, kwargs)) if isinstance(leaf, torch.Tensor)]
        is_here = any(map(self._holds, tensors))
        if name == "__get__" and is_here and getattr(func.__self__, "__name__", "") == "device":
            return CUDA
        if name in ("__get__", "__set__", "_parse_to", "device", "_has_compatible_shallow_copy_type"):
            return func(*args, **kwargs)
        if name == "pin_memory":
            return args[0].clone()

        kwargs.pop("pin_memory", None)
        named = [str(v) for v in (*args, kwargs.get("device")) if isinstance(v, str | torch.device)]
        goes_here = any(word.startswith("cuda") for word in named) or (is_here and "cpu" not in (name, *named))
        if is_here or goes_here:
            self._check()
        if self.is_capturing and ((is_here and name in _WAITING) or (name in ("to", "cpu") and goes_here != is_here)):
            raise RuntimeError("called a synchronizing CUDA operation")
        if name in ("to", "cpu") and "meta" not in named:
            dtype = next((v for v in (*args, kwargs.get("dtype")) if isinstance(v, torch.dtype)), args[0].dtype)
            is_copy = kwargs.get("copy", False) or goes_here != is_here
            moved = args[0].to(dtype, copy=is_copy, memory_format=kwargs.get("memory_format", torch.preserve_format))
            return self._allocate(moved) if goes_here else moved
        if is_here and name == "numpy":
            raise TypeError("can't convert cuda:0 device type tensor to numpy")
        if is_here and name in ("_pack_padded_sequence", "_pad_packed_sequence"):
            if self._holds(args[1]):
                raise RuntimeError("'lengths' argument should be a 1D CPU int64 tensor, but got 1D cuda:0 Long tensor")
            values, sizes = func(*args, **kwargs)
            return self._allocate(values), sizes
        if name in ("gru", "lstm"):  # the batch sizes of a packed sequence stay on the CPU
            tensors = [tensor for tensor in tensors if tensor.is_floating_point()]
        if is_here and name not in ("__getitem__", "copy_") and any(t.dim() and not self._holds(t) for t in tensors):
            raise RuntimeError("Expected all tensors to be on the same device, but found cuda:0 and cpu")
        try:
            result = func(*args, **(kwargs | {"device": "cpu"} if goes_here and kwargs.get("device") else kwargs))
        except IndexError:
            self.has_asserted = is_here and name == "embedding"
            self._check()
            raise
        return self._allocate(result) if goes_here else result
