"""Tests whether a CUDA graph can stand for a module. The test runs on any device, so a plan knows its result.

A graph repeats the kernels of one pass on other values, and on padding rows. It is right only for a module that never
waits for the device, whose Python does the same in every pass, and that computes each row from its own inputs.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from typing import Any, Protocol

import numpy as np
import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from coe.members.devices.torch_fitness import DeviceTracker, memory_of
from coe.members.devices.torch_repairs import name_of, tensors_in
from coe.members.engines.base import are_equal
from coe.members.engines.host_inputs import HostInputs
from coe.types.shapes import Buckets, Shape

Examples = Callable[[Shape, int], HostInputs]
"""Returns synthetic inputs of a shape for a seed. Those of an odd seed contain padding, if rows can have any."""

ROW_TOLERANCE = 1e-3
"""The same kernels give a row the same outputs beside any others, unless they add in a random order."""

_TRANSFER = "it copies tensors between the host and the GPU"
_PLAIN = (bool, int, float, str, type(None))
_HOST_READS = frozenset({"item", "tolist", "__bool__", "__int__", "__float__", "__index__", "cpu"})
_INDEXING = ("index", "index_put", "index_put_", "_index_put_impl_")


class Rehearsed(Protocol):
    """The parts of an engine that the test needs."""

    module: Any
    device: str
    call: Callable[[Any, Any, int], Any]
    mode: Callable[[], AbstractContextManager[Any]]

    def arguments(self, inputs: HostInputs) -> Any:
        """Return the module's input on its device."""

    def call_module(self, arguments: Any, rows: int) -> Any:
        """Return the outputs of the module in eager mode."""


def capture_obstacle(engine: Rehearsed, buckets: Buckets, examples: Examples) -> str:
    """Return the reason why a module must run eagerly, as a clause, or an empty string if there is none."""
    try:
        with torch.no_grad(), torch.jit.optimized_execution(False), _as_if_capturing():
            return _first_obstacle(engine, buckets, examples)
    except Exception as error:  # the user's code may raise anything
        return f"it raises {type(error).__name__} on synthetic inputs"


def _first_obstacle(engine: Rehearsed, buckets: Buckets, examples: Examples) -> str:
    shape = Shape(2, buckets.tokens[0])
    first = examples(shape, 1)
    other = examples(shape, 2)
    larger = examples(Shape(3, buckets.tokens[:2][-1]), 3)
    if not (first.has_rows_first and larger.has_rows_first):
        return "its inputs do not have one row for each item"

    # The first pass fills lazy caches. It has another shape, so that a cache of one shape shows as state.
    if obstacle := _transfer_obstacle(engine, larger):
        return obstacle

    pairs = zip(first.tensors, other.tensors, strict=True)
    second = replace(first, tensors=[torch.cat([kept[:1], changed[1:]]) for kept, changed in pairs])
    state = _python_state(engine.module)
    traces = [_Trace(engine, inputs) for inputs in (first, second)]

    if obstacle := traces[0].obstacle or traces[1].obstacle:
        return obstacle
    if traces[0].steps != traces[1].steps or _python_state(engine.module) != state:
        return "its Python code keeps state, or does not repeat the same operations"

    outputs = [trace.outputs.float().cpu().numpy() for trace in traces]
    if np.isnan(outputs).any():
        return "it returns NaN for synthetic inputs"
    if outputs[0].shape[:1] != (2,) or not are_equal(outputs[0][:1], outputs[1][:1], ROW_TOLERANCE):
        return "its outputs are random, or depend on the other items of a batch"
    return ""


@contextmanager
def _as_if_capturing() -> Iterator[None]:
    """Tell libraries that a capture is running. transformers then stops looking at the values of a mask."""
    is_capturing = torch.cuda.is_current_stream_capturing
    torch.cuda.is_current_stream_capturing = lambda: True
    try:
        yield
    finally:
        torch.cuda.is_current_stream_capturing = is_capturing


def held_tensors(module: Any) -> list[Any]:
    """Return all tensors in a module's attributes."""
    return [tensor for part in module.modules() for tensor in tensors_in(list(vars(part).values()))]


def _python_state(module: Any) -> list[object]:
    """Return the numbers and texts in a module's attributes, and the sizes of its collections."""
    values = [value for part in module.modules() for value in vars(part).values()]
    sizes = [len(value) for value in values if isinstance(value, list | dict | set | deque)]
    return [sizes, [repr(value) for value in values if isinstance(value, _PLAIN)]]


def _transfer_obstacle(engine: Rehearsed, inputs: HostInputs) -> str:
    """Run a pass. On a CPU, where such copies are no operations, look for those between the host and the GPU."""
    module = engine.module
    arguments = engine.arguments(inputs)
    if engine.device != "cpu" or any(isinstance(part, torch.jit.ScriptModule) for part in module.modules()):
        engine.call_module(arguments, inputs.rows)
        return ""

    # The inner context sees the module's own calls, and not those with which the outer one emulates 16 bits.
    with engine.mode(), _Transfers([*module.parameters(), *module.buffers(), *tensors_in(arguments)]) as transfers:
        engine.call(module, arguments, inputs.rows)
    return transfers.obstacle or ("" if transfers.first_copy is None else _TRANSFER)


class _Transfers(DeviceTracker):
    """Finds the first call that would copy between the host and the GPU."""

    obstacle = ""

    def __torch_function__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = name_of(func)
        is_from_gpu = bool(args) and isinstance(args[0], torch.Tensor) and self._is_on_gpu(args[0])
        result = super().__torch_function__(func, _types, args, kwargs)

        if name in _HOST_READS and is_from_gpu:
            self.obstacle = self.obstacle or f"it reads a tensor on the host ({name.strip('_')})"
        elif name in ("to", "type_as", "tensor", "as_tensor") and self._is_on_gpu(result) != is_from_gpu:
            self.obstacle = self.obstacle or _TRANSFER
        return result


class _Trace(TorchDispatchMode):  # type: ignore[misc]
    """Runs a pass, and records it.

    Attributes:
        steps: Each operation, with its plain arguments and with the tensors that it reads from outside the pass.
        obstacle: What the first operation does that a graph cannot repeat.
        outputs: The module's outputs.
    """

    def __init__(self, engine: Rehearsed, inputs: HostInputs) -> None:
        super().__init__()
        self.steps: list[object] = []
        self.obstacle = ""

        # The memory of this pass. A constant of it, such as a size in TorchScript, depends on no input or weight.
        self._own: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._constants: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._outside: list[Any] = []

        arguments = engine.arguments(inputs)
        self._own.update((id(memory), memory) for memory in map(memory_of, tensors_in(arguments)))
        with self:
            self.outputs = engine.call_module(arguments, inputs.rows)

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        read = [memory_of(tensor) for tensor in tensors_in((args, kwargs))]
        if name_of(func) == "lift_fresh":  # a tensor that was just made of Python's numbers
            self._own[id(read[0])] = self._constants[id(read[0])] = read[0]
            self.steps.append(args[0].tolist())

        outside = [memory for memory in read if id(memory) not in self._own]
        self._outside += outside  # so that no other memory gets the same ID
        plain = [repr(value) for value in tree_leaves((args, kwargs)) if isinstance(value, _PLAIN)]
        self.steps.append((func, plain, list(map(id, outside))))

        is_constant = all(id(memory) in self._constants for memory in read)
        self.obstacle = self.obstacle or self._obstacle_in(func, args, is_constant=is_constant)

        result = func(*args, **kwargs)
        if _is_transfer(name_of(func), tensors_in((args, result))):
            self.obstacle = self.obstacle or _TRANSFER

        for memory in map(memory_of, tensors_in(result)):
            if all(memory is not other for other in read):
                self._own[id(memory)] = memory
            if is_constant:
                self._constants[id(memory)] = memory
            else:
                self._constants.pop(id(memory), None)
        return result

    def _obstacle_in(self, func: Any, args: Sequence[Any], *, is_constant: bool) -> str:
        name = name_of(func)
        if func._schema.is_mutable and any(id(memory_of(tensor)) not in self._own for tensor in tensors_in(args[:1])):
            return f"it changes a tensor that it keeps ({name})"
        if name == "lift_fresh" and args[0].ndim:
            return "it makes a tensor of a list or an array in every pass"
        if not is_constant and _waits_for_values(func, args):
            return f"it reads a tensor on the host ({'item' if name == '_local_scalar_dense' else name})"
        return ""


def _is_transfer(name: str, tensors: Sequence[Any]) -> bool:
    if name not in ("lift_fresh", "_to_copy", "copy_"):
        return False

    is_on_gpu = {tensor.is_cuda for tensor in tensors}
    return any(is_on_gpu) if name == "lift_fresh" else len(is_on_gpu) > 1


def _waits_for_values(func: Any, args: Sequence[Any]) -> bool:
    """Return whether the host needs a tensor's values for an operation, if only to know the shape of the result."""
    name = name_of(func)
    if name not in _INDEXING:
        return torch.Tag.data_dependent_output in func.tags or torch.Tag.dynamic_output_shape in func.tags

    has_mask = any(index.dtype == torch.bool for index in tensors_in(args[1]))
    is_fill = name != "index" and args[2].numel() == 1
    return has_mask and not is_fill
