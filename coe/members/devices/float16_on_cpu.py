"""Evaluates a network of 16 bits on a CPU at nearly the speed of float32, for machines without a GPU.

Most CPUs have no arithmetic in float16 or bfloat16, and torch's fallback is several times slower than float32. A GPU's
tensor cores multiply such numbers, add them up in float32, and round the sum. Converting the operands gives the same
result, up to the order of the additions.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from typing import Any

import torch
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from coe.members.devices.assignment import placed
from coe.utils.timing import time_in_turns

_LAYERS = (functional.linear, functional.conv1d, functional.conv2d)
_OTHER_PRODUCTS = (torch.addmm, torch.bmm, torch.matmul, torch.Tensor.matmul, functional.scaled_dot_product_attention)
_MIN_SERVED_ROWS = 16
"""In a smaller product, converting the weights takes longer than it saves."""
_MIN_SPEEDUP = 2.0
_BLOCK_NUMBERS = 2**19
"""The inputs or outputs of a layer that are converted at once. Memory for more would be new, and so slow to write."""
_MIN_BLOCK_ROWS = 512
"""A linear layer reads all its weights for each block."""


def evaluation_mode(device: str, dtype: Any, engine: str) -> Callable[[], AbstractContextManager[Any]]:
    """Return the context in which to call a network that is being loaded.

    A network that is placed on a device is being served or timed. It keeps torch's own kernels unless they are slow.
    """
    if device != "cpu" or dtype == torch.float32 or engine != "torch":
        return nullcontext
    if placed() is None:
        return _Float32Products
    return partial(_Float32Products, _MIN_SERVED_ROWS) if _is_slow(dtype) else nullcontext


@cache
def _is_slow(dtype: Any) -> bool:
    """Return whether this CPU multiplies matrices much faster in float32."""
    matrices = (torch.ones(256, 256, dtype=each, device="cpu") for each in (dtype, torch.float32))
    products = [partial(functional.linear, matrix, matrix) for matrix in matrices]

    half_s, single_s = time_in_turns(products, 5, time.perf_counter).min(axis=0)
    return bool(half_s > _MIN_SPEEDUP * single_s)


class _Float32Products(TorchFunctionMode):  # type: ignore[misc]
    """Computes the products of layers and of attention in float32, and rounds their results to 16 bits."""

    def __init__(self, min_rows: int = 0) -> None:
        super().__init__()
        self._min_rows = min_rows
        self._weights = torch.empty(0, dtype=torch.float32, device="cpu")

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        is_layer = func in _LAYERS and not kwargs
        if not (is_layer or func in _OTHER_PRODUCTS) or len(args) < 2 or "out" in kwargs:
            return func(*args, **kwargs)

        # A mix of types must fail here, as it would on a GPU.
        types = {value.dtype for value in (*args, *kwargs.values()) if _is_float_tensor(value)}
        inputs = args[1] if func is torch.addmm else args[0]
        is_half = types in ({torch.float16}, {torch.bfloat16}) and _is_float_tensor(inputs)
        if not is_half or inputs.is_nested or inputs.shape[:-1].numel() < self._min_rows:
            return func(*args, **kwargs)

        if is_layer:
            return self._run_layer(func, *args)
        return func(*map(_widened, args), **{name: _widened(value) for name, value in kwargs.items()}).to(inputs.dtype)

    def _run_layer(self, layer: Any, inputs: Any, weights: Any, *others: Any) -> Any:
        """Run a linear or convolutional layer on one block of rows after another."""
        operands = (self._widen_weights(weights), *map(_widened, others))
        is_linear = layer is functional.linear
        is_batch = weights.ndim == 2 if is_linear else inputs.ndim == weights.ndim
        if not is_batch or not inputs.numel():
            return layer(inputs.float(), *operands).to(inputs.dtype)

        rows = inputs.reshape(-1, inputs.shape[-1]) if is_linear else inputs
        row_numbers = rows[0].numel() * max(1, len(weights) // rows.shape[1])
        step = max(_MIN_BLOCK_ROWS if is_linear else 1, _BLOCK_NUMBERS // row_numbers)

        first = layer(rows[:step].float(), *operands)
        outputs = first.to(inputs.dtype)
        if len(rows) > step:
            outputs = _with_rows(outputs, len(rows))
            for start in range(step, len(rows), step):
                outputs[start : start + step] = layer(rows[start : start + step].float(), *operands)
        return outputs.view(*inputs.shape[:-1], len(weights)) if is_linear else outputs

    def _widen_weights(self, weights: Any) -> Any:
        """Copy weights into a float32 buffer that all layers reuse. New memory for each would be slow."""
        if self._weights.numel() < weights.numel():
            self._weights = torch.empty(weights.numel(), dtype=torch.float32, device="cpu")
        return self._weights[: weights.numel()].view(weights.shape).copy_(weights.detach())


def _with_rows(block: Any, rows: int) -> Any:
    """Return a tensor of so many rows that begins with a block, in the same memory layout."""
    whole = block.new_empty_strided((rows, *block.shape[1:]), (block[0].numel(), *block.stride()[1:]))
    whole[: len(block)] = block
    return whole


def _is_float_tensor(value: Any) -> bool:
    return isinstance(value, torch.Tensor) and bool(value.is_floating_point())


def _widened(value: Any) -> Any:
    return value.float() if _is_float_tensor(value) else value
