"""The service that the GPU benchmarks plan: ImageNet models on JPEG files, with the same offers and SLO for all.

Each cloud is planned separately, at the on-demand prices of its `OFFERS`. Speeds are the estimates of `coe check`
for eager torch. Both sides receive, decode and resize every file, and the models of a tier may share that work.

Cascades are searched on one split of the recorded predictions, and placed with their reach on the rest. They are not
certified. The predictions are float32, whatever the precision.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.classifiers.cascades import Data, loaded
from benchmarks.planning.hardware import as_served, hardware
from coe.cascade.search import search
from coe.cascade.space import Space
from coe.placement.request import PlanRequest
from coe.types import Cascade, Front, FrontPoint, Member, Pool, Prices, Tier, Workload
from coe.types.variants import Precision
from coe.types.workloads import Payload

OFFERS = {
    "aws": ("g4dn.xlarge", "g6.xlarge"),
    "gcp": ("g2-standard-4-us-central1", "g2-standard-8-us-central1"),
    "lambda": ("gpu_1x_gh200",),
}
"""The instance types of each cloud. With all of AWS's, proving one plan optimal takes minutes."""
JPEG_BYTES = 110_000
SPACE = Space(most_cells=2e10)
MARGIN = 0.002
"""The accuracy that a candidate must have to spare on the split that it was searched on."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that `ImageNetService` reads."""
    parser.add_argument("--data", type=Path, required=True, help="the folder of the data sets")
    parser.add_argument("--cloud", nargs="+", choices=list(OFFERS), default=list(OFFERS))
    parser.add_argument("--reference", default="keras/nasnetlarge")
    parser.add_argument("--loss", type=float, default=0.005, help="allowed accuracy loss (0.005)")
    parser.add_argument("--latency", type=float, default=0.5, help="p99 latency SLO in seconds (0.5)")
    parser.add_argument("--decoding", type=float, default=0.0035, help="vCPU seconds to decode and resize (0.0035)")
    parser.add_argument("--json", metavar="OUT")


@dataclass(frozen=True)
class ImageNetService:
    """The recorded predictions, and the cascades to compare with the reference model.

    Attributes:
        cascades: The cheapest by kind. ``single`` is the reference model, ``confidence`` escalates on a probability,
            and ``agreement`` escalates if an ensemble disagrees.
    """

    args: argparse.Namespace
    data: Data
    cascades: dict[str, Cascade]

    @classmethod
    def load(cls, args: argparse.Namespace) -> ImageNetService:
        """Read the predictions, and search for the cascades."""
        data = loaded(args.data / "vision_imagenet", "top5", (), "", 0)
        cascades = {"single": Cascade(tiers=(Tier(members=(args.reference,)),))}
        for kind, rule in (("confidence", "score"), ("agreement", "vote")):
            front = searched(data, replace(SPACE, rules=(rule,), last_members=1))
            points = sorted(accurate(front, args.reference, args.loss), key=lambda point: point.cost_per_1k)
            if points:
                cascades[kind] = points[0].cascade
        return cls(args, data, cascades)

    def inputs(self, cloud: str, precision: Precision, rate_per_s: float) -> PlanRequest:
        """Return the request for a plan in one cloud, still without cascades."""
        args = self.args
        table = self.data.table.rows(self.data.table.splits != "calibration")
        members = tuple(Member(name=name, runner="table") for name in table.members)
        pool = Pool(classes=table.classes, input_shape=(1,), members=members)

        price_list = hardware(args.data).prices
        prices = Prices(offers=tuple(map(price_list.offer, OFFERS[cloud])))
        profiles = as_served(args.data, prices, precision, args.decoding)

        workload = Workload(
            rate_per_s=rate_per_s,
            latency_s=args.latency,
            reference=args.reference,
            max_accuracy_loss=args.loss,
            batch_wait_s=0.01,
            payload=Payload(request_bytes=JPEG_BYTES, item_bytes=JPEG_BYTES),
        )
        return PlanRequest(pool, table, profiles, prices, workload, cascades=())


def searched(data: Data, space: Space = SPACE) -> Front:
    """Return the front of two-tier cascades."""
    return search(data.table, data.costs, data.table.members[0], 0.01, 0.05, space, threads=2)


def accurate(front: Front, reference: str, loss: float) -> list[FrontPoint]:
    """Return the cascades of a front that lose no more accuracy than allowed, with `MARGIN` to spare."""
    accuracy = {point.cascade.members[0]: point.stats.accuracy for point in front.singles}
    min_accuracy = accuracy[reference] - loss + MARGIN
    return [point for point in front.points if len(point.cascade.tiers) > 1 and point.stats.accuracy >= min_accuracy]
