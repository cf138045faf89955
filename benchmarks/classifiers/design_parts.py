"""What each part of the design saves: a cascade, an ensemble, a second GPU type and autoscaling.

    python -m benchmarks.classifiers.design_parts --data FOLDER [--work FOLDER] [--json OUT]

Each column allows one more part than the one before, and has the monthly rent of the cheapest certified plan. The load
is the peak of a daily cycle, with a third of it as the mean. The last column autoscales the large model alone.

The logs are the first splits of `logs_before_vllm`, whose projects are reused. ImageNet is the project of
`benchmarks.planning.recorded_project`. The searches with and without ensembles are certified separately.
"""

from __future__ import annotations

import argparse
import math
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import coe
from benchmarks.classifiers import logs_before_vllm
from benchmarks.figures import publish
from benchmarks.planning.check_time import TWO_GPU_TYPES
from benchmarks.planning.recorded_project import write_recorded_project
from coe.cascade.certify import certify_all
from coe.cascade.lineups import best_threshold_path
from coe.cascade.prepared import PreparedSample
from coe.cascade.search import planned_test
from coe.cascade.space import Space
from coe.cli.console import quiet_solver
from coe.cost.calls import constant
from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.placement.request import PlanRequest, single_model_cascade
from coe.placement.schedule import schedule
from coe.types import Cascade, Front, Scaling
from coe.types.loads import TYPICAL_PEAK_TO_MEAN, LoadCurve
from coe.types.tables import PredictionTable
from deployments.measuring import log

L4_QUOTA = 4


def without_ensembles(front: Front, table: PredictionTable) -> Sequence[Cascade]:
    """Return the certified cascades that have one model in each tier, and count no earlier votes."""
    sample = table.split(front.split)
    space = Space(first_members=1, fine_thresholds=True)
    prepared = PreparedSample.of(sample, constant(front.unit_cost), front.reference, space, {}, front.max_class_loss)

    path = best_threshold_path(prepared, front.claim, planned_test(table, sample, front.epsilon, front.delta)).points
    singles = tuple(point for point in front.candidates if len(point.cascade.members) == 1)
    return certify_all(front.model_copy(update={"path": path, "candidates": singles, "simple_candidates": 0}), table)


def monthly_usd(request: PlanRequest) -> float:
    """Return the rent of the cheapest plan, or infinity if there is none."""
    try:
        return monthly(schedule(request.for_price_only())).usd
    except Infeasible:
        return math.inf


def on_one_gpu_type(request: PlanRequest) -> float:
    """Return the lowest rent with CPU nodes and any one type of GPU."""
    offers = request.prices.offers
    gpus = {offer.accelerator for offer in offers if offer.accelerators_per_node}

    rents_usd = []
    for gpu in (gpu for gpu in gpus if request.profiles.find(request.workload.reference, gpu)):
        allowed = tuple(offer for offer in offers if offer.accelerator == gpu or not offer.accelerators_per_node)
        rents_usd.append(monthly_usd(replace(request, prices=request.prices.model_copy(update={"offers": allowed}))))
    return min(rents_usd)


def autoscaled(request: PlanRequest) -> float:
    """Return the rent of a daily cycle with autoscaling."""
    peak_per_s = request.workload.rate_per_s
    load = LoadCurve.daily(peak_per_s / TYPICAL_PEAK_TO_MEAN, peak_per_s)
    return monthly_usd(replace(request, load=load, scaling=Scaling()))


def measure(name: str, folder: Path, *, has_probs: bool = True) -> dict[str, object]:
    """Return a project's row."""
    stages = coe.open(folder).stages
    table = stages.predictions.table()
    table = table if has_probs else replace(table, probs=None)
    front = stages.cascades.front() if has_probs else stages.cascades.search(table, stages.requirements.workload())

    simple = without_ensembles(front, table)
    certified = certify_all(front, table)
    request = replace(stages.plans.request([]), progress=None, certify_without=None)
    alone = request.for_cascades(single_model_cascade(front.reference))
    every = request.for_cascades(*certified[:-1], *simple)

    row = {
        "project": name,
        "alone": on_one_gpu_type(alone),
        "cascade": on_one_gpu_type(request.for_cascades(*simple)),
        "ensemble": on_one_gpu_type(every),
        "second GPU type": monthly_usd(every),
        "autoscaling": autoscaled(every),
        "alone, autoscaled": autoscaled(alone),
        "searched cascade": certified[0].in_words,
    }
    log(str(row))
    return row


def write_imagenet(folder: Path, data: Path, machines: Sequence[object]) -> Path:
    """Write the recorded project, and return its folder."""
    write_recorded_project(folder, data / "vision_imagenet", models=6, machines=machines)
    return folder


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--work", type=Path, default=logs_before_vllm.WORK, help="the folder for the logs' projects")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with quiet_solver(), tempfile.TemporaryDirectory() as temporary:
        imagenet = write_imagenet(Path(temporary, "imagenet"), args.data, TWO_GPU_TYPES)
        limited = write_imagenet(
            Path(temporary, "quota"), args.data, ["aws/g4dn.xlarge", {"aws/g6.xlarge": {"quota": L4_QUOTA}}]
        )
        rows = [
            measure("ImageNet", imagenet),
            measure("ImageNet without probabilities", imagenet, has_probs=False),
            measure(f"ImageNet with {L4_QUOTA} L4s", limited),
        ]

        for name in ("emotions, GPT-3.5", "Banking77, GPT-4", "Banking77, GPT-3.5"):
            rows.append(measure(name, logs_before_vllm.checked_project(name, args.data, args.work.resolve())))
    publish("parts of the design", rows, args.json)


if __name__ == "__main__":
    main()
