"""The table of GPUs. A new GPU is one row.

Peak rates are the makers' datasheet values per device, without sparsity; None if there is no comparable figure. Memory
is as sold, except for A10G, L4 and L40S: AWS says that its machines have 22,888 and 45,776 MiB (`instance-gpu-memory`
in karpenter-provider-aws, `instance-types.md`). A T4 has 15,360 MiB. The 16-bit rate of the RTX PRO 6000's server
edition is four times its 32-bit rate, as in the other editions. The rates of the B300 and the H200 NVL, and the 32-bit
rates of the RTX PRO 4500 and the Max-Q, have not been checked against a datasheet.

`coe.cost.accelerators` looks rows up by name. A row's maker and compute capability decide which builds of torch and
ONNX Runtime run on it (`coe.cost.gpu_builds`), so a new version of either changes no row.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import KW_ONLY, dataclass
from typing import Literal

Precision = Literal["fp32", "fp16", "int8"]
USUAL_MIG_SLICES = 7


@dataclass(frozen=True)
class Accelerator:
    """One type of accelerator.

    Attributes:
        name: Its name in offers and profiles.
        capability: CUDA's compute capability; None for devices of other makers.
        memory_gib: The memory of one device.
        bandwidth_gb_per_s: The peak bandwidth of that memory.
        fp32_tflops: The peak rate in float32.
        fp16_tflops: The peak rate in 16 bits, on tensor cores if it has any, accumulating in float32.
        int8_tops: The peak rate in int8.
        sustained_tflops: The rates on whole networks in 32 and 16 bits, if published. See `coe.cost.gpu_rates`.
        rates_of: A GPU with the same chip, whose sustained rates apply.
        ray_type: Its name in `ray.util.accelerators`, if it has one.
        google_type: Its name in Compute Engine and GKE, if it has one.
        family: A name that it shares with GPUs that differ only in memory.
        also: Other names in use.
        maker: The company that makes it.
        sheet: The title of its datasheet, if that differs from its name.
        host: The CPU architecture of its machines, as Docker names it.
        mig_slices: The number of compute slices, if it is partitioned with MIG.
        virtual: NVIDIA's vGPU profiles, each with the number of them that share one GPU.
        slice_of: The GPU that a virtual GPU is a part of.
        fraction: That part, of its memory and presumably of its rates.
    """

    name: str
    capability: float | None
    memory_gib: float
    bandwidth_gb_per_s: float | None
    fp32_tflops: float | None
    fp16_tflops: float | None
    int8_tops: float | None
    _: KW_ONLY
    sustained_tflops: tuple[float | None, float | None] = (None, None)
    rates_of: str | None = None
    ray_type: str | None = None
    google_type: str | None = None
    family: str | None = None
    also: tuple[str, ...] = ()
    maker: Literal["NVIDIA", "AMD", "Intel"] = "NVIDIA"
    sheet: str = ""
    host: Literal["amd64", "arm64"] = "amd64"
    mig_slices: int = USUAL_MIG_SLICES
    virtual: tuple[tuple[str, int], ...] = ()
    slice_of: str | None = None
    fraction: float = 1.0

    @property
    def source(self) -> str:
        """The origin of the peak rates."""
        datasheet = f"{self.maker} {self.sheet or self.slice_of or self.name} datasheet"
        return f"{self.fraction:.3g} of the {datasheet}" if self.slice_of else datasheet

    @property
    def has_fp8(self) -> bool:
        """Whether it multiplies 8-bit floats, at twice its 16-bit rate."""
        return self.maker == "AMD" if self.capability is None else self.capability >= 8.9

    @property
    def bandwidth_bytes_per_s(self) -> float | None:
        """Bytes per second between the device's memory and its cores."""
        return None if self.bandwidth_gb_per_s is None else self.bandwidth_gb_per_s * 1e9

    def peak_flops_per_s(self, precision: Precision) -> float | None:
        """Return the operations per second in a precision, or None if the maker publishes none."""
        tera = {"fp32": self.fp32_tflops, "fp16": self.fp16_tflops, "int8": self.int8_tops}[precision]
        return None if tera is None else tera * 1e12


_ROWS = (
    # name, compute capability, GiB, GB/s, fp32 TFLOP/s, fp16 TFLOP/s, int8 TOP/s
    Accelerator("K80", 3.7, 12, 240, 4.37, None, None, ray_type="K80", sheet="Tesla K80 (one of its two GPUs)"),
    Accelerator("M60", 5.2, 8, 160, 4.83, None, None, sheet="Tesla M60 (one of its two GPUs)"),
    Accelerator(
        "P4", 6.1, 8, 192, 5.5, None, 22, sustained_tflops=(4.23, None), ray_type="P4", google_type="nvidia-tesla-p4",
    ),
    Accelerator(
        "P100", 6.0, 16, 732, 10.6, 21.2, None, sustained_tflops=(7.35, None), ray_type="P100",
        google_type="nvidia-tesla-p100", also=("P100-16GB", "P100-SXM2-16GB", "P100-PCIe-16GB"),
    ),
    Accelerator("GTX-1080-Ti", 6.1, 11, 484, 11.3, None, None, sustained_tflops=(8.6, None), also=("1080Ti",)),
    Accelerator(
        "V100-16GB", 7.0, 16, 900, 15.7, 125, None, sustained_tflops=(12.9, 66.7), ray_type="V100",
        google_type="nvidia-tesla-v100", family="V100", sheet="V100 SXM2",
        also=("V100-SXM2-16GB", "V100-PCIe-16GB", "V100-DGXS-16GB"),
    ),
    Accelerator(
        "V100-32GB", 7.0, 32, 900, 15.7, 125, None, rates_of="V100-16GB", ray_type="V100", family="V100",
        sheet="V100 SXM2", also=("V100-SXM2-32GB", "V100-SXM3-32GB", "V100-PCIe-32GB", "V100-DGXS-32GB"),
    ),
    Accelerator(
        "T4", 7.5, 15, 320, 8.1, 65, 130, sustained_tflops=(4.32, 23.7), ray_type="T4", google_type="nvidia-tesla-t4",
        also=("T4-16GB", "T4-PCIe-16GB"),
    ),
    Accelerator("T4G", 7.5, 15, 320, 8.1, 65, 130, rates_of="T4", host="arm64"),
    Accelerator(
        "RTX-4000", 7.5, 8, 416, 7.1, 57, None, sheet="Quadro RTX 4000", also=("Quadro RTX 4000", "RTX4000-8GB"),
    ),
    Accelerator(
        "RTX-5000", 7.5, 16, 448, 11.2, 89.2, None, sheet="Quadro RTX 5000", also=("Quadro RTX 5000", "RTX5000-16GB"),
    ),
    Accelerator(
        "RTX-6000", 7.5, 24, 672, 16.3, 130.5, 261, sheet="Quadro RTX 6000", also=("Quadro RTX 6000", "RTX6000-24GB"),
    ),
    Accelerator("A2", 8.6, 16, 200, 4.5, 18, 36, also=("A2-16GB", "A2-PCIe-16GB")),
    Accelerator(
        "A10", 8.6, 24, 600, 31.2, 125, 250, sustained_tflops=(13.7, 74.9),
        also=("A10-24GB", "A10-PCIe-24GB", "A10-24Q"), virtual=(("4Q", 6), ("8Q", 3), ("12Q", 2)),
    ),
    Accelerator(
        "A10G", 8.6, 22.35, 600, 31.5, 70, 140, sustained_tflops=(19.9, 55.2), ray_type="A10G", also=("A10G-24GB",),
    ),
    Accelerator(
        "A30", 8.0, 24, 933, 10.3, 165, 330, sustained_tflops=(None, 96.2), also=("A30-24GB", "A30-PCIe-24GB"),
        mig_slices=4,
    ),
    Accelerator(
        "A40", 8.6, 48, 696, 37.4, 149.7, 299.3, sustained_tflops=(20.2, 94.8), also=("A40-48GB", "A40-PCIe-48GB"),
    ),
    Accelerator(
        "A100-40GB", 8.0, 40, 1555, 19.5, 312, 624, sustained_tflops=(15.9, 214.0), ray_type="A100",
        google_type="nvidia-tesla-a100", family="A100", sheet="A100",
        also=("A100-40G", "A100-SXM4-40GB", "A100-SXM-40GB", "A100-PCIe-40GB", "A100-40GB-PCIe"),
    ),
    Accelerator(
        "A100-80GB", 8.0, 80, 2039, 19.5, 312, 624, sustained_tflops=(16.3, 180.0), ray_type="A100",
        google_type="nvidia-a100-80gb", family="A100", sheet="A100",
        also=("A100-80G", "A100-SXM-80GB", "A100-SXM4-80GB", "A100-80GB-SXM", "A100-PCIe-80GB", "A100-80GB-PCIe"),
    ),
    Accelerator(
        "A4000", 8.6, 16, 448, 19.2, 76.7, 153.4, sustained_tflops=(10.1, 52.0), sheet="RTX A4000",
        also=("RTX A4000", "RTXA4000-16GB", "A4000-16GB"),
    ),
    Accelerator(
        "A4500", 8.6, 20, 640, 23.7, 94.6, 189.2, sheet="RTX A4500", also=("RTX A4500", "RTXA4500-20GB", "A4500-20GB"),
    ),
    Accelerator(
        "A5000", 8.6, 24, 768, 27.8, 111.1, 222.2, sheet="RTX A5000", also=("RTX A5000", "RTXA5000-24GB", "A5000-24GB"),
    ),
    Accelerator(
        "A6000", 8.6, 48, 768, 38.7, 154.8, 309.7, sustained_tflops=(20.4, 95.8), sheet="RTX A6000",
        also=("RTX A6000", "RTXA6000-48GB", "A6000-48GB"),
    ),
    Accelerator(
        "RTX-3080-Ti", 8.6, 12, 912, 34.1, 68.2, 272.8, sustained_tflops=(21.0, 60.8), sheet="GA102 whitepaper",
        also=("3080Ti", "3080Ti-12GB"),
    ),
    Accelerator(
        "RTX-3090", 8.6, 24, 936, 35.6, 71, 284, sustained_tflops=(21.1, 62.9), sheet="GA102 whitepaper",
        also=("RTX3090-24GB", "3090"),
    ),
    Accelerator(
        "L4", 8.9, 22.35, 300, 30.3, 121, 242, sustained_tflops=(10.7, 53.8), ray_type="L4", google_type="nvidia-l4",
        also=("L4-24GB", "L4-PCIe-24GB"), virtual=(("3Q", 8), ("6Q", 4), ("12Q", 2)),
    ),
    Accelerator("L40", 8.9, 48, 864, 90.5, 181, 362, also=("L40-48GB", "L40-PCIe-48GB")),
    Accelerator(
        "L40S", 8.9, 44.7, 864, 91.6, 362, 733, sustained_tflops=(40.0, 222.0), ray_type="L40S",
        also=("L40S-48GB", "L40S-PCIe-48GB"),
    ),
    Accelerator(
        "RTX-4090", 8.9, 24, 1008, 82.6, 165.2, 660.6, sustained_tflops=(46.2, 156.0), sheet="Ada whitepaper",
        also=("4090", "RTX 4090 (Ada Lovelace)"),
    ),
    Accelerator("RTX-6000-Ada", 8.9, 48, 960, 91.1, 364.2, 728.5, sheet="RTX 6000 Ada", also=("RTX6000-Ada-48GB",)),
    Accelerator(
        "RTX-5090", 12.0, 32, 1792, 104.8, 209.5, 838, sustained_tflops=(58.9, 161.0), sheet="RTX Blackwell whitepaper",
        also=("RTX5090-32GB", "5090"),
    ),
    Accelerator(
        "RTX-PRO-4500", 12.0, 32, 800, 51, 203, None, sheet="RTX PRO 4500 Blackwell Server",
        also=("RTX PRO 4500-32GB", "RTX PRO 4500 Blackwell", "RTX PRO 4500 Blackwell Server"), mig_slices=2,
    ),
    Accelerator(
        "RTX-PRO-6000", 12.0, 96, 1597, 120, 480, None, sustained_tflops=(66.5, 250.0), ray_type="RTX-PRO-6000",
        google_type="nvidia-rtx-pro-6000", sheet="RTX PRO 6000 Blackwell Server",
        also=("RTX PRO Server 6000", "RTXPRO6000-96GB", "RTX PRO 6000 Blackwell Server"), mig_slices=4,
    ),
    Accelerator(
        "RTX-PRO-6000-Blackwell-Workstation", 12.0, 96, 1792, 126, 503.8, None, rates_of="RTX-PRO-6000", mig_slices=4,
    ),
    Accelerator("RTX-PRO-6000-Blackwell-Max-Q-Workstation", 12.0, 96, 1792, 110, 438.9, None, mig_slices=4),
    Accelerator(
        "H100-80GB", 9.0, 80, 3350, 67, 989.4, 1979, sustained_tflops=(44.3, 604.0), ray_type="H100",
        google_type="nvidia-h100-80gb", sheet="H100 SXM",
        also=("H100", "H100-SXM", "H100-SXM5-80GB", "H100-80GB-SXM", "H100-80GB-HBM3", "H100-HGX", "H100-MEGA"),
    ),
    Accelerator(
        "H100-PCIe", 9.0, 80, 2000, 51, 756, 1513, sustained_tflops=(31.5, 364.0), ray_type="H100",
        also=("H100-PCIe-80GB", "H100-80GB-PCIe"),
    ),
    Accelerator("H100-NVL", 9.0, 94, 3938, 60, 835, 1671, ray_type="H100", also=("H100-NVL-94GB",)),
    Accelerator(
        "H200", 9.0, 141, 4800, 67, 989.4, 1979, sustained_tflops=(43.8, 604.0), ray_type="H200",
        google_type="nvidia-h200-141gb", sheet="H200 SXM", also=("H200-SXM", "H200-141GB", "H200-SXM-141GB"),
    ),
    Accelerator("H200-NVL", 9.0, 141, 4800, 60, 835, 1671),
    # The driver names a GH200 by its CPU's memory.
    Accelerator(
        "GH200-96GB", 9.0, 96, 4000, 67, 989.4, 1979, family="GH200", sheet="GH200",
        also=("GH200 Grace Hopper Superchip 96GB", "GH200 120GB", "GH200 480GB"), host="arm64",
    ),
    Accelerator(
        "GH200-144GB", 9.0, 144, 4900, 67, 989.4, 1979, family="GH200", sheet="GH200",
        also=("GH200 Grace Hopper Superchip 144GB", "GH200 144G HBM3e"), host="arm64",
    ),
    Accelerator(
        "B200", 10.0, 180, 8000, 75, 2250, 4500, sustained_tflops=(56.4, 1290.0), ray_type="B200",
        google_type="nvidia-b200", sheet="HGX B200", also=("B200-180GB", "B200-SXM-180GB"),
    ),
    Accelerator(
        "B300", 10.3, 270, 8000, 75, 2250, None, ray_type="B300", sheet="HGX B300",
        also=("B300-270GB", "B300-SXM", "B300 SXM6 AC"),
    ),
    Accelerator(
        "MI300X", None, 192, 5300, 163.4, 1307.4, 2614.9, ray_type="AMD-Instinct-MI300X-OAM", sheet="Instinct MI300X",
        also=("AMD-Instinct-MI300X-OAM", "MI300X-192GB", "MI300X-NPS1-SPX-192GB-750W"), maker="AMD",
    ),
    # 14 cores x 3.3 GHz x 64 FLOP per cycle (AVX-512), and four channels of DDR4-2933
    Accelerator(
        "CPU-i9-10940X", None, 0, 93.9, 2.96, None, None, sheet="Core i9-10940X", also=("cpu_i9_10940x",),
        maker="Intel",
    ),
)  # fmt: skip


def _virtual_gpus(whole: Accelerator) -> Iterator[Accelerator]:
    """Yield a GPU's vGPU profiles, under the names that their driver reports."""
    rates = (whole.bandwidth_gb_per_s, whole.fp32_tflops, whole.fp16_tflops, whole.int8_tops)
    for profile, count in whole.virtual:
        yield Accelerator(
            f"{whole.name}-{profile}",
            whole.capability,
            round(whole.memory_gib / count, 2),
            *(rate and rate / count for rate in rates),
            slice_of=whole.name,
            fraction=1 / count,
        )


ACCELERATORS = tuple(gpu for whole in _ROWS for gpu in (whole, *_virtual_gpus(whole)))
