"""Measure three published methods in the unit of their papers: operations, relative to the large network's.

    python -m benchmarks.classifiers.papers cascades $DATA/vision_imagenet
    python -m benchmarks.classifiers.papers freeze $CIFAR

cascades  IDK cascades and conditional execution, on recorded ImageNet predictions. As in the papers, the cheapest
          cascade that matches the reference's accuracy is chosen without a certificate. Results are from other rows.
freeze    Freeze Inference on a ResNet for CIFAR-10. The folder holds images_cifar10 and models_cifar10. Half of the
          test images set the exits' thresholds, and the results are from the other half.
"""

from __future__ import annotations

import argparse
import io
import runpy
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import numpy as np
from PIL import Image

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


def cifar_images(path: Path) -> tuple[np.ndarray, np.ndarray]:
    """Read CIFAR-10 images as a standardized array of shape (n, 3, 32, 32), and their labels."""
    stored = np.load(path)
    jpeg = stored["jpeg"]
    decoded = [np.asarray(Image.open(io.BytesIO(jpeg[start:end]))) for start, end in pairwise(stored["offset"])]

    mean = np.array([0.4914, 0.4822, 0.4465], dtype=np.float32)
    deviation = np.array([0.2470, 0.2435, 0.2616], dtype=np.float32)
    pixels = (np.stack(decoded).astype(np.float32) / 255 - mean) / deviation
    return pixels.transpose(0, 3, 1, 2), stored["label"].astype(np.int64)


def measure_freeze(folder: Path) -> Iterator[dict[str, object]]:
    """Yield the figures of a network with early exits."""
    from safetensors.torch import load_file

    from coe.methods.freeze_inference import freeze, measure

    network = runpy.run_path(str(folder / "models_cifar10/nets.py"))["NETWORKS"]["large"]()
    network.load_state_dict(load_file(folder / "models_cifar10/large.safetensors"))
    train_x, _ = cifar_images(folder / "images_cifar10/train_0.npz")
    test_x, test_y = cifar_images(folder / "images_cifar10/test.npz")
    half = len(test_x) // 2

    # The paper's nearest-neighbor caches differ from their network on 2.5% of the images.
    frozen = freeze(network.eval(), train_x, test_x[:half], max_disagreement=0.025)
    result = measure(frozen, test_x[half:], test_y[half:])
    yield result.model_dump(include={"agreement", "skip_half", "operations", "accuracy", "network_accuracy"})


def main() -> None:
    """Measure and publish."""
    parts = {"cascades": measure_cascades, "freeze": measure_freeze}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=parts)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    publish(f"papers_{args.part}", list(parts[args.part](args.folder)), args.json)


if __name__ == "__main__":
    main()
