"""Repairs for torch modules that mix devices on a GPU, because they were written or saved on a CPU.

A runner applies them only after such an error, so other modules pay nothing for them.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial
from typing import Any

import torch
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves, tree_map_only

_DEVICE_ERROR = re.compile(r"same device|and weight type \(|CPU int64 tensor|device type tensor to numpy")

_CPU_ARGUMENTS = {"numpy": 0, "__array__": 0, "_pack_padded_sequence": 1, "_pad_packed_sequence": 1, "tensor_split": 1}
"""For each of these functions, the position of the argument that must be on the CPU."""
_RECURRENT = ("lstm", "gru", "rnn_tanh", "rnn_relu")
_MAY_MIX = ("to", "type_as", "copy_", "new_tensor", "expand_as", "view_as", "reshape_as", "__set__")
_IN_PLACE = re.compile(r".*[^_]_|__(setitem|iadd|isub|imul|itruediv|iand|ior|ixor)__")


def is_device_error(error: Exception) -> bool:
    """Return whether torch has rejected a tensor for being on the wrong device."""
    return _DEVICE_ERROR.search(str(error)) is not None


def tensors_in(values: Any) -> list[Any]:
    """Return the tensors in nested tuples, lists and dicts."""
    return [leaf for leaf in tree_leaves(values) if isinstance(leaf, torch.Tensor)]


def name_of(function: Any) -> str:
    """Return the name of a torch function, or that of an operator without its overload."""
    return str(getattr(function, "__name__", "")).partition(".")[0]


class AlignDevices(TorchFunctionMode):  # type: ignore[misc]
    """A context that copies each operand to the device on which its operation needs it."""

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        args, kwargs = self._align(name_of(func), args, kwargs or {})
        return func(*args, **kwargs)

    def _is_on_gpu(self, tensor: Any) -> bool:
        return bool(tensor.device.type == "cuda")

    def _copy(self, tensor: Any, *, to_gpu: bool) -> Any:
        return tensor.to("cuda" if to_gpu else "cpu")

    def _align(self, name: str, args: Any, kwargs: Any) -> tuple[Any, Any]:
        if name in _MAY_MIX or not any(map(self._is_on_gpu, tensors_in((args, kwargs)))):
            return args, kwargs
        if name in ("__getitem__", "index") and self._is_on_gpu(args[0]):  # indices may be anywhere
            return args, kwargs

        # An operation must not write into a copy.
        written = tensors_in(args[:1] if _IN_PLACE.fullmatch(name) else kwargs.get("out"))
        to_gpu = all(map(self._is_on_gpu, written))

        on_cpu = _cpu_argument(name, args)
        args = tuple(self._place_all(value, to_gpu=to_gpu and index != on_cpu) for index, value in enumerate(args))
        return args, self._place_all(kwargs, to_gpu=to_gpu)

    def _place_all(self, values: Any, *, to_gpu: bool) -> Any:
        if not tensors_in(values):
            return values
        return tree_map_only(torch.Tensor, partial(self._place, to_gpu=to_gpu), values)

    def _place(self, tensor: Any, *, to_gpu: bool) -> Any:
        is_accepted = self._is_on_gpu(tensor) == to_gpu or (to_gpu and not tensor.dim())  # a scalar may stay
        return tensor if is_accepted else self._copy(tensor, to_gpu=to_gpu)


def _cpu_argument(name: str, args: Any) -> int | None:
    """Return the position of the argument that must be on the CPU, such as the batch sizes of a packed sequence."""
    is_packed = name in _RECURRENT and getattr(args[1], "dtype", None) == torch.int64
    return 1 if is_packed else _CPU_ARGUMENTS.get(name)


def retarget_script(module: Any, device: str) -> None:
    """Replace the CPU that a TorchScript module has recorded as a device. The module must not have run yet."""
    for part in module.modules():
        with suppress(AttributeError, RuntimeError):  # a container has no graph
            for node in part.graph.findAllNodes("prim::Constant"):
                if str(node.output().type()) == "Device" and node.s("value") == "cpu":
                    node.s_("value", device)
