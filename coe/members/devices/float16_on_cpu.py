"""Evaluates a float16 network on a CPU at nearly the speed of float32, for machines without a GPU.

Most CPUs have no float16 arithmetic, and torch's fallback is several times slower than float32. A GPU's tensor cores
multiply float16 numbers, add them up in float32, and round the sum. Converting the operands gives the same result, up
to the order of the additions.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from coe.members.devices.assignment import placed

_PRODUCTS = (torch.nn.functional.linear, torch.nn.functional.conv2d, torch.addmm)
_MIN_SERVED_ROWS = 16
"""In a smaller product, converting the weights takes longer than it saves."""
_MIN_SPEEDUP = 2.0


def evaluation_mode(device: str, dtype: Any, engine: str) -> Callable[[], AbstractContextManager[Any]]:
    """Return the context in which to call a network that is being loaded.

    A network that is placed on a device is being served or timed. It keeps torch's own kernels unless they are slow.
    """
    if device != "cpu" or dtype != torch.float16 or engine != "torch":
        return nullcontext
    if placed() is None:
        return _Float32Products
    return partial(_Float32Products, _MIN_SERVED_ROWS) if _is_float16_slow() else nullcontext


@cache
def _is_float16_slow() -> bool:
    """Return whether this CPU multiplies matrices much faster in float32."""

    def product_s(dtype: Any) -> float:
        matrix = torch.ones(256, 256, dtype=dtype, device="cpu")
        started_s = time.perf_counter()
        torch.nn.functional.linear(matrix, matrix)
        return time.perf_counter() - started_s

    half_s, single_s = (min(product_s(dtype) for _ in range(5)) for dtype in (torch.float16, torch.float32))
    return half_s > _MIN_SPEEDUP * single_s


class _Float32Products(TorchFunctionMode):  # type: ignore[misc]
    """Computes the float16 products of linear and convolutional layers in float32, and rounds their results."""

    def __init__(self, min_rows: int = 0) -> None:
        super().__init__()
        self._min_rows = min_rows
        self._weights = torch.empty(0, dtype=torch.float32, device="cpu")

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func not in _PRODUCTS or kwargs:
            return func(*args, **kwargs)

        # A mix of types must fail here, as it would on a GPU.
        if any(isinstance(value, torch.Tensor) and value.dtype != torch.float16 for value in args):
            return func(*args)

        inputs = args[1] if func is torch.addmm else args[0]
        if inputs.shape[:-1].numel() < self._min_rows:
            return func(*args)

        operands = list(args)
        weights_at = 2 if func is torch.addmm else 1
        operands[weights_at] = self._widen_weights(args[weights_at])
        return func(*(value.float() if isinstance(value, torch.Tensor) else value for value in operands)).half()

    def _widen_weights(self, weights: Any) -> Any:
        """Copy weights into a float32 buffer that all layers reuse. New memory for each would be slow."""
        if self._weights.numel() < weights.numel():
            self._weights = torch.empty(weights.numel(), dtype=torch.float32, device="cpu")
        return self._weights[: weights.numel()].view(weights.shape).copy_(weights.detach())
