"""Published times of networks and of matrix products on GPUs. They exclude preprocessing and copying the batch.

A network is named `architecture@size`, where the size is in pixels or tokens. Names that end in `/eager` are counted
with unfused attention, as their source ran them.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from benchmarks.planning.hardware import gunzipped_rows
from coe.cost.accelerators import accelerator
from coe.types.variants import Engine, Precision, Variant

MATRIX_PRODUCT_TFLOPS = {
    "P4": (4.96, None),
    "P100": (8.63, None),
    "GTX-1080-Ti": (10.09, None),
    "V100-16GB": (14.29, 96.1),
    "T4": (4.35, 41.93),
    "A10G": (23.37, 69.47),
    "A40": (23.73, 119.18),
    "A100-40GB": (17.84, 244.56),
    "A100-80GB": (19.18, 258.74),
    "A4000": (11.9, 65.44),
    "A6000": (23.92, 120.49),
    "RTX-3080-Ti": (24.64, 76.39),
    "RTX-3090": (24.79, 75.64),
    "L4": (12.53, 53.8),
    "L40S": (46.88, 264.02),
    "RTX-4090": (54.26, 166.87),
    "RTX-5090": (69.16, 224.41),
    "RTX-PRO-6000": (78.0, 314.15),
    "H100-80GB": (52.0, 759.09),
    "H100-PCIe": (36.95, 458.03),
    "H200": (51.34, 759.4),
    "B200": (66.24, 1627.64),
}
"""The rates of large matrix products in torch, in float32 and float16: the median of each GPU's entries in
`database.md` of github.com/zzc0721/torch-performance-test-data. An entry is the best of five sizes. The L4 holds its
best rates (15.4 and 68.8) at one size only, so it has the median of the five, from issue 120 of that repository."""

TIMM_SAMPLE = 60
TIMM_RTX_5090 = {
    "ecaresnet50d_pruned@224": 8874, "rexnet_150@224": 8541, "repvgg_b1g4@224": 8137, "vit_tiny_r_s16_p8_384@384": 7833,
    "sedarknet21@256": 7813, "poolformer_s12@224": 7687, "mixnet_m@224": 7654, "efficientnet_cc_b0_8e@224": 7231,
    "ecaresnet101d_pruned@224": 7076, "mobilenetv4_conv_large@256": 7049, "fastvit_s12@256": 6791,
    "fastvit_sa12@256": 6597, "vgg11@224": 6391, "convnextv2_pico@224": 6217, "botnet26t_256@256": 6086,
    "mobilenetv4_hybrid_large_075@256": 5918, "regnety_032@224": 5713, "densenet121@224": 5369, "pvt_v2_b3@224": 3160,
    "edgenext_base@320": 3100, "vgg16_bn@224": 3037, "resnetv2_152@224": 3005, "regnetz_d8@256": 2974,
    "resnet152@224": 2946, "vit_base_patch16_reg4_gap_256@256": 2907, "legacy_xception@299": 2878,
    "regnetz_040_h@256": 2873, "regnety_040_sgn@224": 2577, "densenet161@224": 2542, "tf_efficientnet_el@300": 2542,
    "xception41@299": 2364, "dm_nfnet_f0@256": 2296, "ecaresnet101d@288": 2088,
}  # fmt: skip
"""Images per second in batches of 1,024, from timm's benchmark-infer-amp-nchw-pt291-cu130-5090.csv: all counted
networks in a third of that file."""

CONVNETS_SIZES = (1, 4, 16, 64, 128)
CONVNETS: dict[tuple[str, str, Precision], tuple[int, ...]] = {
    ("resnet50@224", "T4", "float32"): (98, 325, 409, 428, 426),
    ("resnet50@224", "T4", "float16"): (79, 317, 1050, 1165, 1190),
    ("resnet50@224", "V100-16GB", "float32"): (96, 386, 1023, 1200, 1229),
    ("resnet50@224", "V100-16GB", "float16"): (78, 300, 1178, 2984, 3249),
    ("efficientnet_b0@224", "V100-16GB", "float32"): (83, 332, 1289, 2743, 2908),
    ("efficientnet_b0@224", "V100-16GB", "float16"): (62, 238, 945, 3480, 5759),
    ("efficientnet_b0@224", "A100-80GB", "float16"): (105, 412, 1584, 6315, 9311),
    ("efficientnet_b4@380", "V100-16GB", "float32"): (45, 160, 341, 374, 376),
    ("efficientnet_b4@380", "V100-16GB", "float16"): (34, 129, 488, 809, 843),
    ("efficientnet_b4@380", "A100-80GB", "float16"): (53, 212, 816, 1332, 1418),
}
"""Images per second at these batch sizes, from the READMEs of resnet50v1.5 and efficientnet in
github.com/NVIDIA/DeepLearningExamples, PyTorch/Classification/ConvNets."""

FASTER_TRANSFORMER_SHAPES = tuple(product((1, 8, 32), (32, 128, 384)))
FASTER_TRANSFORMER: dict[tuple[str, Precision], tuple[float, ...]] = {
    ("A100-80GB", "float16"): (4.22, 4.47, 4.16, 4.19, 4.35, 9.51, 4.19, 9.57, 32.43),
    ("A10", "float32"): (3.98, 3.98, 9.38, 6.91, 20.30, 65.68, 20.48, 80.18, 264.69),
    ("A10", "float16"): (4.20, 4.38, 4.09, 3.76, 5.78, 18.43, 5.36, 21.59, 73.50),
    ("T4", "float32"): (11.51, 11.45, 22.09, 13.82, 53.91, 180.82, 52.66, 203.04, 707.27),
    ("T4", "float16"): (11.04, 10.51, 10.37, 10.94, 13.41, 46.82, 13.02, 54.28, 192.80),
    ("V100-16GB", "float32"): (6.91, 7.84, 9.46, 8.78, 20.86, 61.20, 20.29, 70.65, 232.66),
    ("V100-16GB", "float16"): (6.66, 6.99, 7.16, 7.18, 6.83, 17.51, 8.99, 20.20, 65.62),
}
"""Milliseconds of BERT-base in TorchScript for these numbers of texts and tokens, from `docs/bert_guide.md` of
github.com/NVIDIA/FasterTransformer. The A100's times in TF32 are left out."""

TRANSFORMERS_SIZES = (1, 4, 16)
TRANSFORMERS = {
    ("vit-base@224/eager", "A100-40GB"): (9.325, 14.832, 40.944),
    ("vit-base@224/eager", "V100-16GB"): (10.495, 15.181, 52.209),
    ("vit-base@224/eager", "T4"): (16.520, 43.653, 163.914),
    ("beit-base@224/eager", "A100-40GB"): (11.282, 13.205, 41.854),
    ("beit-base@224/eager", "V100-16GB"): (11.347, 15.171, 53.938),
    ("beit-base@224/eager", "T4"): (16.464, 52.007, 188.978),
    ("convnext-large@224/eager", "A100-40GB"): (10.410, 22.940, 82.258),
    ("convnext-large@224/eager", "V100-16GB"): (11.623, 29.574, 109.682),
    ("convnext-large@224/eager", "T4"): (32.932, 119.259, 422.886),
    ("resnet50@224", "V100-16GB"): (6.484, 6.109, 14.857),
    ("resnet50@224", "T4"): (6.031, 13.039, 44.114),
}
"""Milliseconds of the image classifiers in eager float32, from `docs/source/en/perf_torch_compile.md` of
github.com/huggingface/transformers at 0559c47b. ResNet-50 on the A100 is left out, because it uses TF32."""

AI_TEMPLATE_SIZES = (1, 4, 16, 64, 128)
AI_TEMPLATE = {
    "resnet50@224": (7.68, 7.17, 7.01, 13.98, 26.57),
    "bert-base@64/eager": (7.96, 8.29, 8.09, 9.12, 14.52),
    "bert-base@128/eager": (8.02, 8.51, 9.22, 15.29, 29.44),
    "bert-base@384/eager": (8.72, 8.64, 13.90, 51.02, 100.26),
    "vit-base@224/eager": (4.95, 5.51, 8.59, 31.48, 59.86),
}
"""Milliseconds in eager float16 on an A100-40GB, from the READMEs in `examples/` of
github.com/facebookincubator/AITemplate."""

TENSORRT_SHAPES = tuple(product((1, 8, 32, 128), (128, 384)))
TENSORRT = {
    ("bert-base", "T4"): (1.95, 4.04, 9.09, 27.81, 36.63, 114.90, 144.20, 458.76),
    ("bert-base", "A30"): (0.89, 1.70, 2.50, 7.53, 8.63, 28.00, 33.58, 107.15),
    ("bert-large", "A30"): (2.14, 4.57, 8.35, 23.21, 29.14, 87.57, 108.52, 342.30),
    ("bert-base", "A100-40GB"): (0.64, 1.24, 1.31, 3.32, 3.86, 12.85, 15.20, 48.57),
    ("bert-large", "A100-40GB"): (1.55, 2.95, 3.98, 11.01, 12.85, 40.58, 48.83, 155.61),
    ("bert-base", "L4"): (1.00, 2.07, 3.63, 11.32, 13.72, 50.14, 69.25, 206.93),
    ("bert-large", "L4"): (3.09, 6.36, 12.73, 37.62, 48.26, 169.12, 212.68, 629.74),
    ("bert-base", "L40S"): (0.48, 1.10, 1.32, 3.50, 3.97, 14.20, 18.45, 66.06),
    ("bert-large", "L40S"): (1.29, 2.77, 3.88, 10.79, 13.04, 49.52, 67.12, 210.25),
}
"""Mean milliseconds in float16 for these numbers of texts and tokens, from `demo/BERT/README.md` of
github.com/NVIDIA/TensorRT. The T4 and the A30 are from 007c3470, and the others from a revision that has the L4."""

INFINITY_TOKENS = 1_150_000
INFINITY: dict[Engine, float] = {"torch": 59.107, "compile": 19.562, "onnxruntime": 24.448, "tensorrt": 23.367}
"""Seconds for that many tokens of BERT-large in float16 on an L4, from `docs/docs/benchmarking.md` of
github.com/michaelfeil/infinity at 862acd72. They include HTTP and tokenizing, so no rate is fitted to them. Its
run of sentence-transformers is assumed to have had unfused attention, which the source does not state."""


@dataclass(frozen=True)
class Published:
    """The published time of one batch."""

    source: str
    network: str
    gpu: str
    variant: Variant
    items: int
    seconds: float

    @property
    def is_text(self) -> bool:
        """Whether the network is a text model."""
        return self.network.startswith("bert")


def published_times(data: Path) -> list[Published]:
    """Return the times of all sources. `data` holds `throughput_timm`."""
    return [*quoted_times(), *_timm_times(data)]


def end_to_end_times() -> Iterator[Published]:
    """Yield `INFINITY` as batches of 32 texts of its mean length, 449 tokens."""
    for engine, total_s in INFINITY.items():
        seconds = total_s * 32 * 449 / INFINITY_TOKENS
        network = "bert-large@449/eager" if engine == "torch" else "bert-large@449"
        yield Published("infinity", network, "L4", Variant("float16", engine), 32, seconds)


def quoted_times() -> Iterator[Published]:
    """Yield the times that this module quotes."""
    for (network, gpu, precision), rates in CONVNETS.items():
        for items, rate in zip(CONVNETS_SIZES, rates, strict=True):
            yield Published("DeepLearningExamples", network, gpu, Variant(precision), items, items / rate)

    for (gpu, precision), times_ms in FASTER_TRANSFORMER.items():
        for (items, tokens), ms in zip(FASTER_TRANSFORMER_SHAPES, times_ms, strict=True):
            yield Published("FasterTransformer", f"bert-base@{tokens}/eager", gpu, Variant(precision), items, ms / 1000)

    for (network, gpu), times_ms in TRANSFORMERS.items():
        for items, ms in zip(TRANSFORMERS_SIZES, times_ms, strict=True):
            yield Published("transformers", network, gpu, Variant(), items, ms / 1000)

    for network, times_ms in AI_TEMPLATE.items():
        for items, ms in zip(AI_TEMPLATE_SIZES, times_ms, strict=True):
            yield Published("AITemplate", network, "A100-40GB", Variant("float16"), items, ms / 1000)

    for (model, gpu), times_ms in TENSORRT.items():
        for (items, tokens), ms in zip(TENSORRT_SHAPES, times_ms, strict=True):
            yield Published("TensorRT", f"{model}@{tokens}", gpu, Variant("float16", "tensorrt"), items, ms / 1000)

    for network, rate in TIMM_RTX_5090.items():
        yield Published("timm", network, "RTX-5090", Variant("float16"), 1024, 1024 / rate)


def _timm_times(data: Path) -> Iterator[Published]:
    """Yield the times in torch 2.4 of a seeded sample of the networks that all three of timm's tables have."""
    rows = [
        row | {"network": f"{row['model']}@{row['img_size']}"}
        for row in gunzipped_rows(data / "throughput_timm" / "timm_infer.csv.gz")
        if row["hw"].startswith("rtx") and row["gmacs"] and (row["torch"], row["layout"]) == ("pt240", "nchw")
    ]

    tables = defaultdict(set)
    for row in rows:
        if float(row["params_m"]) < 100 and float(row["gmacs"]) < 25:  # so that a CPU counts each in a second
            tables[row["network"]].add((row["hw"], row["compile"]))
    in_all_tables = sorted(name for name, own in tables.items() if len(own) == 3)
    others = [name for name in in_all_tables if not name.startswith(("resnet50@", "efficientnet_b"))]
    sample = random.Random(0).sample(others, TIMM_SAMPLE)

    for row in rows:
        if row["network"] in sample:
            items = int(float(row["batch_size"]))
            variant = Variant("float16", "compile" if row["compile"] == "1" else "torch")
            seconds = items / float(row["samples_per_s"])
            yield Published("timm", row["network"], accelerator(row["hw"]).name, variant, items, seconds)
