"""Measure Freeze Inference on CIFAR-10: the share of images that exit a trained network early, their accuracy, and the savings.

    python -m benchmarks.freeze --data DATA [--network networks/wide.safetensors] [--quick] [--json OUT]

DATA holds images_cifar10 and models_cifar10. The exits are trained on shifted and mirrored training images. Half of the
test images set their confidence thresholds, and all results are from the other half. Times are CPU seconds on one core.
"""

from __future__ import annotations

import argparse
import runpy
from pathlib import Path

import torch
from safetensors.torch import load_file
from torch import nn

from benchmarks import networks
from benchmarks.figures import publish
from coe.methods.freeze_inference import freeze, measure


def trained(data: Path, file: Path | None) -> nn.Module:
    """The network in a file of `benchmarks.networks`, or the largest that comes with the data."""
    if file is None:
        net = runpy.run_path(str(data / "models_cifar10" / "nets.py"))["NETWORKS"]["large"]()
        file = data / "models_cifar10" / "large.safetensors"
    else:
        net = networks.network(file.stem)
    net.load_state_dict(load_file(file))
    return net.to(memory_format=torch.channels_last).eval()


def main() -> None:
    """Freeze, measure, publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--network", type=Path, metavar="FILE", help="weights from benchmarks.networks")
    parser.add_argument("--pictures", type=int, default=30_000, help="number of images to train the exits on (30000)")
    parser.add_argument("--quick", action="store_true", help="smoke test with few images")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    net = trained(args.data, args.network)
    pictures = 500 if args.quick else args.pictures
    x, _ = networks.load(args.data, *(f"train_{i}" for i in range(-(-pictures // 10_000))))
    test_x, test_y = networks.load(args.data, "test")
    if args.quick:
        test_x, test_y = test_x[:400], test_y[:400]
    half = len(test_x) // 2
    x = networks.shaken(x[:pictures], 4)
    frozen = freeze(net, x, test_x[:half], max_disagreement=0.1 if args.quick else 0.01)
    found = measure(frozen, test_x[half:], test_y[half:].numpy())
    rows = [{"what": name, "value": value} for name, value in found.model_dump().items()]
    publish("freeze", rows, args.json)


if __name__ == "__main__":
    main()
