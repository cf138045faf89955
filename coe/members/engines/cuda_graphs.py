"""CUDA graphs, which launch all kernels of a pass with one call.

Only passes that are limited by their launches gain from that. So the buckets end at the size whose replay takes as long
as the smallest eager pass, and padding never makes a pass slower than it would be without a graph.

All graphs of a model share their input buffers and one memory pool. That is safe because they run in one stream, in
which each replay's outputs are copied out before the next one begins.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from numpy.typing import NDArray

from coe.members.devices.assignment import is_out_of_memory
from coe.members.engines.base import are_equal, tolerance
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.rehearsal import Examples, held_tensors
from coe.types.shapes import Buckets, PassCosts, Shape

TIMED_RUNS = 3
REPLAY_HOST_S = 1e-4
"""The host's time to pad, copy and replay one pass (assumed)."""
FLOAT32_TOLERANCE = 1e-3
"""Another number of rows selects other kernels, which round differently."""


class ReplayDiffers(Exception):
    """A graph's outputs are not those of eager mode."""


class DeviceOutputs(NamedTuple):
    """The outputs of a pass in float32, and the flag of its `EmbeddingGuard`."""

    values: Any
    is_out_of_range: Any | None


class Captured(Protocol):
    """The parts of an engine that its graphs need."""

    module: Any
    dtype: Any

    def forward(self, inputs: HostInputs, tensors: Sequence[Any]) -> DeviceOutputs:
        """Launch the kernels of a pass, for copies of its tensors on the device."""


class _Graph(NamedTuple):
    graph: Any
    inputs: Sequence[Any]
    outputs: DeviceOutputs

    def replay(self, inputs: HostInputs) -> DeviceOutputs:
        """Launch a pass. Its outputs are valid until the next replay of any graph of the model."""
        rows = inputs.rows
        for buffer, tensor in zip(self.inputs, inputs.tensors, strict=True):
            if rows == len(buffer):
                buffer.copy_(tensor, non_blocking=True)
            else:  # the rows of earlier passes could raise the guard's flag
                buffer[:rows].copy_(tensor, non_blocking=True)
                buffer[rows:].copy_(buffer[:1])

        self.graph.replay()
        return DeviceOutputs(self.outputs.values[:rows], self.outputs.is_out_of_range)


class CudaGraphs:
    """The graphs of one model. Making this object captures and verifies all of them.

    Attributes:
        buckets: The shapes that have a graph. There may be none.
        costs: The measured fixed costs of a pass.

    Raises:
        ReplayDiffers: A graph computes something else than the module.
        Exception: The error of a capture, including a lack of memory.
    """

    def __init__(self, engine: Captured, buckets: Buckets, examples: Examples) -> None:
        self._graphs: dict[tuple[int, Hashable], _Graph] = {}
        self._held: dict[int, Any] = {}

        _prepare_stream(engine, examples(buckets.shapes()[0], 1))
        self.buckets, self.costs = _launch_bound_buckets(engine, buckets, examples)

        # The trials' memory is not needed for serving.
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats()

        if shapes := self.buckets.shapes():
            self._capture_all(engine, shapes, examples)
        for shape in shapes:
            self._verify(engine, shape, examples)

    def __len__(self) -> int:
        return len(self._graphs)

    def replay(self, inputs: HostInputs) -> DeviceOutputs | None:
        """Launch a pass whose rows have the length of a bucket. Return None if there is no graph for it."""
        shape = self.buckets.shape_for(inputs.rows)
        graph = None if shape is None else self._graphs.get((shape.rows, inputs.row_format))
        if graph is None or inputs.nesting != self._nesting or not inputs.has_rows_first:
            return None
        return graph.replay(inputs)

    def _capture_all(self, engine: Captured, shapes: Sequence[Shape], examples: Examples) -> None:
        largest = examples(shapes[-1], 1)
        self._nesting = largest.nesting
        buffers = [tensor.flatten() for tensor in largest.copied_to("cuda")]
        pool = torch.cuda.graph_pool_handle()

        # The smaller graphs reuse the memory of the largest.
        for shape in reversed(shapes):
            inputs = examples(shape, 1)
            pairs = zip(buffers, inputs.tensors, strict=True)
            views = [buffer[: tensor.numel()].view(tensor.shape).copy_(tensor) for buffer, tensor in pairs]
            self._graphs[shape.rows, inputs.row_format] = _capture(engine, inputs, views, pool)

            # A module may replace a cached tensor later, while this graph still reads it.
            self._held.update((id(tensor), tensor) for tensor in held_tensors(engine.module))

    def _verify(self, engine: Captured, shape: Shape, examples: Examples) -> None:
        """Compare a graph with eager mode on new inputs: on a full bucket, and with padding in rows and tokens."""
        fewest_rows = 1 + max((rows for rows in self.buckets.rows if rows < shape.rows), default=0)
        within = max(FLOAT32_TOLERANCE, tolerance(engine.dtype))

        for inputs in (examples(shape, 2), examples(Shape(fewest_rows, shape.tokens), 3)):
            replayed = self.replay(inputs)
            assert replayed is not None
            found = _on_host(replayed)
            if not are_equal(found, _on_host(_run_eagerly(engine, inputs)), within):
                raise ReplayDiffers(f"the replay of {inputs.rows} items differs from eager mode")


def _launch_bound_buckets(engine: Captured, buckets: Buckets, examples: Examples) -> tuple[Buckets, PassCosts]:
    """Time one graph of each size, until one is slower than the launches of an eager pass."""
    ladder = list({shape.size: shape for shape in buckets.shapes()}.values())
    launches_s = _time_s(partial(_run_eagerly, engine, examples(ladder[0], 1)))

    replay_s: dict[int, float] = {}
    max_size = 0
    for shape in ladder:
        try:
            replay_s[shape.size] = _time_replay_s(engine, examples(shape, 1))
        except Exception as error:
            if not max_size or not is_out_of_memory(error):
                raise
            break

        if replay_s[shape.size] > launches_s:
            break
        max_size = shape.size

    smallest = min(replay_s)
    largest = max(replay_s)
    growth_s = replay_s[largest] - replay_s[smallest]
    tokens_per_s = (largest - smallest) / max(growth_s, REPLAY_HOST_S)
    costs = PassCosts(replay=(replay_s[smallest] + REPLAY_HOST_S) * tokens_per_s, launches=launches_s * tokens_per_s)
    return buckets.up_to(size=max_size), costs


def _time_replay_s(engine: Captured, inputs: HostInputs) -> float:
    torch.cuda.empty_cache()  # a capture cannot free the memory of the earlier trials
    trial = _capture(engine, inputs, inputs.copied_to("cuda"), torch.cuda.graph_pool_handle())
    return _time_s(trial.graph.replay)


def _time_s(launch: Callable[[], object]) -> float:
    """Return the shortest time from the start of a launch to the end of its last kernel."""
    shortest_s = math.inf
    for _ in range(TIMED_RUNS):
        start = torch.cuda.Event(enable_timing=True)
        end = torch.cuda.Event(enable_timing=True)
        start.record()
        launch()
        end.record()
        end.synchronize()
        shortest_s = min(shortest_s, start.elapsed_time(end) / 1000)
    return shortest_s


def _run_eagerly(engine: Captured, inputs: HostInputs) -> DeviceOutputs:
    return engine.forward(inputs, inputs.copied_to("cuda"))


def _on_host(outputs: DeviceOutputs) -> NDArray[np.float32]:
    return np.asarray(outputs.values.cpu().numpy())


@cache
def _capture_stream() -> Any:
    """Return the stream of all captures. cuBLAS keeps a workspace for each stream."""
    return torch.cuda.Stream()


@contextmanager
def _in_capture_stream() -> Iterator[None]:
    torch.cuda.synchronize()
    with torch.cuda.stream(_capture_stream()):
        yield
    torch.cuda.synchronize()


def _prepare_stream(engine: Captured, inputs: HostInputs) -> None:
    """Let the libraries set up their handles and workspaces, which they must not do in a capture."""
    with _in_capture_stream():
        _run_eagerly(engine, inputs)


def _capture(engine: Captured, inputs: HostInputs, buffers: Sequence[Any], pool: Any) -> _Graph:
    # The first pass of a shape compiles it, and chooses its kernels.
    _run_eagerly(engine, inputs)

    graph = torch.cuda.CUDAGraph()
    with _in_capture_stream(), _refusing_to_wait():
        # In the default mode, a capture breaks every other thread that uses the GPU.
        graph.capture_begin(pool=pool, capture_error_mode="thread_local")
        try:
            outputs = engine.forward(inputs, buffers)
        finally:
            graph.capture_end()
    return _Graph(graph, buffers, outputs)


@contextmanager
def _refusing_to_wait() -> Iterator[None]:
    """Make torch raise before it waits for the GPU. If CUDA itself refuses that, the capture cannot end cleanly."""
    previous = torch.cuda.get_sync_debug_mode()
    with warnings.catch_warnings(action="ignore"):  # about this prototype, and about a graph that ends empty
        torch.cuda.set_sync_debug_mode("error")
        try:
            yield
        finally:
            torch.cuda.set_sync_debug_mode(previous)
