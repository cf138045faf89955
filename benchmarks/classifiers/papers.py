"""Measure two published methods in the unit of their papers: operations, relative to the large network's.

    python -m benchmarks.classifiers.papers $DATA/vision_imagenet

They are IDK cascades and conditional execution, on recorded ImageNet predictions. As in the papers, the cheapest
cascade that matches the reference's accuracy is chosen without a certificate. Results are from other rows.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from pathlib import Path

from benchmarks.classifiers.cascades import front_path, loaded, searched
from benchmarks.figures import publish
from coe.cascade.evaluate import route
from coe.methods import idk_cascades, model_cascades
from coe.types import Cascade
from coe.types.tables import PredictionTable

REFERENCE = "keras/nasnetlarge"
SPACES = {"IDK cascades": idk_cascades.PROBABILITY, "Conditional execution": model_cascades.SPACE}


def gain_pt(cascade: Cascade, table: PredictionTable) -> float:
    """Return a cascade's accuracy minus the reference model's, in points."""
    is_right = route(cascade, table).answer == table.labels
    reference_is_right = table.answers[:, table.members.index(REFERENCE)] == table.labels
    return float(100 * (is_right.mean() - reference_is_right.mean()))


def measure_cascades(folder: Path) -> Iterator[dict[str, object]]:
    """Yield the operations and the accuracy of each method's cascade on the held-out rows."""
    data = loaded(folder, "top5", (), "gmacs", seed=0)
    calibration, _ = data.split("calibration")
    held_out, costs = data.split("certification", "test")
    gmacs = costs.mean()

    for method, space in SPACES.items():
        cheapest_first = reversed(front_path(searched(data, space)))
        cascade = next(cascade for cascade in cheapest_first if gain_pt(cascade, calibration) >= 0)

        answering_tier = route(cascade, held_out).tier
        mean_gmacs = sum(
            (answering_tier >= number).mean() * gmacs[tier.members[0]] for number, tier in enumerate(cascade.tiers)
        )
        yield {
            "method": method,
            "cascade": cascade.in_words,
            "operations": mean_gmacs / gmacs[REFERENCE],
            "accuracy_pt": gain_pt(cascade, held_out),
        }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    publish("papers", list(measure_cascades(args.folder)), args.json)


if __name__ == "__main__":
    main()
