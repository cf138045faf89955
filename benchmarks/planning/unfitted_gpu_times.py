"""Compare the estimates for recurrent layers and for the RTX PRO 6000 with published times.

    python -m benchmarks.planning.unfitted_gpu_times

No sustained rate was fitted to these times. `RECURRENT_STEP_S` was fitted to the first table only.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from functools import partial

from benchmarks.figures import publish
from benchmarks.planning.gpu_estimates import Ratios, errors, ratios
from benchmarks.planning.hardware import counted_networks
from benchmarks.planning.published_gpu_times import Published
from coe.cost.estimate import COUNTED_ERROR
from coe.cost.gpu_rates import RATES
from coe.cost.gpu_time import Work
from coe.types.variants import Precision, Variant

DEEPBENCH_GPUS: tuple[tuple[str, Precision], ...] = (
    ("V100-16GB", "float32"),
    ("V100-16GB", "float16"),
    ("P100", "float32"),
    ("GTX-1080-Ti", "float32"),
)
DEEPBENCH = {
    ("RNN", 1760, 16, 50): (4.201, 2.958, 4.734, 4.079), ("RNN", 1760, 32, 50): (4.357, 2.974, 14.019, 10.529),
    ("RNN", 1760, 64, 50): (4.675, 3.279, 6.948, 5.763), ("RNN", 1760, 128, 50): (6.113, 4.125, 8.775, 6.58),
    ("RNN", 2048, 16, 50): (4.243, 2.978, 6.056, 6.655), ("RNN", 2048, 32, 50): (4.582, 3.243, 15.961, 11.954),
    ("RNN", 2048, 64, 50): (4.737, 3.382, 8.726, 10.64), ("RNN", 2048, 128, 50): (7.513, 4.181, 11.472, 9.03),
    ("RNN", 2560, 16, 50): (4.5, 4.333, 7.635, 10.359), ("RNN", 2560, 32, 50): (4.697, 4.614, 19.049, 14.692),
    ("RNN", 2560, 64, 50): (6.161, 4.782, 8.949, 15.612), ("RNN", 2560, 128, 50): (7.773, 4.922, 14.415, 16.143),
    ("LSTM", 512, 16, 25): (1.095, 0.441, 1.478, 1.259), ("LSTM", 512, 32, 25): (1.144, 0.804, 2.978, 2.353),
    ("LSTM", 512, 64, 25): (1.341, 0.79, 3.034, 2.053), ("LSTM", 512, 128, 25): (1.559, 0.858, 3.125, 2.297),
    ("LSTM", 1024, 16, 25): (1.923, 1.235, 3.559, 4.028), ("LSTM", 1024, 32, 25): (1.978, 1.279, 4.927, 3.924),
    ("LSTM", 1024, 64, 25): (2.205, 1.391, 4.744, 4.263), ("LSTM", 1024, 128, 25): (3.249, 1.627, 7.241, 5.541),
    ("LSTM", 2048, 16, 25): (3.609, 2.209, 12.832, 20.018), ("LSTM", 2048, 32, 25): (3.684, 2.198, 9.43, 7.878),
    ("LSTM", 2048, 64, 25): (5.57, 2.302, 11.724, 10.824), ("LSTM", 2048, 128, 25): (9.294, 2.644, 23.26, 16.171),
    ("LSTM", 4096, 16, 25): (10.009, 5.58, 50.246, 78.806), ("LSTM", 4096, 32, 25): (10.512, 5.742, 22.579, 23.265),
    ("LSTM", 4096, 64, 25): (16.598, 6.885, 34.923, 47.372), ("LSTM", 4096, 128, 25): (31.169, 6.643, 67.5, 52.192),
    ("LSTM", 1536, 8, 50): (5.097, 3.647, 7.829, 11.683), ("LSTM", 1536, 16, 50): (5.372, 3.679, 13.769, 21.974),
    ("LSTM", 1536, 32, 50): (5.574, 3.878, 13.527, 11.485), ("LSTM", 256, 16, 150): (4.542, 4.072, 4.311, 3.714),
    ("LSTM", 256, 32, 150): (4.899, 4.177, 8.744, 6.861), ("LSTM", 256, 64, 150): (6.7, 4.45, 9.522, 6.479),
    ("GRU", 2816, 32, 1500): (223.343, 180.301, 691.191, 585.636),
    ("GRU", 2816, 32, 750): (113.225, 91.629, 347.283, 295.246),
    ("GRU", 2816, 32, 375): (64.895, 46.042, 175.533, 148.615),
    ("GRU", 2816, 32, 187): (32.551, 25.659, 88.895, 75.205),
    ("GRU", 2048, 32, 1500): (144.352, 85.274, 466.972, 392.979),
    ("GRU", 2048, 32, 750): (73.314, 43.662, 235.558, 197.224),
    ("GRU", 2048, 32, 375): (37.865, 22.887, 119.528, 99.794), ("GRU", 2048, 32, 187): (22.113, 14.26, 61.402, 50.968),
    ("GRU", 1536, 32, 1500): (84.804, 72.975, 354.563, 293.213),
    ("GRU", 1536, 32, 750): (43.677, 37.779, 179.981, 148.198),
    ("GRU", 1536, 32, 375): (23.164, 19.839, 92.072, 75.906), ("GRU", 1536, 32, 187): (15.684, 12.438, 47.551, 39.252),
    ("GRU", 2560, 32, 1500): (199.561, 163.968, 623.037, 521.322),
    ("GRU", 2560, 32, 750): (100.548, 84.06, 313.364, 262.81),
    ("GRU", 2560, 32, 375): (56.712, 42.776, 158.811, 132.144),
    ("GRU", 2560, 32, 187): (28.419, 23.736, 80.619, 66.886), ("GRU", 512, 32, 1): (0.088, 0.089, 0.103, 0.088),
    ("GRU", 1024, 32, 1500): (59.131, 40.148, 234.664, 177.661),
    ("GRU", 1024, 64, 1500): (80.172, 44.272, 174.07, 205.328),
}  # fmt: skip
"""Milliseconds of a forward pass on these GPUs, by layer, hidden units, batch size and steps. They are the shapes that
all four tables in `results/train` of github.com/baidu-research/DeepBench have at da81ba7."""

MAX_Q = "RTX-PRO-6000-Blackwell-Max-Q-Workstation"
TIMM_MAX_Q = {
    "test_vit@160": (2048, 268105), "lcnet_035@224": (2048, 80921), "levit_conv_128s@224": (2048, 40237),
    "repghostnet_080@224": (2048, 28562), "vit_betwixt_patch32_clip_224@224": (2048, 21461),
    "resnet18@224": (2048, 19210), "levit_conv_256@224": (2048, 18311), "mobilenetv2_100@224": (2048, 15380),
    "mobilevit_xxs@256": (2048, 14888), "fbnetc_100@224": (2048, 13547), "efficientnet_b0@224": (2048, 12128),
    "mnasnet_140@224": (2048, 11917), "vit_tiny_r_s16_p8_384@384": (2048, 10158), "resnet18d@288": (2048, 9971),
    "ecaresnet50d_pruned@224": (2048, 8581), "repvgg_b1g4@224": (2048, 8313), "poolformer_s12@224": (2048, 8106),
    "rexnet_150@224": (2048, 7701), "sedarknet21@256": (2048, 7235), "mixnet_m@224": (2048, 6918),
    "efficientnet_cc_b0_8e@224": (2048, 6831), "ecaresnet101d_pruned@224": (2048, 6769),
    "mobilenetv4_conv_large@256": (2048, 6744), "resnet50@224": (2048, 6459), "vgg11@224": (2048, 6407),
    "convnextv2_pico@224": (2048, 6314), "fastvit_s12@256": (2048, 6259), "fastvit_sa12@256": (2048, 6107),
    "mobilenetv4_hybrid_large_075@256": (2048, 5817), "botnet26t_256@256": (2048, 5762),
    "regnety_032@224": (2048, 5756), "densenet121@224": (2048, 5248),
    "vit_medium_patch16_reg4_gap_256@256": (2048, 5103), "seresnetaa50d@224": (2048, 4974),
    "res2net50_26w_4s@224": (2048, 4959), "inception_v3@299": (2048, 4906), "regnety_040_sgn@224": (2048, 4733),
    "darknetaa53@256": (2048, 4587), "efficientvit_l1@224": (2048, 4538), "resnet26t@320": (2048, 4331),
    "repvit_m2_3@224": (2048, 4312), "dla102@224": (2048, 4222), "resnet101@224": (2048, 4193),
    "vit_base_patch16_224@224": (2048, 4190), "ecaresnetlight@288": (2048, 4149),
    "coatnet_bn_0_rw_224@224": (2048, 3966), "ecaresnet26t@320": (2048, 3888), "res2net50_26w_6s@224": (2048, 3859),
    "vit_relpos_base_patch16_clsgap_224@224": (2048, 3587), "vgg16@224": (2048, 3442), "regnetv_040@288": (2048, 3419),
    "darknet53@288": (2048, 3363), "pvt_v2_b3@224": (1024, 3197), "vit_base_patch16_reg4_gap_256@256": (2048, 3094),
    "resnetv2_152@224": (2048, 3074), "resnet152@224": (2048, 3002), "vgg16_bn@224": (2048, 2983),
    "edgenext_base@320": (2048, 2979), "regnetz_040_h@256": (2048, 2849), "regnetz_d8@256": (2048, 2806),
    "legacy_xception@299": (2048, 2598), "densenet161@224": (2048, 2460), "tf_efficientnet_el@300": (2048, 2264),
    "dm_nfnet_f0@256": (2048, 2233), "xception41@299": (2048, 2093), "ecaresnet101d@288": (2048, 2058),
    "focalnet_base_lrf@224": (2048, 1814), "volo_d2_224@224": (2048, 1600), "twins_svt_large@224": (2048, 1513),
    "tf_efficientnet_b4@380": (2048, 1392), "nest_small_jx@224": (2048, 1332), "xcit_tiny_24_p8_224@224": (2048, 1183),
    "nest_base@224": (2048, 984), "swinv2_base_window12to16_192to256@256": (1536, 679), "nasnetalarge@331": (1536, 562),
}  # fmt: skip
"""The batch size and images per second of all counted networks in timm's
benchmark-infer-amp-nchw-pt291-cu130-pro6000maxq.csv, at aa4b5850."""


def count_layer(kind: str, hidden_units: int, steps: int) -> Work:
    """Count a recurrent layer with one input feature, because DeepBench skips the product with the inputs."""
    import torch

    from coe.members.devices.torch_work import counted

    layer = getattr(torch.nn, kind)(1, hidden_units)
    with torch.inference_mode():
        one, two = (counted(layer, partial(layer, torch.ones(length, 1, 1)), 1) for length in (1, 2))

    # The counts are linear in the steps, and a CPU would take minutes for all of them.
    first = one.model_dump()
    return Work(**{key: first[key] + (steps - 1) * (count - first[key]) for key, count in two.model_dump().items()})


def recurrent_ratios() -> Iterator[tuple[str, Ratios]]:
    """Yield the name of each of DeepBench's tables, with its times divided by their estimates."""
    layers = {(kind, units, steps) for kind, units, _, steps in DEEPBENCH}
    works = {str(layer): count_layer(*layer) for layer in layers}

    for column, (gpu, precision) in enumerate(DEEPBENCH_GPUS):
        times = [
            Published("DeepBench", str((kind, units, steps)), gpu, Variant(precision), items, times_ms[column] / 1000)
            for (kind, units, items, steps), times_ms in DEEPBENCH.items()
        ]
        yield f"DeepBench, {gpu} in {precision}", ratios(times, works, RATES)


def max_q_ratios() -> Ratios:
    """Return timm's times on the RTX PRO 6000 Max-Q, divided by their estimates."""
    times = [
        Published("timm", network, MAX_Q, Variant("float16"), items, items / rate)
        for network, (items, rate) in TIMM_MAX_Q.items()
    ]
    return ratios(times, counted_networks(), RATES)


def main() -> None:
    """Print the errors of each table."""
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()

    rows = [
        {
            "table": name,
            **errors(table),
            "within 2": int(sum((table >= 1 / COUNTED_ERROR) & (table <= COUNTED_ERROR))),
            "range": f"{table.min():.2f} to {table.max():.2f}",
        }
        for name, table in (*recurrent_ratios(), ("timm, RTX PRO 6000 Max-Q", max_q_ratios()))
    ]
    publish("unfitted_gpu_times", rows, None)


if __name__ == "__main__":
    main()
