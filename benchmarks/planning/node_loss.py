"""The price of `survive_node_loss` for real ensembles, with spare replicas only and with reduced cascades.

    python -m benchmarks.planning.node_loss --data DATA [--folder FOLDER] [--only imagenet text] [--json OUT]

The ImageNet ensembles are the certified cascades that escalate on disagreement, on the hardware of
`benchmarks.planning.imagenet_service`. The text ensemble is that of `benchmarks.planning.text_costs`. GPU speeds are
estimates.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import coe
from benchmarks.classifiers.cascades import loaded
from benchmarks.figures import publish
from benchmarks.planning.imagenet_service import SPACE, ImageNetService, add_arguments
from benchmarks.planning.text_costs import write_project
from coe.cascade.certify import certify_all
from coe.cascade.reduced import ReducedCascades
from coe.cascade.search import search
from coe.cli.console import quiet_solver
from coe.placement.outages import with_outages
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule

IMAGES_PER_S = (30, 100, 1000)
TEXTS_PER_S = (500, 5000)


def imagenet_requests(args: argparse.Namespace) -> Iterator[PlanRequest]:
    """Yield the request for the cheapest certified ensemble at each load."""
    data = loaded(args.data / "vision_imagenet", "top5", (), "", 0)
    space = replace(SPACE, rules=("vote",), last_members=1)
    front = search(data.table, data.costs, args.reference, args.loss, 0.05, space)

    ensemble = next(cascade for cascade in certify_all(front, data.table) if len(cascade.tiers[0].members) > 1)
    certify_without = ReducedCascades(front, data.table).certify
    for rate_per_s in IMAGES_PER_S:
        request = ImageNetService(args, data, {}).inputs("aws", "float32", rate_per_s)
        yield replace(request, cascades=(ensemble,), certify_without=certify_without)


def text_requests(args: argparse.Namespace) -> Iterator[PlanRequest]:
    """Yield the request for the written ensemble at each load."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = write_project("ensemble", "float32", args.data, args.folder or Path(temporary), "inline")
        stages = coe.open(folder).stages
        for rate_per_s in TEXTS_PER_S:
            yield stages.plans.request(stages.cascades.certified(), f"{rate_per_s}/s")


def prices(name: str, request: PlanRequest) -> dict[str, object]:
    """Return the monthly rent without the promise, and with it before and after voters may protect each other."""
    request = request.for_price_only()
    surviving = request.with_workload(survive_node_loss=True, router_replicas=2)

    plain = with_outages(schedule(request), request)
    spares = schedule(replace(surviving, certify_without=None))
    covered = schedule(surviving)
    return {
        "ensemble": name,
        "queries/s": round(request.workload.rate_per_s),
        "cascade": plain.cascade.in_words,
        "escalated": plain.stats.reach[-1],
        "without a voter": ", ".join(
            f"{outage.escalated:.0%}{'' if outage.cascade else ' (not certified)'}" for outage in plain.outages
        ),
        "fits": f"{sum(outage.fits for outage in plain.outages)} of {len(plain.outages)}",
        "$/month": round(coe.monthly(plain).usd),
        "with spare replicas": round(coe.monthly(spares).usd),
        "with reduced cascades": round(coe.monthly(covered).usd),
        "covered voters": sum(placement.is_covered for placement in covered.placements),
        "nodes": ", ".join(f"{node.count} {node.node_type}" for node in covered.nodes),
    }


def main() -> None:
    """Measure and publish."""
    requests = {"imagenet": imagenet_requests, "text": text_requests}

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser)
    parser.add_argument("--folder", type=Path, help="keep the text project, so that the next run skips its predictions")
    parser.add_argument("--only", nargs="+", choices=list(requests), default=list(requests))
    args = parser.parse_args()

    with quiet_solver():
        rows = [prices(name, request) for name in args.only for request in requests[name](args)]
    publish("node loss", rows, args.json)


if __name__ == "__main__":
    main()
