"""Compare the estimated GPU times of image models with published measurements at the same precision.

    python -m benchmarks.planning.gpu_estimates --data DATA [--json OUT]
    PYTHONPATH=.venv/timm python -m benchmarks.planning.gpu_estimates --data DATA --count      # regenerates counted_networks.json

The networks are timm's: a seeded sample of 60, those that NVIDIA has timed, and the ImageNet pool.
`coe.members.devices.torch_work` counts their operations, as it does for a user's model. The constants of `coe.cost.gpu_time`
were fitted on ResNet-50 alone, on T4, V100, RTX 3090 and RTX 4090. The published times are for torch in mixed
precision, or in float32 without TF32. They exclude decoding and copying the batch.
"""

from __future__ import annotations

import argparse
import csv
import json
import random
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from benchmarks.figures import publish
from benchmarks.planning.hardware import COUNTED, counted_networks, gunzipped_rows
from coe.cost import gpu_time
from coe.cost.accelerators import accelerator
from coe.cost.gpu_time import Work
from coe.cost.machines import price_list
from coe.types.variants import Variant

SAMPLE = 60
NVIDIA_SIZES = (1, 4, 16, 64, 128)
NVIDIA = {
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
RTX_5090 = {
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
"""Images per second in batches of 1,024, from timm's benchmark-infer-amp-nchw-pt291-cu130-5090.csv: all counted networks in a
third of that file."""
UNSEEN = ("A100-80GB", "RTX-5090")
"""GPUs of which no time was used to set a constant."""


@dataclass(frozen=True)
class Published:
    """One published time."""

    group: str
    network: str
    gpu: str
    variant: Variant
    items: int
    seconds: float

    def estimate_s(self, works: Mapping[str, Work]) -> float:
        """Our time for the same batch."""
        return gpu_time.batch_s(works[self.network], accelerator(self.gpu), self.variant, self.items)


def timm_rows(data: Path) -> tuple[list[dict[str, str]], list[str]]:
    """timm's rows for torch 2.4 with the usual layout, and the sample of networks that all three of its tables have."""
    rows = gunzipped_rows(data / "throughput_timm" / "timm_infer.csv.gz")
    rows = [r | {"network": f"{r['model']}@{r['img_size']}"} for r in rows if r["hw"].startswith("rtx") and r["gmacs"]]
    rows = [r for r in rows if (r["torch"], r["layout"]) == ("pt240", "nchw")]
    tables = defaultdict(set)
    for row in rows:
        if float(row["params_m"]) < 100 and float(row["gmacs"]) < 25:  # so that a CPU counts each in a second
            tables[row["network"]].add((row["hw"], row["compile"]))
    others = sorted(
        n for n, own in tables.items() if len(own) == 3 and not n.startswith(("resnet50@", "efficientnet_b"))
    )
    return rows, random.Random(0).sample(others, SAMPLE)


def published(data: Path) -> Iterator[Published]:
    """All times, each in its group."""
    for (network, gpu, precision), rates in NVIDIA.items():
        group = "ResNet-50" if network.startswith("resnet") else f"{'held out: ' * (gpu in UNSEEN)}{gpu}, {precision}"
        for items, rate in zip(NVIDIA_SIZES, rates, strict=True):
            yield Published(group, network, gpu, Variant(precision), items, items / rate)
    for network, rate in RTX_5090.items():
        yield Published("held out: RTX-5090, float16", network, "RTX-5090", Variant("float16"), 1024, 1024 / rate)
    rows, sample = timm_rows(data)
    for row in (row for row in rows if row["network"] in sample):
        items, gpu = int(float(row["batch_size"])), accelerator(row["hw"]).name
        variant = Variant("float16", "compile" if row["compile"] == "1" else "torch")
        yield Published(f"{gpu}, {variant}", row["network"], gpu, variant, items, items / float(row["samples_per_s"]))


def errors(group: str, times: Sequence[Published], works: Mapping[str, Work]) -> dict[str, object]:
    """The median error, the bias, and the factor that nine of ten estimates keep."""
    ratios = np.array([each.estimate_s(works) / each.seconds for each in times])
    return {
        "group": group,
        "times": len(times),
        "median_error": float(np.median(abs(ratios - 1))),
        "median_ratio": float(np.median(ratios)),
        "factor_90": float(np.exp(np.quantile(abs(np.log(ratios)), 0.9))),
    }


def cheapest(times: Sequence[Published], works: Mapping[str, Work]) -> dict[str, object]:
    """The number of cases in which the estimates pick the cheapest GPU type, among batches timed on several rentable types."""
    usd: dict[str, float] = {}
    for offer in price_list().offers:
        if offer.accelerators_per_node and offer.market == "on_demand" and offer.provider in ("aws", "gcp"):
            usd[offer.accelerator] = min(
                usd.get(offer.accelerator, np.inf), offer.usd_per_hour / offer.devices_per_node
            )
    choices = defaultdict(list)
    for each in (each for each in times if each.gpu in usd):
        choices[each.network, each.variant, each.items].append(each)
    paid = []
    for own in (own for own in choices.values() if len(own) > 1):
        named = min(own, key=lambda t: usd[t.gpu] * t.estimate_s(works))
        paid.append(usd[named.gpu] * named.seconds / min(usd[t.gpu] * t.seconds for t in own))
    return {"choices": len(paid), "right": paid.count(1), "mean_overpaid": np.mean(paid) - 1, "worst": max(paid) - 1}


def count(data: Path) -> None:
    """Count the operations of all networks, and write them down."""
    import torch

    if "+cpu" in torch.__version__:  # torchvision's build for CUDA lacks its operators beside a CPU build of torch
        for name in ("nms", "qnms"):
            torch.library.define(f"torchvision::{name}", "(Tensor dets, Tensor scores, float iou_threshold) -> Tensor")
    import timm

    from coe.members.devices.torch_work import counted

    with open(data / "vision_imagenet" / "models.csv", newline="") as file:
        pool = [f"{r['timm_arch']}@{r['input_px']}" for r in csv.DictReader(file) if r["timm_arch"]]
    lines = []
    for network in sorted({*timm_rows(data)[1], *pool, *(network for network, _, _ in NVIDIA)}):
        name, _, size = network.partition("@")
        module, image = timm.create_model(name).eval(), torch.rand(1, 3, int(size), int(size))
        with torch.inference_mode():
            work = counted(module, lambda: module(image), 1)  # noqa: B023
        lines.append(f"{json.dumps(network)}: {json.dumps({key: round(value) for key, value in work})}")
    COUNTED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main() -> None:
    """Compare and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="holds throughput_timm and vision_imagenet")
    parser.add_argument("--count", action="store_true", help="count the networks again; needs timm")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    if args.count:
        count(args.data)
    works, times = counted_networks(), list(published(args.data))
    groups = {group: [t for t in times if t.group == group] for group in sorted({t.group for t in times})}
    groups["all held out"] = [t for t in times if t.group.startswith("held out")]
    publish("gpu_estimates", [errors(group, own, works) for group, own in groups.items()], args.json)
    publish("the cheapest GPU type", [cheapest(times, works)], None)


if __name__ == "__main__":
    main()
