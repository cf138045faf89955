"""Measure the bytes and the latency saved by running the first tier at the edge and the last tier in the cloud.

    python -m benchmarks.planning.edge_cloud --data DATA [--json OUT]

The baseline uploads every image. The cascades lose at most the allowed accuracy against the reference model, and upload
only the images that they escalate. For ImageNet the table also has the mean latency: the first tier's time, plus the
link's and the last tier's time for escalated queries. Link delays range from 1 microsecond to 1 second, at 100 Mbit/s.
Accuracy and reach are measured on held-out items. The sentiment ensemble is that of `benchmarks.planning.text_costs`.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any

import coe
from benchmarks.classifiers.cascades import Data, loaded
from benchmarks.figures import publish
from benchmarks.planning.hardware import LAUNCH_S, imagenet_throughputs, speeds
from benchmarks.planning.imagenet_service import accurate, searched
from benchmarks.planning.text_costs import write_project
from coe.cascade.evaluate import evaluate
from coe.cost.calls import constant
from coe.placement.solver.columns import link_delay_s
from coe.types import Cascade, CascadeStats, Front, Link, Sites

DELAYS_S = (1e-6, 1e-4, 1e-3, 1e-2, 1e-1, 1.0)
PICTURE_BYTES = 110_000
"""A JPEG of ImageNet is about so large."""
EDGE_TIMES_FASTER = 3
"""Models of the first tier must be so many times as fast as the reference: an edge machine is small."""
EDGE, CLOUD = "T4", "H100-80GB"
BITS_PER_S = 1e8
SMALL = ("resnet_basic_32", "resnet_basic_56", "resnet_preact_basic_110", "resnet_preact_bottleneck_164")
"""Networks for CIFAR-10 with at most 1.7 million parameters, as published."""
LARGE = "shake_shake_26_2x64d_SSI_cutout16"
"""The most accurate one, with 11.7 million."""


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--data", type=Path, required=True, help="holds vision_cifar10, vision_imagenet and throughput_mlperf"
    )
    parser.add_argument("--reference", default="keras/nasnetlarge")
    parser.add_argument("--loss", type=float, default=0.005, help="allowed accuracy loss (0.005)")
    parser.add_argument("--folder", type=Path, help="keep the text project, so that the next run skips its predictions")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    cifar10 = loaded(args.data / "vision_cifar10", "label_only", (*SMALL, LARGE), "", 0)
    publish("edge_cloud_cifar10", fewest_bytes(cifar10, SMALL, LARGE), None)

    with tempfile.TemporaryDirectory() as temporary:
        reviews = write_project("ensemble", "float32", args.data, args.folder or Path(temporary), "inline")
        sentiment = replace(cifar10, table=coe.open(reviews).predictions())
    publish("edge_cloud_sentiment", fewest_bytes(sentiment, ("tfidf", "minilm"), "large"), None)

    data = loaded(args.data / "vision_imagenet", "top5", (), "", 0)
    front = searched(data)
    rest = data.table.rows(data.table.splits != "calibration")
    rate, _ = imagenet_throughputs(args.data)
    speed = speeds(args.data)
    small = [m for m in rate if rate[m] >= EDGE_TIMES_FASTER * rate[args.reference]]
    rows: list[dict[str, Any]] = []
    for loss in sorted({args.loss, 0.01, 0.02}):
        cascade = least_sent(front, args.reference, loss, small)
        found = evaluate(cascade, rest)
        first = max(LAUNCH_S + 1 / (rate[m] * speed[EDGE]) for m in cascade.tiers[0].members)
        last = max(LAUNCH_S + 1 / (rate[m] * speed[CLOUD]) for m in cascade.tiers[1].members)
        whole = LAUNCH_S + 1 / (rate[args.reference] * speed[CLOUD])
        sent = sent_share(cascade, found)
        for delay in DELAYS_S:
            link = Link(to_site="cloud", round_trip_s=delay, bits_per_s=BITS_PER_S)
            sites = Sites(ingress="edge", links=(link,), bytes_per_item=PICTURE_BYTES)
            crossing = link_delay_s(sites, link, 1)
            ours, theirs = first + found.reach[1] * (crossing + last), crossing + whole
            rows.append(
                {
                    "allowed_loss_pt": 100 * loss,
                    "delay_s": delay,
                    "cascade": " > ".join("+".join(t.members) for t in cascade.tiers),
                    "accuracy": found.accuracy,
                    "sent_share": sent,
                    "times_fewer_bytes": 1 / sent,
                    "mean_latency_s": ours,
                    "cloud_only_latency_s": theirs,
                    "times_faster": theirs / ours,
                }
            )
    publish("edge_cloud", rows, args.json)


def fewest_bytes(data: Data, small: Collection[str], large: str) -> list[dict[str, Any]]:
    """The cascades that send least, with small models at the edge and the large one in the cloud."""
    sent = constant(
        {**dict.fromkeys(small, 0.001), large: 1.0}, "items", "what is sent up; next to nothing at the edge"
    )
    front = searched(replace(data, costs=sent))
    rest = data.table.rows(data.table.splits != "calibration")
    alone = float((rest.answers[:, rest.members.index(large)] == rest.labels).mean())
    rows = []
    for loss in (0.01, 0.02):
        cascade = least_sent(front, large, loss, small)
        found = evaluate(cascade, rest)
        rows.append(
            {
                "allowed_loss_pt": 100 * loss,
                "cascade": " > ".join("+".join(t.members) for t in cascade.tiers),
                "accuracy": found.accuracy,
                "reference_accuracy": alone,
                "times_fewer_bytes": 1 / max(sent_share(cascade, found), 1 / len(rest)),
            }
        )
    return rows


def least_sent(front: Front, reference: str, loss: float, small: Collection[str]) -> Cascade:
    """The cascade that is accurate enough and sends the fewest pictures up, of those with only small models at the edge."""
    fits = [p for p in accurate(front, reference, loss) if set(p.cascade.tiers[0].members) <= set(small)]
    return min(fits, key=lambda p: sent_share(p.cascade, p.stats)).cascade


def sent_share(cascade: Cascade, stats: CascadeStats) -> float:
    """Pictures sent up per query: each member of the last tier gets its own."""
    return stats.reach[1] * len(cascade.tiers[1].members)


if __name__ == "__main__":
    main()
