"""The rates that GPUs sustain on whole networks, fitted to published measurements.

A datasheet's rate is a peak, which a GPU with a low power limit cannot hold: a T4 sustains about half of it.
`python -m benchmarks.planning.gpu_estimates` fits these constants, and tests each source with a fit that leaves it out.
The measurements are in `benchmarks/planning/published_gpu_times.py`. They come from these repositories on GitHub:

- Networks: NVIDIA/DeepLearningExamples, NVIDIA/FasterTransformer, NVIDIA/TensorRT, facebookincubator/AITemplate,
  huggingface/pytorch-image-models and huggingface/transformers.
- Matrix products, which decide the rate if no network was timed: zzc0721/torch-performance-test-data.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from coe.cost.gpu_table import ACCELERATORS, Accelerator
from coe.types.variants import Engine, Precision

Bits = Literal[32, 16]


@dataclass(frozen=True)
class GpuRates:
    """The constants of `coe.cost.gpu_time`.

    Attributes:
        tflops: The sustained rate of matrix products and convolutions, by the bits of a number and by GPU.
        datasheet_share: The share of its datasheet's rate that a GPU without measurements is assumed to sustain.
        bandwidth_share: The share of the datasheet's memory bandwidth that kernels reach.
        depthwise_share: The rate of depthwise convolutions, which use no tensor cores, as a share of that in float32.
        launch_s: The host's time for each operation in eager torch, on the slowest of the published hosts.
        unfused: The share of the launches and of the activation traffic that remains after an engine has fused
            operations.
    """

    tflops: Mapping[Bits, Mapping[str, float]]
    datasheet_share: Mapping[Bits, float]
    bandwidth_share: float
    depthwise_share: float
    launch_s: float
    unfused: Mapping[Engine, float]

    def is_measured(self, gpu: Accelerator, precision: Precision) -> bool:
        """Return whether the GPU's rate in this precision comes from a published measurement."""
        return (gpu.rates_of or gpu.name) in self.tflops[bits_of(precision)]

    def flops_per_s(self, gpu: Accelerator, precision: Precision) -> float | None:
        """Return the GPU's sustained rate, or None if it has neither a measurement nor a datasheet rate."""
        bits = bits_of(precision)
        if self.is_measured(gpu, precision):
            return 1e12 * self.tflops[bits][gpu.rates_of or gpu.name]

        if gpu.slice_of is not None and gpu.slice_of in self.tflops[bits]:
            return 1e12 * gpu.fraction * self.tflops[bits][gpu.slice_of]

        peak = gpu.peak_flops_per_s("fp32" if bits == 32 else "fp16")
        return None if peak is None else self.datasheet_share[bits] * peak


def bits_of(precision: Precision) -> Bits:
    """Return the size of a number. Tensor cores have one rate for float16 and bfloat16."""
    return 32 if precision == "float32" else 16


RATES = GpuRates(
    tflops={
        32: {gpu.name: rate for gpu in ACCELERATORS if (rate := gpu.sustained_tflops[0])},
        16: {gpu.name: rate for gpu in ACCELERATORS if (rate := gpu.sustained_tflops[1])},
    },
    datasheet_share={32: 0.617, 16: 0.621},
    bandwidth_share=0.835,
    depthwise_share=0.163,
    launch_s=57.5e-6,
    unfused={"torch": 1.0, "compile": 0.471, "onnxruntime": 1.0, "tensorrt": 0.234},
)
