"""The engine that runs a torch module, eagerly or compiled. On a GPU, it replays small passes from CUDA graphs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.members.devices import torch_device
from coe.members.devices.assignment import is_out_of_memory
from coe.members.devices.float16_on_cpu import evaluation_mode
from coe.members.engines.base import Engine, Outputs, are_equal, tolerance
from coe.members.engines.cuda_graphs import CudaGraphs, DeviceOutputs
from coe.members.engines.embedding_guard import EmbeddingGuard
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.overflow import HALF_TYPES, OverflowRepair, widened
from coe.members.engines.rehearsal import Examples, capture_obstacle
from coe.members.hub.source import in_a_line
from coe.members.interface import GRAPHS_DO_NOT_FIT
from coe.types.shapes import Buckets, Shape

log = logging.getLogger("coe.member")

Call = Callable[[Any, Any, int], Any]
"""Calls a module with its input for a number of items, and returns one tensor."""


def _call_network(network: Any, inputs: Any, _rows: int) -> Any:
    return network(inputs)


class TorchEngine(Engine):
    """Runs a module that is on its device and in its precision already.

    Args:
        module: The module.
        device: `cuda` or `cpu`.
        dtype: The type of its floating-point inputs.
        name: `torch` or `compile`.
        call: Its calling convention. The default is that of a `Network`.
        checks_indices: Whether an input may be out of an embedding's range.
        has_rows_first: Whether the first axis of every input is known to be that of the items.

    Attributes:
        graphs: The CUDA graphs, after `optimize`.
        mode: Returns the context of each call of the module.
    """

    def __init__(
        self,
        module: Any,
        device: str,
        dtype: Any,
        name: str = "torch",
        *,
        call: Call = _call_network,
        checks_indices: bool = False,
        has_rows_first: bool = True,
    ) -> None:
        super().__init__(name)
        self.module = module
        self.device = device
        self.dtype = dtype
        self.graphs: CudaGraphs | None = None
        self.mode: Callable[[], AbstractContextManager[Any]] = evaluation_mode(device, dtype, name)

        self.call = call
        self._has_rows_first = has_rows_first
        self._guard = EmbeddingGuard(module) if checks_indices and device == "cuda" else None
        self._served = torch.compile(module, dynamic=True) if name == "compile" else module
        self._overflow = OverflowRepair(allows_minus_infinity=getattr(module, "returns_log_probabilities", False))

    # --- Passes -------------------------------------------------------------------------------------------------------

    def _launch(self, inputs: Any, rows: int | None) -> Callable[[], Outputs]:
        host = HostInputs.of(inputs, rows, for_gpu=self.device == "cuda")
        return partial(self.without_overflows, host, self._start(host))

    def _start(self, inputs: HostInputs) -> Callable[[], NDArray[np.float32]]:
        """Launch the module's pass, and return the function that waits for its outputs."""
        with torch.inference_mode():
            outputs = None if self.graphs is None else self.graphs.replay(inputs)
            return _Download(outputs or self.forward(inputs, inputs.copied_to(self.device)), self.device).values

    def forward(self, inputs: HostInputs, tensors: Sequence[Any]) -> DeviceOutputs:
        """Launch the kernels of a pass, for copies of its tensors on the device."""
        with self.mode():
            return self._forward(self._served, inputs.arguments(tensors, self.dtype), inputs.rows)

    def _forward(self, module: Any, arguments: Any, rows: int) -> DeviceOutputs:
        if self.device == "cuda":
            torch_device.use_exact_float32()  # the user's code may have changed that since the last pass
        if self._guard is None:
            return DeviceOutputs(self.call(module, arguments, rows).float(), None)

        self._guard.begin()
        return DeviceOutputs(self.call(module, arguments, rows).float(), self._guard.flag())

    def arguments(self, inputs: HostInputs, dtype: Any = None) -> Any:
        """Return the module's input on its device, by default in its precision."""
        return inputs.arguments(inputs.copied_to(self.device), dtype or self.dtype)

    def call_module(self, arguments: Any, rows: int) -> Any:
        """Return the outputs of the module in eager mode."""
        with self.mode():
            return self._forward(self.module, arguments, rows).values

    def run_eagerly_in(self, mode: Callable[[], AbstractContextManager[Any]]) -> None:
        """Call the module in another context from now on, which neither compiled code nor a graph would follow."""
        self.mode = mode
        self.name = "torch"
        self._served = self.module
        self.graphs = None

    # --- Overflows ----------------------------------------------------------------------------------------------------

    def without_overflows(self, inputs: HostInputs, collect: Callable[[], NDArray[np.float32]]) -> Outputs:
        """Collect a pass's outputs, and compute those again in float32 that have overflowed in 16 bits."""
        if self.dtype not in HALF_TYPES:
            return Outputs(collect())

        is_beyond = inputs.rows_beyond(self.dtype)  # while a GPU is still computing
        values = collect()
        if values.shape[:1] != (inputs.rows,):  # which the runner reports
            return Outputs(values)
        return self._overflow.repaired(values, is_beyond, partial(self._in_float32, inputs))

    def _in_float32(self, inputs: HostInputs, rows: Sequence[int]) -> NDArray[np.float32]:
        chosen = inputs.take(rows) if self._has_rows_first else inputs
        arguments = self.arguments(chosen, torch.float32)
        with torch.inference_mode(), widened(self.module):
            outputs = self.call_module(arguments, chosen.rows)

        values = np.asarray(outputs.cpu().numpy())
        return values if self._has_rows_first else values[list(rows)]

    # --- Preparing to serve -------------------------------------------------------------------------------------------

    def optimize(self, buckets: Buckets, examples: Examples) -> str:
        """On a GPU, choose the memory layout and capture the graphs.

        Returns:
            The reason why a module that has passed the rehearsal runs eagerly after all, or else an empty string.
        """
        if self.device != "cuda":
            return ""

        self.graphs = None
        self._prefer_channels_last(partial(examples, Shape(2, buckets.tokens[0]), 1))
        if obstacle := self._capture_obstacle(buckets, examples):
            log.info("the model runs without CUDA graphs, because %s", obstacle)
            return ""

        try:
            with torch.inference_mode():
                self.graphs = CudaGraphs(self, buckets, examples)
        except Exception as error:  # the user's code may raise anything
            failure = GRAPHS_DO_NOT_FIT if is_out_of_memory(error) else f"its CUDA graphs failed ({in_a_line(error)})"
        else:
            return ""

        torch.cuda.empty_cache()  # only here is the error gone, and with it the graphs
        return failure

    def _capture_obstacle(self, buckets: Buckets, examples: Examples) -> str:
        return capture_obstacle(self, buckets, examples)

    def drop_graphs(self) -> bool:
        """Free the graphs' memory, and return whether there were any."""
        if not self.graphs:
            return False

        self.graphs = None
        torch.cuda.empty_cache()
        return True

    def _prefer_channels_last(self, example: Callable[[], HostInputs]) -> None:
        """Give convolutions the layout of tensor cores, unless the module then fails, as a call of `view` may."""
        layers = [part for part in self.module.modules() if isinstance(part, torch.nn.Conv2d)]
        if not layers or self.dtype not in HALF_TYPES or self.name != "torch":
            return

        def run_in(layout: Any) -> NDArray[np.float32]:
            for layer in layers:
                layer.to(memory_format=layout)
            with torch.inference_mode():
                return np.asarray(self.call_module(self.arguments(example()), 2).cpu().numpy())

        try:
            expected = run_in(torch.contiguous_format)
            is_usable = are_equal(run_in(torch.channels_last), expected, tolerance(self.dtype))
        except Exception:  # the user's code may raise anything
            is_usable = False

        if not is_usable:
            for layer in layers:
                layer.to(memory_format=torch.contiguous_format)


class _Download:
    """A pass's outputs on their way to the host. From a GPU, torch copies them into pinned memory without waiting."""

    def __init__(self, outputs: DeviceOutputs, device: str) -> None:
        self._outputs = outputs
        self._arrival = None
        if device == "cuda":
            copies = (None if tensor is None else tensor.to("cpu", non_blocking=True) for tensor in outputs)
            self._outputs = DeviceOutputs(*copies)
            self._arrival = torch.cuda.Event()
            self._arrival.record()

    def values(self) -> NDArray[np.float32]:
        """Wait for the outputs. Raise `IndexError`, as a CPU does, if an index was outside an embedding."""
        if self._arrival is not None:
            self._arrival.synchronize()
        if self._outputs.is_out_of_range is not None and self._outputs.is_out_of_range.item():
            raise IndexError("index out of range in an embedding")
        return np.array(self._outputs.values.detach().numpy())


def in_torch(network: Any, name: str = "torch") -> TorchEngine:
    """Return the engine for a `Network`, on the device and in the type of its weights."""
    weight = next(network.parameters())
    return TorchEngine(network, weight.device.type, weight.dtype, name)
