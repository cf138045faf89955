"""Evaluates a float16 network on a CPU at nearly the speed of float32, for certification on a machine without a GPU.

Most CPUs have no float16 arithmetic, and torch's fallback is several times slower than float32. A GPU's tensor cores
multiply float16 numbers, add them up in float32, and round the sum. Converting the operands gives the same result, up
to the order of the additions.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from coe.members.devices.assignment import placed

_PRODUCTS = (torch.nn.functional.linear, torch.nn.functional.conv2d, torch.addmm)


def evaluation_mode(device: str, dtype: Any, engine: str) -> Callable[[], AbstractContextManager[Any]]:
    """Return the context in which to call a network that is being loaded.

    A network that is placed on a device is being served or timed, and keeps torch's own kernels.
    """
    is_emulated = placed() is None and device == "cpu" and dtype == torch.float16 and engine == "torch"
    return _Float32Products if is_emulated else nullcontext


class _Float32Products(TorchFunctionMode):  # type: ignore[misc]
    """Computes the float16 products of linear and convolutional layers in float32, and rounds their results."""

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func not in _PRODUCTS or kwargs:
            return func(*args, **kwargs)

        # A mix of types must fail here, as it would on a GPU.
        if any(isinstance(value, torch.Tensor) and value.dtype != torch.float16 for value in args):
            return func(*args)

        widened = [value.float() if isinstance(value, torch.Tensor) else value for value in args]
        return func(*widened).half()
