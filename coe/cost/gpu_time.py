"""The time of a network on a GPU, from its counted operations and the GPU's sustained rates.

    seconds(n) = max(calls * launch_s, n * flops / rate + (weights + n * activations) / bandwidth) + steps * step_s

Kernels are launched while earlier ones run, so a batch takes the longer of the two. The steps of a recurrent
layer wait for each other. A CUDA graph has one launch, and a short gap before each kernel instead. Only the work of
unknown operators depends on the speed of the machine that counted. `coe.cost.gpu_rates` has the constants and
their sources.
"""

from __future__ import annotations

from typing import ClassVar

from coe.cost.accelerators import Accelerator
from coe.cost.gpu_rates import RATES, GpuRates
from coe.types.base import ExtendedModel, NotNegative
from coe.types.variants import Precision, Variant

GIB = 2**30
BYTES: dict[Precision, int] = {"float32": 4, "float16": 2, "bfloat16": 2}
LEAST_CAPABILITY: dict[Precision, float] = {"float32": 0.0, "float16": 7.0, "bfloat16": 8.0}
"""The CUDA compute capability from which a GPU has tensor cores for a precision."""

GRAPH_LAUNCH_S = 16e-6
"""The host's time for each operation in ONNX Runtime, which is 3.5 times as fast as torch on one short text
(github.com/ELS-RD/transformer-deploy)."""
RECURRENT_STEP_S = 22e-6
"""The latency of one step of a recurrent layer in cuDNN, fitted to DeepBench's V100 in float32."""
CORE_FLOPS_PER_S = 5e10
"""The rate of a CPU core in matrix products (assumed)."""
CALL_S = 0.0003
"""The fixed time of copying a batch to the device and its result back (assumed)."""
GRAPH_KERNEL_S = 4e-6
"""The time that each kernel adds to the replay of a CUDA graph (assumed)."""
GRAPH_KERNEL_BYTES = 16 * 2**10
"""The GPU memory that each kernel of a CUDA graph takes in the driver (assumed)."""
WORKSPACE = 1.5
"""Reserved memory as a multiple of the live activations: the allocator's blocks, and cuDNN's workspace (assumed)."""


class Work(ExtendedModel):
    """The operations of a network. Sizes are counts of numbers, so they hold for every precision."""

    calls: NotNegative
    """Operations that launch a kernel, per batch."""
    weights: NotNegative
    """Parameters that are read, per batch."""
    flops: NotNegative
    """Of matrix products, convolutions and attention, per item; a multiply-accumulate is two."""
    depthwise_flops: NotNegative = 0.0
    activations: NotNegative
    """Read or written, per item."""
    peak_activations: NotNegative
    """The most that are alive at once, per item."""
    recurrent_steps: NotNegative = 0.0
    """Of all recurrent layers and directions, per batch."""
    unknown_flops: NotNegative = 0.0
    """What a core computes in the time of `unknown_operators`, per item."""
    unknown_operators: tuple[str, ...] = ()
    """The operators that could not be counted, if they take much of the time on a CPU."""

    added: ClassVar[tuple[str, ...]] = ("recurrent_steps", "unknown_flops", "unknown_operators")

    def activations_gib(self, items: float, precision: Precision) -> float:
        """The memory that a batch needs beside the weights."""
        return WORKSPACE * items * self.peak_activations * BYTES[precision] / GIB


def supports(gpu: Accelerator, variant: Variant) -> bool:
    """True where the GPU runs the variant. Of other makers' GPUs, those with a rate for 16 bits have both such types."""
    if gpu.capability is None:
        return variant.engine != "tensorrt" and (variant.precision == "float32" or gpu.fp16_tflops is not None)
    return gpu.capability >= LEAST_CAPABILITY[variant.precision]


def batch_s(work: Work, gpu: Accelerator, variant: Variant, items: float, rates: GpuRates = RATES) -> float | None:
    """Return the seconds for a batch that has the GPU to itself, or None if the GPU's rates are unknown."""
    kernels_s = _kernels_s(work, gpu, variant, items, rates)
    if kernels_s is None:
        return None
    return CALL_S + max(_launches_s(work, variant, rates), kernels_s) + work.recurrent_steps * RECURRENT_STEP_S


def replay_s(work: Work, gpu: Accelerator, variant: Variant, items: float) -> float | None:
    """Return the seconds for a padded batch in a CUDA graph. None if a replica keeps no graph of that size.

    It keeps those that take less time than the launches of an eager pass.
    """
    kernels_s = _kernels_s(work, gpu, variant, items, RATES)
    if kernels_s is None:
        return None

    device_s = kernels_s + work.calls * RATES.unfused[variant.engine] * GRAPH_KERNEL_S
    if device_s > _launches_s(work, variant, RATES):
        return None
    return CALL_S + device_s + work.recurrent_steps * RECURRENT_STEP_S


def _launches_s(work: Work, variant: Variant, rates: GpuRates) -> float:
    launch_s = rates.launch_s if variant.engine in ("torch", "compile") else GRAPH_LAUNCH_S
    return work.calls * rates.unfused[variant.engine] * launch_s


def _kernels_s(work: Work, gpu: Accelerator, variant: Variant, items: float, rates: GpuRates) -> float | None:
    float32_rate = rates.flops_per_s(gpu, "float32")
    rate = rates.flops_per_s(gpu, variant.precision)
    bandwidth = gpu.bandwidth_bytes_per_s
    if not (float32_rate and rate and bandwidth):
        return None

    moved_bytes = BYTES[variant.precision] * (work.weights + items * work.activations * rates.unfused[variant.engine])
    return (
        items * work.flops / rate
        + items * work.depthwise_flops / (rates.depthwise_share * float32_rate)
        + items * work.unknown_flops / float32_rate
        + moved_bytes / (rates.bandwidth_share * bandwidth)
    )
