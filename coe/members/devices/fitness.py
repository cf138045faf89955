"""Whether a network can run on a GPU, as far as a machine without one can tell.

This module judges ONNX graphs. `coe.members.devices.torch_fitness` judges torch modules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Literal

from coe.types import FrozenModel

USE_FLOATS = "give the model as it was before quantization"

_INT8_PRODUCTS = frozenset(
    {"ConvInteger", "DynamicQuantizeLSTM", "DynamicQuantizeMatMul", "MatMulIntegerToFloat"}
    | {"QGemm", "QLinearConv", "QLinearMatMul"}
)
"""The operators of quantized graphs that ONNX Runtime's CUDA provider leaves to the CPU."""
_FLOAT_PRODUCTS = ("Attention", "Conv", "ConvTranspose", "Gemm", "GRU", "LSTM", "MatMul", "RNN")


class GpuFitness(FrozenModel):
    """The result of the fitness test.

    Attributes:
        verdict: `fails` also covers a network that starts, but leaves most of its work to a CPU.
        reason: The cause of that verdict. With `runs`, it is the mistake that replicas repair, if any.
        remedy: What the user can do about it.
    """

    kind: Literal["gpu_fitness"] = "gpu_fitness"
    version: Literal[1] = 1
    verdict: Literal["runs", "fails", "not checked"]
    reason: str = ""
    remedy: str = ""


RUNS = GpuFitness(verdict="runs")


def graph_fitness(operators: Iterable[str]) -> GpuFitness:
    """Judge an ONNX graph by the operator of each of its nodes."""
    counts = Counter(operators)
    if not counts:
        return GpuFitness(verdict="not checked", reason="its operators cannot be listed")

    on_cpu = set(_INT8_PRODUCTS & counts.keys())
    if counts["MatMulInteger"] and counts["DynamicQuantizeLinear"]:  # its CUDA kernel takes only signed inputs
        on_cpu.add("MatMulInteger")
    if not on_cpu:
        return RUNS

    reason = f"ONNX Runtime computes its int8 operators ({', '.join(sorted(on_cpu))}) on the CPU"
    if sum(counts[name] for name in on_cpu) < sum(counts[name] for name in _FLOAT_PRODUCTS):
        return GpuFitness(verdict="not checked", reason=f"{reason}, and their share of the time is unknown")
    return GpuFitness(verdict="fails", reason=reason, remedy=USE_FLOATS)
