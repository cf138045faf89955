"""Compare the rent of ImageNet cascades with that of the reference model alone, on each cloud's GPUs.

    python -m benchmarks.planning.heterogeneous --data DATA [--load 100 1000] [--precision float16] [--json OUT]

Each side gets its cheapest fleet for a constant load, which may mix instance types. Instances are rented whole,
including the routers'. `benchmarks.planning.imagenet_service` describes the models, the offers and the SLO.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from itertools import product

from benchmarks.figures import publish
from benchmarks.planning.imagenet_service import ImageNetService, add_arguments
from coe.cli.console import quiet_solver
from coe.cost.model import HOURS_PER_MONTH
from coe.placement.month_search import cheapest_plan
from coe.types.variants import Precision

PRECISIONS = ("float32", "float16")


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser)
    parser.add_argument("--precision", nargs="+", choices=PRECISIONS, default=PRECISIONS)
    parser.add_argument("--load", type=float, nargs="+", default=[1000], help="images/s")
    args = parser.parse_args()

    service = ImageNetService.load(args)
    rows: list[dict[str, object]] = []
    with quiet_solver():
        for cloud, precision, rate_per_s in product(args.cloud, args.precision, args.load):
            rows += compare(service, cloud, precision, rate_per_s)
    publish("heterogeneous", rows, args.json)


def compare(
    service: ImageNetService, cloud: str, precision: Precision, rate_per_s: float
) -> Iterator[dict[str, object]]:
    """Yield a row for the reference model, and one for each kind of cascade."""
    inputs = service.inputs(cloud, precision, rate_per_s)
    plans = {kind: cheapest_plan(inputs.for_cascades(cascade)) for kind, cascade in service.cascades.items()}
    usd = {kind: HOURS_PER_MONTH * plan.cost.usd_per_hour_allocation for kind, plan in plans.items() if plan}

    for kind, plan in plans.items():
        row: dict[str, object] = {
            "cloud": cloud,
            "precision": precision,
            "images/s": f"{rate_per_s:,.0f}",
            "kind": kind,
        }
        if plan is None:
            yield row | {"nodes": "infeasible"}
            continue

        yield row | {
            "$/month": round(usd[kind]),
            "of single": usd[kind] / usd["single"] if "single" in usd else "",
            "accuracy": plan.stats.accuracy,
            "cascade": plan.cascade.in_words,
            "nodes": ", ".join(f"{node.count} {node.node_type}" for node in plan.nodes),
        }


if __name__ == "__main__":
    main()
