"""The interface of engines."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

from coe.members.devices.launch_turns import let_others_launch

Inputs = Mapping[str, Any]
"""A network's inputs on the host, by name: arrays, tensors or `Crops`."""

NAMES = {
    "torch": "torch",
    "onnxruntime": "ONNX Runtime",
    "tensorrt": "TensorRT",
    "openvino": "OpenVINO",
    "compile": "torch.compile",
    "packed": "torch without padding",
}
IN_ONNXRUNTIME = ("onnxruntime", "tensorrt")


class Outputs(NamedTuple):
    """The result of a pass, and its rows that were computed again in float32."""

    values: NDArray[np.float32]
    overflowed: Sequence[int] = ()


class Pending(NamedTuple):
    """A pass that has been launched. `result` waits for it, once a replica's other models have launched theirs."""

    result: Callable[[], Outputs]


class Engine(ABC):
    """A network that is ready to run.

    Attributes:
        speedup: Its speed over that of eager torch on this machine.
        width: The tokens of every text, for a graph that takes no other length.
        cpu_s: The CPU time of all passes so far.
    """

    speedup = 1.0
    width: int | None = None
    cpu_s = 0.0

    def __init__(self, name: str) -> None:
        self.name = name

    def launch(self, inputs: Any, rows: int | None = None) -> Pending:
        """Start a pass. On a GPU, this does not wait for it.

        Args:
            inputs: The arrays, tensors or `Crops` on the host, which must not change before the result is read.
            rows: The number of items. The default is the length of the first input.
        """
        collect = self._timed(lambda: self._launch(inputs, rows))

        def result() -> Outputs:
            let_others_launch()
            return self._timed(collect)

        return Pending(result)

    def run(self, inputs: Any) -> NDArray[np.float32]:
        """Return the outputs of a pass."""
        return self.launch(inputs).result().values

    @abstractmethod
    def _launch(self, inputs: Any, rows: int | None) -> Callable[[], Outputs]:
        """Start a pass, and return the function that collects it."""

    def _timed[T](self, step: Callable[[], T]) -> T:
        started_s = time.process_time()
        result = step()
        self.cpu_s += time.process_time() - started_s
        return result


class Network(torch.nn.Module):  # type: ignore[misc]
    """A model as a module from named tensors to one tensor, which every engine can run."""

    returns_log_probabilities = False
    """Whether an output of minus infinity is a result, and no overflow."""

    def __init__(self, model: Any, call: Callable[[Any, dict[str, Any]], Any]) -> None:
        super().__init__()
        self.model = model
        self._call = call
        self.eval()

    def forward(self, inputs: dict[str, Any]) -> Any:
        """Return the model's outputs."""
        return self._call(self.model, inputs)


def tolerance(dtype: Any) -> float:
    """Return the relative difference of outputs that rounding explains."""
    return 1e-4 if dtype == torch.float32 else 0.03


def are_equal(found: NDArray[Any], expected: NDArray[Any], within: float = 1e-4) -> bool:
    """Return whether outputs differ by rounding alone. NaN equals nothing."""
    if found.shape != expected.shape:
        return False

    scale = abs(expected[np.isfinite(expected)]).max(initial=1)
    return bool(np.isclose(found, expected, rtol=0, atol=within * scale).all())


def size_bytes(module: Any) -> int:
    """Return the memory of a module's weights and buffers."""
    return sum(tensor.numel() * tensor.element_size() for tensor in (*module.parameters(), *module.buffers()))
